//! The decision on one create or update of a Service. This module does no I/O.
//!
//! The API server calls the webhook in two *stages*, mutating and validating. Both call [`admit`], which has the rules. This module adds
//! what only a webhook needs:
//!
//! | Step | Module |
//! | --- | --- |
//! | Turn the chosen values into a patch and a claim | `admitted` |
//! | Note whether waiting a moment could give a better result | `wait_reason` |
//! | Predict whether the API server will reject the request | `outcome` |

mod admitted;
mod outcome;
mod wait_reason;

use std::collections::BTreeMap;

use rand::Rng;
use service_allocators::admission::{Admitted, Choose, Refusal, Request, Warning, admit};
use service_allocators::pools::{Allocated, Hints, Seconds, Value};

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
    fn reject(refusal: &Refusal) -> Self {
        let wait_reason = match refusal {
            // The pool or the ServiceCIDR may have been created just before the Service.
            Refusal::PoolRequired(_) | Refusal::Invalid(_) => Some(WaitReason::CacheMayLag),
            Refusal::NoFreeValue { .. } => {
                Some(refusal.shortage().map_or(WaitReason::CacheMayLag, WaitReason::of))
            }
            _ => None,
        };
        Self {
            verdict: Verdict::Reject(refusal.to_string()),
            reasons: vec![Reason {
                value: refusal.value(),
                pool: refusal.pool().map(str::to_owned),
                rule: refusal.rule(),
            }],
            exhausted: refusal.shortage().map_or_default(|shortage| shortage.pools.clone()),
            wait_reason,
            ..Self::default()
        }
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
    pub(super) fn is_trivial(&self, stage: Stage, rng: &mut impl Rng) -> bool {
        match stage {
            Stage::Mutate => {
                let Change { new, old, .. } = self.change;
                let keeps_spec = old.as_ref().is_some_and(|old| old.spec == new.spec);
                keeps_spec
                    || self.change.has_failed_precondition()
                    || (!self.cache.tracker.has_rules() && !self.change.may_allocate)
            }
            Stage::Validate => {
                let decision = self.validate(rng);
                !decision.rejects() && decision.warnings.is_empty()
            }
        }
    }

    /// Decides the request at this stage.
    pub(super) fn decide(&self, stage: Stage, rng: &mut impl Rng) -> Decision {
        match stage {
            Stage::Mutate => self.mutate(rng),
            Stage::Validate => self.validate(rng),
        }
    }

    /// Rejects an update that another write has superseded. At the validating stage, the API server has already allocated the update's
    /// values, so the decision claims them.
    pub(super) fn reject_superseded(&self, stage: Stage) -> Decision {
        Decision {
            verdict: Verdict::Superseded,
            claim: if stage == Stage::Validate && !self.change.dry_run {
                self.change.requested()
            } else {
                Vec::new()
            },
            reasons: vec![Reason { value: None, pool: None, rule: "Superseded" }],
            ..Decision::default()
        }
    }

    fn admit(&self, choose: Choose<'_>, rng: &mut impl Rng) -> Result<Admitted, Refusal> {
        let Change { enforcer, new, old, .. } = self.change;
        let request = Request {
            tracker: &self.cache.tracker,
            enforcer,
            new,
            old: old.as_ref(),
            namespace_labels: Some(self.namespace),
            required_pool: self.required_pool,
            now: self.now,
        };
        admit(&request, choose, rng)
    }

    fn mutate(&self, rng: &mut impl Rng) -> Decision {
        let possibly_held_for = &|value| self.cache.releases.possibly_held_for(value);
        let choose =
            Choose::Restricted { hints: self.hints, possibly_held_for, is_dry_run: self.change.dry_run };
        let mut decision = match self.admit(choose, rng) {
            Ok(admitted) => self.respond_with(&admitted),
            Err(refusal @ Refusal::NoFreeValue { .. }) => Decision::reject(&refusal),
            Err(refusal) => return Decision::reject(&refusal),
        };
        decision.wait_reason = decision.wait_reason.max(self.wait_reason_for_request());
        decision
    }

    fn validate(&self, rng: &mut impl Rng) -> Decision {
        let mut decision = Decision::default();
        match self.admit(Choose::Done { is_dry_run: self.change.dry_run }, rng) {
            Ok(admitted) => {
                for warning in &admitted.warnings {
                    decision.warnings.push(warning.to_string());
                    if let Warning::Relabelled(violation) = warning {
                        let pool = violation.pool().map(str::to_owned);
                        decision.reasons.push(Reason {
                            value: Some(violation.value),
                            pool,
                            rule: violation.reason(),
                        });
                    }
                }
            }
            Err(refusal) => {
                decision = Decision::reject(&refusal);
                if refusal.value().is_some() {
                    decision.verdict = Verdict::Reject(format!("{refusal}{RETRY_ADVICE}"));
                }
            }
        }
        decision
    }
}
