//! The watches that fill the web UI's tables. Each kind of object has one watch and one table.
//!
//! If the API server does not serve a kind, or its watch fails, the kind's table shows the problem. The other watches continue.

use std::{sync::Arc, time::Duration};

use kube::Client;
use serde::Deserialize;
use service_api::crds::{LoadBalancerPool, metallb::IPAddressPool};
use service_client::{
    api::{RequestError, WatchError},
    objects::{IdentityWire, Lenient, ObjectKind, Read, Watched},
    watch::{
        guard::{Guard, Observer},
        set::WatchSet,
        stream::WatchEvent,
    },
};
use tokio_util::sync::CancellationToken;

use crate::{
    kinds::{self, Kind, TableObject, key_of},
    run::WatchState,
    tables::{State, Tables},
};

/// A broken connection is shown only once the backoff has grown to this duration, because the first reconnects usually succeed.
const MIN_BACKOFF_TO_REPORT: Duration = Duration::from_secs(1);

/// Watches all kinds until the future is dropped. A panic in a watch stops only the web UI, whose tables then show the failure.
pub(crate) async fn watch_all_kinds(client: &Client, watch_state: &Arc<WatchState>) {
    let mut watches = WatchSet::new(client.clone(), Arc::default(), CancellationToken::new());
    start::<kinds::Service>(&mut watches, watch_state);
    start::<kinds::Slice>(&mut watches, watch_state);
    start::<kinds::Address>(&mut watches, watch_state);
    start::<kinds::Cidr>(&mut watches, watch_state);
    start::<kinds::NodePort>(&mut watches, watch_state);
    start::<kinds::PortRange>(&mut watches, watch_state);
    start::<kinds::Pool>(&mut watches, watch_state);
    start::<LoadBalancerPool>(&mut watches, watch_state);
    start::<IPAddressPool>(&mut watches, watch_state);
    start::<kinds::Node>(&mut watches, watch_state);
    let error = watches.panicked().await;
    drop(watches);
    tracing::error!(target: "service_page::follow", %error, "a watch of the web UI panicked (this is a bug); its tables are no longer updated");
    for kind in Kind::ALL {
        watch_state.change(|tables| {
            tables.set_state(kind, State::Failing("a watch panicked; see the log".to_owned()));
        });
    }
    std::future::pending::<()>().await;
}

fn start<S: TableObject>(watches: &mut WatchSet, watch_state: &Arc<WatchState>) {
    let watch_state = Arc::clone(watch_state);
    let observer = Arc::new(TableObserver { watch_state: Arc::clone(&watch_state), kind: S::KIND });
    let guard = Guard::new(Object::<S>::KIND, observer);
    watches.start(guard, move |event| watch_state.change(|tables| apply::<S>(tables, event)));
}

fn apply<S: TableObject>(tables: &mut Tables, event: WatchEvent<Lenient<Object<S>>>) {
    match event {
        WatchEvent::ListBegins => tables.begin_list(S::KIND),
        WatchEvent::ListEnds => tables.end_list(S::KIND),
        WatchEvent::Restored => {}
        // `Gone` is a deleted object, and `Seen` is a listed, added or modified object.
        WatchEvent::Gone(object) => tables.remove(S::KIND, &object.identity().key()),
        WatchEvent::Seen(object) => match object.read {
            Read::Whole(object) => tables.set(S::KIND, key_of(object.0.meta()), object.0.row()),
            Read::Unreadable(_) => {}
        },
    }
}

/// Wraps an object that the web UI shows, so that the watch client can watch its kind.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
struct Object<S>(S);

impl<S: TableObject> Watched for Object<S> {
    const KIND: ObjectKind = match S::KIND {
        Kind::Services => ObjectKind::Services,
        Kind::Slices => ObjectKind::Slices,
        Kind::Addresses => ObjectKind::Addresses,
        Kind::Cidrs => ObjectKind::Cidrs,
        Kind::NodePorts => ObjectKind::NodePorts,
        Kind::PortRanges => ObjectKind::NodePortRanges,
        Kind::Pools => ObjectKind::Pools,
        Kind::BalancerPools => ObjectKind::LoadBalancerPools,
        Kind::MetalLbPools => ObjectKind::MetalLbPools,
        Kind::Nodes => ObjectKind::Nodes,
    };
    const METADATA_ONLY: bool = matches!(S::KIND, Kind::Nodes);

    fn version(&self) -> &str {
        self.0.meta().resource_version.as_deref().unwrap_or_default()
    }

    fn identity(&self) -> IdentityWire {
        self.0.meta().into()
    }
}

/// Records in a kind's table whether the kind's watch is working or failing.
struct TableObserver {
    watch_state: Arc<WatchState>,
    kind: Kind,
}

impl Observer for TableObserver {
    /// Clears a failure once the watch works again.
    fn on_healthy(&self, _: ObjectKind) {
        self.watch_state.change(|tables| tables.set_state(self.kind, State::Current));
    }

    fn on_failure(&self, _: ObjectKind, error: &WatchError, retry_delay: Duration) {
        if let Some(state) = state_after_error(error, retry_delay) {
            self.watch_state.change(|tables| tables.set_state(self.kind, state));
        }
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
