//! Decides whether a Service may have its values, and chooses those that it lacks. The webhook, the lab, the allocation controller and the
//! diagnostics all call [`admit`], so they give the same answer.
//!
//! | Step | Module |
//! | --- | --- |
//! | Prepare the Service as the API server would, which fills in the values that an update keeps | This one |
//! | Check the required pool and the requested values. For an exempt Service, a broken rule is only a warning | `rules` |
//! | Choose the values that the caller is responsible for | `choose` |
//! | Collect the warnings | `warnings` |

mod choose;
mod rules;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use rand::Rng;
use service_api::service::{prepare_create, prepare_update, prepare_update_keeping_node_ports, spec_of};

pub use self::rules::{Enforcer, Exemption, Refusal};
pub use self::warnings::Warning;
use crate::plan::{Plan, PriorAllocations};
use crate::pools::Membership;
use crate::pools::{Hints, Kind, Policy, Seconds, Shortage, Value, values_of};
use crate::{AllocationTracker, ServiceKey, missing_values};

type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

/// A create or an update of a Service, and the cluster that receives it.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The cluster's ranges, pools and allocated values.
    pub tracker: &'a AllocationTracker,
    /// What enforces the rules in that cluster.
    pub enforcer: &'a Enforcer,
    /// The defaulted Service.
    pub new: &'a Service,
    /// The stored Service, or `None` for a create.
    pub old: Option<&'a Service>,
    /// The labels of the Service's namespace. If they are unknown, values are chosen without regard to pools.
    pub namespace_labels: Option<&'a Labels>,
    /// The namespace's annotation [`REQUIRE_POOL`](crate::pools::REQUIRE_POOL).
    pub required_pool: Option<&'a str>,
    /// The current time.
    pub now: Seconds,
}

/// Which values the caller chooses.
#[derive(Clone, Copy)]
pub enum Choose<'a> {
    /// All of them, as an API server that allocates.
    All,
    /// None, as an API server that leaves them to a controller.
    Later,
    /// Those that a stored Service lacks, as that controller. The stored Service is both `new` and `old`.
    Missing {
        /// The values that are already allocated for the Service.
        reusable: &'a PriorAllocations,
        /// The values to prefer and to avoid.
        hints: &'a Hints,
    },
    /// Only the kinds of value for which kube-apiserver's own choice could break a rule, as a mutating webhook. The server checks whether a
    /// requested value is free, and finds every other error in the Service.
    Restricted {
        /// The values to prefer and to avoid.
        hints: &'a Hints,
        /// For how much longer the server may still hold a value that looks free.
        possibly_held_for: &'a dyn Fn(Value) -> Duration,
        /// Whether the request is a dry run.
        is_dry_run: bool,
    },
    /// None, as a validating webhook, because kube-apiserver has filled them in.
    Done {
        /// Whether the request is a dry run, in which the server's values are placeholders.
        is_dry_run: bool,
    },
}

/// An admitted request. Nothing is allocated until the caller stores the Service.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Admitted {
    /// The prepared Service, with the chosen values.
    pub service: Service,
    /// What [`Choose::All`] allocates and releases.
    pub plan: Plan,
    /// The values that the Service gains, whether they were requested or chosen.
    pub added: Vec<Value>,
    /// The values that [`Choose::Restricted`] must set, including those that an update omits and keeps.
    pub to_set: Vec<Value>,
    /// The kinds of value that a rule restricts for this Service.
    pub restricted: BTreeSet<Kind>,
    /// Whether [`Choose::Restricted`] has chosen no address from a pool, because the Service's other, requested address seems taken.
    pub requests_taken_address: bool,
    /// Why a value had to come from outside the Service's pool.
    pub shortage: Option<Shortage>,
    /// What the client should know.
    pub warnings: Vec<Warning>,
}

