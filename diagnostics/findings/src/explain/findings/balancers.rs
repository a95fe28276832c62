//! Load balancer addresses from pools: where they come from, and why they are not assigned or not announced.
//!
//! The findings for a stored Service are based on its status conditions. If a manifest changes the Service or the pools, the conditions
//! describe an earlier state, so this module plans the Service's addresses as the controller would plan them.
//!
//! The announcer is the node agent that responds to ARP and NDP requests for load balancer addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocators::load_balancer::{
    ANNOUNCED_CONDITION, ASSIGNED_CONDITION, Assignment, Labels, LoadBalancers, Pool, PoolKind, Reason,
    condition, explain_single_family, ingress, is_load_balancer, is_served, recorded_pools,
    virtual_addresses,
};
use service_api::keys;
use service_api::keys::EXCLUDE_FROM_LOAD_BALANCERS;

use super::absence::{Absent, adjust_severity};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::nodes::Node;
use crate::explain::pools::{ANNOUNCER_LABEL, has_variable};
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::{AddressSummary, Origin};
use crate::explain::snapshot::Snapshot;
use crate::words::listed;

/// The load balancer pools of a snapshot, and the addresses that they would assign once the snapshot's manifests are applied.
pub(crate) struct Balancers<'a> {
    snapshot: &'a Snapshot,
    pub(crate) allocator: LoadBalancers,
    pub(super) planned: BTreeMap<&'a Key, Assignment>,
    now: i64,
}

