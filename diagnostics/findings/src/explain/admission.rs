//! Admits a Service as the API server and the webhook would: defaults, allocation and validation.

use foldhash::HashSet;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng as _};
use service_allocators::admission::{self, Admitted, Choose, Enforcer, Refusal, Request};
use service_allocators::plan::PriorAllocations;
use service_allocators::pools::{Hints, UnmetRequirement, Value};
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::{
    AddressLedger, AllocationTracker, ClusterFamilies, Family, NodePortRange, RangeState, ServiceKey,
};
use service_api::crds::{Role, ServicePool};
use service_api::service::{self, spec_of};
use service_client::objects::ObjectKind;

use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::pools::has_placeholder;
use crate::explain::related::Key;
use crate::explain::snapshot::record_values;
use crate::explain::{Snapshot, claims};
use crate::server_range::ServerRange;
use crate::words::listed;

/// The ranges that are assumed for a cluster whose ServiceCIDRs are unknown. The IPv4 range is kubeadm's default.
pub(crate) const ASSUMED_CIDRS: [&str; 2] = ["10.96.0.0/12", "fd00:10:96::/112"];
/// The maximum number of attempts to allocate a Service's addresses and ports. Allocation is repeated if another manifest requests an
/// address or port that was chosen at random.
const MAX_ALLOCATION_ATTEMPTS: usize = 32;

pub(crate) fn rejection(kind: &str, reason: &str) -> Finding {
    if has_placeholder(reason) {
        return Code::Rejected
            .note(format!("The {kind} has a placeholder that must be replaced first: {reason}"));
    }
    Code::Rejected.problem(format!("The {kind} would be rejected: {reason}"))
}

/// Why a Service is rejected.
pub(crate) struct Rejection {
    pub(crate) refusal: Refusal,
    /// The refusal's message, with the Services that have the requested values.
    pub(crate) reason: String,
    /// Whether the update changes an immutable field.
    is_immutable: bool,
    /// Why the cluster may admit the Service after all.
    pub(crate) doubt: Option<String>,
}

impl Rejection {
    pub(crate) fn finding(&self) -> Finding {
        let finding = match &self.doubt {
            Some(doubt) => {
                Code::Rejected.warning(format!("The Service may be rejected: {} ({doubt})", self.reason))
            }
            None => rejection("Service", &self.reason),
        };
        match self.refusal {
            Refusal::PoolRequired(_) => finding.with_fix(Fix::MeetRequirement),
            _ if self.is_immutable => finding.with_fix(Fix::Recreate),
            _ => finding,
        }
    }
}

/// The allocation state of a cluster while manifests are applied to it.
pub(crate) struct Admission {
    tracker: AllocationTracker,
    server_range: ServerRange,
    families: Option<ClusterFamilies>,
    requested: HashSet<Value>,
    random: Box<dyn Rng + Send + Sync>,
}

