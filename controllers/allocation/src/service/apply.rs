//! Sends the writes of a plan: create and reclaim the records, patch the Service, and release the unused records.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated. To *reclaim* a record is to patch it so that it stays
//! with this Service.
//!
//! Each response is applied to the cache, so the next plan sees it even before the watch delivers it.

use std::time::Duration;

use futures::future::join_all;
use service_allocators::ServiceKey;
use service_client::api::{RequestError, RequestResult};
use service_controller::reconcile::Attempt;

use super::log::StoredWrites;
use super::plan::Plan;
use crate::desired::DesiredRecord;
use crate::ledger::{Ledger, Record};
use crate::work::service_warning;
use crate::writes::{Server, now};

/// The pause after a reconcile that reclaimed a record and then failed. The reclaim causes a watch event, which would otherwise retry the
/// reconcile without any backoff.
const PAUSE_AFTER_RECLAIM: Duration = Duration::from_secs(1);

/// How far a plan was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Applied {
    Completely,
    /// Another client wrote first. The cache has been corrected, and the Service needs a new plan.
    UntilConflict,
    /// The API server rejected the patch of the Service, and would reject the same patch again.
    UntilRejection {
        code: u16,
        message: String,
    },
}

/// Sends the writes for one Service.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) server: &'a Server,
    pub(super) ledger: &'a Ledger,
    pub(super) key: &'a ServiceKey,
    pub(super) attempt: &'a Attempt,
}

