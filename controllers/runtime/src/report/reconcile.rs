//! The line of the log about a reconcile that changed something: one, however many writes it took.
//!
//! Whoever else wants to know (a trace, a page) is told the same. Words are made only if somebody hears them; writes that
//! failed have lines of their own (`log`).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::lines::{self, Named, enabled_of, line_of};
use super::look::{Look, LookId, LookIds, Times};
use super::metrics::Planned;
use super::trigger::Trigger;
use super::words;
pub use super::written::Written;
use crate::controller::{Controller, ControllerId, Key, ObjectName};

/// What was decided.
#[derive(Clone, Copy, Debug)]
pub enum Decision<'a> {
    /// This.
    Words(&'a str),
    /// Slices change, of at most so many endpoints.
    Slices(Planned, usize),
    /// An `Endpoints` object has so many addresses that are ready, and so many that are not.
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

/// A reconcile that changed something, or tried to.
#[derive(Clone, Debug)]
pub struct Reconcile<'a> {
    /// Its number.
    pub id: LookId,
    /// What was reconciled, and by which controller.
    pub key: &'a Key,
    /// What called for it.
    pub trigger: &'a Trigger,
    /// What was decided.
    pub decision: Decision<'a>,
    /// The writes that were carried out.
    pub written: Vec<Written>,
    /// How many writes were not carried out.
    pub failed: usize,
    /// How long its parts took.
    pub times: Times,
}

impl Reconcile<'_> {
    /// The decision in words, as `+2 endpoints, 1 no longer ready; 1 slice updated, 99/100 full`.
    #[must_use]
    pub fn decision(&self) -> String {
        self.decision.describe(&self.written)
    }

    /// The names of what was written, as far as they are few; with their kinds where there are several.
    #[must_use]
    pub fn objects(&self) -> String {
        objects(self.key.controller.into(), &self.written)
    }

    /// The versions of what was written, before and after, in the same order.
    #[must_use]
    pub fn versions(&self) -> String {
        words::few(self.written.iter().map(words::versions))
    }
}

fn objects(controller: ControllerId, written: &[Written]) -> String {
    words::few(written.iter().map(|written| match said(controller).1 {
        Objects::OfSeveralKinds => format!("{}/{}", written.resource.plural(), written.name),
        _ => written.name.clone(),
    }))
}

/// A [`Reconcile`] of any controller.
pub(crate) struct Report<'a> {
    pub(crate) id: LookId,
    pub(crate) controller: ControllerId,
    pub(crate) object: &'a ObjectName,
    pub(crate) trigger: &'a Trigger,
    pub(crate) decision: Decision<'a>,
    /// The pods that left service.
    pub(crate) left: Option<&'a str>,
    pub(crate) written: &'a [Written],
    pub(crate) failed: usize,
    pub(crate) times: Times,
}

impl Report<'_> {
    fn log(&self) {
        let (controller, named) = (self.controller, Named::of_object(self.controller, self.object));
        let (objects, failed) = (objects(controller, self.written), (self.failed > 0).then_some(self.failed));
        let Times { gathering, queued, planning, writing } = self.times;
        let (what, objects_are) = said(controller);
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
            decision = self.decision.describe(self.written),
            left = self.left,
            writes = self.written.len(),
            failed,
            slices = (objects_are == Objects::Slices).then_some(&*objects),
            objects = (objects_are == Objects::OfSeveralKinds).then_some(&*objects),
            versions = words::few(self.written.iter().map(words::versions)),
            gathering = (!gathering.is_zero()).then_some(tracing::field::debug(words::short(gathering))),
            queued = ?words::short(queued),
            planning = ?words::short(planning),
            writing = ?words::short(writing),
            id = %self.id,
            "wrote {what}"
        );
    }
}

/// Which field has the names of what was written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Objects {
    Slices,
    OfSeveralKinds,
    /// None: they bear the name of the key.
    Key,
}

