//! The watches that fill the web UI's tables. Each kind of object has one watch and one table.
//!
//! If the API server does not serve a kind, or its watch fails, the kind's table shows the problem. The other watches continue.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::{discovery::v1::EndpointSlice, networking::v1::ServiceCIDR};
use kube::Client;
use service_api::crds::{LoadBalancerPool, NodePort, NodePortRange, ServicePool, metallb::IPAddressPool};
use service_client::{
    api::{RequestError, WatchError},
    objects::ObjectKind,
    watch::{
        guard::{Guard, Observer},
        set::WatchSet,
        stream::WatchEvent,
    },
};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Address, Cached},
    kinds::KINDS,
    run::WatchState,
    tables::State,
};

/// A broken connection is shown only once the backoff has grown to this duration, because the first reconnects usually succeed.
const MIN_BACKOFF_TO_REPORT: Duration = Duration::from_secs(1);

/// Watches all kinds until the future is dropped. A panic in a watch stops only the web UI, whose tables then show the failure.
pub(crate) async fn watch_all_kinds(client: &Client, watch_state: &Arc<WatchState>) {
    let mut watches = WatchSet::new(client.clone(), Arc::default(), CancellationToken::new());
    start::<Service>(&mut watches, watch_state);
    start::<EndpointSlice>(&mut watches, watch_state);
    start::<Address>(&mut watches, watch_state);
    start::<ServiceCIDR>(&mut watches, watch_state);
    start::<NodePort>(&mut watches, watch_state);
    start::<NodePortRange>(&mut watches, watch_state);
    start::<ServicePool>(&mut watches, watch_state);
    start::<LoadBalancerPool>(&mut watches, watch_state);
    start::<IPAddressPool>(&mut watches, watch_state);
    start::<Node>(&mut watches, watch_state);
    start::<Namespace>(&mut watches, watch_state);
    let error = watches.panicked().await;
    drop(watches);
    tracing::error!(%error, "a watch of the web UI panicked (this is a bug); its tables are no longer updated");
    for kind in KINDS {
        watch_state.set_state(kind, State::Failing("a watch panicked; see the log".to_owned()));
    }
    std::future::pending::<()>().await;
}

fn start<K: Cached>(watches: &mut WatchSet, watch_state: &Arc<WatchState>) {
    let watch_state = Arc::clone(watch_state);
    let guard = Guard::new(K::KIND, Arc::new(TableObserver::<K>(Arc::clone(&watch_state), PhantomData)));
    watches.start(guard, move |event| {
        let ends_list = matches!(event, WatchEvent::ListEnds);
        watch_state.change(|cluster| K::apply(cluster, event));
        if ends_list {
            watch_state.set_state(K::KIND, State::Current);
        }
    });
}

/// Records in a kind's table whether the kind's watch is working or failing.
struct TableObserver<K>(Arc<WatchState>, PhantomData<K>);

impl<K: Cached> Observer for TableObserver<K> {
    fn on_healthy(&self, kind: ObjectKind) {
        self.0.set_state(kind, State::Current);
    }

    fn on_failure(&self, kind: ObjectKind, error: &WatchError, retry_delay: Duration) {
        let Some(state) = state_after_error(error, retry_delay) else { return };
        if state == State::NotServed {
            // A kind that is not served has no objects, as after an empty list.
            self.0.change(|cluster| {
                K::apply(cluster, WatchEvent::ListBegins);
                K::apply(cluster, WatchEvent::ListEnds);
            });
        }
        self.0.set_state(kind, state);
    }
}

fn state_after_error(error: &WatchError, backoff: Duration) -> Option<State> {
    match error {
        WatchError::Request(RequestError::NotFound(_)) => Some(State::NotServed),
        WatchError::Request(RequestError::Rejected { message, .. }) => Some(State::Failing(message.clone())),
        WatchError::Request(_) => Some(State::Failing(error.to_string())),
        _ => (backoff >= MIN_BACKOFF_TO_REPORT).then(|| State::Failing(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_are_shown() {
        let rejected = |error: RequestError| state_after_error(&error.into(), Duration::ZERO);
        assert_eq!(rejected(RequestError::NotFound(String::new())), Some(State::NotServed));
        let forbidden = RequestError::Rejected { code: 403, message: "why".to_owned() };
        assert_eq!(rejected(forbidden), Some(State::Failing("why".to_owned())));
        let broken = WatchError::ConnectionClosed("reset".to_owned());
        assert_eq!(state_after_error(&broken, Duration::ZERO), None);
        assert_eq!(
            state_after_error(&broken, MIN_BACKOFF_TO_REPORT),
            Some(State::Failing(broken.to_string()))
        );
    }
}
