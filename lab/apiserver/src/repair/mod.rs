//! Finds and repairs inconsistencies between IPAddress objects and Services.
//!
//! The lab's own allocation cannot cause such inconsistencies. They come from manual edits of IPAddress objects, or from the data
//! directories of older servers. [`service_allocators::audit()`] finds the inconsistencies. [`apply`] repairs each inconsistency that
//! has an unambiguous fix, and reports the other inconsistencies in Events.
//!
//! An IPAddress is leaked if the allocator created it, and its Service no longer exists or does not have the address.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use service_allocators::{AddressRecord, Claim, Finding, Limits, ServiceKey, audit};
use service_api::address::Family;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::registry::error::ApiError;
use crate::registry::kinds::ipaddress;
use crate::registry::verbs::Api;
use crate::registry::{Allocation, LabIndex, Registry, Tx};
use crate::store::{Event, EventType, ListWatch, ResourceId, Store, Stored, Update, View, WriteError};

/// The interval between repair passes. Upstream uses the same interval.
const INTERVAL: Duration = Duration::from_mins(3);
/// The delay between noticing a leaked IPAddress and running a repair pass. Upstream keeps a leaked IPAddress for the same time.
const LEAK_GRACE_PERIOD: Duration = Duration::from_mins(1);

/// Runs a repair pass at the start and every few minutes, until `closing` is cancelled.
///
/// Two events trigger an additional pass:
///
/// - An IPAddress is deleted while its Service still has the address. The pass runs immediately, to recreate the IPAddress.
/// - An IPAddress is created for a Service that does not have the address. The pass runs after a minute, as in upstream.
///
/// If a controller allocates the addresses, that controller also repairs them, and this function returns immediately.
pub(crate) async fn run(api: Arc<Api>, closing: CancellationToken) {
    if api.store.read(|view| view.index().services.allocation) == Allocation::Reconcile {
        return;
    }
    let ids = (api.registry.id(ipaddress::GROUP, ipaddress::RESOURCE), api.registry.id("", "services"));
    let (Some(addresses), Some(services)) = ids else { return };
    let mut address_watch = ListWatch::new(&api.store, addresses, |_: &View<'_, LabIndex>| ());
    let mut ticks = tokio::time::interval_at(Instant::now() + INTERVAL, INTERVAL);
    let mut leak_check_at = None;
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            _ = ticks.tick() => {}
            () = tokio::time::sleep_until(leak_check_at.unwrap_or_else(Instant::now)), if leak_check_at.is_some() => {}
            update = address_watch.next() => match update {
                Update::Listed(()) => {}
                Update::Events(events) => {
                    let most_urgent = events.iter().map(|event| Trigger::of(&api.store, services, event)).max();
                    match most_urgent.unwrap_or(Trigger::None) {
                        Trigger::None => continue,
                        Trigger::AfterGracePeriod => {
                            leak_check_at.get_or_insert_with(|| Instant::now() + LEAK_GRACE_PERIOD);
                            continue;
                        }
                        Trigger::Now => {}
                    }
                }
            },
        }
        leak_check_at = leak_check_at.filter(|due| *due > Instant::now());
        let task_api = Arc::clone(&api);
        let result =
            tokio::task::spawn_blocking(move || apply(&task_api.store, &task_api.registry, Timestamp::now()))
                .await;
        match result {
            Ok(Ok(findings)) => {
                for finding in findings {
                    tracing::warn!(%finding, "found an inconsistent allocation");
                }
            }
            Ok(Err(error)) => tracing::error!(%error, "failed to repair allocations"),
            Err(error) => tracing::error!(%error, "the repair task failed"),
        }
    }
}

/// Whether and when an IPAddress event triggers a repair pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    None,
    /// The IPAddress has the allocator's label, but its Service does not have the address.
    AfterGracePeriod,
    /// The IPAddress was deleted although its Service has the address.
    Now,
}

