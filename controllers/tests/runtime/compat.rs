//! The deprecated step-by-step interface of the first release still plans a slice.
#![allow(deprecated)]

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{from_value, json};
use service_controllers::endpointslice::state::State;
use service_controllers::feed::{Feed, States};
use service_controllers::index::Index;
use service_controllers::reconcile::outbox::Outbox;
use service_controllers::reconcile::step::Step;
use service_controllers::requests::slices::SliceWrite;

#[test]
fn the_released_state_machine_plans_a_slice() {
    let index = Arc::<Mutex<Index>>::default();
    let feed = Feed::new(Arc::clone(&index), Box::new(drop), Box::new(|| {}));
    let state = Arc::new(Mutex::new(State::new(100)));
    let service = json!({"metadata": {"name": "web", "namespace": "shop", "uid": "s"},
        "spec": {"ipFamilies": ["IPv4"], "selector": {"app": "web"}, "ports": [{"port": 80}]}});
    let pod = json!({"metadata": {"name": "web-1", "namespace": "shop", "uid": "p", "labels": {"app": "web"}},
        "spec": {"nodeName": "node"}, "status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}]}});
    feed.node(&from_value(json!({"metadata": {"name": "node"}})).unwrap());
    feed.service(&from_value(service).unwrap());
    feed.pod(&from_value(pod).unwrap());
    feed.lead(&States { slices: Some(Arc::clone(&state)), endpoints: None, mirrors: None });

    let now = tokio::time::Instant::now();
    let step = state.lock().step(&index.lock(), &"shop".into(), &"web".into(), now, &mut Outbox::default());
    let Step::Send(job) = step else { panic!("nothing was planned") };
    assert!(matches!(&job.writes[..], [SliceWrite::Create(slice)] if slice.endpoints.len() == 1));
}
