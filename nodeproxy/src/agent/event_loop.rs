//! The loop that takes watch events and timers, syncs the rules and does the work that follows a sync.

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
use tokio::time::{MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    AgentError, Options, Settings,
    backend::Dataplane,
    local,
    report::Reporter,
    watches::{self, Input, Synced, watches},
};
use crate::{
    addresses,
    config::{NodePortAddresses, NodeView},
    conntrack::{Cleaner, Fronts, UdpServices, fronts},
    endpoint::ServiceKey,
    health::{Health, HealthPorts, Wanted},
    metrics::Series,
    migrate,
    sync::{Known, Report},
    track::{Cluster, Seen, Touched},
};

/// The most watch events between two syncs.
const BATCH: usize = 1000;
/// Short, because load balancers drop the node while a health check node port is closed.
const BIND_RETRY: Duration = Duration::from_secs(1);

pub(super) struct Agent {
    client: Client,
    settings: Settings,
    options: Options,
    cluster: Cluster,
    node: NodeView,
    dataplane: Dataplane,
    health: Health,
    ports: HealthPorts,
    series: Series,
    reporter: Reporter,
    cleaner: Cleaner,
    udp: UdpServices,
    synced: Synced,
    /// Services that changed since the last successful sync.
    changed: BTreeSet<ServiceKey>,
    /// The pending sync concerns every Service: the first, a repair, or a change of the node.
    full: bool,
    /// When the pending endpoint changes happened.
    triggers: Vec<(Family, Timestamp)>,
    unserved: HashMap<ServiceKey, Vec<(Family, &'static str)>>,
    last_sync: Option<Instant>,
    /// When the first sync succeeded.
    started: Option<Timestamp>,
    /// No rules of a previous proxy are left to remove.
    migrated: bool,
}

impl Agent {
    pub(super) async fn new(
        client: Client,
        settings: Settings,
        options: Options,
        health: Health,
        series: Series,
    ) -> Result<Self, AgentError> {
        let observer = series.clone();
        let observe = move |family, deleted, took| observer.conntrack_cleaned(family, deleted, took);
        let dataplane = Dataplane::open(&settings.families, &options).await?;
        Ok(Self {
            cluster: Cluster::new(&settings.node_name).for_proxy(settings.proxy_name.clone()),
            node: NodeView::default(),
            ports: HealthPorts::new(health.clone()),
            reporter: Reporter::new(client.clone(), settings.node_name.clone(), series.metrics.clone()),
            cleaner: Cleaner::observed(&settings.families, observe).map_err(AgentError::Thread)?,
            udp: UdpServices::default(),
            synced: Synced::default(),
            changed: BTreeSet::new(),
            full: true,
            triggers: Vec::new(),
            unserved: HashMap::new(),
            last_sync: None,
            started: None,
            // A named proxy runs alongside kube-proxy.
            migrated: settings.proxy_name.is_some(),
            client,
            settings,
            options,
            dataplane,
            health,
            series,
        })
    }

    pub(super) async fn run(mut self, shutdown: &CancellationToken) {
        let mut inputs =
            pin!(watches(&self.client, &self.settings, self.series.metrics.watches_failing.clone()));
        let [mut resync, mut rebind] = [self.settings.sync_period, BIND_RETRY].map(|period| {
            let mut timer = interval(period);
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
            timer
        });
        self.see_node();
        loop {
            if !self.dataplane.is_settled() {
                self.health.queued(Instant::now());
            }
            let due = self.due();
            tokio::select! {
                () = shutdown.cancelled() => break,
                input = inputs.next() => match input {
                    Some(input) => self.take(input),
                    None => break,
                },
                () = sleep_until(due.into()), if self.synced.complete() => {
                    let report = self.dataplane.overdue();
                    self.report(&report);
                }
                () = self.dataplane.notified() => {}
                _ = resync.tick() => self.resync().await,
                _ = rebind.tick(), if self.ports.failures() > 0 => {
                    for (key, wanted) in self.ports.again() {
                        self.set_health_port(&key, Some(wanted)).await;
                    }
                }
            }
            for _ in 0..BATCH {
                let Some(Some(input)) = inputs.next().now_or_never() else { break };
                self.take(input);
            }
            if self.synced.complete() && self.dataplane.has_work() && self.next_sync() <= Instant::now() {
                self.sync(shutdown).await;
            }
        }
        self.dataplane.finish().await;
        tracing::info!("leaving the rules in place; use --cleanup to remove them");
    }

