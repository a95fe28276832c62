//! The report of a reconcile that wrote something. However many writes the reconcile sent, its report is logged once and passed once to
//! each listener.
//!
//! The text of a report is built only if it is logged or a listener requests it. Failed writes are logged by the module `log`.

use std::fmt;
use std::sync::Arc;

use service_client::watch::cache::ObjectName;
use tokio::time::Instant;

pub use super::delay::Delay;
pub use super::endpoints::EndpointChanges;
use super::endpoints::{log_more, milliseconds};
use super::format::WROTE_SLICES;
use super::lines::{Named, enabled_of, line_of};
use super::metrics::Planned;
use super::trigger::Trigger;
use super::words;
pub use super::written::Written;
use crate::clock::{ReconcileClock, ReconcileId, ReconcileIds, Times};
use crate::controller::ControllerId;

/// What a reconcile decided.
#[derive(Clone, Copy, Debug)]
pub enum Decision<'a> {
    /// A description in free text.
    Text(&'a str),
    /// Changes of slices, and the capacity of a slice.
    Slices(Planned, usize),
    /// The numbers of ready and unready addresses in an `Endpoints` object.
    Addresses(usize, usize),
}

impl Decision<'_> {
    fn describe(self, written: &[Written]) -> String {
        match self {
            Self::Text(text) => text.to_owned(),
            Self::Slices(planned, max) => words::of_slices(&planned, written, max),
            Self::Addresses(ready, not_ready) => words::of_addresses(written, ready, not_ready),
        }
    }
}

fn objects(controller: ControllerId, written: &[Written]) -> String {
    let names = written.iter().map(|written| match log_wording(controller).1 {
        ObjectsField::MixedKinds => format!("{}/{}", written.resource.resource(), written.name),
        _ => written.name.clone(),
    });
    names.collect::<Vec<_>>().join(", ")
}

/// A reconcile that sent at least one write.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    /// The reconcile ID.
    pub id: ReconcileId,
    /// The controller.
    pub controller: ControllerId,
    /// What was reconciled.
    pub object: &'a ObjectName,
    /// What triggered it.
    pub trigger: &'a Trigger,
    /// What was decided.
    pub decision: Decision<'a>,
    /// The endpoints that changed.
    pub endpoints: &'a EndpointChanges,
    /// The failed reconciles that preceded this one.
    pub delay: Option<&'a Delay>,
    /// The writes that were stored.
    pub written: &'a [Written],
    /// How many writes failed.
    pub failed: usize,
    /// How long its parts took.
    pub times: Times,
}

impl Report<'_> {
    /// Describes the decision.
    #[must_use]
    pub fn decision(&self) -> String {
        self.decision.describe(self.written)
    }

    fn log(&self) {
        let (controller, named) = (self.controller, Named::of_object(self.controller, self.object));
        let (objects, failed) = (objects(controller, self.written), (self.failed > 0).then_some(self.failed));
        let Times { batching, queued, planning, writing } = self.times;
        let (message, objects_field) = log_wording(controller);
        let publishes_endpoints =
            matches!(controller, ControllerId::Slices | ControllerId::Mirrors | ControllerId::Endpoints);
        let mut endpoint_lines = self.endpoints.lines();
        let [joined, left, unready, transitions] = endpoint_lines.next().unwrap_or_default();
        line_of!(
            controller,
            info,
            controller = controller.name(),
            namespace = named.namespace,
            service = named.service,
            servicecidr = named.servicecidr,
            nodeportrange = named.nodeportrange,
            servicepool = named.servicepool,
            pool = named.pool,
            trigger = self.trigger.to_string(),
            decision = self.decision(),
            endpoints = self.endpoints.readiness.as_deref(),
            joined,
            left,
            unready,
            waiting = self.endpoints.waiting.as_deref(),
            transitions,
            newest = self.endpoints.newest.as_deref(),
            serving = self.endpoints.serving,
            selected = self.endpoints.selected,
            state = self.endpoints.state.map(|state| state.to_string()),
            was = self.endpoints.was.map(|was| was.to_string()),
            was_ms = self.endpoints.was_for.and_then(milliseconds),
            event = self.endpoints.event.or_else(|| publishes_endpoints.then(|| self.trigger.event_field())),
            changed = self.trigger.detail(),
            delayed = self.delay.map(|delay| tracing::field::debug(words::round_for_log(delay.since.elapsed()))),
            tries = self.delay.map(|delay| delay.tries),
            why = self.delay.map(|delay| delay.cause.to_string()),
            writes = self.written.len(),
            failed,
            slices = (objects_field == ObjectsField::Slices).then_some(&*objects),
            objects = (objects_field == ObjectsField::MixedKinds).then_some(&*objects),
            versions = self.written.iter().map(words::versions).collect::<Vec<_>>().join(", "),
            gathering = (!batching.is_zero()).then_some(tracing::field::debug(words::round_for_log(batching))),
            queued = ?words::round_for_log(queued),
            planning = ?words::round_for_log(planning),
            writing = ?words::round_for_log(writing),
            id = %self.id,
            "{message}"
        );
        log_more(controller, named, Some(self.trigger), Some(self.id), endpoint_lines);
    }

    fn log_only_metadata(&self) {
        line_of!(
            self.controller,
            debug,
            controller = self.controller.name(),
            namespace = &*self.object.namespace,
            service = &*self.object.name,
            trigger = self.trigger.to_string(),
            writes = self.written.len(),
            slices = objects(self.controller, self.written),
            versions = self.written.iter().map(words::versions).collect::<Vec<_>>().join(", "),
            id = %self.id,
            "wrote only the metadata of slices"
        );
    }
}

