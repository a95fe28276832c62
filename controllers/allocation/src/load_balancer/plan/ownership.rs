//! Which addresses in a Service's status are ours, and whether another controller writes that status too.
//!
//! An *announcer* is the node agent that answers ARP and NDP requests for the addresses. It reports the result in `ANNOUNCED_CONDITION`.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocators::load_balancer::{
    ANNOUNCED_CONDITION, ASSIGNED_CONDITION, condition, ingress, virtual_addresses,
};
use service_allocators::pools::Seconds;

/// A *rival* is another controller that overwrote our status. It is reported for this long after its last write.
const RIVAL_REPORT_PERIOD: Seconds = 300;
/// After this many overwrites, this controller restores its addresses only once the other controller has been quiet for
/// [`BACKOFF_PERIOD`].
const OVERWRITES_BEFORE_BACKOFF: u32 = 3;
const BACKOFF_PERIOD: Seconds = 60;
/// A Service's addresses are replaced at most this many times after conflicts, because a faulty host may answer for every address.
const MAX_REPLACEMENTS: u32 = 5;
/// A new address can be replaced for this long. Later, clients may depend on it: it may be in DNS, or be reachable without the announcers,
/// for example through BGP.
const REPLACEABLE_PERIOD: Seconds = 300;
const ADDRESS_CONFLICT: &str = "AddressConflict";

/// The controller's in-memory state for a Service, in addition to the stored object.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ownership {
    /// The addresses that we assigned or adopted. They stay ours if their pool is deleted or another client clears the status.
    pub(crate) addresses: Vec<IpAddr>,
    /// The addresses in our last patch, until the watch shows its outcome. The patch applies only to the cached version, so the next
    /// version of the Service shows whether the patch was stored.
    pub(crate) pending: Option<Vec<IpAddr>>,
    pub(crate) rival: Option<Rival>,
    /// Until this time, the addresses may be replaced, because we assume that no client depends on them yet. The time is set when this
    /// process chooses the Service's first addresses. It is cleared as soon as any address may have been announced.
    replaceable_until: Option<Seconds>,
    replacements: u32,
}

/// Another controller that has overwritten our status of a Service.
#[derive(Debug, Clone)]
pub(crate) struct Rival {
    pub(crate) manager: Option<String>,
    overwrites: u32,
    last_overwrite: Seconds,
}

impl Rival {
    /// When the rival stops being reported.
    pub(crate) const fn reported_until(&self) -> Seconds {
        self.last_overwrite + RIVAL_REPORT_PERIOD
    }

    /// When this controller may restore its addresses, or `None` if it is not backing off.
    pub(crate) fn backoff_until(&self, now: Seconds) -> Option<Seconds> {
        Some(self.last_overwrite + BACKOFF_PERIOD)
            .filter(|end| self.overwrites >= OVERWRITES_BEFORE_BACKOFF && now < *end)
    }
}

impl Ownership {
    /// The initial ownership of a Service that is seen for the first time.
    pub(crate) fn of(service: &Service) -> Self {
        let is_assigned =
            condition(service, ASSIGNED_CONDITION).is_some_and(|condition| condition.status == "True");
        Self {
            addresses: if is_assigned { virtual_addresses(service) } else { Vec::new() },
            ..Self::default()
        }
    }

    /// Updates the ownership after a change of the Service. `manager` is the other field manager of the Service's load balancer status,
    /// if there is one.
    pub(crate) fn observe(&mut self, old: &Service, new: &Service, manager: Option<&str>, now: Seconds) {
        let has_condition = |service| condition(service, ASSIGNED_CONDITION).is_some();
        let lost_condition = has_condition(old) && !has_condition(new);
        // A DNS controller may add an entry that has only a host name.
        let ips = |service| ingress(service).iter().filter(|entry| entry.ip.is_some());
        if let Some(stored) =
            self.pending.take().filter(|pending| *pending == virtual_addresses(new) && !lost_condition)
        {
            if stored != self.addresses {
                self.replacements += u32::from(self.replaceable_until.is_some());
                if self.addresses.is_empty() && stored != virtual_addresses(old) {
                    self.replaceable_until = Some(now + REPLACEABLE_PERIOD);
                }
            }
            self.addresses = stored;
        } else if lost_condition || (ips(old).ne(ips(new)) && !self.addresses.is_empty()) {
            let earlier = self.rival.take().filter(|rival| now < rival.reported_until());
            let overwrites = earlier.map_or(0, |rival| rival.overwrites).saturating_add(1);
            self.rival = Some(Rival { manager: manager.map(str::to_owned), overwrites, last_overwrite: now });
        }
        if may_be_announced(new) {
            self.replaceable_until = None;
        }
    }

