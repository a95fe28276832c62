//! Admits a Service as the API server and the webhook would: defaults, allocation and validation.

use foldhash::{HashMap, HashSet};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use service_allocators::pools::{Chooser, Kind, Pools, UnmetRequirement, Value, allocates};
use service_allocators::port::DEFAULT_RANGE;
use service_allocators::{
    AddressLedger, AllocationTracker, ClusterFamilies, Family, NodePortRange, PlanOptions, PortLedger,
    PortSharing, RangeState,
};
use service_api::crds::ServicePool;
use service_api::errors::aggregate;
use service_api::service::{self, spec_of};

use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::pools::has_placeholder;
use crate::explain::related::Key;
use crate::explain::{Snapshot, claims};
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

/// Why a change is rejected.
pub(crate) struct Rejection {
    pub(crate) reason: String,
    /// The fix, if it is not to correct a field.
    pub(crate) fix: Option<Fix>,
    /// Whether the change is rejected because the input lacks a required pool.
    pub(crate) lacks_pool: bool,
}

impl From<String> for Rejection {
    fn from(reason: String) -> Self {
        Self { reason, fix: None, lacks_pool: false }
    }
}

impl Rejection {
    /// Gives the finding the rejection's fix, if it has one.
    pub(crate) fn add_fix_to(&self, finding: Finding) -> Finding {
        match self.fix {
            Some(fix) => finding.with_fix(fix),
            None => finding,
        }
    }
}

/// The allocation state of a cluster while manifests are applied to it.
pub(crate) struct Admission {
    tracker: AllocationTracker,
    families: Option<ClusterFamilies>,
    holders: HashMap<Value, Key>,
    requested: HashSet<Value>,
    /// Seeded, so that the output is reproducible.
    random: StdRng,
    now: i64,
}

