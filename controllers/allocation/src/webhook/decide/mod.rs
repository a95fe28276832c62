//! The decision on one create or update of a Service. This module does no I/O.
//!
//! The API server calls the webhook in two *stages*, mutating and validating.
//!
//! | Step | Module | Stages |
//! | --- | --- | --- |
//! | Check the values that the Service requests against the rules, and its required pool | `check` | Both |
//! | Choose the values that it leaves unset, avoiding recently used ones | `choose`, `least_recently_used` | Mutating |
//! | Note whether waiting a moment could give a better result | `wait_reason` | Mutating |
//! | Predict whether the API server will reject the request | `outcome` | Mutating |
//!
//! The webhook chooses only the kinds of value that a pool or range restricts. The API server checks whether a requested value is free,
//! and finds every other error in a Service.

mod check;
mod choose;
mod least_recently_used;
mod outcome;
mod wait_reason;

use std::collections::BTreeMap;

use rand::Rng;
use service_allocators::pools::{Allocated, Hints, Seconds, Share, Value, Violation};
use service_allocators::{Family, RangeUsage};

pub(super) use self::wait_reason::WaitReason;
use super::review::{Change, Stage, Verdict};
use crate::ledger::LedgerCache;

/// Appended to a rejection at the validating stage, which cannot distinguish a requested value from a value that the API server chose.
const RETRY_ADVICE: &str =
    "; if the Service does not request this value, the API server chose it, and you can retry";

/// For the log: why a request was rejected, got a warning, or got values that will not be stored.
#[derive(Debug, Clone)]
pub(super) struct Reason {
    pub(super) value: Option<Value>,
    pub(super) pool: Option<String>,
    pub(super) rule: &'static str,
}

impl From<&Violation> for Reason {
    fn from(violation: &Violation) -> Self {
        Self {
            value: Some(violation.value),
            pool: violation.pool().map(str::to_owned),
            rule: violation.reason(),
        }
    }
}

/// A value that the request or the response sets, as the log describes it.
#[derive(Debug)]
pub(super) struct ChosenValue {
    pub(super) description: Allocated,
    /// The pool that the value came from. If the value came from elsewhere because the Service's pool was full, this names the full pool.
    pub(super) pool: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) verdict: Verdict,
    pub(super) warnings: Vec<String>,
    /// The values that the response adds to the Service.
    pub(super) chosen: Vec<Value>,
    /// The values to set aside for this request until the API server has stored the Service.
    pub(super) claim: Vec<Value>,
    /// Why deciding again shortly may give a better result.
    pub(super) wait_reason: Option<WaitReason>,
    /// The pools that had no free value, according to the cache.
    pub(super) exhausted: Vec<String>,
    /// Whether the cache showed a pool as exhausted, but reads from the API server could not confirm that.
    pub(super) is_unconfirmed: bool,
    /// Whether the request must fail, because it is an update whose claim of an address could not be written to the Lease.
    pub(super) is_unclaimed: bool,
    pub(super) reasons: Vec<Reason>,
    pub(super) descriptions: Vec<ChosenValue>,
}

impl Decision {
    fn reject(message: String, reason: Reason) -> Self {
        Self { verdict: Verdict::Reject(message), reasons: vec![reason], ..Self::default() }
    }

    pub(super) fn rejects(&self) -> bool {
        matches!(self.verdict, Verdict::Reject(_))
    }

    pub(super) fn names_a_pool(&self) -> bool {
        self.reasons.iter().any(|reason| reason.pool.is_some())
    }
}

/// Everything that a decision depends on.
#[derive(Debug)]
pub(super) struct Input<'a> {
    pub(super) cache: &'a LedgerCache,
    pub(super) change: &'a Change,
    /// The labels of the Service's namespace.
    pub(super) namespace: &'a BTreeMap<String, String>,
    /// The namespace's annotation `require-pool`.
    pub(super) required_pool: Option<&'a str>,
    pub(super) hints: &'a Hints,
    pub(super) now: Seconds,
}

