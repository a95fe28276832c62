//! Ensures that each node has one writer of rules: decides whether this proxy serves the node or waits for another proxy.
//!
//! Instances of this proxy exclude each other with a lock. kube-proxy takes no lock, so this proxy searches for kube-proxy at startup and
//! whenever the kernel shows a sign of it (a change that a starting kube-proxy makes). `docs/decisions/0022-one-writer-a-node.md` has the
//! reasons and limits.

mod detector;
mod hold;
mod peers;
mod search;
mod successor;
mod traces;

use std::{
    io,
    time::{Duration, Instant},
};

use service_api::address::Family;
use tokio::{net::UnixListener, runtime::Handle, task::JoinHandle, time::timeout_at};

use crate::{
    config::{Backend, Mode},
    iptables::IptablesVariant,
    migrate, names,
};
use detector::Detector;
use search::KubeProxy;
pub(crate) use search::{HEALTH_PORT, METRICS_PORT, Search};
use traces::Sign;

/// The pause between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long this proxy waits for kube-proxy to bind a released port. kube-proxy retries the bind every five seconds.
const BIND_GRACE_PERIOD: Duration = Duration::from_secs(8);
/// How long this proxy, before it exits, waits for kube-proxy to appear and to finish its first sync.
pub(crate) const EXIT_LIMIT: Duration = Duration::from_secs(15);

/// The proxy's role on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The first search has not finished, or kube-proxy's rules are on the node and the Services are not yet known.
    Starting,
    Serving,
    /// The proxy serves the node, and leaves the metrics port free in case kube-proxy has started.
    Suspecting,
    /// The proxy leaves the health and metrics ports to kube-proxy, but keeps writing rules and serving the health check node ports until
    /// kube-proxy has its own rules.
    Yielding,
    /// Like `Yielding`, but kube-proxy has just written its rules and is about to bind the health check node ports.
    ReleasingAllPorts,
    /// The proxy has seen a sign of kube-proxy and leaves all ports and the rules to it, although no search has found kube-proxy yet.
    Paused,
    /// Another proxy serves the node, or a failed takeover check holds this proxy back.
    Waiting,
}

impl Role {
    pub(crate) const fn writes_rules(self) -> bool {
        matches!(self, Self::Serving | Self::Suspecting | Self::Yielding | Self::ReleasingAllPorts)
    }

    pub(crate) const fn holds_health_ports(self) -> bool {
        matches!(self, Self::Serving | Self::Suspecting | Self::Yielding)
    }
}

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Handover {
    role: Role,
    /// When the role began, or when the last sign of kube-proxy was seen.
    since: Instant,
    proxy_name: Option<String>,
    families: Vec<Family>,
    /// The families that have Services, once they are known.
    used_families: Option<Vec<Family>>,
    backend: Backend,
    iptables: IptablesVariant,
    needs_mode: bool,
    /// The node's lock. An abstract socket belongs to the network namespace, and is released however the process exits.
    lock: Option<UnixListener>,
    /// Whether the proxy runs without the lock, for example because an unprivileged process holds the lock.
    ignores_lock: bool,
    detector: Detector,
    search: Search,
    runtime: Handle,
    search_task: Option<JoinHandle<SearchResult>>,
    /// The result of the last search.
    kube_proxy: Option<KubeProxy>,
    /// When a search last found kube-proxy.
    last_seen: Instant,
    /// kube-proxy's mode, if a takeover check failed when kube-proxy was last seen.
    failed_in_mode: Option<Mode>,
    is_holding_back: bool,
    /// The strongest sign of kube-proxy since this proxy last entered the role `Serving`.
    sign: Option<Sign>,
    has_served: bool,
    /// Whether this proxy has logged the warning that the running kube-proxy has not synced.
    has_warned: bool,
    /// The families in which this proxy's rules may still exist alongside kube-proxy's.
    families_to_clean: Vec<Family>,
}

impl Handover {
    /// The searches for kube-proxy run on `runtime`, so that a long sync does not delay them.
    pub(crate) fn new(
        proxy_name: Option<String>,
        families: &[Family],
        backend: Backend,
        iptables: IptablesVariant,
        needs_mode: bool,
        search: Search,
        runtime: Handle,
    ) -> Self {
        let mut handover = Self {
            role: Role::Starting,
            since: Instant::now(),
            proxy_name,
            families: families.to_vec(),
            used_families: None,
            backend,
            iptables,
            needs_mode,
            lock: None,
            ignores_lock: false,
            detector: Detector::new(families, backend),
            search,
            runtime,
            search_task: None,
            kube_proxy: None,
            last_seen: Instant::now(),
            failed_in_mode: None,
            is_holding_back: false,
            sign: None,
            has_served: false,
            has_warned: false,
            families_to_clean: Vec::new(),
        };
        handover.search_after(Duration::ZERO);
        handover
    }

