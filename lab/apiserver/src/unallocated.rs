//! Logs a warning if Services do not get their cluster IPs and node ports because no allocation controller is running.
//!
//! With `--allocation=reconcile`, this server stores a Service without its cluster IP and node ports. The controller usually runs in
//! another process, so this server can detect the controller only by the IPAddress and NodePort objects that it creates.

use std::collections::HashMap;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Service;
use service_allocators::admission::Refusal;
use service_api::crds;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::follow::follow;
use crate::registry::kinds::{ipaddress, nodeport, service_admission};

use crate::registry::verbs::Api;
use crate::registry::{Allocation, LabIndex};
use crate::store::{EventType, ListWatch, Stored, Update, View};

/// How long a Service may wait for a value before it is overdue. The wait restarts when the Service changes, and when any Service gets a
/// value.
const PERIOD: Duration = Duration::from_secs(3);

/// Stored Services by namespace and name.
type Services = HashMap<(Arc<str>, Arc<str>), Arc<Stored>>;

/// Logs a warning when a Service is overdue. The warning is repeated only after a controller has allocated another value. Returns
/// when `closing` is cancelled.
pub(crate) async fn run(api: Arc<Api>, closing: CancellationToken) {
    if api.store.read(|view| view.index().services.allocation) != Allocation::Reconcile {
        return;
    }
    let Some(services_id) = api.registry.id("", "services") else { return };
    let mut services = ListWatch::new(&api.store, services_id, |view: &View<'_, LabIndex>| {
        view.list(services_id, None, None).cloned().collect::<Vec<_>>()
    });
    let allocation_kinds = [(ipaddress::GROUP, ipaddress::RESOURCE), (crds::GROUP, nodeport::RESOURCE)];
    let mut allocation_events =
        follow(&api, allocation_kinds.iter().filter_map(|(group, name)| api.registry.id(group, name)));
    let mut periods = tokio::time::interval(PERIOD);
    periods.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // The Services that changed in this period, and the Services that changed earlier and have not been examined yet.
    let (mut recent, mut unchanged) = (Services::new(), Services::new());
    // The Services that were examined, and are waiting for a free value.
    let mut blocked = Services::new();
    let mut has_warned = false;
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            update = services.next() => match update {
                Update::Listed(all) => {
                    unchanged.clear();
                    blocked.clear();
                    recent = all.into_iter().map(|service| (key(&service), service)).collect();
                }
                Update::Events(events) => {
                    for event in events {
                        unchanged.remove(&key(&event.object));
                        blocked.remove(&key(&event.object));
                        if event.ty == EventType::Deleted {
                            recent.remove(&key(&event.object));
                        } else {
                            recent.insert(key(&event.object), Arc::clone(&event.object));
                        }
                    }
                }
            },
            Some(events) = allocation_events.next() => {
                // A new IPAddress or NodePort object shows that an allocator is running, although the allocator may have a backlog.
                if events.iter().any(|event| event.ty == EventType::Added) {
                    recent.extend(unchanged.drain());
                    has_warned = false;
                }
            }
            _ = periods.tick() => {
                for (key, service) in replace(&mut unchanged, take(&mut recent)) {
                    match state_of(&api, &service) {
                        State::Blocked => _ = blocked.insert(key, service),
                        State::Allocatable if !has_warned => {
                            has_warned = true;
                            warn(&service);
                        }
                        State::Allocatable | State::NothingToDo => {}
                    }
                }
                // When a value becomes free for a blocked Service, restart its wait, as if the Service were new.
                recent.extend(blocked.extract_if(|_, service| state_of(&api, service) != State::Blocked));
            }
        }
    }
}

fn key(service: &Stored) -> (Arc<str>, Arc<str>) {
    (Arc::clone(&service.namespace), Arc::clone(&service.name))
}

/// Logs the warning. In its text, `run` is the subcommand that runs the controllers. The text says "or restart" because starting a second
/// `run` process would not help: that process would only wait for the leader's Lease.
fn warn(service: &Stored) {
    tracing::warn!(
        namespace = &*service.namespace,
        service = &*service.name,
        "the Service is pending, probably because nothing allocates cluster IPs and node ports; unless its Events show \
         another cause, start or restart `run` with --controllers '*,service-allocation-controller'"
    );
}

/// What an allocator would do for a Service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The allocator would do nothing until the Service changes.
    NothingToDo,
    /// The allocator would find no free value or wait for a required pool, and would report that itself.
    Blocked,
    /// The allocator would give the Service a value that the Service still lacks.
    Allocatable,
}

fn state_of(api: &Api, stored: &Stored) -> State {
    let Ok(service) = serde_json::from_slice::<Service>(&stored.body) else { return State::NothingToDo };
    let result = api.store.read(|view| {
        let namespace = api.registry.id("", "namespaces").and_then(|id| view.get(id, "", &stored.namespace));
        service_admission::choose_missing(&view.index().services, namespace.map(AsRef::as_ref), &service)
    });
    match result {
        _ if service.metadata.deletion_timestamp.is_some() => State::NothingToDo,
        Ok(admitted) if !admitted.added.is_empty() => State::Allocatable,
        Ok(_) | Err(Refusal::Invalid(_)) => State::NothingToDo,
        Err(_) => State::Blocked,
    }
}