impl Admission {
    /// Prepares to admit `manifests`.
    pub(crate) fn new<'a>(snapshot: &Snapshot, manifests: impl IntoIterator<Item = &'a Service>) -> Self {
        let server_range = snapshot.server_range();
        let mut tracker = snapshot.tracker(&server_range);
        if !snapshot.knows_all_cidrs() {
            assume_cidrs(&mut tracker.ledger.addresses, &snapshot.pools);
        }
        let requested = manifests.into_iter().flat_map(claims::values).collect();
        Self { tracker, server_range, families: snapshot.families(), requested, random: generator(snapshot) }
    }

    /// Admits a manifest and allocates its values, or says why it would be rejected.
    pub(crate) fn admit(
        &mut self,
        snapshot: &Snapshot,
        key: &Key,
        mut new: Service,
    ) -> Result<Admitted, Box<Rejection>> {
        let mut old =
            snapshot.services.get(key).filter(|_| !snapshot.related.rejected.contains(key)).cloned();
        let uid = old.as_ref().and_then(|old| old.metadata.uid.clone());
        service::default(&mut new);
        if let Some(old) = &mut old {
            service::default(old);
            // An update needs a UID and a resource version, and a Service that came from a manifest has neither.
            for metadata in [&mut old.metadata, &mut new.metadata] {
                (metadata.uid, metadata.resource_version) = (Some("1".to_owned()), Some("1".to_owned()));
            }
        }
        let old = old.as_ref();
        self.assume_ranges(&admission::prepared(&new, old, false), old);
        let mut admitted = self
            .plan(snapshot, &new, old)
            .map_err(|refusal| Box::new(self.reject(snapshot, refusal, &new, old)))?;
        admitted.service.metadata.uid = uid;
        record_values(&mut self.tracker, old, &admitted.service, snapshot.now);
        Ok(admitted)
    }

    /// Why the allocation controller gives a pending Service no values, if it has a reason.
    pub(crate) fn refusal_of_pending(&self, snapshot: &Snapshot, service: &Service) -> Option<Refusal> {
        let choose = Choose::Missing { reusable: &PriorAllocations::default(), hints: &Hints::default() };
        decide(&self.tracker, snapshot, (service, Some(service)), choose, &mut generator(snapshot)).err()
    }

    /// Admits and validates a Service. Nothing is allocated yet.
    fn plan(
        &mut self,
        snapshot: &Snapshot,
        new: &Service,
        old: Option<&Service>,
    ) -> Result<Admitted, Refusal> {
        let mut attempt = || decide(&self.tracker, snapshot, (new, old), Choose::All, &mut self.random);
        let (own, mut admitted) = (claims::values(new), attempt()?);
        for _ in 1..MAX_ALLOCATION_ATTEMPTS {
            if !admitted.added.iter().any(|value| self.requested.contains(value) && !own.contains(value)) {
                break;
            }
            admitted = attempt()?;
        }
        let planned = &admitted.service;
        let errors = old
            .map_or_else(|| service::validate_create(planned), |old| service::validate_update(planned, old));
        if errors.is_empty() { Ok(admitted) } else { Err(Refusal::Invalid(errors)) }
    }

    /// If the node port range is a guess, only a refusal that holds in any range is certain.
    fn reject(
        &mut self,
        snapshot: &Snapshot,
        mut refusal: Refusal,
        new: &Service,
        old: Option<&Service>,
    ) -> Rejection {
        let mut doubt = (refusal.shortage())
            .and_then(|shortage| shortage.pools.iter().find(|pool| self.tracker.pools.omits_releases(pool)))
            .map(|pool| {
                format!(
                    "the status of ServicePool {pool} omits older releases, which may be this Service's own"
                )
            });
        let enforcer = &snapshot.related.enforcer;
        let is_left_to_server =
            *enforcer != Enforcer::Server && enforcer.exemption(&ServiceKey::of(new)).is_some();
        let has_port_ranges =
            self.tracker.ledger.ports.named_ranges().any(|(.., role)| role != Role::Dynamic);
        if is_left_to_server && has_port_ranges && matches!(refusal, Refusal::NoFreeValue { .. }) {
            doubt = Some("the API server ignores NodePortRanges for this Service".to_owned());
        }
        if self.server_range.is_guess() {
            let assumed = self.tracker.ledger.ports.clone();
            self.tracker.ledger.ports.set_range(DEFAULT_RANGE, NodePortRange::ALL, Role::Dynamic, None);
            self.tracker.ledger.ports.set_limit(None);
            match self.plan(snapshot, new, old) {
                Ok(_) => {
                    doubt = Some(format!(
                        "the node port range {} is assumed; set --service-node-port-range if the cluster differs",
                        self.server_range.ports
                    ));
                }
                Err(certain) => refusal = certain,
            }
            self.tracker.ledger.ports = assumed;
        }
        // The API server's message does not name the Services that have the requested values.
        let taken = self.tracker.taken(new, old).into_iter();
        let taken =
            listed(taken.filter_map(|(value, holder)| Some(format!("Service {} uses {value}", holder?))));
        // An update is validated by the same rules as a creation, plus rules about immutable fields. So any additional error is about an
        // immutable field.
        let is_immutable = old.is_some_and(|old| {
            let new = admission::prepared(new, Some(old), false);
            service::validate_update(&new, old).len() > service::validate_create(&new).len()
        });
        let reason = if taken.is_empty() { refusal.to_string() } else { format!("{refusal} ({taken})") };
        Rejection { refusal, reason, is_immutable, doubt }
    }

    /// If the cluster's ServiceCIDRs are unknown, assumes that the cluster has the IP families and addresses that the Service requests.
    fn assume_ranges(&mut self, new: &Service, old: Option<&Service>) {
        let ledger = &mut self.tracker.ledger;
        if let Some(families) = self.families {
            ledger.families = families;
            return;
        }
        let is_dual_stack = needs_ipv6(new) || old.is_some_and(needs_ipv6);
        ledger.families = if is_dual_stack {
            ClusterFamilies::dual(Family::V4)
        } else {
            ClusterFamilies::single(Family::V4)
        };
        for value in claims::values(new) {
            if let Value::Address(ip) = value
                && !ledger.addresses.is_usable(ip)
            {
                assume_range_around(&mut ledger.addresses, ip.into());
            }
        }
    }
}

