//! The reconciler of an audit: wait until a finding lasts, confirm it with fresh reads, report it once, and repair it.

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use service_allocators::{Finding, ServiceKey};
use service_client::api::Answer;
use service_client::text::Uid;
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{Attempt, Outcome, Reconciler};
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;
use tokio::time::Instant;

use super::SETTLE;
use super::plan::{self, Verdict};
use super::policy::PolicyAudit;
use super::words;
use crate::allocation::work::{Queues, Subject};
use crate::allocation::writes::{Server, forget, now, unless_overtaken};
use crate::ledger::{Entry, EntryKind, Known, Ledger};

/// What an audit does about its findings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Repair {
    /// Count them in a metric.
    Off,
    /// Also emit Events.
    Report,
    /// Also repair those whose repair cannot harm an existing object.
    #[default]
    Safe,
}

/// One of the two audits.
pub(crate) struct Audit {
    pub(crate) controller: Controller,
    pub(crate) server: Server,
    pub(crate) ledger: Ledger,
    pub(crate) queues: Queues,
    pub(crate) policy: PolicyAudit,
    pub(crate) repair: Repair,
    /// Whether IPAddresses in use get a finalizer.
    pub(crate) protect: bool,
    /// The findings of each Service, by their identity.
    pub(crate) found: Mutex<HashMap<ServiceKey, BTreeMap<String, Found>>>,
}

/// The state of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    reason: &'static str,
    /// When it has lasted long enough to be reported and repaired.
    due: Instant,
    reported: bool,
    /// Whether its Event is about to expire and has to be emitted again.
    repeat: bool,
}

impl Reconciler for Audit {
    fn enqueue_all(&self) {
        self.enqueue_affected(Event::Start);
    }

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        match Subject::of(attempt) {
            Subject::Everything(event) => {
                self.enqueue_affected(event);
                Ok(None)
            }
            Subject::One(service) => {
                let violations = (self.repair != Repair::Off)
                    .then(|| self.policy.reconcile(attempt, &self.ledger, &service));
                let findings = self.audit(attempt, &service).await?;
                Ok(findings.into_iter().chain(violations.flatten()).min())
            }
        }
    }

    fn repeat_warnings(&self) {
        self.policy.forget();
        self.found.lock().values_mut().flat_map(BTreeMap::values_mut).for_each(|found| found.repeat = true);
        self.queues.enqueue_everything(self.controller, Urgency::Now, Event::Time);
    }
}