impl<'a> Balancers<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, now: i64) -> Self {
        let related = &snapshot.related;
        let services = || snapshot.accepted_services().filter(|(_, service)| is_load_balancer(service));
        let mut allocator =
            related.pools.allocator(&snapshot.cidrs, services().map(|(_, service)| service), now);
        let mut planned = BTreeMap::new();
        let can_plan = !related.pools.is_empty() && !related.pools.is_incomplete;
        for (key, service) in services().filter(|_| can_plan) {
            let current_addresses = virtual_addresses(service);
            let is_foreign = !ingress(service).is_empty()
                && recorded_pools(service).next().is_none()
                && current_addresses.iter().all(|address| allocator.pool_of(*address).is_none());
            let is_managed =
                condition(service, ASSIGNED_CONDITION).is_some() || (is_served(service, None) && !is_foreign);
            if is_managed && (related.has_pool_manifests || related.changed.contains(key)) {
                let name_only = || [(keys::NAMESPACE_NAME.to_owned(), key.0.clone())].into();
                let namespace = related.namespace_labels.get(&key.0).cloned().unwrap_or_else(name_only);
                let assignment = allocator.plan(service, &current_addresses, &namespace, now);
                allocator.set_service(service, &assignment.addresses, now);
                planned.insert(key, assignment);
            }
        }
        Self { snapshot, allocator, planned, now }
    }

    /// The addresses that a Service has, or would get.
    pub(crate) fn addresses(&self, key: &Key, service: &Service) -> Vec<IpAddr> {
        self.planned.get(key).map_or_else(|| virtual_addresses(service), |plan| plan.addresses.clone())
    }

    pub(crate) fn pool_of(&self, address: IpAddr) -> Option<&Pool> {
        self.allocator.pool_of(address)
    }

    /// Describes the pool of a Service's address and the node that announces the address. Returns `None` if the address is not known to
    /// come from a pool.
    pub(crate) fn origin(&self, service: &Service, address: IpAddr) -> Option<String> {
        let assigned = || {
            Some(
                condition(service, ASSIGNED_CONDITION)
                    .filter(|stored| stored.reason == "Assigned")?
                    .message
                    .clone(),
            )
        };
        let pool = self.pool_of(address).map(|pool| format!("from {pool}"));
        let pool = match (pool, explain_single_family(service, &virtual_addresses(service))) {
            (Some(pool), Some(note)) => format!("{pool}; {note}"),
            (pool, _) => pool.or_else(assigned)?,
        };
        Some(match condition(service, ANNOUNCED_CONDITION).filter(|stored| stored.status == "True") {
            _ if !virtual_addresses(service).contains(&address) => {
                format!("{pool}; this address is an example, and the real address is assigned after creation")
            }
            Some(announced) => format!("{pool}; {}", announced.message),
            None => pool,
        })
    }

    /// Sets the origin of a Service's load balancer addresses in `described`, and adds the planned addresses.
    pub(crate) fn describe(&self, key: &Key, service: &Service, described: &mut Vec<AddressSummary>) {
        for address in self.addresses(key, service) {
            let Some(message) = self.origin(service, address) else { continue };
            described.retain(|entry| entry.role != "LoadBalancer" || entry.address.parse() != Ok(address));
            let origin = Origin { message, ..Origin::default() };
            described.push(AddressSummary { address: address.to_string(), role: "LoadBalancer", origin });
        }
    }

    /// Returns a message for a Service that is waiting for an address although no controller has written its status. Returns `None` if
    /// there are no pools that the Service could use.
    pub(super) fn no_controller(&self, service: &Service) -> Option<String> {
        (!self.snapshot.related.pools.is_empty() && is_served(service, None)).then(|| {
            format!(
                "There are pools ({}), but no controller has written the Service's status. Check that \
                 load-balancer-controller is named in --controllers, or that MetalLB is running.",
                listed(self.allocator.pools())
            )
        })
    }

    /// The findings for the assignment and the announcement of a Service's addresses.
    pub(crate) fn of_service(&self, key: &Key, service: &Service) -> Vec<Finding> {
        if !is_load_balancer(service) {
            return Vec::new();
        }
        let addresses = self.addresses(key, service);
        let assignment = self.assignment_failure(key, service).map(|(reason, message, is_proven)| {
            if addresses.is_empty() && ingress(service).is_empty() {
                let message = format!("The Service gets no external address ({reason}): {message}.");
                let finding = Code::AddressNotAssigned.problem_if(is_proven, message);
                if self.lacks_pool(key) {
                    adjust_severity(self.snapshot, &ObjectId::service(key), Absent::Pool, finding)
                } else {
                    finding
                }
            } else if reason == Reason::PoolFull.as_str() {
                Code::AddressNotAssigned
                    .warning(format!("The Service waits for an external address ({reason}): {message}."))
            } else {
                Code::AddressDisputed
                    .warning(format!("The external address is disputed ({reason}): {message}."))
            }
        });
        let missed = self.allocator.missed_reservations(service, &addresses, self.now).into_iter();
        let missed = missed.map(|message| Code::ReservationUnused.warning(format!("{message}.")));
        assignment
            .into_iter()
            .chain(self.check_announcement(key, service, &addresses))
            .chain(missed)
            .collect()
    }

    /// Whether planning found no suitable pool for the Service. In that case, adding a pool would help.
    fn lacks_pool(&self, key: &Key) -> bool {
        let problem = self.planned.get(key).and_then(|planned| planned.problem.as_ref());
        problem.is_some_and(|problem| {
            matches!(problem.reason, Reason::NoPool | Reason::OutsideOfPools | Reason::NotSelected)
        })
    }

    /// Returns the reason and message of a failed assignment, and whether the failure is certain. A predicted failure is
    /// uncertain if it depends on objects that the input lacks.
    fn assignment_failure<'s>(&'s self, key: &Key, service: &'s Service) -> Option<(&'s str, &'s str, bool)> {
        let Some(planned) = self.planned.get(key) else {
            let stored =
                condition(service, ASSIGNED_CONDITION).filter(|stored| stored.reason != "Assigned")?;
            return Some((&stored.reason, &stored.message, true));
        };
        // The message quotes the requested address or pool. If that is a `${VARIABLE}` that a tool replaces later, the failure is not real.
        let problem = planned.problem.as_ref().filter(|problem| !has_variable(&problem.message))?;
        let is_proven = match problem.reason {
            // Pools may select Services by the labels of their Namespace, so those labels must be known.
            Reason::NoPool | Reason::OutsideOfPools | Reason::NotSelected => {
                self.snapshot.related.namespace_labels.contains_key(&key.0)
            }
            // If the ServiceCIDRs are unknown, the Service is assumed to use IPv4. That guess is probably wrong if no pool has IPv4
            // addresses.
            _ => {
                self.snapshot.knows_all_cidrs()
                    || self.allocator.pools().flat_map(|pool| &pool.ranges).any(|range| range.first.is_ipv4())
            }
        };
        Some((problem.reason.as_str(), &problem.message, is_proven))
    }

    fn check_announcement(&self, key: &Key, service: &Service, addresses: &[IpAddr]) -> Option<Finding> {
        let subject = listed(Some(addresses).filter(|addresses| !addresses.is_empty())?);
        let (is_planned, has_bgp) = (self.planned.contains_key(key), self.snapshot.related.pools.has_bgp);
        if let Some(stored) = condition(service, ANNOUNCED_CONDITION).filter(|_| !is_planned) {
            if stored.status == "True" {
                return self
                    .check_announcer_pods(&subject)
                    .or_else(|| self.check_degraded_announcer(key, &stored.message));
            }
            let is_expected = has_bgp && stored.reason == "NoAdvertisement";
            let excluded =
                self.excluded_nodes().filter(|_| !stored.message.contains(EXCLUDE_FROM_LOAD_BALANCERS));
            let message = format!(
                "The condition Announced is {} ({}): {}.{}",
                stored.status.to_lowercase(),
                stored.reason,
                stored.message,
                excluded.unwrap_or_default()
            );
            return (!is_expected).then(|| Code::AddressNotAnnounced.problem(message));
        }
        let labels = service.metadata.labels.clone().unwrap_or_default();
        let cause = |address: &IpAddr| {
            self.check_advertisements(&address.to_string(), self.pool_of(*address)?, Some(&labels))
        };
        // Our controller sets `ASSIGNED_CONDITION`. Without that condition, the address comes from MetalLB, which never writes the
        // condition Announced.
        let is_assigned =
            condition(service, ASSIGNED_CONDITION).is_some_and(|stored| stored.status == "True");
        addresses.iter().find_map(cause).or_else(|| {
            let nodes = &self.snapshot.related.pools.nodes;
            if nodes.values().any(|node| node.metadata.labels.contains_key(service_api::lab_nodes::NO_NETWORK)) {
                return None;
            }
            (is_assigned && !is_planned && !has_bgp && !self.snapshot.related.changed.contains(key)).then(|| {
                if self.snapshot.lacks_nodes() {
                    return not_announced(&subject, "NoEligibleNode", "the cluster has no Nodes", false);
                }
                let cause = "no announcer has written the Service's status; check that the DaemonSet that runs \
                             `announce` is ready and has the same --load-balancer-class as the controller";
                not_announced(&subject, "NoAnnouncer", cause, false)
            })
        })
    }

    /// Warns if the cluster has no announcer pod. The condition Announced stays true if the controller did not see the pods go.
    ///
    /// A simulated cluster from the `lab` command is exempt, because it runs announcers without pods.
    fn check_announcer_pods(&self, subject: &str) -> Option<Finding> {
        let related = &self.snapshot.related;
        (related.lacks_announcers && !related.pools.nodes.values().any(Node::is_simulated)).then(|| {
            Code::AddressNotAnnounced.warning(format!(
                "The condition Announced is true, but the cluster has no pod with the label {ANNOUNCER_LABEL}. Unless an \
                 announcer runs in another way, the condition is stale and no node announces {subject}."
            ))
        })
    }

    /// Warns if the announcer has reported that it may be unable to serve the address.
    ///
    /// Such an announcer leaves the condition Announced true, and repeats the condition's message in a warning Event. The condition's
    /// message changes when the fault ends, so an Event that has the same message is still current.
    fn check_degraded_announcer(&self, key: &Key, message: &str) -> Option<Finding> {
        let event = self.snapshot.last_warning(&ObjectId::service(key))?;
        (event.message == message).then(|| {
            Code::AddressNotAnnounced.warning(format!(
                "The condition Announced is true, but clients may get no response: {message}."
            ))
        })
    }

    /// Returns a sentence that lists the nodes with the label `EXCLUDE_FROM_LOAD_BALANCERS`. Such nodes announce no addresses. kubeadm sets the label on
    /// control plane nodes.
    fn excluded_nodes(&self) -> Option<String> {
        let nodes = self.snapshot.related.pools.nodes.iter();
        let names = listed(
            nodes
                .filter(|(_, node)| node.metadata.labels.contains_key(EXCLUDE_FROM_LOAD_BALANCERS))
                .map(|(name, _)| name),
        );
        (!names.is_empty()).then(|| {
            format!(
                " Nodes with the label {EXCLUDE_FROM_LOAD_BALANCERS} are not eligible without --ignore-exclude-lb: {names}."
            )
        })
    }

    /// Returns a finding if the advertisements of a pool allow no node to announce the pool's addresses. `service` holds the labels of the
    /// Service to check. If it is `None`, the Service selectors of the advertisements are ignored.
    fn check_advertisements(&self, subject: &str, pool: &Pool, service: Option<&Labels>) -> Option<Finding> {
        let objects = &self.snapshot.related.pools;
        let is_load_balancer_pool = pool.kind == PoolKind::LoadBalancerPool;
        if !is_load_balancer_pool && (objects.has_bgp || objects.is_incomplete) {
            return None;
        }
        let mut advertisements = pool.advertisements.clone();
        advertisements
            .retain(|advertisement| service.is_none_or(|labels| advertisement.selects_service(labels)));
        if advertisements.is_empty() {
            let scope = if pool.advertisements.is_empty() { "" } else { " and this Service" };
            let explanation = format!("no L2Advertisement selects {pool}{scope}; create one");
            let id = self.snapshot.related.pool_ids.get(&pool.to_string())?;
            return Some(adjust_severity(
                self.snapshot,
                id,
                Absent::Pool,
                not_announced(subject, "NoAdvertisement", &explanation, false),
            ));
        }
        let nodes = objects.nodes.values().map(|node| &node.metadata.labels);
        let mut selected = nodes
            .filter(|node| advertisements.iter().any(|advertisement| advertisement.selects_node(node)))
            .peekable();
        if objects.nodes.is_empty() {
            None
        } else if selected.peek().is_none() {
            let field = if is_load_balancer_pool {
                "nodeSelector of"
            } else {
                "nodeSelectors of the L2Advertisements for"
            };
            Some(not_announced(
                subject,
                "NoEligibleNode",
                &format!("no node matches the {field} {pool}"),
                is_load_balancer_pool,
            ))
        } else {
            selected.all(|node| node.contains_key(EXCLUDE_FROM_LOAD_BALANCERS)).then(|| {
                let explanation = format!(
                    "every node that {pool} may use has the label {EXCLUDE_FROM_LOAD_BALANCERS}; remove it, or pass --ignore-exclude-lb"
                );
                not_announced(subject, "NoEligibleNode", &explanation, false)
            })
        }
    }

    /// Returns the positions of the pools with overlapping address ranges.
    fn overlapping_pools(&self) -> BTreeSet<usize> {
        let pools = self.allocator.pools().enumerate();
        let mut ranges: Vec<_> = pools
            .flat_map(|(position, pool)| pool.ranges.iter().map(move |range| (range, position)))
            .collect();
        ranges.sort_by_key(|(range, _)| range.first);
        let mut overlapping = BTreeSet::new();
        let mut highest_end: Option<(IpAddr, usize)> = None;
        for (range, position) in ranges {
            if let Some((_, other)) = highest_end.filter(|(last, _)| range.first <= *last) {
                overlapping.extend([other, position]);
            }
            highest_end = highest_end.max(Some((range.last, position)));
        }
        overlapping
    }

    /// The findings for each pool.
    pub(crate) fn of_pools(&self) -> impl Iterator<Item = (&'a ObjectId, Vec<Finding>)> {
        let related = &self.snapshot.related;
        let has_pools = related.pool_ids.values().any(|id| id.kind.ends_with("Pool"));
        let errors = related.pool_errors.iter().filter(move |_| has_pools);
        let overlapping = self.overlapping_pools();
        let exclusions = related.pools.exclusions(&self.snapshot.cidrs);
        let used: BTreeSet<IpAddr> = self
            .snapshot
            .accepted_services()
            .flat_map(|(key, service)| self.addresses(key, service))
            .collect();
        let pools = self.allocator.pools().chain(self.allocator.reserving());
        let valid = pools.enumerate().filter_map(move |(position, pool)| {
            // To compute a pool's usage, an allocator compares the pool with all other pools. To avoid that cost, a pool without overlaps
            // is put into an allocator by itself.
            let mut single_pool_allocator = LoadBalancers::default();
            let allocator = if overlapping.contains(&position) {
                &self.allocator
            } else {
                single_pool_allocator.set_pools(vec![pool.clone()], exclusions.clone(), self.now);
                &single_pool_allocator
            };
            let usage = allocator.usage(pool.kind, &pool.name, self.now)?;
            let faults = usage.faults.iter().map(|fault| match fault.reason {
                "Faulty" => Code::PoolInvalid.problem(format!("{}.", fault.message)),
                _ => Code::PoolOverlaps.warning(format!("{}.", fault.message)),
            });
            let mut findings: Vec<Finding> = faults.collect();
            if pool.ranges.is_empty() && !pool.purpose.only_reserves() && findings.is_empty() {
                findings.push(Code::PoolInvalid.problem("spec.addresses is missing or empty."));
            }
            // If the pool is in use, the finding is reported on its Services instead.
            if pool.ranges.iter().all(|range| used.range(range.first..=range.last).next().is_none()) {
                findings.extend(self.check_advertisements("the pool's addresses", pool, None));
            }
            Some((related.pool_ids.get(&pool.to_string())?, findings))
        });
        errors.map(|(id, error)| (id, vec![error.clone()])).chain(valid)
    }
}

fn not_announced(subject: &str, reason: &str, explanation: &str, is_proven: bool) -> Finding {
    Code::AddressNotAnnounced
        .problem_if(is_proven, format!("No node announces {subject} ({reason}): {explanation}."))
}