impl Admission {
    /// Prepares to admit `manifests`.
    pub(crate) fn new<'a>(
        snapshot: &Snapshot,
        manifests: impl IntoIterator<Item = &'a Service>,
        now: i64,
    ) -> Self {
        let mut tracker = AllocationTracker::new(ClusterFamilies::single(Family::V4), snapshot.port_ledger());
        // An invalid ServiceCIDR provides no addresses.
        tracker.ledger.addresses.set_service_cidrs(&snapshot.cidrs);
        if !snapshot.knows_all_cidrs() {
            assume_cidrs(&mut tracker.ledger.addresses, &snapshot.pools);
        }
        tracker.pools = Pools::restored(&snapshot.pools, &tracker.ledger);
        // The NodePorts of Services are left out, because a manifest can release their ports.
        for port in snapshot.node_ports.values().filter(|port| !port.spec.parent_ref.is_service()) {
            tracker.set_port(port, now);
        }
        for address in snapshot.addresses.keys() {
            tracker.set_address(&address.to_string(), now);
        }
        let mut holders = HashMap::default();
        for (key, service) in snapshot.accepted_services() {
            record_allocations(&mut tracker, None, service, now);
            holders.extend(claims::values(service).into_iter().map(|value| (value, key.clone())));
        }
        let requested = manifests.into_iter().flat_map(claims::values).collect();
        Self {
            tracker,
            families: snapshot.families(),
            holders,
            requested,
            random: StdRng::seed_from_u64(0),
            now,
        }
    }

    /// Returns the Service as it would be stored, or why it would be rejected.
    pub(crate) fn admit(
        &mut self,
        snapshot: &Snapshot,
        key: &Key,
        new: Service,
    ) -> Result<Service, Rejection> {
        let (old, planned) = self.plan(snapshot, key, new)?;
        record_allocations(&mut self.tracker, old.as_ref(), &planned, self.now);
        self.holders.extend(claims::values(&planned).into_iter().map(|value| (value, key.clone())));
        Ok(planned)
    }

    /// Returns the reason why the Service would be rejected, if `range` did not limit the node ports that it requests or that its pool
    /// lists.
    pub(crate) fn rejection_in_any_range(
        &mut self,
        snapshot: &Snapshot,
        key: &Key,
        mut new: Service,
        range: NodePortRange,
    ) -> Option<Rejection> {
        let spec = new.spec.get_or_insert_default();
        let node_ports = spec.ports.iter_mut().flatten().map(|port| &mut port.node_port);
        for node_port in node_ports.chain([&mut spec.health_check_node_port]) {
            node_port.take_if(|number| u16::try_from(*number).is_ok_and(|port| !range.contains(port)));
        }
        let any_port = PortLedger::new(NodePortRange::ALL, PortSharing::WithinService);
        let assumed = std::mem::replace(&mut self.tracker.ledger.ports, any_port);
        for (port, holders) in assumed.held() {
            for holder in holders {
                self.tracker.ledger.ports.hold(port, &holder.owner, holder.protocols);
            }
        }
        let rejection = self.plan(snapshot, key, new).err();
        self.tracker.ledger.ports = assumed;
        rejection
    }

    /// Returns the stored Service, if there is one, and the Service that would replace it. Nothing is allocated yet.
    fn plan(
        &mut self,
        snapshot: &Snapshot,
        key: &Key,
        mut new: Service,
    ) -> Result<(Option<Service>, Service), Rejection> {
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
            if self.webhook_chooses_ports(snapshot, key, &new) {
                service::prepare_update_keeping_node_ports(&mut new, old);
            } else {
                service::prepare_update(&mut new, old);
            }
        } else {
            service::prepare_create(&mut new);
        }
        self.assume_ranges(&new, old.as_ref());
        // An update is validated by the same rules as a creation, plus rules about immutable fields. So any additional error is about an
        // immutable field.
        let rejected = |reason: String, new: &Service| {
            let is_immutable = old.as_ref().is_some_and(|old| {
                service::validate_update(new, old).len() > service::validate_create(new).len()
            });
            Rejection { fix: is_immutable.then_some(Fix::Recreate), ..reason.into() }
        };
        let mut planned = self
            .allocate(snapshot, key, old.as_ref(), &new)
            .map_err(|reason| rejected(self.with_holders(reason, key, &new), &new))?;
        let errors = match &old {
            Some(old) => service::validate_update(&planned, old),
            None => service::validate_create(&planned),
        };
        if !errors.is_empty() {
            return Err(rejected(aggregate(&errors), &planned));
        }
        if let Some(unmet) = snapshot.unmet_requirement(&self.tracker.pools, key, &planned)
            && allocates(&planned, old.as_ref())
        {
            let lacks_pool = matches!(unmet, UnmetRequirement::Missing { .. });
            return Err(Rejection { reason: unmet.to_string(), fix: Some(Fix::MeetRequirement), lacks_pool });
        }
        planned.metadata.uid = uid;
        Ok((old, planned))
    }

    /// Whether a pool, a user's NodePort or an added NodePortRange makes the webhook choose the Service's node ports.
    fn webhook_chooses_ports(&self, snapshot: &Snapshot, key: &Key, new: &Service) -> bool {
        let (pools, server) = (&self.tracker.pools, snapshot.server_port_range().unwrap_or_default());
        let labels = new.metadata.labels.clone().unwrap_or_default();
        let membership = pools.membership(&labels, &snapshot.labels_for_pools(&key.0).unwrap_or_default());
        pools.restricts(membership.pool(Kind::Port), Kind::Port)
            || snapshot.node_ports.values().any(|port| !port.spec.parent_ref.is_service())
            || snapshot.port_ranges.iter().any(|range| {
                range.metadata.name.as_deref() != Some(DEFAULT_RANGE)
                    && self.tracker.ledger.ports.server_might_choose_from(server, range)
            })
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

    fn allocate(
        &mut self,
        snapshot: &Snapshot,
        key: &Key,
        old: Option<&Service>,
        new: &Service,
    ) -> Result<Service, String> {
        let (no_pools, labels) = (Pools::default(), snapshot.labels_for_pools(&key.0));
        let pools = if labels.is_some() { &self.tracker.pools } else { &no_pools };
        let labels = labels.unwrap_or_default();
        let (ledger, requested, mut planned) =
            (&self.tracker.ledger, claims::values(new), Service::default());
        for _ in 0..MAX_ALLOCATION_ATTEMPTS {
            planned.clone_from(new);
            let mut source = Chooser::new(pools, new, &labels, self.now, &mut self.random).replacing(old);
            let plan = match old {
                Some(old) => ledger.plan_update_from(old, &mut planned, &mut source, PlanOptions::default()),
                None => ledger.plan_create_from(&mut planned, &mut source, PlanOptions::default()),
            };
            plan.map(drop).map_err(|error| error.to_string())?;
            if !claims::values(&planned).difference(&requested).any(|chosen| self.requested.contains(chosen))
            {
                break;
            }
        }
        Ok(planned)
    }

    /// Appends to `reason` the Services that use the conflicting addresses or ports. The API server's message does not name those Services.
    fn with_holders(&self, reason: String, key: &Key, new: &Service) -> String {
        let taken = listed(claims::values(new).iter().filter_map(|value| {
            let (namespace, name) = self.holders.get(value).filter(|holder| *holder != key)?;
            Some(format!("Service {namespace}/{name} uses {value}"))
        }));
        if taken.is_empty() { reason } else { format!("{reason} ({taken})") }
    }
}

/// Assumes [`ASSUMED_CIDRS`], and that the cluster has the addresses of the pools.
fn assume_cidrs(addresses: &mut AddressLedger, pools: &[ServicePool]) {
    let assumed: Vec<IpNet> = ASSUMED_CIDRS.iter().filter_map(|cidr| cidr.parse().ok()).collect();
    let _ = addresses.set_range("kubernetes", &assumed, RangeState::Ready);
    let listed =
        pools.iter().flat_map(|pool| &pool.spec.addresses).filter_map(|text| text.parse::<IpNet>().ok());
    // A `/0` stands for whichever ranges the cluster has.
    for net in listed.filter(|net| net.prefix_len() > 0) {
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

pub(super) fn needs_ipv6(object: &Service) -> bool {
    let spec = spec_of(object);
    service::policy(spec) == "RequireDualStack"
        || service::families(spec).iter().any(|family| family == "IPv6")
        || service::cluster_ips(spec).iter().any(|ip| ip.contains(':'))
}

/// Records the node ports and cluster IPs of a stored Service.
fn record_allocations(tracker: &mut AllocationTracker, old: Option<&Service>, new: &Service, now: i64) {
    tracker.set_service(old, Some(new), now);
    for address in old.into_iter().flat_map(|old| service::cluster_ips(spec_of(old))) {
        tracker.remove_address(address, || None, now);
    }
    for value in claims::values(new) {
        if let Value::Address(address) = value {
            tracker.set_address(&address.to_string(), now);
        }
    }
}