/// Admits a request as a whole, or refuses it. Validating the resulting Service is left to the API server.
///
/// ```
/// use service_allocators::admission::{Choose, Enforcer, Refusal, Request, admit};
/// use service_allocators::{AllocationTracker, ClusterFamilies, Family, PortLedger, PortSharing};
/// use serde_json::{from_value, json};
///
/// let ports = PortLedger::new("30000-32767".parse()?, PortSharing::WithinService);
/// let mut tracker = AllocationTracker::new(ClusterFamilies::single(Family::V4), ports);
/// tracker.set_cidr(&from_value(json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16"]}}))?)?;
/// tracker.set_pool(&from_value(json!({"metadata": {"name": "gold"}, "spec": {
///     "addresses": ["10.96.16.0/24"], "serviceSelector": {"matchLabels": {"tier": "gold"}}, "exclusive": true,
/// }}))?);
///
/// let service = from_value(json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": {"clusterIP": "10.96.16.5"}}))?;
/// let request = Request {
///     tracker: &tracker,
///     enforcer: &Enforcer::Server,
///     new: &service,
///     old: None,
///     namespace_labels: Some(&Default::default()),
///     required_pool: None,
///     now: 1_800_000_000,
/// };
/// assert!(matches!(admit(&request, Choose::All, &mut rand::rng()), Err(Refusal::Forbidden(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn admit(request: &Request<'_>, choose: Choose<'_>, rng: &mut impl Rng) -> Result<Admitted, Refusal> {
    let restricted = request.restricted_kinds();
    let service = match choose {
        Choose::Missing { .. } | Choose::Done { .. } => request.new.clone(),
        _ => prepared(request.new, request.old, restricted.contains(&Kind::Port)),
    };
    let requested = added(&service, request.old);
    let will_choose = !matches!(choose, Choose::Later) && !missing_values(spec_of(&service)).is_empty();
    if will_choose || !requested.is_empty() {
        request.enforce(request.unmet_requirement())?;
    }
    if !matches!(choose, Choose::Done { is_dry_run: true }) {
        // Once kube-apiserver has allocated, a value that seems to be in use may be this request's own.
        let is_left_to_server = |value: &Value| {
            !matches!(choose, Choose::Done { .. }) && request.policy().is_exported_and_in_use(*value)
        };
        let checked: Vec<Value> =
            requested.iter().copied().filter(|value| !is_left_to_server(value)).collect();
        request.enforce(request.broken_rules(&service, &checked))?;
    }

    let spare = request.is_exempt().then(|| (service.clone(), restricted.clone()));
    let mut admitted = match (request.choose(service, restricted, choose, rng), spare) {
        // Only withheld values are left. No rule rejects an exempt Service, so it gets what kube-apiserver alone would choose.
        (Err(Refusal::NoFreeValue { .. }), Some((service, restricted))) => {
            Request { namespace_labels: None, ..*request }.choose(service, restricted, choose, rng)?
        }
        // The webhook leaves requested values to the server, which this request will not reach. So it gives the server's first error.
        (Err(lack @ Refusal::NoFreeValue { .. }), None)
            if matches!(choose, Choose::Restricted { .. }) && request.is_any_out_of_range(&requested) =>
        {
            return Err(admit(request, Choose::All, rng).err().unwrap_or(lack));
        }
        (result, _) => result?,
    };
    // Only the plan shows whether an update gains a second address.
    if !admitted.added.is_empty() {
        request.enforce(request.unmet_requirement())?;
    }
    admitted.warnings = request.warnings(&admitted, choose, will_choose);
    Ok(admitted)
}

/// The values of `new` that `old` does not have.
pub fn added(new: &Service, old: Option<&Service>) -> Vec<Value> {
    let held: BTreeSet<Value> = old.into_iter().flat_map(values_of).collect();
    values_of(new).into_iter().filter(|value| !held.contains(value)).collect()
}

/// Whether a request may allocate a value. A change of `ipFamilyPolicy` counts, because its effect depends on the cluster.
pub fn may_allocate(new: &Service, old: Option<&Service>) -> bool {
    let (service, policy) = (prepared(new, old, false), &spec_of(new).ip_family_policy);
    let changes_policy = policy.is_some() && old.is_some_and(|old| spec_of(old).ip_family_policy != *policy);
    changes_policy || !missing_values(spec_of(&service)).is_empty() || !added(&service, old).is_empty()
}

/// The Service after the steps that the API server takes before it allocates. If a rule restricts its node ports, an update keeps some
/// that kube-apiserver alone would replace.
pub fn prepared(new: &Service, old: Option<&Service>, are_ports_restricted: bool) -> Service {
    let mut service = new.clone();
    match old {
        None => prepare_create(&mut service),
        Some(old) if are_ports_restricted => prepare_update_keeping_node_ports(&mut service, old),
        Some(old) => prepare_update(&mut service, old),
    }
    service
}

impl Request<'_> {
    /// The kinds of value for which kube-apiserver's own choice could break a rule.
    fn restricted_kinds(&self) -> BTreeSet<Kind> {
        let AllocationTracker { pools, ledger, .. } = self.tracker;
        let membership = self.membership();
        // Only on an API server that publishes its range does the NodePortRange `kubernetes` certainly match that range.
        let overrides_server_range =
            matches!(self.enforcer, Enforcer::Webhook { .. }) && ledger.ports.has_default_range_object();
        let is_restricted = |kind: &Kind| {
            let by_pools = pools.restricts(membership.pool(*kind), *kind);
            match kind {
                Kind::V4 | Kind::V6 => by_pools && self.knows_addresses(),
                Kind::Port => {
                    by_pools
                        || self.tracker.has_ports_set_aside()
                        || overrides_server_range
                        || ledger.ports.restricts_server()
                }
            }
        };
        Kind::ALL.into_iter().filter(is_restricted).collect()
    }

    /// Whether the cluster has ServiceCIDRs, which need Kubernetes 1.33.
    fn knows_addresses(&self) -> bool {
        self.tracker.ledger.addresses.usage().next().is_some()
    }

    /// Whether the API server would refuse one of these values for being outside its ranges. Only a cluster with ServiceCIDRs shows that.
    fn is_any_out_of_range(&self, values: &[Value]) -> bool {
        self.knows_addresses() && values.iter().any(|value| !self.tracker.ledger.is_usable(*value))
    }

    fn key(&self) -> ServiceKey {
        ServiceKey::of(self.new)
    }

    fn membership(&self) -> Membership {
        self.tracker.pools.membership(labels_of(self.new), self.namespace_labels.unwrap_or(&NO_LABELS))
    }

    fn policy(&self) -> Policy<'_> {
        self.tracker.policy(self.now)
    }
}

fn labels_of(service: &Service) -> &Labels {
    service.metadata.labels.as_ref().unwrap_or(&NO_LABELS)
}
