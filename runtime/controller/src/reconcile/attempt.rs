//! One reconcile of one key. An `Attempt` records the reconcile's requests and decisions. The log line, the Events and the trace are built
//! from that record.

use std::hash::Hash;
use std::ops::DerefMut;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::api::{RequestError, RequestResult, Verb};
use service_client::cause::Cause;
use service_client::objects::ObjectKind;
use service_client::watch::cache::ObjectName;
use tokio::time::Instant;

use super::pacing::WriteHistory;
use super::schedule::Work;
use crate::clock::{ReconcileClock, ReconcileId, Times, WRITES};
use crate::controller::Key;
use crate::report::delay::Delay;
use crate::report::events::{ObjectEvent, Reporter};
use crate::report::failures::Subject;
use crate::report::log::{Failure, FailureLog, RequestDetails};
use crate::report::metrics::{Metrics, Planned};
use crate::report::reconcile::{Decision, EndpointChanges, Listeners, Report, Written};
use crate::report::trigger::{Event, Trigger};
use crate::report::warnings::Warnings;
use crate::report::words;

/// If the API server keeps responding with 429 or a server error, the object gets an Event after this many retries.
const RETRIES_BEFORE_EVENT: u32 = 8;

/// A reconcile in progress.
#[derive(Debug)]
pub struct Attempt {
    key: Key,
    object: ObjectName,
    clock: ReconcileClock,
    waited: Times,
    retries: u32,
    delay: Option<Arc<Delay>>,
    metrics: Metrics,
    listeners: Listeners,
    record: Mutex<Record>,
    warnings: Mutex<Warnings>,
}

#[derive(Debug, Default)]
struct Record {
    trigger: Trigger,
    /// The time until the first write was sent.
    planning: Option<Duration>,
    /// The description of each decision, with the number of writes that were stored before that decision.
    decisions: Vec<(usize, String)>,
    /// An endpoint controller's summary of its writes. If it is set, the report uses it instead of `decisions`.
    summary: Option<Decision<'static>>,
    endpoints: EndpointChanges,
    writes_sent: usize,
    written: Vec<Written>,
    reads: usize,
    /// The verb, the object and the error of each failed request.
    failed: Vec<(&'static str, String, RequestError)>,
    events: Vec<ObjectEvent>,
    failure_event: Option<ObjectEvent>,
    hold_back: Duration,
    needs_recheck: bool,
    keeps_warnings: bool,
}

/// Identifies a write by its verb and by the object that it changes.
#[derive(Clone, Copy, Debug)]
pub struct WriteTarget<'a> {
    verb: Verb,
    resource: ObjectKind,
    name: &'a str,
    version: Option<u64>,
}

impl<'a> WriteTarget<'a> {
    /// `name` is empty if the API server generates it. `version` is the resource version that the write replaces.
    #[must_use]
    pub const fn new(verb: Verb, resource: ObjectKind, name: &'a str, version: Option<u64>) -> Self {
        Self { verb, resource, name, version }
    }
}