    pub(crate) const fn role(&self) -> Role {
        self.role
    }

    /// Whether the other proxy is known to have bound its ports. Always false once this proxy has served the node, because the two proxies
    /// may then have competed for the ports.
    pub(crate) fn other_proxy_has_bound_ports(&self) -> bool {
        let responds = self.kube_proxy.as_ref().is_some_and(|found| found.address.is_some());
        !self.has_served && self.since.elapsed() > 4 * SEARCH_INTERVAL && (responds || !self.has_lock())
    }

    /// Sets the families that have Services. kube-proxy has to sync only these families before this proxy hands the node over.
    pub(crate) fn set_used_families(&mut self, has_services: impl Fn(Family) -> bool) {
        let mut used_families: Vec<Family> =
            self.families.iter().copied().filter(|family| has_services(*family)).collect();
        if used_families.is_empty() {
            used_families.extend(self.families.first());
        }
        self.used_families = Some(used_families);
    }

    /// Whether the node still has rules of kube-proxy's mode `iptables` or `ipvs`. Such rules can serve the traffic that this proxy's table
    /// does not handle.
    pub(crate) fn has_previous_rules(&self) -> bool {
        let has_chains =
            self.families.iter().any(|family| self.detector.handles(*family).iptables_node_ports.is_some());
        self.proxy_name.is_none()
            && self.backend == Backend::Nftables
            && (has_chains || migrate::has_ipvs_interface())
    }

    /// Checks the kernel for signs of kube-proxy. Call it before each write.
    pub(crate) fn check(&mut self) {
        self.check_after_write(0, || false);
    }

    /// Like [`Self::check`], with the number of transactions that this proxy has committed since the previous check.
    /// `has_seen_interference` returns whether another process may have changed this proxy's tables.
    pub(crate) fn check_after_write(
        &mut self,
        own_transactions: usize,
        has_seen_interference: impl FnMut() -> bool,
    ) {
        if self.proxy_name.is_none() {
            let had_chains = self.has_iptables_chains();
            let sign = self.detector.check(own_transactions, has_seen_interference);
            self.handle_sign(sign);
            let is_first_sync = self.backend == Backend::Nftables
                && sign.is_none()
                && !had_chains
                && self.has_iptables_chains();
            if is_first_sync && matches!(self.role, Role::Suspecting | Role::Yielding) {
                self.role = Role::ReleasingAllPorts;
            }
        }
    }

    /// Checks legacy iptables for signs of kube-proxy, which is too expensive for [`Self::check`].
    pub(crate) async fn check_legacy_iptables(&mut self) {
        if self.proxy_name.is_none() && self.role == Role::Serving {
            let sign = self.detector.check_legacy_iptables(self.iptables).await;
            self.handle_sign(sign);
        }
    }

    fn handle_sign(&mut self, sign: Option<Sign>) {
        if sign.is_none() || matches!(self.role, Role::Starting | Role::Waiting) {
            return;
        }
        tracing::debug!(?sign, "kube-proxy may have started");
        (self.sign, self.since) = (self.sign.max(sign), Instant::now());
        self.role = match (self.sign, self.backend) {
            (Some(Sign::Disturbed | Sign::Restored), _) if self.kube_proxy.is_none() => Role::Suspecting,
            (Some(Sign::Nftables), _) | (_, Backend::Iptables) => Role::Paused,
            _ => Role::Yielding,
        };
        self.search_after(Duration::ZERO);
    }

    /// Completes when nftables may have changed or a search has finished. In the second case, it returns the search's result. Cancel safe.
    pub(crate) async fn next_search_result(&mut self) -> Option<SearchResult> {
        let Some(search_task) = &mut self.search_task else {
            self.detector.notified().await;
            return None;
        };
        let search_result = tokio::select! {
            search_result = search_task => search_result.ok(),
            () = self.detector.notified() => return None,
        };
        self.search_task = None;
        if search_result.is_none() {
            self.search_after(SEARCH_INTERVAL);
        }
        search_result
    }