    /// Whether another host answers for an address of the Service, and that address can still be replaced without harm.
    pub(crate) fn should_replace(&self, service: &Service, now: Seconds) -> bool {
        let has_conflict =
            condition(service, ANNOUNCED_CONDITION).is_some_and(|found| found.reason == ADDRESS_CONFLICT);
        has_conflict
            && self.replaceable_until.is_some_and(|end| now < end)
            && self.replacements < MAX_REPLACEMENTS
    }

    /// Records the planned addresses. Returns whether they are new.
    pub(crate) fn claim(&mut self, addresses: Vec<IpAddr>, needs_patch: bool) -> bool {
        let is_new = *self.pending.as_ref().unwrap_or(&self.addresses) != addresses;
        if needs_patch {
            self.pending = Some(addresses);
        } else {
            self.addresses = addresses;
        }
        is_new
    }

    /// The addresses that no other Service may get: the addresses in the status, whichever controller wrote them, and the addresses that
    /// this controller assigned or is assigning.
    pub(crate) fn held(&self, service: &Service) -> Vec<IpAddr> {
        let stored = ingress(service).iter().filter_map(|entry| entry.ip.as_ref()?.parse().ok());
        let mut held: Vec<IpAddr> =
            stored.chain(self.addresses.iter().chain(self.pending.iter().flatten()).copied()).collect();
        held.sort_unstable();
        held.dedup();
        held
    }
}

/// Whether an address of the Service may already be announced. With two addresses, a fault of either address makes the condition false,
/// although the other may be announced.
fn may_be_announced(service: &Service) -> bool {
    condition(service, ANNOUNCED_CONDITION).is_some_and(|announced| {
        announced.status == "True"
            || (virtual_addresses(service).len() > 1 && announced.reason != ADDRESS_CONFLICT)
    })
}

/// The field manager, other than `our_manager`, that wrote the Service's load balancer status.
pub(crate) fn other_manager(service: &Service, our_manager: &str) -> Option<String> {
    let entries = service.metadata.managed_fields.iter().flatten();
    let writers = entries.filter(|entry| {
        entry
            .fields_v1
            .as_ref()
            .is_some_and(|fields| fields.0["f:status"]["f:loadBalancer"].get("f:ingress").is_some())
    });
    writers.filter_map(|entry| entry.manager.clone()).find(|manager| manager != our_manager)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SINGLE_STACK: &[&str] = &["192.0.2.1"];
    const DUAL_STACK: &[&str] = &["192.0.2.1", "2001:db8::1"];

    /// A Service with these addresses, and, if `reason` is given, a false `ANNOUNCED_CONDITION` with that reason.
    fn service(addresses: &[&str], reason: Option<&str>) -> Service {
        let entries: Vec<_> = addresses.iter().map(|address| json!({"ip": address})).collect();
        let announced = reason.map(|reason| {
            json!([{"type": ANNOUNCED_CONDITION, "status": "False", "reason": reason, "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"}])
        });
        let status = json!({"loadBalancer": {"ingress": entries}, "conditions": announced});
        serde_json::from_value(json!({"spec": {"type": "LoadBalancer"}, "status": status})).unwrap()
    }

    /// Assigns the addresses at time 0, and then applies one announcer condition for each of `reasons`. Returns whether the addresses
    /// would be replaced at `now`.
    fn is_replaced(addresses: &[&str], reasons: &[&str], now: Seconds) -> bool {
        let mut ownership = Ownership::default();
        let mut current = service(addresses, None);
        ownership.claim(virtual_addresses(&current), true);
        ownership.observe(&service(&[], None), &current, None, 0);
        for reason in reasons {
            let next = service(addresses, Some(reason));
            ownership.observe(&current, &next, None, 0);
            current = next;
        }
        ownership.should_replace(&current, now)
    }

    #[test]
    fn should_replace_keeps_dual_stack_addresses_if_one_may_have_been_announced() {
        assert!(is_replaced(DUAL_STACK, &["AddressConflict"], 10));
        for reason in ["NoLocalEndpoint", "NoInterface"] {
            assert!(is_replaced(SINGLE_STACK, &[reason, "AddressConflict"], 10), "{reason}");
            assert!(!is_replaced(DUAL_STACK, &[reason, "AddressConflict"], 10), "{reason}");
        }
    }

    #[test]
    fn an_address_that_was_chosen_long_ago_is_not_replaced() {
        for addresses in [SINGLE_STACK, DUAL_STACK] {
            assert!(is_replaced(addresses, &["AddressConflict"], 299));
            assert!(!is_replaced(addresses, &["AddressConflict"], 300));
        }
    }
}
