//! The event loop, which handles watch events and timers, syncs the rules, and does the work that follows a sync.

mod firewall;
mod leftovers;
mod roles;
mod takeover;

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    pin::pin,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _};
use jiff::Timestamp;
use kube::Client;
use service_api::address::Family;
use tokio::{
    runtime::Handle,
    time::{MissedTickBehavior, interval, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    AgentError, Settings,
    backend::Dataplane,
    listeners::Listeners,
    local,
    node_problem::NodeProblem,
    port_handback::PortHandback,
    report::Reporter,
    watches::{self, Input, Synced, watches},
};
use crate::{
    addresses,
    config::{NodePortAddresses, NodeView, RuleSettings},
    conntrack::{Cleaner, FrontendAddress, UdpServices},
    endpoint::ServiceKey,
    handover::{EXIT_LIMIT, Handover, Role, Search},
    health::{DesiredPort, Health, HealthPorts},
    metrics::Metrics,
    migrate::{self, Drain},
    sync::{PlanInputs, Report},
    track::{Cluster, Touched, WatchEvent},
};
use firewall::Firewall;
use takeover::Takeover;

/// The maximum number of watch events that are handled between two syncs.
const MAX_EVENTS_PER_BATCH: usize = 1000;
/// The interval between attempts to bind a health check node port. It is short, because load balancers drop the node while the port is
/// closed.
const BIND_RETRY: Duration = Duration::from_secs(1);

pub(super) struct Agent {
    client: Client,
    settings: Settings,
    /// The settings of the rules on this node, which depend on its addresses.
    rules: RuleSettings,
    handover: Handover,
    /// The role that the ports and the data plane are set up for.
    role: Role,
    takeover: Takeover,
    listeners: Listeners,
    port_handback: PortHandback,
    cluster: Cluster,
    node: NodeView,
    dataplane: Dataplane,
    health: Health,
    health_ports: HealthPorts,
    metrics: Metrics,
    reporter: Reporter,
    cleaner: Cleaner,
    udp: UdpServices,
    synced: Synced,
    /// Services that changed since the last successful sync.
    changed_services: BTreeSet<ServiceKey>,
    /// Whether the pending sync affects every Service. This is true for the first sync, for a repair, and after a change of the node.
    is_full_sync: bool,
    /// When the pending endpoint changes happened.
    trigger_times: Vec<(Family, Timestamp)>,
    /// The Service ports that have a `Local` traffic policy but only remote endpoints. Each port is stored as its IP family and policy
    /// name.
    ports_without_local_endpoints: HashMap<ServiceKey, Vec<(Family, &'static str)>>,
    last_sync: Option<Instant>,
    /// When a sync first succeeded for any IP family after the proxy took over.
    first_synced_at: Option<Timestamp>,
    /// The families whose rules are still outdated after the last sync.
    lagging_families: Vec<Family>,
    /// The families in which rules of a previous proxy may be left.
    families_to_migrate: Vec<Family>,
    drain: Option<Drain>,
    /// When the drain takes its next step.
    drain_due: Instant,
    sysctls_applied: bool,
    firewall: Firewall,
}

impl Agent {
    pub(super) async fn new(
        client: Client,
        settings: Settings,
        health: Health,
        metrics: Metrics,
        listeners: Listeners,
        runtime: &Handle,
    ) -> Result<Self, AgentError> {
        let observer = metrics.clone();
        let observe = move |family, deleted, took| observer.conntrack_cleaned(family, deleted, took);
        let dataplane = Dataplane::open(&settings).await?;
        Ok(Self {
            cluster: settings.empty_cluster(),
            node: NodeView::default(),
            rules: settings.rules.clone(),
            handover: Handover::new(
                settings.proxy_name.clone(),
                &settings.families,
                settings.backend,
                settings.iptables,
                settings.needs_mode(),
                Search::new(settings.health, settings.metrics),
                runtime.clone(),
            ),
            role: Role::Starting,
            takeover: Takeover::Unchecked,
            listeners,
            port_handback: PortHandback::default(),
            health_ports: HealthPorts::new(health.clone(), runtime.clone()),
            reporter: Reporter::new(client.clone(), settings.node_name.clone(), metrics.clone()),
            cleaner: Cleaner::start(&settings.families, observe).map_err(AgentError::Thread)?,
            udp: UdpServices::in_mode(settings.mode),
            synced: Synced::default(),
            changed_services: BTreeSet::new(),
            is_full_sync: true,
            trigger_times: Vec::new(),
            ports_without_local_endpoints: HashMap::new(),
            last_sync: None,
            first_synced_at: None,
            lagging_families: Vec::new(),
            families_to_migrate: settings.families.clone(),
            drain: None,
            drain_due: Instant::now(),
            sysctls_applied: false,
            firewall: Firewall::new(&settings.families),
            client,
            settings,
            dataplane,
            health,
            metrics,
        })
    }

    pub(super) async fn run(&mut self, shutdown: &CancellationToken) -> Result<(), AgentError> {
        let mut inputs = pin!(watches(&self.client, &self.settings, self.metrics.watches_failing.clone()));
        let [mut resync, mut rebind] = [self.settings.sync_period, BIND_RETRY].map(|period| {
            let mut timer = interval(period);
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
            timer
        });
        self.update_node_view();
        let mut exit_deadline = None;
        while self.keeps_running(exit_deadline) {
            let writes_rules = self.role.writes_rules();
            if writes_rules && !self.dataplane.is_settled() {
                self.health.queued(Instant::now());
            }
            let has_ports_to_retry = self.health_ports.failures() > 0 || self.port_handback.is_pending();
            let due = self.next_wakeup();
            tokio::select! {
                () = shutdown.cancelled(), if exit_deadline.is_none() => {
                    exit_deadline = Some(Instant::now() + EXIT_LIMIT);
                    self.handover.check();
                    self.handover.check_legacy_iptables().await;
                }
                input = inputs.next() => match input {
                    Some(input) => self.handle_input(input),
                    None => break,
                },
                () = sleep_until(due.into()), if writes_rules && self.synced.complete() => {
                    let report = self.dataplane.run_overdue_work();
                    self.check_after_write(&report);
                    self.report(&report);
                }
                () = self.dataplane.notified(), if self.role != Role::Waiting => {}
                search_result = self.handover.next_search_result() => if let Some(search_result) = search_result {
                    if self.synced.complete() && self.handover.loses_predecessor(&search_result) {
                        self.check_takeover_at_stop().await;
                    }
                    self.handover.decide(search_result).await;
                },
                () = sleep_until(self.drain_due.into()), if self.drain.is_some() => {
                    // Check first whether kube-proxy has returned, because a drain step would delete the virtual servers that it has just
                    // created.
                    self.handover.check();
                    if self.first_synced_at.is_some() {
                        self.handover.check_legacy_iptables().await;
                    }
                    self.step_drain();
                }
                _ = resync.tick() => self.resync().await,
                _ = rebind.tick(), if has_ports_to_retry => self.retry_health_ports().await,
            }
            if !self.keeps_running(exit_deadline) {
                break;
            }
            for _ in 0..MAX_EVENTS_PER_BATCH {
                let Some(Some(input)) = inputs.next().now_or_never() else { break };
                self.handle_input(input);
            }
            if self.synced.complete() {
                self.handover.set_used_families(|family| self.cluster.has_services(family));
            }
            self.handover.check();
            self.apply_role_change().await?;
            if !self.synced.complete() {
                continue;
            }
            if self.role == Role::Waiting {
                self.stand_by().await;
            } else if self.role.writes_rules()
                && self.dataplane.has_work()
                && self.next_sync() <= Instant::now()
            {
                self.sync(shutdown).await;
                self.apply_role_change().await?;
            }
        }
        self.prepare_exit(exit_deadline.unwrap_or_else(|| Instant::now() + EXIT_LIMIT)).await;
        Ok(())
    }

    fn check_after_write(&mut self, report: &Report) {
        self.handover.check_after_write(report.transactions, || self.dataplane.has_seen_interference());
    }

    /// The earliest time at which the minimum sync period allows the next sync.
    fn next_sync(&self) -> Instant {
        self.last_sync
            .filter(|_| !self.dataplane.is_urgent())
            .map_or_else(Instant::now, |last| last + self.settings.min_sync_period)
    }

    fn next_wakeup(&self) -> Instant {
        if self.dataplane.has_work() {
            return self.next_sync();
        }
        self.dataplane.next_deadline().unwrap_or_else(|| Instant::now() + self.settings.sync_period)
    }

    fn handle_input(&mut self, input: Input) {
        self.synced.record(&input);
        let touched = match input {
            Input::Service(event) => {
                let touched = self.cluster.on_service(self.settings.drop_ignored_fields(event));
                self.metrics.services.add(touched.services.len());
                touched
            }
            Input::Slice(event) => {
                let family = if let WatchEvent::Object(slice) = &event {
                    Family::parse(&slice.address_type)
                } else {
                    None
                };
                let trigger = watches::trigger_time(&event);
                let touched = self.cluster.on_slice(event);
                // A relist repeats old trigger times, so times before `first_synced_at` are ignored. The comparison uses whole seconds,
                // which is the resolution of trigger times.
                if let Some(first_synced_at) = self.first_synced_at
                    && !touched.is_empty()
                {
                    self.trigger_times.extend(
                        family.zip(trigger.filter(|time| time.as_second() >= first_synced_at.as_second())),
                    );
                }
                self.metrics.endpoints.add(touched.services.len());
                touched
            }
            Input::Node(event) => {
                let mut touched = self.cluster.on_node(event);
                touched.everything |= self.update_node_view();
                touched
            }
            Input::Cidr(event) => self.cluster.on_cidr(event),
            Input::NoCidrs { .. } => return,
        };
        self.mark_changed(touched);
    }

    fn mark_changed(&mut self, touched: Touched) {
        if touched.is_empty() {
            return;
        }
        if !self.role.holds_health_ports() && !touched.services.is_empty() {
            self.port_handback.close(&mut self.health_ports, self.settings.min_sync_period);
        }
        if self.role == Role::Waiting {
            self.changed_services.extend(touched.services);
            return;
        }
        self.is_full_sync |= touched.everything;
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        self.dataplane.touch(&touched, inputs);
        self.changed_services.extend(touched.services);
        self.metrics.record_queued();
    }

    /// Updates the planner's view of the node, and returns whether a change of its interfaces affects the rules.
    fn update_node_view(&mut self) -> bool {
        let mut info = self.cluster.node().cloned().unwrap_or_default();
        info.addresses.splice(0..0, self.settings.node_ip);
        // A recreated Node has no addresses at first, but the machine still has them.
        if info.addresses.is_empty() {
            info.addresses.clone_from(&self.node.info.addresses);
        }
        let primary_only = self.rules.node_port_addresses == NodePortAddresses::Primary;
        self.rules = self.settings.rules_on(&info);
        self.node.info = info;
        let changed = match addresses::of_interfaces() {
            Ok(mut found) => {
                // Every pod's interface has a link-local address. Changes to these addresses must not cause full syncs.
                found.retain(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
                std::mem::replace(&mut self.node.interfaces, found) != self.node.interfaces && !primary_only
            }
            Err(error) => {
                tracing::warn!(%error, "cannot list interface addresses; node ports may be unreachable");
                false
            }
        };
        if self.synced.node {
            self.reporter.log_node_problem(&self.cluster, self.node_problem());
        }
        // If the Node object is missing, the machine stays eligible for load balancer traffic for as long as its node ports work.
        let are_node_ports_closed = self.synced.node && primary_only && self.node.info.addresses.is_empty();
        self.health.set_eligible(!self.node.info.leaving && !are_node_ports_closed);
        self.health.set_node_obstacle(self.node_readiness_problem());
        changed
    }

    fn node_problem(&self) -> Option<NodeProblem> {
        let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
        NodeProblem::of(inputs).filter(|_| self.synced.node)
    }

    /// Returns the problem of the Node that keeps the proxy from being ready, if any.
    fn node_readiness_problem(&self) -> Option<String> {
        self.node_problem().filter(|problem| problem.fails_readiness()).map(|problem| problem.to_string())
    }

    async fn sync(&mut self, shutdown: &CancellationToken) {
        let start = Instant::now();
        self.health.queued(start);
        if self.last_sync.is_none() {
            self.log_node_warnings().await;
            self.step_drain();
        }
        let mut report = self.dataplane.run_overdue_work();
        self.check_after_write(&report);
        let mut stepped = false;
        let may_write =
            |role: Role| role == Role::Suspecting || (role.writes_rules() && !shutdown.is_cancelled());
        while self.dataplane.has_work() && may_write(self.handover.role()) {
            let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
            let step = self.dataplane.step(inputs).await;
            stepped = true;
            // Lets the task that waits for signals run.
            tokio::task::yield_now().await;
            self.check_after_write(&step);
            let failed = step.stopped.is_some();
            report.merge(step);
            if failed {
                break;
            }
        }
        self.last_sync = Some(Instant::now());
        self.is_full_sync |= report.repairs > 0;
        self.report(&report);
        if !stepped || !self.handover.role().writes_rules() {
            return;
        }
        let became_complete = self.assess_takeover();
        let lagging = self.dataplane.lagging_families();
        let caught_up = self.lagging_families.iter().any(|family| !lagging.contains(family));
        self.lagging_families = lagging;
        if self.lagging_families.len() == self.settings.families.len() {
            return;
        }
        self.is_full_sync |= caught_up;
        let now = Timestamp::now();
        for (family, trigger) in
            self.trigger_times.extract_if(.., |(family, _)| !self.lagging_families.contains(family))
        {
            self.metrics.programmed(family, now.duration_since(trigger).as_secs_f64().max(0.0));
        }
        // Only a synced IPv4 table has the rule that makes route_localnet safe.
        if !self.lagging_families.contains(&Family::V4)
            && !std::mem::replace(&mut self.sysctls_applied, true)
            && let Err(error) = self.settings.sysctls.apply()
        {
            tracing::warn!(%error, "sysctls were not applied; set them on the node, or run --init-only in a privileged init container");
        }
        if self.is_full_sync
            && self.settings.sysctls.route_localnet
            && !self.lagging_families.contains(&Family::V4)
            && let Err(error) = migrate::ensure_loopback_guard(self.settings.proxy_name.as_deref())
        {
            tracing::warn!(%error, "cannot write the table loopback-guard; turn route_localnet off before kube-proxy takes over");
        }
        let (full, took) = (self.is_full_sync, start.elapsed());
        if self.first_synced_at.is_none() || caught_up || became_complete {
            self.first_synced_at.get_or_insert(now);
            // This comes first, because one of its jumps takes the position of a jump that `migrate` removes.
            self.maintain_firewall(true).await;
            // Try several times, because another program's transaction can interrupt the read of the previous proxy's rules.
            for _ in 0..3 {
                self.migrate().await;
            }
            self.step_drain();
        } else if self.have_health_ports_changed() {
            self.maintain_firewall(false).await;
        }
        self.drain_due = self.drain_due.min(Instant::now() + leftovers::DRAIN_DELAY);
        self.after_sync().await;
        if self.lagging_families.is_empty() {
            self.reporter.log_recovery();
            self.metrics.record_sync(took, full);
            let is_first_sync = !self.health.is_ready();
            self.health.updated();
            if is_first_sync {
                self.health.set_started(true);
                let services = self.cluster.services().count();
                tracing::info!(services, transactions = report.transactions, "the rules are in the kernel");
            }
        }
    }

    fn report(&mut self, report: &Report) {
        self.reporter.report_sync(
            report,
            &self.dataplane.rejected(),
            &self.cluster,
            self.first_synced_at.is_some(),
        );
        if self.handover.role() == Role::Serving {
            self.reporter.log_repairs();
        }
    }

    /// Removes the previous proxy's rules from each IP family in which this proxy's rules are in place. Removes nothing if the other
    /// rules may belong to a newly started kube-proxy.
    async fn migrate(&mut self) {
        let families: Vec<Family> = self
            .families_to_migrate
            .iter()
            .copied()
            .filter(|family| !self.lagging_families.contains(family))
            .collect();
        self.handover.check();
        let is_replaced = self.first_synced_at.is_some() && self.takeover != Takeover::Partial;
        if families.is_empty() || !is_replaced || self.handover.role() != Role::Serving {
            return;
        }
        let (iptables, backend) = (self.settings.iptables, Some(self.settings.backend));
        let result = match &self.settings.proxy_name {
            None => migrate::remove_rules(&families, iptables, backend, self.maintains_firewall()).await,
            Some(name) => migrate::remove_named_rules(&families, iptables, name, backend).await,
        };
        match result {
            Ok(()) => self.families_to_migrate.retain(|family| !families.contains(family)),
            Err(error) => tracing::warn!(%error, "failed to remove the previous proxy's rules; retrying"),
        }
    }

    /// Updates the health check node ports, UDP flows and metrics of the Services that changed.
    async fn after_sync(&mut self) {
        let full = std::mem::take(&mut self.is_full_sync);
        if full {
            self.changed_services.extend(self.cluster.services().map(|(key, _)| key.clone()));
        }
        for key in std::mem::take(&mut self.changed_services) {
            let (service, slices) = (self.cluster.service(&key), self.cluster.slices(&key));
            self.udp.update(&key, service, slices);
            let ports_without_local_endpoints = service.map_or_default(|service| {
                local::ports_without_local_endpoints(service, slices, &self.node.info)
            });
            self.metrics.count_unserved_ports(
                &self.ports_without_local_endpoints.remove(&key).unwrap_or_default(),
                -1,
            );
            self.metrics.count_unserved_ports(&ports_without_local_endpoints, 1);
            if !ports_without_local_endpoints.is_empty() {
                self.ports_without_local_endpoints.insert(key.clone(), ports_without_local_endpoints);
            }
            let mut desired = service.and_then(|service| local::health_port(service, slices));
            for (family, count) in desired.iter_mut().flat_map(|desired| &mut desired.endpoints) {
                if self.lagging_families.contains(family) {
                    *count = self.health_ports.reported_count(&key, *family);
                }
            }
            let inputs = PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.rules };
            self.reporter.check_pod_ranges(inputs, &key, &self.settings.families);
            self.reporter.check_scheduler(&self.cluster, &key, self.settings.backend);
            self.set_health_port(&key, desired).await;
        }
        self.udp.mark_possibly_stale(self.dataplane.take_removed_frontends());
        if full {
            // Check every UDP Service, because flows that began while their rule was missing have conntrack entries without NAT.
            self.udp.mark_all_possibly_stale();
        }
        let mut stale = self.udp.take_stale();
        // Postpone the flows of an IP family that is not synced yet. If a conntrack entry were deleted before the rule changes, the old
        // rule would send the flow to the old endpoint again.
        let postponed = stale.extract_if(.., |frontend, _| {
            self.lagging_families.contains(&match frontend {
                FrontendAddress::Address(ip, _) => Family::of(*ip),
                FrontendAddress::NodePort(family, _) => *family,
            })
        });
        self.udp.mark_possibly_stale(postponed.map(|(frontend, _)| frontend));
        if !stale.is_empty() {
            let interfaces = addresses::of_interfaces().unwrap_or_default();
            self.cleaner.clean(stale, interfaces.iter().chain(&self.node.info.addresses).copied().collect());
        }
    }

    async fn set_health_port(&mut self, key: &ServiceKey, desired: Option<DesiredPort>) {
        if !self.role.holds_health_ports() {
            return;
        }
        let (node, rules) = (&self.node, &self.rules);
        let had_failed = self.health_ports.has_failed(key);
        let result = self.health_ports.set(key, desired, |family| node.node_port_ips(rules, family)).await;
        if let Err((address, error)) = result
            && !had_failed
        {
            self.reporter.health_port_failed(&self.cluster, key, address, &error);
        }
        self.metrics.health_ports_failed.set(i64::try_from(self.health_ports.failures()).unwrap_or(0));
    }

    /// The periodic check for changes that no watch reports.
    async fn resync(&mut self) {
        self.recheck_takeover().await;
        self.log_overlap_warnings();
        self.log_firewall_warnings().await;
        if self.first_synced_at.is_none() || !self.role.writes_rules() {
            return;
        }
        self.handover.check_legacy_iptables().await;
        self.maintain_firewall(false).await;
        self.migrate().await;
        self.dataplane.resync();
        let everything = self.update_node_view();
        self.mark_changed(Touched { everything, ..Touched::default() });
        if self.dataplane.is_settled() {
            self.metrics.up_to_date();
        }
        let unusable: u32 = (self.cluster.services())
            .filter_map(|(key, _)| self.cluster.slices(key))
            .flat_map(|slices| slices.values().map(|slice| slice.unusable))
            .sum();
        self.metrics.unusable_endpoints.set(unusable.into());
    }
}
