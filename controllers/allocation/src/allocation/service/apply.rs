//! Sends the writes of an allocation: create or claim the entries, patch the Service, and release what it no longer has.
//!
//! The ledger records each response before the next decision.

use futures::future::join_all;
use service_allocators::ServiceKey;
use service_client::api::{Answer, RequestError};
use service_client::text::Uid;
use service_controllers_runtime::reconcile::Attempt;

use super::plan::Decision;
use crate::allocation::draft::Draft;
use crate::allocation::writes::{Server, forget, now};
use crate::ledger::{Entry, Ledger};

#[derive(Clone, Copy)]
pub(super) struct Apply<'a> {
    pub(super) server: &'a Server,
    pub(super) ledger: &'a Ledger,
    pub(super) key: &'a ServiceKey,
    pub(super) attempt: &'a Attempt,
}

impl Apply<'_> {
    /// Returns false if the ledger was outdated. It has been corrected, and the Service needs a new plan.
    pub(super) async fn decision(self, decision: &Decision) -> Answer<bool> {
        let assigned = self.assign(decision).await;
        if assigned == Ok(false) {
            return assigned;
        }
        // Other Services may be waiting for the values of a deleted predecessor, so those are released even after a failure.
        let current = decision.basis.as_ref().map(|(_, uid)| uid);
        for entry in &decision.frees {
            if assigned.is_ok() || entry.parent_uid.as_ref() != current {
                self.release(entry, current).await?;
            }
        }
        assigned
    }

    /// Gives the Service its values. Returns false if the ledger was outdated.
    async fn assign(self, decision: &Decision) -> Answer<bool> {
        // The entries are independent of each other.
        for created in join_all(decision.creates.iter().map(|draft| self.create(draft))).await {
            if !created? {
                return Ok(false);
            }
        }
        for (entry, draft) in &decision.claims {
            if !self.claim(entry, draft).await? {
                return Ok(false);
            }
        }
        if let (Some(patch), Some(basis)) = (&decision.patch, &decision.basis) {
            match self.server.patch(self.attempt, self.key, basis, patch).await {
                Ok(service) => _ = self.ledger.with(|known| known.answer_service(&service, now())),
                Err(
                    error @ (RequestError::Conflict(_)
                    | RequestError::NotFound(_)
                    | RequestError::Rejected { code: 422, .. }),
                ) => {
                    self.server.refresh_service(self.ledger, self.key).await?;
                    // A new plan for the same version would fail in the same way: admission rejects the patch, or the
                    // server was restored to a version older than the cache.
                    let (version, uid) = basis;
                    let cached = self.ledger.with(|known| known.mark_of_service(self.key));
                    return if cached == Some((uid.clone(), *version)) { Err(error) } else { Ok(false) };
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Creates an entry. Returns whether it now belongs to this Service.
    async fn create(self, draft: &Draft) -> Answer<bool> {
        match self.server.create(self.attempt, draft).await {
            Ok(entry) => {
                self.ledger.with(|known| known.answer_entry(entry, now()));
                Ok(true)
            }
            Err(
                error @ (RequestError::Exists(_) | RequestError::Unreachable(_) | RequestError::Unknown(_)),
            ) => {
                let (found, _) = self.server.refresh_entry(self.ledger, draft.kind, &draft.name).await?;
                let is_ours = found.is_some_and(|entry| {
                    entry.parent.as_ref() == Some(&draft.parent)
                        && entry.parent_uid.as_ref() == Some(&draft.parent_uid)
                });
                if is_ours || matches!(error, RequestError::Exists(_)) { Ok(is_ours) } else { Err(error) }
            }
            Err(error) => {
                if !error.is_uncertain() {
                    self.ledger.with(|known| forget(known, &draft.expected(now())));
                }
                Err(error)
            }
        }
    }

    /// Claims an existing entry. Returns whether that succeeded.
    async fn claim(self, entry: &Entry, draft: &Draft) -> Answer<bool> {
        // Version 0 marks a create that got no response.
        if entry.version != 0 {
            match self.server.claim(self.attempt, entry, draft).await {
                Ok(claimed) => {
                    self.ledger.with(|known| known.answer_entry(claimed, now()));
                    return Ok(true);
                }
                Err(RequestError::Conflict(_) | RequestError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.server.refresh_entry(self.ledger, draft.kind, &draft.name).await.map(|_| false)
    }

    /// Releases an entry whose value its Service does not have. A Service other than `current` must be confirmed as deleted.
    async fn release(self, entry: &Entry, current: Option<&Uid>) -> Answer<()> {
        let owner = entry.parent_uid.as_ref();
        if owner != current {
            let service = self.server.service(self.key).await?;
            let uid = service.as_ref().and_then(|service| service.metadata.uid.as_deref()).map(Uid::from);
            if uid.as_ref() == owner {
                // The Service is newer than the ledger.
                if let Some(service) = service {
                    self.ledger.with(|known| known.answer_service(&service, now()));
                }
                return Ok(());
            }
        }
        let stored = if entry.version == 0 {
            self.server
                .entry(entry.kind, &entry.name)
                .await?
                .filter(|found| found.parent_uid.as_ref() == owner)
        } else {
            Some(entry.clone())
        };
        let is_gone = match &stored {
            Some(stored) => self.server.release(self.attempt, stored).await?,
            None => true,
        };
        if is_gone {
            self.ledger.with(|known| forget(known, entry));
        }
        Ok(())
    }
}
