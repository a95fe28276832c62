//! The report of a reconcile that wrote something. However many writes the reconcile sent, its report is logged once and passed once to
//! each listener.
//!
//! The text of a report is built only if it is logged or a listener requests it. Failed writes are logged by the module `log`.
//!
//! The "original controllers" are the controllers of the first release, which are the variants of [`Controller`].

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::delay::Delay;
pub use super::endpoints::EndpointChanges;
use super::endpoints::{log_more, milliseconds};
use super::format::WROTE_SLICES;
use super::lines::{self, Named, enabled_of, line_of};
use super::look::{ReconcileClock, ReconcileId, ReconcileIds, Times};
use super::metrics::Planned;
use super::trigger::Trigger;
use super::words;
pub use super::written::Written;
use crate::controller::{Controller, ControllerId, Key, ObjectName};

/// What a reconcile decided.
#[derive(Clone, Copy, Debug)]
pub enum Decision<'a> {
    /// A description in free text.
    Words(&'a str),
    /// Changes of slices, and the capacity of a slice.
    Slices(Planned, usize),
    /// The numbers of ready and unready addresses in an `Endpoints` object.
    Addresses(usize, usize),
}

impl Decision<'_> {
    fn describe(self, written: &[Written]) -> String {
        match self {
            Self::Words(text) => text.to_owned(),
            Self::Slices(planned, max) => words::of_slices(&planned, written, max),
            Self::Addresses(ready, not_ready) => words::of_addresses(written, ready, not_ready),
        }
    }
}

/// A reconcile in which one of the original controllers sent at least one write.
#[derive(Clone, Debug)]
pub struct Reconcile<'a> {
    /// The reconcile ID.
    pub id: ReconcileId,
    /// What was reconciled, and by which controller.
    pub key: &'a Key,
    /// What triggered it.
    pub trigger: &'a Trigger,
    /// What was decided.
    pub decision: Decision<'a>,
    /// The writes that were stored.
    pub written: Vec<Written>,
    /// How many writes failed.
    pub failed: usize,
    /// How long its parts took.
    pub times: Times,
}

impl Reconcile<'_> {
    /// Calls `receive` with this reconcile as a [`Report`].
    pub fn as_report<T>(&self, receive: impl FnOnce(&Report<'_>) -> T) -> T {
        let Self { id, key, trigger, decision, ref written, failed, times } = *self;
        let controller = key.controller.into();
        let object = &key.clone().into();
        let endpoints = &EndpointChanges::default();
        receive(&Report {
            id,
            controller,
            object,
            trigger,
            decision,
            endpoints,
            delay: None,
            written,
            failed,
            times,
        })
    }

    /// Describes the decision, as in `+2 endpoints, 1 no longer ready; 1 slice updated, 99/100 full`.
    #[must_use]
    pub fn decision(&self) -> String {
        self.decision.describe(&self.written)
    }

    /// The names of the first few written objects, with their kinds if the controller writes several kinds.
    #[must_use]
    pub fn objects(&self) -> String {
        objects(self.key.controller.into(), &self.written)
    }

    /// The old and new resource versions of the first few written objects, in the same order as in [`objects`](Self::objects).
    #[must_use]
    pub fn versions(&self) -> String {
        words::few(self.written.iter().map(words::versions))
    }
}

fn objects(controller: ControllerId, written: &[Written]) -> String {
    words::few(written.iter().map(|written| match log_wording(controller).1 {
        ObjectsField::MixedKinds => format!("{}/{}", written.resource.plural(), written.name),
        _ => written.name.clone(),
    }))
}