impl Input<'_> {
    /// Whether the cache alone shows that the request can be admitted as it is.
    pub(super) fn is_trivial(&self, stage: Stage) -> bool {
        match stage {
            Stage::Mutate => {
                let Change { new, old, .. } = self.change;
                let keeps_spec = old.as_ref().is_some_and(|old| old.spec == new.spec);
                keeps_spec
                    || self.change.has_failed_precondition()
                    || (!self.cache.has_rules() && !self.change.allocates)
            }
            // The mutating stage has already warned if a value comes from outside the Service's pool.
            Stage::Validate => {
                let decision = self.validate();
                !decision.rejects() && decision.reasons.is_empty()
            }
        }
    }

    /// Decides the request at this stage. `share` is the part of the free values that this replica prefers.
    pub(super) fn decide(&self, stage: Stage, share: Share, rng: &mut impl Rng) -> Decision {
        match stage {
            Stage::Mutate => self.mutate(share, rng),
            Stage::Validate => self.validate(),
        }
    }

    /// Rejects an update that another write has superseded. At the validating stage, the API server has already allocated the update's
    /// values, so the decision claims them.
    pub(super) fn reject_superseded(&self, stage: Stage) -> Decision {
        Decision {
            verdict: Verdict::Superseded,
            claim: if stage == Stage::Validate && !self.change.dry_run {
                self.requested()
            } else {
                Vec::new()
            },
            reasons: vec![Reason { value: None, pool: None, rule: "Superseded" }],
            ..Decision::default()
        }
    }

    fn mutate(&self, share: Share, rng: &mut impl Rng) -> Decision {
        let required = self.check_required_pool();
        if required.rejects() {
            return required;
        }
        let checked = self.check(&self.requested());
        if checked.rejects() {
            return checked;
        }
        let mut decision = self.choose(share, rng);
        if decision.wait_reason.is_some() && share != Share::WHOLE {
            // This replica's share may be full although the pool is not.
            decision = self.choose(Share::WHOLE, rng);
        }
        decision.wait_reason = decision.wait_reason.max(self.wait_reason_for_request());
        decision.warnings.extend(required.warnings.into_iter().chain(self.out_of_range()));
        decision
    }

    fn validate(&self) -> Decision {
        let required = self.check_required_pool();
        if required.rejects() {
            return required;
        }
        // In a dry run, the API server has filled in placeholders, which may break any rule. The mutating stage has checked the rest.
        let mut decision =
            if self.change.dry_run { Decision::default() } else { self.check(&self.requested()) };
        if let Verdict::Reject(message) = &mut decision.verdict {
            message.push_str(RETRY_ADVICE);
        } else {
            for violation in &self.violations_by_labels() {
                decision.warnings.push(format!("{violation}; {}", violation.remedy()));
                decision.reasons.push(violation.into());
            }
        }
        decision
    }

    /// The values that the request adds. The audit controllers check the values that the Service already has.
    fn requested(&self) -> Vec<Value> {
        self.change.added(&self.change.new)
    }

    /// Whether the value is a node port that the API server rejects as out of range.
    fn is_outside_port_range(&self, value: Value) -> bool {
        let range = self.cache.allocations().ports.limit();
        matches!(value, Value::Port(port) if range.is_some_and(|range| !range.contains(port)))
    }

    /// Whether the cluster IPs must be left to the API server. In a dry run, kube-apiserver checks a cluster IP against one of its ranges
    /// at random, so with several ranges it could reject the address that the webhook chose.
    fn leaves_addresses_to_server(&self) -> bool {
        self.change.dry_run
            && [Family::V4, Family::V6].into_iter().any(|family| self.ranges(family).nth(1).is_some())
    }

    fn ranges(&self, family: Family) -> impl Iterator<Item = RangeUsage> {
        self.cache.allocations().addresses.usage().filter(move |range| range.prefix.family() == family)
    }
}