    /// The earliest time that the minimum sync period allows.
    fn next_sync(&self) -> Instant {
        self.last_sync
            .filter(|_| !self.dataplane.is_urgent())
            .map_or_else(Instant::now, |last| last + self.settings.min_sync_period)
    }

    fn due(&self) -> Instant {
        if self.dataplane.has_work() {
            return self.next_sync();
        }
        self.dataplane.due().unwrap_or_else(|| Instant::now() + self.settings.sync_period)
    }

    fn take(&mut self, input: Input) {
        let touched = match input {
            Input::Service(seen) => {
                self.synced.services |= watches::ends(&seen);
                let touched = self.cluster.on_service(seen);
                self.series.services.add(touched.services.len());
                touched
            }
            Input::Slice(seen) => {
                self.synced.slices |= watches::ends(&seen);
                let family =
                    if let Seen::Object(slice) = &seen { Family::parse(&slice.address_type) } else { None };
                let trigger = watches::trigger(&seen);
                let touched = self.cluster.on_slice(seen);
                // A relist repeats old trigger times. They have whole seconds.
                if let Some(started) = self.started
                    && !touched.is_empty()
                {
                    self.triggers
                        .extend(family.zip(trigger.filter(|time| time.as_second() >= started.as_second())));
                }
                self.series.endpoints.add(touched.services.len());
                touched
            }
            Input::Node(seen) => {
                self.synced.node |= watches::ends(&seen);
                let mut touched = self.cluster.on_node(seen);
                touched.everything |= self.see_node();
                touched
            }
            Input::Cidr(seen) => self.cluster.on_cidr(seen),
        };
        self.touch(touched);
    }

    fn touch(&mut self, touched: Touched) {
        if touched.is_empty() {
            return;
        }
        self.full |= touched.everything;
        let known = Known { cluster: &self.cluster, node: &self.node, settings: &self.settings.rules };
        self.dataplane.touch(&touched, known);
        self.changed.extend(touched.services);
        self.series.queued();
    }