/// Like [`Reconcile`], but for any controller.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Report<'a> {
    /// The reconcile ID.
    pub id: ReconcileId,
    /// The controller.
    pub controller: ControllerId,
    /// What was reconciled.
    pub object: &'a ObjectName,
    /// What triggered it.
    pub trigger: &'a Trigger,
    pub(crate) decision: Decision<'a>,
    pub(crate) endpoints: &'a EndpointChanges,
    pub(crate) delay: Option<&'a Delay>,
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
        let Times { gathering, queued, planning, writing } = self.times;
        let (message, objects_field) = log_wording(controller);
        let publishes_endpoints = matches!(
            controller.original(),
            Some(Controller::Slices | Controller::Mirrors | Controller::Endpoints)
        );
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
            pool = lines::pool(controller, self.object),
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
            versions = words::few(self.written.iter().map(words::versions)),
            gathering = (!gathering.is_zero()).then_some(tracing::field::debug(words::round_for_log(gathering))),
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
            versions = words::few(self.written.iter().map(words::versions)),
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
    let controller = match controller {
        ControllerId::Original(controller) => controller,
        ControllerId::LoadBalancer => return ("wrote load balancer status", ObjectsField::Key),
        ControllerId::Announcer => return ("wrote announcement status", ObjectsField::Key),
        ControllerId::LoadBalancerPool => return ("wrote load balancer pool", ObjectsField::Key),
        ControllerId::EndpointHealth => return ("wrote endpoint health", ObjectsField::Slices),
    };
    match controller {
        Controller::Slices | Controller::Mirrors => (WROTE_SLICES, ObjectsField::Slices),
        Controller::Endpoints => ("wrote endpoints", ObjectsField::Key),
        Controller::Cidrs => ("wrote service CIDR", ObjectsField::Key),
        Controller::Allocation => ("wrote addresses and ports", ObjectsField::MixedKinds),
        Controller::Addresses => ("wrote IP addresses", ObjectsField::MixedKinds),
        Controller::NodePorts => ("wrote node ports", ObjectsField::MixedKinds),
        Controller::PortRanges => ("wrote node port range", ObjectsField::Key),
        Controller::Pools => ("wrote service pool", ObjectsField::Key),
    }
}

/// Receives the reports of reconciles. The trace exporter is an example. A listener is called during the reconcile, so it must not block.
pub trait Listener: Send + Sync + fmt::Debug {
    /// Whether the listener wants the report of the reconcile with this ID.
    fn wants(&self, id: ReconcileId) -> bool;

    /// Called when a reconcile of an original controller has changed something, or tried to.
    fn reconciled(&self, reconcile: &Reconcile<'_>);

    /// Called when a reconcile of any controller has changed something, or tried to. By default, it passes the reports of the original
    /// controllers to [`reconciled`](Self::reconciled).
    fn reported(&self, report: &Report<'_>) {
        let Report { id, controller, object, trigger, decision, written, failed, times, .. } = *report;
        if let Some(controller) = controller.original() {
            let key = &Key::new(controller, &object.namespace, &object.name);
            self.reconciled(&Reconcile {
                id,
                key,
                trigger,
                decision,
                written: written.to_vec(),
                failed,
                times,
            });
        }
    }
}

/// Assigns reconcile IDs, and passes reports to the log and the listeners.
#[derive(Clone, Debug, Default)]
pub struct Listeners {
    ids: ReconcileIds,
    listeners: Arc<[Arc<dyn Listener>]>,
}

// `Told` is the name of `Listeners` in releases up to 0.5.0.
pub use self::Listeners as Told;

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
        ReconcileClock { id, traced, begun: Instant::now(), planning: Duration::ZERO }
    }

    /// Whether the log or a listener wants the report of this reconcile.
    pub fn is_heard(&self, controller: Controller, id: ReconcileId) -> bool {
        self.is_reported(controller.into(), id)
    }

    pub(crate) fn is_reported(&self, controller: ControllerId, id: ReconcileId) -> bool {
        enabled_of!(controller, INFO) || self.listeners.iter().any(|listener| listener.wants(id))
    }

    /// Builds the report of a reconcile and passes it on, if the log or a listener wants it.
    pub fn tell<'a>(
        &self,
        controller: Controller,
        id: ReconcileId,
        reconcile: impl FnOnce() -> Reconcile<'a>,
    ) {
        if self.is_reported(controller.into(), id) {
            reconcile().as_report(|report| self.report(report));
        }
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
            listener.reported(report);
        }
    }
}
