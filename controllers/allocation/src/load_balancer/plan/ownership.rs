//! Which addresses in a Service's status are ours, and whether another controller writes that status too.
//!
//! An *announcer* is the node agent that answers ARP and NDP requests for the addresses. It reports the result in `ANNOUNCED_CONDITION`.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocators::load_balancer::{
    ANNOUNCED_CONDITION, ASSIGNED_CONDITION, announced_addresses, condition, ingress, virtual_addresses,
};
use service_allocators::pools::Seconds;

/// A *rival* is another controller that overwrote our status. It is reported for this long after its last write.
const RIVAL_REPORT_PERIOD: Seconds = 300;
/// After this many overwrites, this controller restores its addresses only once the other controller has been quiet for
/// [`BACKOFF_PERIOD`].
const OVERWRITES_BEFORE_BACKOFF: u32 = 3;
const BACKOFF_PERIOD: Seconds = 60;
/// A Service's address of one IP family is replaced at most this many times after conflicts, because a faulty host may answer for every address.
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
    /// The addresses that this process has chosen, and that have never been announced.
    unannounced: Vec<NewAddress>,
}

/// An address that may be replaced after a conflict, because we assume that no client depends on it yet.
#[derive(Debug, Clone)]
struct NewAddress {
    address: IpAddr,
    chosen_at: Seconds,
    /// How many addresses of its IP family were replaced before it.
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
            let known = [&self.addresses[..], &virtual_addresses(old)].concat();
            for &address in stored.iter().filter(|address| !known.contains(address)) {
                let replaced = self.unannounced.iter().find(|old| old.address.is_ipv4() == address.is_ipv4());
                let replacements = replaced.map_or(0, |replaced| replaced.replacements + 1);
                self.unannounced.push(NewAddress { address, chosen_at: now, replacements });
            }
            self.addresses = stored;
        } else if lost_condition || (ips(old).ne(ips(new)) && !self.addresses.is_empty()) {
            let earlier = self.rival.take().filter(|rival| now < rival.reported_until());
            let overwrites = earlier.map_or(0, |rival| rival.overwrites).saturating_add(1);
            self.rival = Some(Rival { manager: manager.map(str::to_owned), overwrites, last_overwrite: now });
        }
        let announced = announced_addresses(new);
        self.unannounced
            .retain(|new| self.addresses.contains(&new.address) && !announced.contains(&new.address));
    }

    /// The address of the Service for which another host answers, if it can still be replaced without harm.
    pub(crate) fn address_to_replace(&self, service: &Service, now: Seconds) -> Option<IpAddr> {
        condition(service, ANNOUNCED_CONDITION).filter(|found| found.reason == ADDRESS_CONFLICT)?;
        // The condition has the reason of the first address that is not announced. A second one may have a different fault.
        let announced = announced_addresses(service);
        let address = virtual_addresses(service).into_iter().find(|address| !announced.contains(address))?;
        let new = self.unannounced.iter().find(|new| new.address == address)?;
        (now < new.chosen_at + REPLACEABLE_PERIOD && new.replacements < MAX_REPLACEMENTS).then_some(address)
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
    use service_allocators::load_balancer::ANNOUNCED_RECORD;

    use super::*;

    const V4: &str = "192.0.2.1";
    const V6: &str = "2001:db8::1";

    /// A Service with these addresses. `report` has the reason of a false `ANNOUNCED_CONDITION`, and the announced addresses.
    fn service(addresses: &[&str], report: Option<(&str, &str)>) -> Service {
        let entries: Vec<_> = addresses.iter().map(|address| json!({"ip": address})).collect();
        let announced = report.map(|(reason, _)| {
            json!([{"type": ANNOUNCED_CONDITION, "status": "False", "reason": reason, "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"}])
        });
        let metadata = json!({"annotations": report.map(|(_, listed)| json!({ANNOUNCED_RECORD: listed}))});
        let status = json!({"loadBalancer": {"ingress": entries}, "conditions": announced});
        serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    }

    /// Assigns both addresses at time 0, and then applies the announcers' reports. Returns the address that would be replaced at `now`.
    fn replaced(reports: &[(&str, &str)], now: Seconds) -> Option<String> {
        let mut ownership = Ownership::default();
        let mut current = service(&[V4, V6], None);
        ownership.claim(virtual_addresses(&current), true);
        ownership.observe(&service(&[], None), &current, None, 0);
        for report in reports {
            let next = service(&[V4, V6], Some(*report));
            ownership.observe(&current, &next, None, 0);
            current = next;
        }
        ownership.address_to_replace(&current, now).map(|address| address.to_string())
    }

    #[test]
    fn only_a_conflicting_address_that_was_never_announced_is_replaced() {
        for (conflicting, other) in [(V4, V6), (V6, V4)] {
            let conflict = ("AddressConflict", other);
            assert_eq!(replaced(&[("NoLocalEndpoint", ""), conflict], 10).as_deref(), Some(conflicting));
            assert_eq!(replaced(&[("NoInterface", conflicting), conflict], 10), None);
            assert_eq!(replaced(&[("NoInterface", other)], 10), None);
        }
    }

    #[test]
    fn an_address_that_was_chosen_long_ago_is_not_replaced() {
        assert_eq!(replaced(&[("AddressConflict", "")], 299).as_deref(), Some(V4));
        assert_eq!(replaced(&[("AddressConflict", "")], 300), None);
    }
}
