//! Keeps the kernel's iptables rules equal to the rendered rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::{Duration, Instant},
};

use service_api::address::Family;

use super::{
    diff,
    effect::udp_frontend,
    render::{Variant, render},
    ruleset::{Ruleset, is_built_in, parse},
    tool::{IptablesVariant, Tool},
};
use crate::{
    boolean_sysctl::BooleanSysctl,
    conntrack::FrontendAddress,
    endpoint::ServiceKey,
    names::{CANARY, IPVS_CANARY},
    nft::run::RunError,
    sync::{PlanInputs, Report},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The state of one family's tables.
#[derive(Debug)]
struct Tables {
    family: Family,
    tool: Tool,
    /// The rules that were last written.
    written: Ruleset,
    /// The tables that the last read could not list, each with the cause and the remedy.
    unreadable: BTreeMap<&'static str, String>,
    /// UDP frontends in chains that this process did not write.
    found_frontends: BTreeSet<FrontendAddress>,
    /// Whether the last read found the canary, a chain that kube-proxy creates when it starts.
    has_seen_canary: bool,
}

impl Tables {
    /// Lists the tables that the proxy writes, and counts the chains that another program changed.
    ///
    /// In a table that cannot be listed, the proxy's chains are assumed to be empty, so that they are all written again.
    async fn read(&mut self, tool: Tool) -> (Ruleset, usize) {
        let mut saved = Ruleset::new();
        for table in ["filter", "nat"] {
            match tool.save_table(table).await {
                Ok(text) => {
                    saved.extend(parse(&text));
                    self.unreadable.remove(table);
                }
                Err(cause) => {
                    let problem = format!(
                        "cannot read the table {table}, so missing jumps to the proxy's chains are not added to it: {cause}; \
                         if the table has rules that were written with nft, move them to a table of another name, or use --backend=nftables"
                    );
                    if table != "nat" && !self.unreadable.contains_key(table) {
                        tracing::warn!(family = %self.family, "{problem}");
                    }
                    self.unreadable.insert(table, problem);
                    let chains = self.written.remove(table).unwrap_or_default().into_keys();
                    saved.insert(table.to_owned(), chains.map(|chain| (chain, Vec::new())).collect());
                }
            }
        }
        self.exclude_new_canary(&mut saved);
        let damaged = diff::normalize_intact_chains(&mut saved, &self.written);
        for chain in ["KUBE-SERVICES", "KUBE-NODEPORTS"] {
            let [found, written] = [&saved, &self.written].map(|rules| rules.get("nat")?.get(chain));
            let rules = found.filter(|_| found != written).into_iter().flatten();
            self.found_frontends.extend(rules.filter_map(|rule| udp_frontend(rule, self.family)));
        }
        (saved, damaged)
    }

    /// Hides a canary that has appeared since the last read, so that this sync does not delete it.
    ///
    /// The canary is a chain that kube-proxy creates when it starts. With legacy iptables it is the only sign of a returning kube-proxy,
    /// and it may have appeared after the hand-over code last checked for it.
    fn exclude_new_canary(&mut self, saved: &mut Ruleset) {
        let Some(nat) = saved.get_mut("nat") else { return };
        let has_canary = nat.contains_key(CANARY) || nat.contains_key(IPVS_CANARY);
        let was_seen = std::mem::replace(&mut self.has_seen_canary, has_canary);
        if !was_seen && !self.written.is_empty() {
            nat.remove(CANARY);
            nat.remove(IPVS_CANARY);
        }
    }

    /// Omits the jumps from built-in chains in the tables that cannot be listed, because adding the jumps could duplicate them.
    fn omit_jumps_in_unreadable_tables(&self, desired: &mut Ruleset) {
        for (_, chains) in
            desired.iter_mut().filter(|(table, _)| self.unreadable.contains_key(table.as_str()))
        {
            chains.retain(|chain, _| !is_built_in(chain));
        }
    }
}

/// The iptables rules of the calling thread's network namespace.
#[derive(Debug)]
pub struct IptablesSyncer {
    families: Vec<Tables>,
    variant: Variant,
    rejected: BTreeSet<ServiceKey>,
    pending: bool,
    /// The families whose last sync failed.
    failed: Vec<Family>,
    /// The next sync reads the kernel's rules first.
    reread: bool,
    retry_at: Option<Instant>,
}

impl IptablesSyncer {
    /// Checks the tools. A family that is unusable is logged and skipped; it is an error if all families are unusable.
    pub async fn open(families: &[Family], iptables: IptablesVariant) -> Result<Self, RunError> {
        let (mut usable, mut unusable) = (Vec::new(), Vec::new());
        for &family in families {
            let tool = iptables.tool(family);
            match tool.check().await {
                Ok(()) => {
                    usable.push(Tables {
                        family,
                        tool,
                        written: Ruleset::new(),
                        unreadable: BTreeMap::new(),
                        found_frontends: BTreeSet::new(),
                        has_seen_canary: false,
                    });
                }
                Err(error) => unusable.push((family, error)),
            }
        }
        for (family, error) in unusable {
            if usable.is_empty() {
                return Err(RunError::Rejected { step: "access iptables".to_owned(), source: error });
            }
            tracing::warn!(%family, %error, "iptables is unavailable for this family; skipping its Services");
        }
        Ok(Self {
            families: usable,
            variant: Variant::default(),
            rejected: BTreeSet::new(),
            pending: true,
            failed: Vec::new(),
            reread: true,
            retry_at: None,
        })
    }

    pub(crate) fn with_sysctls(mut self, localhost_node_ports: bool, forward_invalid: bool) -> Self {
        self.variant = Variant { localhost_node_ports, forward_invalid, ..self.variant };
        self
    }

    /// Fails if iptables rejects the rules that belong to no Service. Writes nothing.
    pub(crate) async fn check_support(&self, inputs: PlanInputs<'_>) -> Result<(), RunError> {
        let services = inputs.cluster.services().map(|(key, _)| key.clone()).collect();
        for tables in &self.families {
            let rules = parse(&render(inputs, tables.family, self.variant, &services));
            let tool = tables.tool.for_proxy(inputs.cluster.proxy_name());
            tool.test(&diff::script(&Ruleset::new(), &rules)).await.map_err(update_error)?;
        }
        Ok(())
    }

    /// Reads the kernel's rules and builds the script of the first sync, without running it.
    pub(crate) async fn rehearse(mut self, inputs: PlanInputs<'_>) {
        for tables in &mut self.families {
            let tool = tables.tool.for_proxy(inputs.cluster.proxy_name());
            let (saved, _) = tables.read(tool).await;
            tables.written = parse(&render(inputs, tables.family, self.variant, &self.rejected));
            std::hint::black_box(diff::script(&saved, &tables.written));
        }
    }

    pub(crate) fn touch(&mut self, services: &BTreeSet<ServiceKey>) {
        self.rejected.retain(|key| !services.contains(key));
        self.pending = true;
    }

    /// Makes the next sync check for external changes and retry rejected Services.
    pub fn resync(&mut self) {
        self.rejected.clear();
        (self.pending, self.reread) = (true, true);
    }

    pub(crate) const fn is_settled(&self) -> bool {
        !self.pending
    }

    pub(crate) fn failed(&self) -> &[Family] {
        &self.failed
    }

    pub(crate) const fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    pub(crate) const fn rejected(&self) -> &BTreeSet<ServiceKey> {
        &self.rejected
    }

    /// Returns and resets the UDP frontends of the chains that were replaced. These frontends may have stale conntrack
    /// entries, even if no watch event ever arrives for their Services.
    pub(crate) fn take_removed_frontends(&mut self) -> Vec<FrontendAddress> {
        self.families.iter_mut().flat_map(|tables| std::mem::take(&mut tables.found_frontends)).collect()
    }

    /// Writes the chains that changed. If iptables rejects a rule of a Service, that Service is left out and reported.
    pub async fn sync(&mut self, inputs: PlanInputs<'_>, now: Instant) -> Report {
        let mut report = Report::default();
        self.failed.clear();
        for index in 0..self.families.len() {
            if let Err(error) = self.sync_family(index, inputs, &mut report).await {
                report.stopped = Some(update_error(error));
                self.failed.push(self.families[index].family);
            }
        }
        let failed = report.stopped.is_some();
        (self.pending, self.reread, self.retry_at) = (failed, failed, failed.then_some(now + RETRY_INTERVAL));
        report
    }

    async fn sync_family(
        &mut self,
        index: usize,
        inputs: PlanInputs<'_>,
        report: &mut Report,
    ) -> io::Result<()> {
        let tables = &mut self.families[index];
        let (tool, mut reread) = (tables.tool.for_proxy(inputs.cluster.proxy_name()), self.reread);
        let variant = Variant {
            forward_invalid: self.variant.forward_invalid || BooleanSysctl::tcp_be_liberal().is_on(),
            routes_loopback: BooleanSysctl::route_localnet().is_on(),
            ..self.variant
        };
        let mut damaged = 0;
        loop {
            let mut saved = None;
            if reread {
                let (rules, changed) = tables.read(tool).await;
                (saved, damaged) = (Some(rules), changed);
            }
            let mut desired = parse(&render(inputs, tables.family, variant, &self.rejected));
            tables.omit_jumps_in_unreadable_tables(&mut desired);
            let script = diff::script(saved.as_ref().unwrap_or(&tables.written), &desired);
            if !script.is_empty() {
                if let Err(error) = tool.restore(&script).await {
                    // The tables are committed one after the other, so `filter` may have been written.
                    tables.written.remove("filter");
                    // The first failure may only mean that another program removed a chain.
                    if std::mem::replace(&mut reread, true) {
                        match rejected_service(&script, &error.to_string()) {
                            Some(key) if self.rejected.insert(key.clone()) => {
                                report.rejected.push((key, update_error(error)));
                            }
                            _ => return Err(error),
                        }
                    }
                    continue;
                }
                report.transactions += 1;
                report.steps += script.lines().count();
                report.largest = report.largest.max(script.len());
                report.repairs += damaged;
            }
            tables.written = desired;
            // Without the jumps in `nat`, no Service works.
            return tables
                .unreadable
                .get("nat")
                .map_or(Ok(()), |problem| Err(io::Error::other(problem.clone())));
        }
    }
}

fn update_error(source: io::Error) -> RunError {
    RunError::Rejected { step: "update iptables".to_owned(), source }
}

/// Returns the Service whose rule `iptables-restore` rejected. `error` gives a line of `script`, and that line's comment names the Service.
fn rejected_service(script: &str, error: &str) -> Option<ServiceKey> {
    let (_, rest) = error.split_once(" line")?;
    let number: usize = rest.split([' ', ':']).find(|word| !word.is_empty())?.parse().ok()?;
    let comment = script.lines().nth(number.checked_sub(1)?)?.split('"').nth(1)?;
    let (namespace, name) = comment.split([' ', ':']).find_map(|word| word.split_once('/'))?;
    Some(ServiceKey::new(namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case("v1.8.9 (nf_tables): line 2: RULE_APPEND failed", true)]
    #[case("Couldn't load match `recent' Error occurred at line: 2 Try", true)]
    #[case("iptables-restore: line 3 failed", false)]
    #[case("Another app is currently holding the xtables lock", false)]
    fn rejected_service_is_found_from_the_line_number_in_the_error(#[case] error: &str, #[case] found: bool) {
        let script =
            "*nat\n-A KUBE-SVC-A -m comment --comment \"shop/web:http -> 10.0.0.1:80\" -m recent\nCOMMIT\n";
        assert_eq!(rejected_service(script, error), found.then(|| ServiceKey::new("shop", "web")));
    }

    #[test]
    fn a_new_canary_survives_one_sync() {
        let mut tables = Tables {
            family: Family::V4,
            tool: Tool::system(Family::V4),
            written: parse("*nat\n:KUBE-SERVICES - [0:0]\nCOMMIT\n"),
            unreadable: BTreeMap::new(),
            found_frontends: BTreeSet::new(),
            has_seen_canary: false,
        };
        for is_deleted in [false, true] {
            let mut saved = parse("*nat\n:KUBE-SERVICES - [0:0]\n:KUBE-PROXY-CANARY - [0:0]\nCOMMIT\n");
            tables.exclude_new_canary(&mut saved);
            assert_eq!(diff::script(&saved, &tables.written).contains(CANARY), is_deleted);
        }
    }
}
