//! Reconciles every Service periodically, as upstream's controllers do. This makes the writes that otherwise wait for the next change of a
//! Service, such as the repair of an edited Endpoints object.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use service_controller::controller::{ControllerId, Key};
use service_controller::reconcile::WorkItem;
use service_controller::reconcile::pacing::Urgency;
use service_controller::report::trigger::Event;
use tokio::time::sleep;

use crate::context::Context;
use crate::state::State;

/// The time between two resyncs of a Service. The first round begins this long after the start, which has reconciled every Service.
const PERIOD: Duration = Duration::from_hours(12);
/// A round is divided into slots, and each Service always has the same slot.
const SLOTS: u32 = 720;

/// Enqueues the Services of one slot after another. Never returns.
pub(crate) async fn run(context: Arc<Context>) {
    sleep(PERIOD).await;
    for slot in (0..SLOTS).cycle() {
        context.update(|state| enqueue_slot(state, slot));
        sleep(PERIOD / SLOTS).await;
    }
}

fn enqueue_slot(state: &mut State, slot: u32) {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut keys = Vec::new();
    for (namespace, objects) in &state.index.namespaces {
        for (name, service) in &objects.services {
            if hasher.hash_one((namespace, name)) % u64::from(SLOTS) == u64::from(slot) {
                let mirrors = service.selector.is_none().then_some(ControllerId::Mirrors);
                let controllers = [ControllerId::Slices, ControllerId::Endpoints].into_iter().chain(mirrors);
                keys.extend(controllers.map(|controller| Key::new(controller, namespace, name)));
            }
        }
    }
    for key in keys {
        state.source_changed(&key);
        state.enqueue(WorkItem::new(key, Urgency::Resync, Event::Resync));
    }
}
