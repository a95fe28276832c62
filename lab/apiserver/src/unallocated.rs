//! Warns when Services wait for their values because no allocation controller is running.
//!
//! With `--allocation=reconcile`, this server stores a Service without its cluster IP and node ports. The controller usually runs in
//! another process, so the only evidence of it is the IPAddress and NodePort objects that it creates.

use std::collections::{BTreeMap, HashMap};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Service;
use service_allocators::plan::TakenBefore;
use service_allocators::pools::{Chooser, values_of};
use service_api::crds;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::follow::follow;
use crate::registry::kinds::{ipaddress, nodeport};
use crate::registry::ledger_index::now;
use crate::registry::verbs::Api;
use crate::registry::{Allocation, LabIndex};
use crate::store::{EventType, ListWatch, Stored, Update, View};

/// A Service is overdue when it has been unchanged for a whole period, and no value has been allocated in that period.
const PERIOD: Duration = Duration::from_secs(3);

/// Stored Services by namespace and name.
type Services = HashMap<(Arc<str>, Arc<str>), Arc<Stored>>;

/// Warns once, and again only after an allocator has been at work. Returns at `closing`.
pub(crate) async fn run(api: Arc<Api>, closing: CancellationToken) {
    if api.store.read(|view| view.index().services.allocation) != Allocation::Reconcile {
        return;
    }
    let Some(services_id) = api.registry.id("", "services") else { return };
    let mut services = ListWatch::new(&api.store, services_id, |view: &View<'_, LabIndex>| {
        view.list(services_id, None, None).cloned().collect::<Vec<_>>()
    });
    let record_kinds = [(ipaddress::GROUP, ipaddress::RESOURCE), (crds::GROUP, nodeport::RESOURCE)];
    let mut records =
        follow(&api, record_kinds.iter().filter_map(|(group, name)| api.registry.id(group, name)));
    let mut periods = tokio::time::interval(PERIOD);
    periods.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // The Services that changed in this period, and those that changed earlier and have not been examined yet.
    let (mut recent, mut older) = (Services::new(), Services::new());
    let mut has_warned = false;
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            update = services.next() => match update {
                Update::Listed(all) => {
                    older.clear();
                    recent = all.into_iter().map(|service| (key(&service), service)).collect();
                }
                Update::Events(events) => {
                    for event in events {
                        older.remove(&key(&event.object));
                        if event.ty == EventType::Deleted {
                            recent.remove(&key(&event.object));
                        } else {
                            recent.insert(key(&event.object), Arc::clone(&event.object));
                        }
                    }
                }
            },
            Some(events) = records.next() => {
                // An allocator is at work, although it may have a backlog.
                if events.iter().any(|event| event.ty == EventType::Added) {
                    recent.extend(older.drain());
                    has_warned = false;
                }
            }
            _ = periods.tick() => {
                if !has_warned && let Some(service) = older.values().find(|service| could_get_a_value(&api, service)) {
                    has_warned = true;
                    tracing::warn!(
                        namespace = &*service.namespace,
                        service = &*service.name,
                        "nothing allocates cluster IPs and node ports, so the Service is pending; start `run` with \
                         --controllers '*,service-allocation-controller'"
                    );
                }
                older = take(&mut recent);
            }
        }
    }
}

fn key(service: &Stored) -> (Arc<str>, Arc<str>) {
    (Arc::clone(&service.namespace), Arc::clone(&service.name))
}

/// Whether an allocator would give the Service another value. If a range is full it would not, and reports that itself.
fn could_get_a_value(api: &Api, stored: &Stored) -> bool {
    let Ok(service) = serde_json::from_slice::<Service>(&stored.body) else { return false };
    let mut planned = service.clone();
    let result = api.store.read(|view| {
        let namespace = api.registry.id("", "namespaces").and_then(|id| view.get(id, "", &stored.namespace));
        let labels = namespace.into_iter().flat_map(|namespace| namespace.labels.iter());
        let labels: BTreeMap<_, _> =
            labels.map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let (live, mut rng) = (&view.index().services.live, rand::rng());
        let mut chooser = Chooser::new(&live.pools, &service, &labels, now(), &mut rng);
        live.ledger.plan_missing(&mut planned, &TakenBefore::default(), &mut chooser)
    });
    result.is_ok()
        && service.metadata.deletion_timestamp.is_none()
        && values_of(&planned) != values_of(&service)
}