    /// Updates the planner's view of the node, and returns whether the addresses of its interfaces changed.
    fn see_node(&mut self) -> bool {
        let mut info = self.cluster.node().cloned().unwrap_or_default();
        info.addresses.splice(0..0, self.options.node_ip);
        self.health.set_eligible(!info.leaving);
        let primary_only = self.settings.rules.node_port_addresses == NodePortAddresses::Primary;
        if self.synced.node {
            self.reporter.node(&self.cluster, primary_only && info.addresses.is_empty());
        }
        self.node.info = info;
        if primary_only {
            return false;
        }
        match addresses::of_interfaces() {
            Ok(mut found) => {
                // Every pod's interface has a link-local address; those must not cause full syncs.
                found.retain(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
                std::mem::replace(&mut self.node.interfaces, found) != self.node.interfaces
            }
            Err(error) => {
                tracing::warn!(%error, "cannot list interface addresses; node ports may be unreachable");
                false
            }
        }
    }

    async fn sync(&mut self, shutdown: &CancellationToken) {
        let start = Instant::now();
        self.health.queued(start);
        let mut report = self.dataplane.overdue();
        while self.dataplane.has_work() && !shutdown.is_cancelled() {
            let known = Known { cluster: &self.cluster, node: &self.node, settings: &self.settings.rules };
            let step = self.dataplane.step(known).await;
            let failed = step.stopped.is_some();
            report.merge(step);
            // Lets the health server respond between transactions.
            tokio::task::yield_now().await;
            if failed {
                break;
            }
        }
        self.last_sync = Some(Instant::now());
        self.full |= report.put_right > 0;
        self.report(&report);
        if !self.dataplane.is_settled() {
            return;
        }
        self.reporter.settled();
        self.series.synced(start.elapsed(), self.full);
        let now = Timestamp::now();
        for (family, trigger) in self.triggers.drain(..) {
            self.series.programmed(family, now.duration_since(trigger).as_secs_f64().max(0.0));
        }
        if self.started.is_none() {
            self.started = Some(now);
            // Only now is the rule in place that makes route_localnet safe.
            if let Err(error) = self.options.sysctls.apply() {
                tracing::warn!(%error, "sysctls were not applied; set them on the node, or run --init-only in a privileged init container");
            }
            // Another program's transaction can interrupt the read.
            for _ in 0..3 {
                self.migrate().await;
            }
            let services = self.cluster.services().count();
            tracing::info!(services, transactions = report.transactions, "the rules are in the kernel");
        }
        self.health.updated();
        self.after_sync().await;
    }

    fn report(&mut self, report: &Report) {
        self.reporter.synced(report, &self.dataplane.rejected(), &self.cluster, self.started.is_some());
    }

    async fn migrate(&mut self) {
        if self.migrated {
            return;
        }
        match migrate::remove_rules(
            &self.settings.families,
            Some(self.options.backend),
            self.settings.rules.mark,
        )
        .await
        {
            Ok(()) => self.migrated = true,
            Err(error) => tracing::warn!(%error, "failed to remove the previous proxy's rules; retrying"),
        }
    }

    /// Updates the health check node ports, UDP flows and metrics of the Services that changed.
    async fn after_sync(&mut self) {
        let full = std::mem::take(&mut self.full);
        if full {
            self.changed.extend(self.cluster.services().map(|(key, _)| key.clone()));
        }
        let mut stale = Fronts::new();
        for key in std::mem::take(&mut self.changed) {
            let (service, slices) = (self.cluster.service(&key), self.cluster.slices(&key));
            let current = service.map(|service| fronts(service, slices)).unwrap_or_default();
            if full {
                // Flows that began while their rule was missing are tracked untranslated.
                stale.extend(current.clone());
            }
            stale.extend(self.udp.set(&key, current));
            let unserved =
                service.map(|service| local::unserved(service, slices, &self.node.info)).unwrap_or_default();
            self.series.unserved(&self.unserved.remove(&key).unwrap_or_default(), -1);
            self.series.unserved(&unserved, 1);
            if !unserved.is_empty() {
                self.unserved.insert(key.clone(), unserved);
            }
            let wanted = service.and_then(|service| local::health_port(service, slices));
            self.set_health_port(&key, wanted).await;
        }
        if !stale.is_empty() {
            let interfaces = addresses::of_interfaces().unwrap_or_default();
            self.cleaner.clean(stale, interfaces.iter().chain(&self.node.info.addresses).copied().collect());
        }
    }

    async fn set_health_port(&mut self, key: &ServiceKey, wanted: Option<Wanted>) {
        let (node, rules) = (&self.node, &self.settings.rules);
        let reported = self.ports.has_failed(key);
        let result = self.ports.set(key, wanted, |family| node.node_port_ips(rules, family)).await;
        if let Err((address, error)) = result
            && !reported
        {
            self.reporter.health_port_failed(&self.cluster, key, address, &error);
        }
        self.series.metrics.health_ports_failed.set(i64::try_from(self.ports.failures()).unwrap_or(0));
    }

    /// The periodic check for changes that no watch reports.
    async fn resync(&mut self) {
        if self.started.is_none() {
            return;
        }
        self.migrate().await;
        self.dataplane.resync();
        let everything = self.see_node();
        self.touch(Touched { everything, ..Touched::default() });
        if self.dataplane.is_settled() {
            self.series.up_to_date();
        }
        let unusable: u32 = (self.cluster.services())
            .filter_map(|(key, _)| self.cluster.slices(key))
            .flat_map(|slices| slices.values().map(|slice| slice.unusable))
            .sum();
        self.series.metrics.unusable_endpoints.set(unusable.into());
    }
}