impl Audit {
    /// How many findings there are now, by reason.
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        for found in self.found.lock().values().flat_map(BTreeMap::values).filter(|found| found.reported) {
            *counts.entry(found.reason).or_default() += 1;
        }
        counts
    }

    fn plan(&self, known: &Known, key: &ServiceKey) -> Verdict {
        match self.controller {
            Controller::Addresses => plan::addresses(known, key, self.protect, now()),
            _ => plan::node_ports(known, key),
        }
    }

    /// Enqueues the Services that have findings or violations, or had some.
    fn enqueue_affected(&self, event: Event) {
        let known_findings: HashSet<ServiceKey> = self.found.lock().keys().cloned().collect();
        self.queues.enqueue_services(self.controller, &self.ledger, event, |known, service| {
            let verdict = self.plan(known, service);
            let has_work = !verdict.is_clean() || verdict.later.is_some() || known_findings.contains(service);
            has_work || self.policy.concerns(self.controller, known, service)
        });
    }

    /// Audits one Service. Returns when to audit it again.
    async fn audit(&self, attempt: &Attempt, key: &ServiceKey) -> Answer<Option<Duration>> {
        let verdict = self.ledger.with(|known| self.plan(known, key));
        let later = verdict.later.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
        if verdict.is_clean() {
            self.found.lock().remove(key);
            return Ok(later);
        }
        if self.repair == Repair::Safe {
            attempt.decided(|| Verdict { guards: verdict.guards.clone(), ..Verdict::default() }.words());
            self.set_finalizers(attempt, &verdict.guards, true).await?;
        }
        if !verdict.is_doubtful() {
            self.found.lock().remove(key);
            return Ok(later);
        }
        if let Some(wait) = self.track(key, &verdict.findings) {
            return Ok(Some(wait));
        }
        if !self.confirm(key, &verdict).await? {
            return Ok(Some(SETTLE));
        }
        let verdict = self.ledger.with(|known| self.plan(known, key));
        if let Some(wait) = self.track(key, &verdict.findings) {
            return Ok(Some(wait));
        }
        self.report(attempt, key, &verdict.findings);
        if self.repair == Repair::Safe {
            attempt.decided(|| verdict.words());
            self.repair(attempt, &verdict).await?;
        }
        Ok(later)
    }

    /// Records the current findings of a Service. Returns how much longer the newest of them has to last, if at all.
    fn track(&self, key: &ServiceKey, findings: &[Finding]) -> Option<Duration> {
        let now = Instant::now();
        let mut current: BTreeMap<String, Found> = self.ledger.with(|known| {
            let found = |finding| Found {
                reason: words::reason(known, finding),
                due: now + SETTLE,
                reported: false,
                repeat: false,
            };
            findings.iter().map(|finding| (words::identity(finding), found(finding))).collect()
        });
        let mut all = self.found.lock();
        for (identity, earlier) in all.remove(key).unwrap_or_default() {
            current.entry(identity).and_modify(|found| *found = earlier);
        }
        let due = current.values().map(|found| found.due).max()?;
        all.insert(key.clone(), current);
        (due > now).then(|| due - now)
    }

    /// Reads the entries and then the Service, in the order in which an API server writes them. Returns whether the ledger
    /// is now current for all of them.
    async fn confirm(&self, key: &ServiceKey, verdict: &Verdict) -> Answer<bool> {
        let of_findings = verdict.findings.iter().filter_map(plan::entry_of);
        let of_releases =
            verdict.frees.iter().chain(&verdict.unguards).map(|entry| (entry.kind, entry.name.to_string()));
        let mut is_current = true;
        for (kind, name) in of_findings.chain(of_releases) {
            if kind == EntryKind::Address || self.ledger.with(|known| known.serves("nodeports")) {
                is_current &= self.server.refresh_entry(&self.ledger, kind, &name).await?.1;
            }
        }
        Ok(self.server.refresh_service(&self.ledger, key).await? && is_current)
    }

    /// Emits one Event for each finding that has not been reported.
    fn report(&self, attempt: &Attempt, key: &ServiceKey, findings: &[Finding]) {
        for finding in findings {
            let event = self.ledger.with(|known| self.event(known, finding));
            let mut all = self.found.lock();
            let found = all.get_mut(key).and_then(|own| own.get_mut(&words::identity(finding)));
            let Some(found) = found else { continue };
            if (!found.reported || found.repeat) && self.repair != Repair::Off {
                attempt.emit(event);
            }
            (found.reported, found.repeat) = (true, false);
        }
    }

    fn event(&self, known: &Known, finding: &Finding) -> Note {
        let (kind, api_version, namespace, name) = match (finding.service(), plan::entry_of(finding)) {
            (Some(service), _) => ("Service", "v1", service.namespace().into(), service.name().into()),
            (None, Some((_, name))) => ("IPAddress", "networking.k8s.io/v1", "".into(), name.as_str().into()),
            (None, None) => ("Service", "v1", "".into(), "".into()),
        };
        Note {
            kind,
            api_version,
            namespace,
            name,
            uid: Uid::from(uid_of(known, finding).as_str()),
            warning: true,
            reason: words::reason(known, finding),
            message: words::message(known, finding, self.repair == Repair::Safe),
            controller: self.controller,
        }
    }

    /// Adds the finalizer to entries, or removes it.
    async fn set_finalizers(&self, attempt: &Attempt, entries: &[Entry], present: bool) -> Answer<()> {
        for entry in entries {
            let stored = unless_overtaken(self.server.set_finalizer(attempt, entry, present).await)?;
            // A deleted entry is gone once it has lost the finalizer.
            self.record(stored.filter(|stored| !stored.going || stored.guarded));
        }
        Ok(())
    }

    async fn repair(&self, attempt: &Attempt, verdict: &Verdict) -> Answer<()> {
        self.set_finalizers(attempt, &verdict.unguards, false).await?;
        for draft in &verdict.creates {
            self.record(unless_overtaken(self.server.create(attempt, draft).await)?);
        }
        for (entry, draft) in &verdict.claims {
            self.record(unless_overtaken(self.server.claim(attempt, entry, draft).await)?);
        }
        for entry in &verdict.frees {
            if self.server.release(attempt, entry).await? {
                self.ledger.with(|known| {
                    forget(known, entry);
                    known.deleted_by_audit(entry);
                });
            }
        }
        Ok(())
    }

    fn record(&self, stored: Option<Entry>) {
        if let Some(stored) = stored {
            self.ledger.with(|known| known.answer_entry(stored, now()));
        }
    }
}

/// The UID of the object that gets the Event about a finding.
fn uid_of(known: &Known, finding: &Finding) -> String {
    let of_service = finding.service().and_then(|key| known.service(key)).map(|facts| facts.uid.to_string());
    let entry = || {
        plan::entry_of(finding).and_then(|(kind, name)| known.entry(kind, &name).map(|e| e.uid.to_string()))
    };
    of_service.or_else(entry).unwrap_or_default()
}
