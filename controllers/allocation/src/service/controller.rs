//! The allocation controller: it gives each Service its cluster IPs and node ports, all or none, and releases them.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_allocators::pools::Value;
use service_allocators::{Random, ServiceKey};
use service_client::api::RequestError;
use service_client::cause::Cause;
use service_client::text::Uid;
use service_client::watch::cache::ObjectName;
use service_controller::controller::ControllerId;
use service_controller::reconcile::{Attempt, Error, Outcome, Reconciler, WorkItem, WorkQueue};
use service_controller::report::trigger::Event;

use super::apply::{Applied, Writer};
use super::plan::{self, Plan};
use super::rejections::Rejections;
use crate::audit::policy::RESERVATION_UNUSED;
use crate::ledger::Ledger;
use crate::work::{Subject, service_warning, services_where};
use crate::writes::{Server, now};

/// How many plans one reconcile tries before it yields to other Services.
const MAX_PLANS: usize = 16;
/// A Service that cannot get its values is retried after this time, or sooner if a value is released.
const RETRY_AFTER_PROBLEM: Duration = Duration::from_secs(10);
/// The retry interval of a Service that waits for another Service's record to be released. The deletion of that record normally enqueues
/// the waiting Service. But a record is cached before it is created, and if the creation fails, no deletion event ever arrives.
const RETRY_WHILE_WAITING: Duration = Duration::from_secs(1);

pub(crate) struct AllocationController {
    server: Server,
    ledger: Ledger,
    queue: Arc<WorkQueue>,
    /// The audit controllers of this process that emit Events. If one of them also detects a problem, this controller does not
    /// report that problem. The audit's report is more reliable, because the audit confirms it first.
    audits: BTreeSet<ControllerId>,
    /// For each Service whose last patch was rejected, its UID and its history of rejections.
    rejections: Mutex<HashMap<ServiceKey, (Uid, Rejections)>>,
    random: Random,
}

impl Reconciler for AllocationController {
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>> {
        self.services_needing_work(Event::Start)
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        match Subject::of(attempt) {
            Subject::One(key) => self.reconcile_service(attempt, &key).await,
            Subject::Everything(event) => {
                self.queue.enqueue_all(self.services_needing_work(event));
                Ok(None)
            }
        }
    }
}

impl AllocationController {
    pub(crate) fn new(
        server: Server,
        ledger: Ledger,
        queue: Arc<WorkQueue>,
        audits: BTreeSet<ControllerId>,
        random: Random,
    ) -> Self {
        Self { server, ledger, queue, audits, rejections: Mutex::default(), random }
    }

    /// Plans and applies the writes for a Service. A write that loses a race corrects the cache, and the next plan starts from the
    /// corrected cache.
    async fn reconcile_service(&self, attempt: &Attempt, key: &ServiceKey) -> Outcome {
        let writer = Writer { server: &self.server, ledger: &self.ledger, key, attempt };
        for _ in 0..MAX_PLANS {
            let plan = self.plan(key);
            match writer.apply(&plan).await? {
                Applied::Completely => {
                    self.rejections.lock().remove(key);
                    self.report_problems(attempt, key, &plan);
                    return Ok(retry_after(&plan));
                }
                Applied::UntilConflict => {}
                Applied::UntilRejection { code, message } => {
                    let error = RequestError::Rejected { code, message: message.clone() };
                    self.handle_rejection(writer, &plan, &message, &Cause::of(&error)).await;
                    return Err(error.into());
                }
            }
        }
        Err(Error::Postponed)
    }

    /// Plans a Service, and caches its new records before they are created. Both steps happen under the cache's mutex, so concurrent
    /// reconciles of this process never choose the same record.
    fn plan(&self, key: &ServiceKey) -> Plan {
        let now = now();
        self.ledger.with(|cache| {
            let rejected = cache.service(key).map(|service| self.rejected_values(key, &service.uid));
            let plan = plan::decide(cache, key, &rejected.unwrap_or_default(), now, &mut self.random.clone());
            for desired in &plan.creates {
                cache.set_record(desired.assumed(now), now);
            }
            plan
        })
    }