impl Attempt {
    /// Begins a reconcile.
    #[must_use]
    pub fn new(key: Key, metrics: &Metrics, listeners: &Listeners) -> Self {
        Self {
            object: key.clone().into(),
            key,
            clock: listeners.begin(),
            waited: Times::default(),
            retries: 0,
            delay: None,
            metrics: metrics.clone(),
            listeners: listeners.clone(),
            record: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    pub(super) fn with_work(self, work: &Work) -> Self {
        self.record.lock().trigger = work.trigger.clone();
        Self { waited: work.waited, retries: work.retries, delay: work.delay.clone(), ..self }
    }

    /// The key that is being reconciled.
    pub const fn key(&self) -> &Key {
        &self.key
    }

    /// The object of the key.
    pub const fn object(&self) -> &ObjectName {
        &self.object
    }

    /// The reconcile ID.
    pub const fn id(&self) -> ReconcileId {
        self.clock.id
    }

    /// When the reconcile began.
    pub const fn started(&self) -> Instant {
        self.clock.begun
    }

    /// The time since the first event that led to this reconcile.
    pub fn since_first_event(&self) -> Duration {
        self.waited.total() + self.clock.begun.elapsed()
    }

    /// The first event that led to this reconcile.
    pub fn first_event(&self) -> Option<Event> {
        self.record.lock().trigger.event()
    }

    /// The metrics of the process.
    pub const fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Whether the log or a listener receives this reconcile's report. If neither does, decisions need no description.
    pub fn is_reported(&self) -> bool {
        self.listeners.is_reported(self.key.controller, self.clock.id)
    }

    /// Records a description of the writes that follow. The previous description is dropped unless a write was stored after it.
    pub fn decided(&self, describe: impl FnOnce() -> String) {
        if self.is_reported() {
            let (description, record) = (describe(), &mut *self.record.lock());
            let stored = record.written.len();
            record.decisions.retain(|(before, _)| *before < stored);
            record.decisions.extend((!description.is_empty()).then_some((stored, description)));
        }
    }

    /// Describes the stored slices for the report.
    ///
    /// * `endpoints` counts the changed endpoints.
    /// * `capacity` is the maximum number of endpoints in a slice.
    /// * `ports` is an optional remark, for example about a change of ports.
    /// * `left` names the pods that left the slices.
    pub fn wrote_slices(
        &self,
        endpoints: Planned,
        capacity: usize,
        ports: Option<String>,
        left: Option<String>,
    ) {
        let record = &mut *self.record.lock();
        record.endpoints.left.extend(left);
        match ports {
            None => record.summary = Some(Decision::Slices(endpoints, capacity)),
            Some(ports) => {
                let slices = words::of_slices(&endpoints, &record.written, capacity);
                let decision = if slices.is_empty() { ports } else { format!("{ports}; {slices}") };
                record.decisions = vec![(0, decision)];
            }
        }
    }

    /// Records for the log which endpoints were changed by the successful writes.
    pub fn changed_endpoints(&self, changes: EndpointChanges) {
        self.record.lock().endpoints = changes;
    }

    /// Describes a write of an Endpoints object by its numbers of ready and unready addresses.
    pub fn wrote_addresses(&self, ready: usize, not_ready: usize) {
        self.record.lock().summary = Some(Decision::Addresses(ready, not_ready));
    }

    /// States a lasting problem. Call this in every reconcile that finds the problem, and [`Warnings`] decides when to emit the Event.
    ///
    /// `cause` distinguishes problems that have the same object and reason. It should leave out whatever varies while a problem lasts, such
    /// as counts and times.
    pub fn warn(&self, event: ObjectEvent, cause: impl Hash) {
        if self.warnings().state((&event.name, &event.uid, event.reason, cause)) {
            self.emit(event);
        }
    }

    /// Locks the lasting problems of this key, for a caller that builds an Event only if it is needed.
    pub fn warnings(&self) -> impl DerefMut<Target = Warnings> {
        self.warnings.lock()
    }

    /// Records that this reconcile could not tell whether the key's problems have ended.
    pub fn keep_warnings(&self) {
        self.record.lock().keeps_warnings = true;
    }

    pub(super) fn keeps_warnings(&self) -> bool {
        self.record.lock().keeps_warnings
    }

    /// Emits an Event about a single occurrence, and logs it if it is a warning.
    pub fn emit(&self, event: ObjectEvent) {
        self.record.lock().events.push(event);
    }

    /// Sets an Event to emit if this reconcile fails in one of two ways:
    ///
    /// * The API server rejects a request, and the cause has not been reported recently.
    /// * The API server still responds with 429 or a server error after several retries.
    pub fn emit_on_failure(&self, event: ObjectEvent) {
        self.record.lock().failure_event = Some(event);
    }

    /// Removes and returns the Events that are waiting to be emitted.
    pub fn take_events(&self) -> Vec<ObjectEvent> {
        std::mem::take(&mut self.record.lock().events)
    }

    /// Delays the next reconcile of this key, whatever its urgency.
    pub fn hold_back(&self, delay: Duration) {
        self.record.lock().hold_back = delay;
    }

    /// Sends a read request. If the request fails, records its verb and resource for the log.
    pub async fn read<T>(
        &self,
        verb: &'static str,
        resource: &str,
        request: impl Future<Output = RequestResult<T>>,
    ) -> RequestResult<T> {
        let response = request.await;
        let record = &mut *self.record.lock();
        match &response {
            Ok(_) => record.reads += 1,
            Err(error) => record.failed.push((verb, resource.to_owned(), error.clone())),
        }
        response
    }

    /// Sends a write and records it. `complete` adds details from the response, such as the new resource version.
    pub async fn write<T>(
        &self,
        target: WriteTarget<'_>,
        request: impl Future<Output = RequestResult<T>>,
        complete: impl FnOnce(&T, &mut Written),
    ) -> RequestResult<T> {
        let WriteTarget { verb, resource, name, version: before } = target;
        let sent = self.clock.begun.elapsed();
        let write_index = {
            let record = &mut *self.record.lock();
            record.planning.get_or_insert(sent);
            record.writes_sent += 1;
            record.writes_sent as u64 - 1
        };
        let response = self.clock.trace(WRITES + write_index, Box::pin(request)).await;
        match &response {
            Ok(stored) => {
                self.metrics.write_stored(self.key.controller, verb);
                let (name, took) = (name.to_owned(), self.clock.begun.elapsed().saturating_sub(sent));
                let mut written = Written {
                    verb,
                    resource,
                    name,
                    before,
                    after: None,
                    endpoints: None,
                    index: write_index,
                    sent,
                    took,
                };
                complete(stored, &mut written);
                self.record.lock().written.push(written);
            }
            Err(error) => {
                let plural = resource.resource();
                let object = if name.is_empty() { plural.to_owned() } else { format!("{plural}/{name}") };
                self.record.lock().failed.push((verb.name(), object, error.clone()));
            }
        }
        response
    }

    /// Requests another reconcile even if no event follows.
    pub(super) fn request_recheck(&self) {
        self.record.lock().needs_recheck = true;
    }

    pub(super) fn needs_recheck(&self) -> bool {
        self.record.lock().needs_recheck
    }

    pub(super) fn any_request_succeeded(&self) -> bool {
        let record = self.record.lock();
        record.reads > 0 || !record.written.is_empty()
    }

    /// Records the writes of this reconcile, because they delay the key's next reconcile.
    pub(super) fn record_pacing(&self, pacing: &mut WriteHistory, now: Instant) {
        let record = self.record.lock();
        if let Some(planning) = record.planning {
            pacing.record_writes(&self.object, record.writes_sent, self.clock.begun + planning);
        }
        if !record.hold_back.is_zero() {
            pacing.pause(&self.object, record.hold_back, now);
        }
    }

    /// Emits the Events, and reports the writes to the log and the listeners.
    pub(super) fn report(&self, events: &Reporter) {
        let record = &mut *self.record.lock();
        for event in record.events.drain(..) {
            events.emit(self.key.controller, event, Some(self.clock.id), Some(&self.object.name));
        }
        let Some(planning) = record.planning else { return };
        let writing = self.clock.begun.elapsed().saturating_sub(planning);
        let description =
            record.decisions.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("; then ");
        self.listeners.report(&Report {
            id: self.clock.id,
            controller: self.key.controller,
            object: &self.object,
            endpoints: &record.endpoints,
            delay: self.delay.as_deref(),
            trigger: &record.trigger,
            decision: record.summary.unwrap_or(Decision::Text(&description)),
            written: &record.written,
            failed: record.writes_sent - record.written.len(),
            times: Times { planning, writing, ..self.waited },
        });
    }

    /// Logs the error that ended the reconcile, with the request that caused it.
    pub(super) fn report_failure(
        &self,
        error: &RequestError,
        backoff: Duration,
        log: &FailureLog,
        events: &Reporter,
    ) {
        let record = &mut *self.record.lock();
        let trigger = record.trigger.to_string();
        let request = record.failed.iter().find(|(.., failed)| failed == error);
        let details = RequestDetails {
            trigger: Some(&trigger),
            verb: request.map(|(verb, ..)| *verb),
            object: request.map(|(_, object, _)| object.as_str()),
        };
        let failure = Failure { details, cause: &Cause::of(error), why: error };
        let is_new = log.record_failure(
            &Subject::Key(self.key.controller, self.object.clone()),
            &[failure],
            Some(backoff),
        );
        let needs_event = match error {
            RequestError::Rejected { .. } | RequestError::Unencodable(_) => is_new,
            // An immediate Event would add load to a server that is briefly overloaded, so the Event waits for several retries.
            RequestError::Busy { .. } | RequestError::Withheld | RequestError::Unknown(_) => {
                self.retries == RETRIES_BEFORE_EVENT
            }
            _ => false,
        };
        if let Some(event) = record.failure_event.take().filter(|_| needs_event) {
            events.send(self.key.controller, event, Some(self.clock.id));
        }
    }
}