impl Trigger {
    fn of(store: &Store<LabIndex>, services: ResourceId, event: &Event) -> Self {
        let Some(record) = address_record(&event.object.name, &parse(&event.object)) else {
            return Self::None;
        };
        let Some(parent) = record.parent else { return Self::None };
        let address = Value::from(&*event.object.name).to_string();
        let (exists, service_has_address) = store.read(|view| {
            let service = view.get(services, parent.namespace(), parent.name());
            let mentions_address = |service: &Stored| {
                service.body.windows(address.len()).any(|window| window == address.as_bytes())
            };
            let exists = view.get(event.object.resource, "", &event.object.name).is_some();
            (exists, service.is_some_and(|service| mentions_address(service)))
        });
        match (exists, service_has_address) {
            (false, true) if event.ty == EventType::Deleted => Self::Now,
            (true, false) if record.managed => Self::AfterGracePeriod,
            _ => Self::None,
        }
    }
}

/// Runs one repair pass and returns its findings. The repairs, and an Event for each finding that concerns a Service, are written
/// in one transaction. A pass that finds nothing does not block writers.
///
/// # Errors
/// If the write to the store fails, in which case nothing is changed.
pub(crate) fn apply(
    store: &Store<LabIndex>,
    registry: &Registry,
    now: Timestamp,
) -> Result<Vec<Finding>, WriteError<ApiError>> {
    let (stored, limits) = store.read(|view| {
        let all = |group: &str, resource: &str| -> Vec<Arc<Stored>> {
            registry
                .id(group, resource)
                .into_iter()
                .flat_map(|id| view.list(id, None, None).cloned())
                .collect()
        };
        let objects =
            Objects { services: all("", "services"), addresses: all(ipaddress::GROUP, ipaddress::RESOURCE) };
        (objects, Limits::of(&view.index().services.live.ledger))
    });
    if stored.audit_objects(&limits).is_empty() {
        return Ok(Vec::new());
    }
    store.write(|tx| {
        let all = |group: &str, resource: &str| {
            registry.id(group, resource).map_or_else(Vec::new, |id| tx.list(id, None))
        };
        let stored =
            Objects { services: all("", "services"), addresses: all(ipaddress::GROUP, ipaddress::RESOURCE) };
        let findings = stored.audit_objects(&Limits::of(&tx.index().services.live.ledger));
        for finding in &findings {
            repair(tx, registry, finding, now)?;
            if let Some(service) = finding.service() {
                emit_events(tx, registry, service, (finding.reason(), &finding.repair_message()), now)?;
            }
        }
        Ok(findings)
    })
}

/// The stored objects that a pass compares.
struct Objects {
    services: Vec<Arc<Stored>>,
    addresses: Vec<Arc<Stored>>,
}

impl Objects {
    /// Runs the audit. It keeps only the compared fields of each object, so that tens of thousands of parsed objects are never in
    /// memory together.
    fn audit_objects(&self, limits: &Limits) -> Vec<Finding> {
        // A `Claim` has the addresses and ports of one Service, and an `AddressRecord` has the fields of one IPAddress.
        let claim = |stored: &Arc<Stored>| Some(Claim::of(&serde_json::from_slice(&stored.body).ok()?));
        let claims: Vec<Claim> = self.services.iter().filter_map(claim).collect();
        let records: Vec<AddressRecord> =
            self.addresses.iter().filter_map(|stored| address_record(&stored.name, &parse(stored))).collect();
        audit(&claims, &records, limits)
    }
}

/// Returns the audit record of an IPAddress, or `None` if its name is not a valid address.
fn address_record(name: &str, object: &Value) -> Option<AddressRecord> {
    let parent = |field: &str| {
        object.pointer(&format!("/spec/parentRef/{field}")).and_then(Value::as_str).unwrap_or_default()
    };
    let belongs_to_service = ipaddress::has_service_parent(object);
    Some(AddressRecord {
        address: name.parse().ok()?,
        parent: belongs_to_service.then(|| ServiceKey::new(parent("namespace"), parent("name"))),
        managed: ipaddress::is_managed(object),
    })
}

fn parse(stored: &Stored) -> Value {
    serde_json::from_slice(&stored.body).unwrap_or_default()
}