    fn rejected_values(&self, key: &ServiceKey, uid: &Uid) -> Vec<Value> {
        match self.rejections.lock().get(key) {
            Some((owner, rejections)) if owner == uid => rejections.values().to_vec(),
            _ => Vec::new(),
        }
    }

    /// Reports a rejected patch, releases its values so that the next plan chooses other values, and delays that plan.
    async fn handle_rejection(&self, writer: Writer<'_>, plan: &Plan, message: &str, cause: &Cause) {
        let Writer { attempt, key, .. } = writer;
        let Some((uid, _)) = &plan.service_version else { return };
        let warning = format!("the API server rejected the allocation controller's update: {message}");
        let event = service_warning(key, uid.clone(), "AllocationRejected", warning);
        attempt.warn(event, cause);

        let withdrawn = self.withdraw_choice(writer, plan).await;
        // Our own writes cause watch events, which would end the backoff of the work queue.
        attempt.hold_back(self.record_rejection(key, uid, &withdrawn, message));
    }

    /// Releases the values that a rejected plan chose, and returns them.
    ///
    /// The release begins with a patch that only annotates the Service. If that patch is rejected too, the values did not cause the first
    /// rejection. In that case no values are returned, and their records stay for the next attempt.
    async fn withdraw_choice(&self, writer: Writer<'_>, rejected: &Plan) -> Vec<Value> {
        if rejected.chosen.is_empty() {
            return Vec::new();
        }
        let withdrawal = self.ledger.with(|cache| plan::withdraw_choice(cache, writer.key, now()));
        if writer.apply(&withdrawal).await != Ok(Applied::Completely) {
            return Vec::new();
        }
        rejected.chosen.iter().map(|chosen| chosen.subject.value).collect()
    }

    /// Adds a rejection to the Service's history of rejections. Returns the pause before the Service's next reconcile.
    fn record_rejection(&self, key: &ServiceKey, uid: &Uid, suspects: &[Value], message: &str) -> Duration {
        let mut all = self.rejections.lock();
        let previous = all.remove(key).filter(|(owner, _)| owner == uid);
        let mut rejections = previous.map_or_default(|(_, rejections)| rejections);
        let pause = rejections.record(suspects, message);
        all.insert(key.clone(), (uid.clone(), rejections));
        pause
    }

    fn report_problems(&self, attempt: &Attempt, key: &ServiceKey, plan: &Plan) {
        let Some((uid, _)) = &plan.service_version else { return };
        // A released value may solve the problem. The release enqueues the Service again.
        if !plan.problems.is_empty() && !plan.releases.is_empty() {
            return attempt.keep_warnings();
        }
        if let Some(message) = &plan.unmatched_ties {
            let event = service_warning(key, uid.clone(), RESERVATION_UNUSED, message.clone());
            attempt.warn(event, message);
        }
        for problem in &plan.problems {
            let is_audited = problem.reason.audit().is_some_and(|audit| self.audits.contains(&audit));
            if !is_audited {
                let (reason, message) = (problem.reason.as_str(), problem.message.clone());
                let event = service_warning(key, uid.clone(), reason, message);
                attempt.warn(event, problem.cause.as_ref().unwrap_or(&problem.message));
            }
        }
    }

    /// Enqueues the Services that need a write, have a problem or wait for a record.
    fn services_needing_work(&self, event: Event) -> Vec<WorkItem<ObjectName>> {
        services_where(&self.ledger, event, |cache, key| {
            let plan = plan::decide(cache, key, &[], now(), &mut self.random.clone());
            plan.has_writes() || plan.unmatched_ties.is_some() || retry_after(&plan).is_some()
        })
    }
}

/// When to reconcile the Service again if no event arrives.
fn retry_after(plan: &Plan) -> Option<Duration> {
    if plan.awaits_release {
        Some(RETRY_WHILE_WAITING)
    } else {
        (!plan.problems.is_empty()).then_some(RETRY_AFTER_PROBLEM)
    }
}