    /// Decides the role after a search.
    pub(crate) async fn decide(&mut self, SearchResult { found, began }: SearchResult) {
        self.check();
        // A single search that finds nothing may have coincided with a restart of kube-proxy.
        let absent = std::mem::replace(&mut self.kube_proxy, found).is_none() && self.kube_proxy.is_none();
        let present = self.kube_proxy.is_some();
        if present {
            (self.last_seen, self.is_holding_back) = (began, false);
        }
        match self.role {
            Role::Starting | Role::Waiting => {
                let locked = self.take_lock().await;
                if locked && absent && !self.holds_back().await {
                    self.take_over();
                } else if self.role == Role::Starting {
                    self.start_waiting();
                } else if locked && self.rules_would_go_stale() && !self.lacks_mode() {
                    self.resume_writing();
                }
            }
            Role::Paused if present => self.start_waiting(),
            _ if present && self.kube_proxy_has_synced() => self.start_waiting(),
            Role::Suspecting if present => self.role = Role::Yielding,
            _ if present && (self.kube_proxy_has_failed() || began > self.since + BIND_GRACE_PERIOD) => {
                self.warn_of_missing_sync();
            }
            _ if absent && began > self.since + BIND_GRACE_PERIOD => {
                if self.sign > Some(Sign::Disturbed) {
                    tracing::warn!(
                        "another program wrote kube-proxy's rules, but no kube-proxy was found; replacing the rules. If a \
                         firewall restored the rules, make the firewall save its rules again. If kube-proxy is running, stop it, or \
                         give both proxies the same --metrics-bind-address"
                    );
                }
                self.serve();
            }
            _ => {}
        }
        if self.role == Role::Waiting && self.has_lock() {
            self.remove_leftovers(false).await;
        }
        if self.role != Role::Serving {
            self.search_after(SEARCH_INTERVAL);
        }
    }

    /// Completes a hand-over that is in progress, so that an exit leaves no rule that overrides kube-proxy.
    pub(crate) async fn finish(&mut self, deadline: Instant) {
        let finish_handover = async {
            while !matches!(self.role, Role::Starting | Role::Serving | Role::Waiting)
                || self.has_rules_to_clean()
            {
                if let Some(search_result) = self.next_search_result().await {
                    self.decide(search_result).await;
                }
                if self.kube_proxy_has_failed() && !self.kube_proxy_has_synced() {
                    break;
                }
            }
        };
        let _ = timeout_at(deadline.into(), finish_handover).await;
        if self.kube_proxy.is_none() || !self.has_served {
            return;
        }
        if self.role.writes_rules() && !self.kube_proxy_has_synced() {
            tracing::warn!(
                "kube-proxy has not synced yet, so this proxy's rules stay and will override kube-proxy's rules; restart \
                 kube-proxy to remove this proxy's rules"
            );
            return;
        }
        if self.role != Role::Waiting {
            self.start_waiting();
        }
        self.remove_leftovers(true).await;
    }

    fn has_rules_to_clean(&self) -> bool {
        self.has_served && self.kube_proxy.is_some() && !self.families_to_clean.is_empty()
    }

    const fn has_lock(&self) -> bool {
        self.lock.is_some() || self.ignores_lock
    }

