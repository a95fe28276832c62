//! The rules for a *duplicate*: a request to create a Service that already exists, its *namesake*. This module does no I/O.
//!
//! A duplicate has three possible ends, and admission cannot tell them apart:
//!
//! * The API server rejects it, and frees its values.
//! * It is an apply or a PUT that lost the race to create the Service. The server repeats it as an update, and *leaks* its values: they
//!   stay allocated although no Service has them.
//! * Another client deletes the namesake first, and the duplicate is stored.
//!
//! Because of the last case, a duplicate is either decided by the ordinary rules or rejected.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use service_allocators::pools::{Value, values_of};

use super::decide::{Decision, Reason};
use super::review::{Change, Verdict};
use crate::ledger::{LONGEST_REQUEST, LedgerCache};

/// A duplicate may leak a pool's value only while the pool has more free values of that kind than this.
const SPARE_VALUES: u64 = 16;

/// Whether the ordinary rules may decide the duplicate.
///
/// The namesake must be so recent that the request may have lost a race with it. It must also have no value that a pool would keep for its
/// successor, because the duplicate cannot get that value yet.
pub(super) fn may_be_decided(
    change: &Change,
    namesake: &Service,
    cache: &LedgerCache,
    now: Timestamp,
) -> bool {
    let (meta, pools) = (&namesake.metadata, cache.pool_state());
    let is_recent = |created: &Time| now.duration_since(created.0).unsigned_abs() < LONGEST_REQUEST;
    meta.deletion_timestamp.is_none()
        && meta.creation_timestamp.as_ref().is_some_and(is_recent)
        && !pools.has_reservations(&change.key)
        && values_of(namesake).into_iter().all(|value| pools.keeper_of(value).is_none())
}

/// Returns the ordinary decision if the pools can afford it, and otherwise a rejection. `leaked` are the values that have leaked already.
///
/// Only an apply gets a pool's values. A client that repeats a POST until it succeeds would fill the pool with claims.
pub(super) fn restrict(
    decision: Decision,
    change: &Change,
    cache: &LedgerCache,
    leaked: &[Value],
) -> Decision {
    let pools = cache.pool_state();
    let can_be_spared = |value: &Value| {
        let Some(pool) = pools.pool_of(*value) else { return true };
        let usage = pools.availability(pool, cache.allocations(), crate::writes::now()).remove(&value.kind());
        let lost =
            leaked.iter().filter(|lost| lost.kind() == value.kind() && pools.pool_of(**lost) == Some(pool));
        change.is_apply && usage.is_some_and(|usage| usage.total_free() > SPARE_VALUES + lost.count() as u64)
    };
    if decision.rejects() || !decision.exhausted.is_empty() || !decision.chosen.iter().all(can_be_spared) {
        return rejection(change);
    }
    Decision { wait_reason: None, ..decision }
}

/// An apply is asked to retry, which turns it into an update. Any other duplicate gets the 409 that the API server would return.
pub(super) fn rejection(change: &Change) -> Decision {
    let (verdict, reason) = if change.is_apply {
        (Verdict::Superseded, Reason { value: None, pool: None, rule: "Superseded" })
    } else {
        (
            Verdict::AlreadyExists(change.key.name().to_owned()),
            Reason { value: None, pool: None, rule: "AlreadyExists" },
        )
    };
    Decision { verdict, reasons: vec![reason], ..Decision::default() }
}