/// The log field that names the written objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ObjectsField {
    Slices,
    MixedKinds,
    /// No such field is logged, because the written object has the same name as the reconciled key.
    Key,
}

/// Returns a controller's log message, and the log field that names the written objects.
const fn log_wording(controller: ControllerId) -> (&'static str, ObjectsField) {
    match controller {
        ControllerId::Slices | ControllerId::Mirrors => (WROTE_SLICES, ObjectsField::Slices),
        ControllerId::Endpoints => ("wrote endpoints", ObjectsField::Key),
        ControllerId::Cidrs => ("wrote service CIDR", ObjectsField::Key),
        ControllerId::Allocation => ("wrote addresses and ports", ObjectsField::MixedKinds),
        ControllerId::Addresses => ("wrote IP addresses", ObjectsField::MixedKinds),
        ControllerId::NodePorts => ("wrote node ports", ObjectsField::MixedKinds),
        ControllerId::PortRanges => ("wrote node port range", ObjectsField::Key),
        ControllerId::Pools => ("wrote service pool", ObjectsField::Key),
        ControllerId::LoadBalancer => ("wrote load balancer status", ObjectsField::Key),
        ControllerId::LoadBalancerPool => ("wrote load balancer pool", ObjectsField::Key),
        ControllerId::EndpointHealth => ("wrote endpoint health", ObjectsField::Slices),
        ControllerId::Announcer => ("wrote announcement status", ObjectsField::Key),
    }
}

/// Receives the reports of reconciles. The trace exporter is an example. A listener is called during the reconcile, so it must not block.
pub trait Listener: Send + Sync + fmt::Debug {
    /// Whether the listener wants the report of the reconcile with this ID.
    fn wants(&self, id: ReconcileId) -> bool;

    /// Called when a reconcile has changed something, or tried to.
    fn reconciled(&self, report: &Report<'_>);
}

/// Assigns reconcile IDs, and passes reports to the log and the listeners.
#[derive(Clone, Debug, Default)]
pub struct Listeners {
    ids: ReconcileIds,
    listeners: Arc<[Arc<dyn Listener>]>,
}

impl Listeners {
    /// Creates a value that passes reports to these listeners, in addition to the log.
    #[must_use]
    pub fn new(listeners: impl IntoIterator<Item = Arc<dyn Listener>>) -> Self {
        Self { ids: ReconcileIds::default(), listeners: listeners.into_iter().collect() }
    }

    /// Begins a reconcile.
    #[must_use]
    pub fn begin(&self) -> ReconcileClock {
        let id = self.ids.next();
        let traced = self.listeners.iter().any(|listener| listener.wants(id));
        ReconcileClock { id, traced, begun: Instant::now() }
    }

    /// Whether the log or a listener wants the report of this reconcile.
    pub(crate) fn is_reported(&self, controller: ControllerId, id: ReconcileId) -> bool {
        enabled_of!(controller, INFO) || self.listeners.iter().any(|listener| listener.wants(id))
    }

    /// Logs a reconcile and passes it to the listeners.
    pub(crate) fn report(&self, report: &Report<'_>) {
        // Endpoints also leave without a stored write, if another client deleted their slice just before we tried to.
        let has_changes =
            !report.written.is_empty() || report.endpoints.was.is_some() || !report.endpoints.left.is_empty();
        if report.endpoints.is_only_metadata {
            report.log_only_metadata();
        } else if has_changes && enabled_of!(report.controller, INFO) {
            report.log();
        }
        for listener in self.listeners.iter().filter(|listener| listener.wants(report.id)) {
            listener.reconciled(report);
        }
    }
}