    /// Tries to take the node's lock. Returns false if the node runs another instance of this proxy with the same `--service-proxy-name`.
    async fn take_lock(&mut self) -> bool {
        if self.has_lock() {
            return true;
        }
        let socket = format!("\0service-controller-manager/{}", names::table(self.proxy_name.as_deref()));
        let mut bound = UnixListener::bind(&socket);
        if bound.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            if !peers::is_impostor(&socket).await {
                return false;
            }
            // The holder may have been a proxy that has just exited.
            bound = UnixListener::bind(&socket);
            if bound.is_err() && !peers::is_impostor(&socket).await {
                return false;
            }
        }
        match bound {
            Ok(lock) => self.lock = Some(lock),
            Err(error) => {
                tracing::warn!(%error, "cannot take the node's lock, although no proxy holds it; make sure that no second proxy runs");
                self.ignores_lock = true;
            }
        }
        true
    }

    /// Starts serving a node on which no other proxy was found.
    ///
    /// If another proxy has served the node, that proxy may only be restarting. The takeover is then postponed until the Services have been
    /// listed, so that this proxy can replace the other proxy's rules right away. Otherwise, a restarting kube-proxy would find its chains
    /// in place and leave no sign, and this proxy would never release the ports to it.
    fn take_over(&mut self) {
        let mut handles = self.families.iter().map(|family| self.detector.handles(*family));
        let has_canary = handles.any(|handles| handles.canary.is_some() || handles.ipvs_canary.is_some());
        let knows_services = self.used_families.is_some();
        if !knows_services && (self.role == Role::Waiting || has_canary) {
            return;
        }
        if self.role == Role::Waiting {
            tracing::info!("the other proxy has stopped; taking over");
        }
        self.serve();
    }

    fn serve(&mut self) {
        self.role = Role::Serving;
        (self.sign, self.failed_in_mode) = (None, None);
        self.has_served = true;
        self.has_warned = false;
        self.families_to_clean.clear();
    }

    /// Serves the node alongside a kube-proxy that has no rules.
    fn resume_writing(&mut self) {
        self.role = Role::Yielding;
        self.since = Instant::now();
        self.has_served = true;
        self.families_to_clean.clear();
        self.warn_of_missing_sync();
    }

    fn warn_of_missing_sync(&mut self) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let families: Vec<String> = self.unsynced_families().map(|family| family.to_string()).collect();
            tracing::warn!(
                families = families.join(", "),
                "kube-proxy runs but has not synced; this proxy keeps the rules up to date until kube-proxy has synced. If \
                 kube-proxy does not sync soon, read its log or stop it"
            );
        }
    }

    fn start_waiting(&mut self) {
        let other = match &self.kube_proxy {
            Some(KubeProxy { address: Some(address), .. }) => format!("kube-proxy on {address}"),
            Some(KubeProxy { pid: Some(pid), .. }) => format!("kube-proxy, process {pid}"),
            _ => "service-controller-manager proxy".to_owned(),
        };
        if !self.is_holding_back {
            tracing::warn!(
                other,
                "waiting: another proxy serves this node; stop it, and this proxy takes over"
            );
        }
        (self.role, self.since) = (Role::Waiting, Instant::now());
        // An earlier instance of this proxy that was killed may have left a table too.
        self.families_to_clean.clone_from(&self.families);
    }

    fn search_after(&mut self, delay: Duration) {
        if self.search_task.is_some() {
            return;
        }
        let (search, previous) = (self.search.clone(), self.kube_proxy.clone());
        let read_sync_status =
            self.role.writes_rules() || !self.families_to_clean.is_empty() || !self.kube_proxy_has_synced();
        // A proxy with `--service-proxy-name` runs alongside kube-proxy, and waits only for the lock.
        let is_named_proxy = self.proxy_name.is_some();
        self.search_task = Some(self.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            SearchResult {
                began: Instant::now(),
                found: if is_named_proxy { None } else { search.run(previous, read_sync_status).await },
            }
        }));
    }

    /// Removes this proxy's rules from each family in which kube-proxy has written its own rules. With `force`, this proxy's rules are
    /// also removed from the families without Services.
    async fn remove_leftovers(&mut self, force: bool) {
        let Some(found) = &self.kube_proxy else { return };
        let kube_proxy_backend = found.backend.or(match self.sign {
            Some(Sign::Nftables) => Some(Backend::Nftables),
            Some(Sign::Iptables | Sign::Restored) => Some(Backend::Iptables),
            _ => None,
        });
        let shares_chains_with_ipvs = found.uses_ipvs && self.has_served && self.backend == Backend::Iptables;
        // kube-proxy may serve only one family. So after the grace period, this proxy stops waiting for kube-proxy's rules in the families
        // without Services.
        let force = force || (self.has_served && self.since.elapsed() > BIND_GRACE_PERIOD);
        for family in std::mem::take(&mut self.families_to_clean) {
            let handles = self.detector.handles(family);
            let complete = match kube_proxy_backend {
                Some(Backend::Iptables) if handles.table.is_some() || shares_chains_with_ipvs => {
                    self.has_synced(family)
                }
                Some(Backend::Nftables) if self.has_served => handles.base_chain.is_some(),
                None if self.has_served => false,
                _ => continue,
            };
            let result = match kube_proxy_backend {
                _ if !complete && !force => Ok(false),
                Some(_) if !complete && self.used_families().contains(&family) => Ok(false),
                Some(Backend::Iptables) if shares_chains_with_ipvs => {
                    migrate::flush_filter_chains(self.iptables.tool(family)).await.map(|()| true)
                }
                Some(Backend::Iptables) => migrate::remove_table(family, None).map(|()| true),
                Some(Backend::Nftables) if self.backend == Backend::Iptables => {
                    migrate::remove_rules(&[family], self.iptables, kube_proxy_backend, false)
                        .await
                        .map(|()| true)
                }
                Some(Backend::Nftables) => migrate::remove_shared_sets(family).map(|done| done || force),
                // kube-proxy's mode is unknown, so the table is kept: kube-proxy may be using it by now.
                None => Ok(true),
            };
            match result {
                Ok(true) => {}
                Ok(false) => self.families_to_clean.push(family),
                Err(error) => {
                    tracing::warn!(%family, %error, "cannot remove this proxy's rules; restart kube-proxy");
                }
            }
        }
    }
}

/// The result of a search, for [`Handover::decide`].
#[derive(Debug)]
pub(crate) struct SearchResult {
    found: Option<KubeProxy>,
    /// When the search began. A long sync can delay the decision until much later.
    began: Instant,
}