/// The default generator has a fixed seed, so that the output is reproducible.
fn generator(snapshot: &Snapshot) -> Box<dyn Rng + Send + Sync> {
    match &snapshot.related.random {
        Some(random) => Box::new(random.clone()),
        None => Box::new(StdRng::seed_from_u64(0)),
    }
}

fn decide(
    tracker: &AllocationTracker,
    snapshot: &Snapshot,
    (new, old): (&Service, Option<&Service>),
    choose: Choose<'_>,
    random: &mut impl Rng,
) -> Result<Admitted, Refusal> {
    let namespace = new.metadata.namespace.as_deref().unwrap_or_default();
    let labels = snapshot.labels_for_pools(namespace);
    let request = Request {
        tracker,
        enforcer: &snapshot.related.enforcer,
        new,
        old,
        namespace_labels: labels.as_ref(),
        required_pool: snapshot.related.required_pools.get(namespace).map(|required| &*required.pool),
        now: snapshot.now,
    };
    match admission::admit(&request, choose, random) {
        // The user may not be allowed to list the pools.
        Err(Refusal::PoolRequired(UnmetRequirement::Missing { .. }))
            if snapshot.is_from_server && !snapshot.knows(ObjectKind::Pools) =>
        {
            let admitted =
                admission::admit(&Request { enforcer: &Enforcer::Nothing, ..request }, choose, random);
            admitted.map(|mut admitted| {
                admitted.warnings.clear();
                admitted
            })
        }
        result => result,
    }
}

/// Assumes [`ASSUMED_CIDRS`], and that the cluster has the addresses of the pools.
fn assume_cidrs(addresses: &mut AddressLedger, pools: &[ServicePool]) {
    let assumed: Vec<IpNet> = ASSUMED_CIDRS.iter().filter_map(|cidr| cidr.parse().ok()).collect();
    let _ = addresses.set_range("kubernetes", &assumed, RangeState::Ready);
    let listed =
        pools.iter().flat_map(|pool| &pool.spec.addresses).filter_map(|text| text.parse::<IpNet>().ok());
    let reserved = (pools.iter().flat_map(|pool| &pool.spec.reservations))
        .filter_map(|reservation| reservation.address.as_ref()?.parse::<std::net::IpAddr>().ok());
    // A `/0` stands for whichever ranges the cluster has.
    for net in listed.filter(|net| net.prefix_len() > 0).chain(reserved.map(IpNet::from)) {
        if !addresses.covering(net.network()).any(|(prefix, _)| prefix.net().contains(&net)) {
            assume_range_around(addresses, net);
        }
    }
}

/// Assumes a ServiceCIDR that contains `net`, and is at least as large as kubeadm's default.
fn assume_range_around(addresses: &mut AddressLedger, net: IpNet) {
    let length = net.prefix_len().min(if net.addr().is_ipv4() { 12 } else { 108 });
    if let Ok(range) = IpNet::new(net.addr(), length).map(|range| range.trunc()) {
        // A pool's range that cannot be a ServiceCIDR is reported as a fault of that pool.
        let _ = addresses.set_range(&range.to_string(), &[range], RangeState::Ready);
    }
}

pub(crate) fn needs_ipv6(object: &Service) -> bool {
    let spec = spec_of(object);
    service::policy(spec) == "RequireDualStack"
        || service::families(spec).iter().any(|family| family == "IPv6")
        || service::cluster_ips(spec).iter().any(|ip| ip.contains(':'))
}