/// What a controller writes, as its line says it.
const fn said(controller: ControllerId) -> (&'static str, Objects) {
    let controller = match controller {
        ControllerId::Original(controller) => controller,
        ControllerId::LoadBalancer => return ("load balancer status", Objects::Key),
        ControllerId::Announcer => return ("announcement status", Objects::Key),
        ControllerId::LoadBalancerPool => return ("load balancer pool", Objects::Key),
        ControllerId::EndpointHealth => return ("endpoint health", Objects::Slices),
    };
    match controller {
        Controller::Slices | Controller::Mirrors => ("slices", Objects::Slices),
        Controller::Endpoints => ("endpoints", Objects::Key),
        Controller::Cidrs => ("service CIDR", Objects::Key),
        Controller::Allocation => ("addresses and ports", Objects::OfSeveralKinds),
        Controller::Addresses => ("IP addresses", Objects::OfSeveralKinds),
        Controller::NodePorts => ("node ports", Objects::OfSeveralKinds),
        Controller::PortRanges => ("node port range", Objects::Key),
        Controller::Pools => ("service pool", Objects::Key),
    }
}

/// Whoever wants to know of reconciles beside the log. Called in the middle of the work: it must not wait.
pub trait Listener: Send + Sync + fmt::Debug {
    /// Whether it wants to hear of the look with this number.
    fn wants(&self, id: LookId) -> bool;

    /// A reconcile that changed something, or tried to, has ended.
    fn reconciled(&self, reconcile: &Reconcile<'_>);
}

/// Numbers looks, and tells what they wrote.
#[derive(Clone, Debug, Default)]
pub struct Told {
    ids: LookIds,
    listeners: Arc<[Arc<dyn Listener>]>,
}

impl Told {
    /// Tells these, and the log.
    #[must_use]
    pub fn new(listeners: impl IntoIterator<Item = Arc<dyn Listener>>) -> Self {
        Self { ids: LookIds::default(), listeners: listeners.into_iter().collect() }
    }

    /// A look begins.
    #[must_use]
    pub fn begin(&self) -> Look {
        let id = self.ids.next();
        let traced = self.listeners.iter().any(|listener| listener.wants(id));
        Look { id, traced, begun: Instant::now(), planning: Duration::ZERO }
    }

    /// Whether anybody hears of what the look with this number wrote.
    pub fn is_heard(&self, controller: Controller, id: LookId) -> bool {
        self.is_reported(controller.into(), id)
    }

    pub(crate) fn is_reported(&self, controller: ControllerId, id: LookId) -> bool {
        enabled_of!(controller, INFO) || self.listeners.iter().any(|listener| listener.wants(id))
    }

    /// Tells of the look with this number what it wrote, if anybody hears it; `reconcile` is made only then.
    pub fn tell<'a>(&self, controller: Controller, id: LookId, reconcile: impl FnOnce() -> Reconcile<'a>) {
        if self.is_heard(controller, id) {
            let Reconcile { id, key, trigger, decision, written, failed, times } = reconcile();
            let (controller, object, written) = (controller.into(), &key.clone().into(), &written);
            self.report(&Report {
                id,
                controller,
                object,
                trigger,
                decision,
                left: None,
                written,
                failed,
                times,
            });
        }
    }

    /// Logs a reconcile and passes it to the listeners. Their released interface can name only the original controllers.
    pub(crate) fn report(&self, report: &Report<'_>) {
        let Report { id, controller, object, trigger, decision, written, failed, times, .. } = *report;
        if !written.is_empty() && enabled_of!(controller, INFO) {
            report.log();
        }
        let Some(controller) = controller.original() else { return };
        for listener in self.listeners.iter().filter(|listener| listener.wants(id)) {
            let (key, written) = (&Key::new(controller, &object.namespace, &object.name), written.to_vec());
            listener.reconciled(&Reconcile { id, key, trigger, decision, written, failed, times });
        }
    }
}