impl Writer<'_> {
    /// Sends the writes of a plan, and logs the writes that the API server stored.
    pub(super) async fn apply(self, plan: &Plan) -> RequestResult<Applied> {
        if !plan.has_writes() {
            return Ok(Applied::Completely);
        }
        let mut stored = StoredWrites::default();
        let result = self.allocate_and_release(plan, &mut stored).await;
        stored.log(self.attempt, self.ledger, self.key, plan);
        if stored.patched {
            self.emit_warnings(plan);
        }
        if result.is_err() && !plan.reclaims.is_empty() {
            self.attempt.hold_back(PAUSE_AFTER_RECLAIM);
        }
        result
    }

    fn emit_warnings(self, plan: &Plan) {
        let Some((uid, _)) = &plan.service_version else { return };
        for warning in &plan.warnings {
            if let Some(reason) = warning.event_reason() {
                self.attempt.emit(service_warning(self.key, uid.clone(), reason, warning.to_string()));
            }
        }
    }

    async fn allocate_and_release<'p>(
        self,
        plan: &'p Plan,
        stored: &mut StoredWrites<'p>,
    ) -> RequestResult<Applied> {
        let allocated = self.allocate(plan, stored).await;
        if allocated == Ok(Applied::UntilConflict) {
            return allocated;
        }
        let uid = plan.service_version.as_ref().map(|(uid, _)| uid);
        for record in &plan.releases {
            // The Service's own records may be deleted only after its patch. The records of a deleted Service with the same name are
            // released even if the allocation failed, because other Services may be waiting for their values.
            let may_release = if record.parent_uid.as_ref() == uid {
                allocated == Ok(Applied::Completely)
            } else {
                self.confirm_parent_is_deleted(record).await?
            };
            if may_release && self.release(record).await? {
                stored.released.push(record);
            }
        }
        allocated
    }

    /// Stores the planned records, and patches the Service only if those writes succeed. If the Service requests a value that
    /// another Service holds, the plan has no write for that value, and the patch is still sent.
    async fn allocate<'p>(self, plan: &'p Plan, stored: &mut StoredWrites<'p>) -> RequestResult<Applied> {
        // The records are independent of each other, so they are created concurrently.
        let results = join_all(plan.creates.iter().map(|desired| self.create(desired))).await;
        let created =
            plan.creates.iter().zip(&results).filter(|(_, result)| **result == Ok(Applied::Completely));
        stored.created.extend(created.map(|(desired, _)| desired));
        if let Some(failure) = results.into_iter().find(|result| *result != Ok(Applied::Completely)) {
            return failure;
        }
        for (record, desired) in &plan.reclaims {
            if self.reclaim(record, desired).await? == Applied::UntilConflict {
                return Ok(Applied::UntilConflict);
            }
            stored.reclaimed.push(desired);
        }
        let applied = self.patch_service(plan).await?;
        stored.patched = plan.patch.is_some() && applied == Applied::Completely;
        Ok(applied)
    }

    /// Creates a record. If its name is taken or the response is lost, reads the record to learn who holds the value.
    ///
    /// A record that already belongs to this Service counts as created, and is not reclaimed. A former leader may be deleting the record at
    /// that moment. This is safe, because the deletion enqueues the Service and the next reconcile creates the record again.
    async fn create(self, desired: &DesiredRecord) -> RequestResult<Applied> {
        match self.server.create(self.attempt, desired).await {
            Ok(record) => {
                self.ledger.with(|cache| cache.apply_record_response(record, now()));
                Ok(Applied::Completely)
            }
            Err(
                error @ (RequestError::Exists(_) | RequestError::Unreachable(_) | RequestError::Unknown(_)),
            ) => {
                let found =
                    self.server.refresh_record(self.ledger, desired.kind, &desired.name).await?.record;
                match error {
                    _ if found.is_some_and(|record| desired.has_same_parent_as(&record)) => {
                        Ok(Applied::Completely)
                    }
                    RequestError::Exists(_) => Ok(Applied::UntilConflict),
                    error => Err(error),
                }
            }
            Err(error) => {
                if !error.is_uncertain() {
                    self.ledger.with(|cache| cache.forget_record(&desired.assumed(now()), now()));
                }
                Err(error)
            }
        }
    }

    /// Reclaims a record. If the record has changed on the server, or its create request got no response (`is_assumed`), this only
    /// refreshes the cached copy.
    async fn reclaim(self, record: &Record, desired: &DesiredRecord) -> RequestResult<Applied> {
        if !record.is_assumed() {
            match self.server.reclaim(self.attempt, record, desired).await {
                Ok(reclaimed) => {
                    self.ledger.with(|cache| cache.apply_record_response(reclaimed, now()));
                    return Ok(Applied::Completely);
                }
                Err(RequestError::Conflict(_) | RequestError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.server.refresh_record(self.ledger, desired.kind, &desired.name).await?;
        Ok(Applied::UntilConflict)
    }

    async fn patch_service(self, plan: &Plan) -> RequestResult<Applied> {
        let (Some(patch), Some(version)) = (&plan.patch, &plan.service_version) else {
            return Ok(Applied::Completely);
        };
        match self.server.patch_service(self.attempt, self.key, version, patch).await {
            Ok(service) => {
                self.ledger.with(|cache| cache.apply_service_response(&service, now()));
                Ok(Applied::Completely)
            }
            Err(
                error @ (RequestError::Conflict(_)
                | RequestError::NotFound(_)
                | RequestError::Rejected { code: 422, .. }),
            ) => {
                self.server.refresh_service(self.ledger, self.key).await?;
                // If nothing has changed, the same plan would fail again. That happens if the server rejects the values, or if etcd
                // was restored to a version older than the cache.
                if self.is_outdated(plan) { Ok(Applied::UntilConflict) } else { rejection_or_error(error) }
            }
            Err(error) => rejection_or_error(error),
        }
    }

    /// Whether the Service has changed since the plan, or another Service has requested one of the chosen values.
    fn is_outdated(self, plan: &Plan) -> bool {
        self.ledger.with(|cache| {
            cache.service_version(self.key) != plan.service_version
                || plan.chosen.iter().any(|chosen| cache.is_held_by_another(chosen.subject.value, self.key))
        })
    }

    /// Whether the record's parent Service has been deleted. This asks the API server, because a Service that is missing
    /// from the cache may just be new.
    async fn confirm_parent_is_deleted(self, record: &Record) -> RequestResult<bool> {
        let service = self.server.service(self.key).await?;
        let parent =
            service.filter(|service| service.metadata.uid.as_deref().map(Into::into) == record.parent_uid);
        if let Some(parent) = &parent {
            self.ledger.with(|cache| cache.apply_service_response(parent, now()));
        }
        Ok(parent.is_none())
    }

    /// Deletes a record. Returns whether that made its value free.
    async fn release(self, record: &Record) -> RequestResult<bool> {
        // The preconditions of a delete need the UID and the version. An assumed record has neither, because its create request got
        // no response.
        let stored = if record.is_assumed() {
            let found = self.server.record(record.kind, &record.name).await?;
            found.filter(|found| found.parent_uid == record.parent_uid)
        } else {
            Some(record.clone())
        };
        let is_released = match &stored {
            Some(stored) => self.server.release(self.attempt, stored).await?,
            None => false,
        };
        if is_released || stored.is_none() {
            self.ledger.with(|cache| cache.forget_record(record, now()));
        }
        Ok(is_released)
    }
}

/// Turns the API server's rejection of a patch into `UntilRejection`. Any other failure stays an error.
fn rejection_or_error(error: RequestError) -> RequestResult<Applied> {
    match error {
        RequestError::Rejected { code, message } => Ok(Applied::UntilRejection { code, message }),
        error => Err(error),
    }
}