fn repair(tx: &mut Tx<'_>, registry: &Registry, finding: &Finding, now: Timestamp) -> Result<(), ApiError> {
    let Some(id) = registry.id(ipaddress::GROUP, ipaddress::RESOURCE) else { return Ok(()) };
    match finding {
        Finding::AddressNotAllocated { service, address } => {
            let name = address.to_string();
            if tx.get(id, "", &name).is_none() {
                let object = ipaddress::object(
                    *address,
                    Family::of(*address),
                    service.namespace(),
                    service.name(),
                    now,
                );
                tx.put(id, object).map_err(ApiError::from)?;
            }
        }
        Finding::AddressLeaked { address, .. } => {
            let name = address.to_string();
            if let Some(stored) = tx.get(id, "", &name).cloned() {
                tracing::info!(%address, "released a leaked IP address");
                tx.delete(id, "", &name, parse(&stored)).map_err(ApiError::from)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Emits one Event for each Service and reason. A repeated finding increments the count of the existing Event.
fn emit_events(
    tx: &mut Tx<'_>,
    registry: &Registry,
    service: &ServiceKey,
    (reason, text): (&str, &str),
    now: Timestamp,
) -> Result<(), ApiError> {
    let (Some(events), Some(services)) = (registry.id("", "events"), registry.id("", "services")) else {
        return Ok(());
    };
    let time = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let name = format!("{}.{}", service.name(), reason.to_lowercase());
    if let Some(existing) = tx.get(events, service.namespace(), &name) {
        let mut event = parse(existing);
        let count = event.get("count").and_then(Value::as_i64).unwrap_or_default();
        event["count"] = json!(count + 1);
        event["lastTimestamp"] = json!(time);
        event["message"] = json!(text);
        tx.put(events, event).map_err(ApiError::from)?;
        return Ok(());
    }
    let uid = tx
        .get(services, service.namespace(), service.name())
        .map(|stored| parse(stored).pointer("/metadata/uid").cloned().unwrap_or_default());
    let component = if reason.starts_with("Port") {
        "portallocator-repair-controller"
    } else {
        "ipallocator-repair-controller"
    };
    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "name": name, "namespace": service.namespace(), "uid": uuid::Uuid::new_v4().to_string(),
            "creationTimestamp": time,
        },
        "involvedObject": {
            "apiVersion": "v1", "kind": "Service", "namespace": service.namespace(), "name": service.name(), "uid": uid,
        },
        "type": "Warning", "reason": reason, "message": text, "count": 1,
        "firstTimestamp": time, "lastTimestamp": time, "eventTime": null,
        "source": {"component": component}, "reportingComponent": component, "reportingInstance": "",
    });
    tx.put(events, event).map_err(ApiError::from)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::testing::{Lab, lab};

    fn run_pass(lab: &Lab) -> Vec<Finding> {
        apply(&lab.store, &lab.registry, Timestamp::UNIX_EPOCH).unwrap()
    }

    fn create(lab: &Lab, name: &str, spec: &Value) {
        lab.create("", "services", json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec}))
            .unwrap();
    }

    const ADDRESSES: (&str, &str) = ("networking.k8s.io", "ipaddresses");

    #[test]
    fn a_consistent_store_has_no_findings() {
        let lab = lab(&["10.96.0.0/12", "fd00:10:96::/112"]);
        create(&lab, "a", &json!({"ports": [{"port": 80}], "ipFamilyPolicy": "PreferDualStack"}));
        create(&lab, "headless", &json!({"ports": [{"port": 80}], "clusterIP": "None"}));
        create(
            &lab,
            "shared-node-port",
            &json!({"type": "NodePort", "ports": [
                {"name": "t", "port": 53, "nodePort": 30053},
                {"name": "u", "port": 53, "protocol": "UDP", "nodePort": 30053}
            ]}),
        );
        create(
            &lab,
            "lb",
            &json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}),
        );
        let before = lab.revision();
        for _ in 0..2 {
            assert_eq!(run_pass(&lab), []);
        }
        assert_eq!(lab.revision(), before);
    }

    #[test]
    fn a_deleted_ip_address_is_recreated() {
        let lab = lab(&["10.96.0.0/12"]);
        create(&lab, "a", &json!({"ports": [{"port": 80}], "clusterIP": "10.96.0.60"}));
        lab.remove_unchecked(ADDRESSES.0, ADDRESSES.1, "", "10.96.0.60");
        std::assert_matches!(&run_pass(&lab)[..], [Finding::AddressNotAllocated { .. }]);
        assert_eq!(
            lab.get(ADDRESSES.0, ADDRESSES.1, "", "10.96.0.60").unwrap()["spec"]["parentRef"]["name"],
            json!("a")
        );
        assert_eq!(lab.names("", "events"), ["a.clusteripnotallocated"]);
        assert_eq!(run_pass(&lab), []);
    }

    #[test]
    fn only_inconsistent_events_trigger_a_pass() {
        let lab = lab(&["10.96.0.0/12"]);
        let id = |group: &str, resource: &str| lab.registry.id(group, resource).unwrap();
        let mut watch = lab.store.read_and_watch(id(ADDRESSES.0, ADDRESSES.1), |_| ()).1;
        let mut triggers = || -> Vec<Trigger> {
            let events = watch.poll().unwrap();
            events.iter().map(|event| Trigger::of(&lab.store, id("", "services"), event)).collect()
        };
        let spec = json!({"ports": [{"port": 80}], "clusterIP": "10.96.0.60"});
        create(&lab, "a", &spec);
        lab.delete(("", "services", "default", "a"));
        assert_eq!(
            triggers(),
            [Trigger::None; 2],
            "creating or deleting a Service together with its IPAddress triggers no repair"
        );
        create(&lab, "a", &spec);
        lab.remove_unchecked(ADDRESSES.0, ADDRESSES.1, "", "10.96.0.60");
        assert_eq!(triggers(), [Trigger::None, Trigger::Now]);
        let parent = json!({"resource": "services", "namespace": "default", "name": "a"});
        let managed = json!({"ipaddress.kubernetes.io/managed-by": ipaddress::MANAGER});
        for (name, labels) in [("10.96.0.70", &managed), ("10.96.0.71", &json!({}))] {
            let object = json!({"metadata": {"name": name, "labels": labels}, "spec": {"parentRef": parent}});
            lab.create(ADDRESSES.0, ADDRESSES.1, object).unwrap();
        }
        assert_eq!(triggers(), [Trigger::AfterGracePeriod, Trigger::None]);
    }

    #[test]
    fn only_leaked_addresses_of_the_allocator_are_released() {
        let lab = lab(&["10.96.0.0/12"]);
        let labels = json!({"ipaddress.kubernetes.io/managed-by": ipaddress::MANAGER});
        let parent = json!({"resource": "services", "namespace": "default", "name": "gone"});
        for (name, labels) in [("10.96.0.70", labels), ("10.96.0.71", json!({}))] {
            let object = json!({"metadata": {"name": name, "labels": labels}, "spec": {"parentRef": parent}});
            lab.create(ADDRESSES.0, ADDRESSES.1, object).unwrap();
        }
        assert_eq!(
            run_pass(&lab),
            [Finding::AddressLeaked {
                address: "10.96.0.70".parse().unwrap(),
                parent: ServiceKey::new("default", "gone")
            }]
        );
        assert_eq!(lab.names(ADDRESSES.0, ADDRESSES.1), ["10.96.0.1", "10.96.0.71"]);
    }

    #[test]
    fn an_ambiguous_finding_is_only_reported() {
        let lab = lab(&["10.96.0.0/12"]);
        create(&lab, "a", &json!({"ports": [{"port": 80}], "clusterIP": "10.96.0.60"}));
        lab.remove_unchecked(ADDRESSES.0, ADDRESSES.1, "", "10.96.0.60");
        let parent = json!({"resource": "services", "namespace": "default", "name": "b"});
        let address = json!({"metadata": {"name": "10.96.0.60"}, "spec": {"parentRef": parent}});
        lab.put_unchecked(ADDRESSES.0, ADDRESSES.1, &address);
        for _ in 0..2 {
            let found = run_pass(&lab);
            std::assert_matches!(&found[..], [Finding::AddressOfAnother { service, .. }] if service.name() == "a");
        }
        assert_eq!(
            lab.get("", "events", "default", "a.clusteripalreadyallocated").unwrap()["count"],
            json!(2)
        );
    }
}
