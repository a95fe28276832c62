//! The reconciler of the allocation controller.

use std::collections::BTreeSet;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_allocators::ServiceKey;
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::reconcile::{Attempt, Error, Outcome, Reconciler};
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;

use super::apply::Apply;
use super::plan::{self, Decision, Problem};
use crate::allocation::work::{Queues, Subject};
use crate::allocation::writes::{Server, now};
use crate::ledger::Ledger;

/// How often one reconcile plans again because another client was faster.
const ROUNDS: usize = 16;
/// A Service that cannot get its values is retried after this time, or sooner if a value is released.
const RETRY: Duration = Duration::from_secs(10);
/// A claim changes its entry, and that event would repeat a failed reconcile immediately, with another claim.
const PAUSE_AFTER_CLAIM: Duration = Duration::from_secs(1);

pub(crate) struct AllocationController {
    pub(crate) server: Server,
    pub(crate) ledger: Ledger,
    pub(crate) queues: Queues,
    /// The audits of this process that emit Events. They confirm a problem first, so they report those that they know.
    pub(crate) audits: BTreeSet<Controller>,
    /// The reasons of the Events that each Service has got for its current problems.
    pub(crate) reported: Mutex<HashMap<ServiceKey, BTreeSet<&'static str>>>,
}

impl Reconciler for AllocationController {
    fn enqueue_all(&self) {
        self.enqueue_unfinished(Event::Start);
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let service = match Subject::of(attempt) {
            Subject::One(service) => service,
            Subject::Everything(event) => {
                self.enqueue_unfinished(event);
                return Ok(None);
            }
        };
        let apply = Apply { server: &self.server, ledger: &self.ledger, key: &service, attempt };
        for _ in 0..ROUNDS {
            let decision = self.plan(&service);
            attempt.decided(|| decision.words());
            let pause_after_claim = |_: &_| {
                if !decision.claims.is_empty() {
                    attempt.hold_back(PAUSE_AFTER_CLAIM);
                }
            };
            if decision.is_idle() || apply.decision(&decision).await.inspect_err(pause_after_claim)? {
                return Ok(self.report(attempt, service, decision.problems.iter()));
            }
        }
        Err(Error::Postponed)
    }

    fn repeat_warnings(&self) {
        self.reported.lock().clear();
    }
}

impl AllocationController {
    fn enqueue_unfinished(&self, event: Event) {
        self.queues.enqueue_services(Controller::Allocation, &self.ledger, event, |known, service| {
            !plan::decide(known, service, now(), &mut rand::rng()).is_done()
        });
    }

    /// Plans a Service, and reserves the chosen values against the other reconciles of this process.
    fn plan(&self, service: &ServiceKey) -> Decision {
        self.ledger.with(|known| {
            let decision = plan::decide(known, service, now(), &mut rand::rng());
            for draft in &decision.creates {
                known.set_entry(draft.expected(now()), now());
            }
            decision
        })
    }

    /// Emits an Event for each new problem. Returns when to retry, if there are problems.
    fn report<'a>(
        &self,
        attempt: &Attempt,
        service: ServiceKey,
        problems: impl Iterator<Item = &'a Problem> + Clone,
    ) -> Option<Duration> {
        let before = self.reported.lock().remove(&service).unwrap_or_default();
        let reasons: BTreeSet<&str> = problems.clone().map(|problem| problem.reason).collect();
        if reasons.is_empty() {
            return None;
        }
        let uid = self.ledger.with(|known| known.service(&service).map(|facts| facts.uid.clone()))?;
        for problem in
            problems.filter(|problem| !before.contains(problem.reason) && !self.is_audited(problem.reason))
        {
            attempt.emit(Note {
                kind: "Service",
                api_version: "v1",
                namespace: service.namespace().into(),
                name: service.name().into(),
                uid: uid.clone(),
                warning: true,
                reason: problem.reason,
                message: problem.message.clone(),
                controller: Controller::Allocation,
            });
        }
        self.reported.lock().insert(service, reasons);
        Some(RETRY)
    }

    fn is_audited(&self, reason: &str) -> bool {
        match reason {
            "ClusterIPOutOfRange" | "ClusterIPAlreadyAllocated" => {
                self.audits.contains(&Controller::Addresses)
            }
            "PortAlreadyAllocated" => self.audits.contains(&Controller::NodePorts),
            _ => false,
        }
    }
}
