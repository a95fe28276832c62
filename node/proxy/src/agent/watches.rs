//! The watches, merged into one stream. The event loop polls that stream, so a panic in a watch terminates the proxy.

use std::{collections::HashSet, sync::Arc, time::Duration};

use futures::{
    Stream, StreamExt as _,
    future::ready,
    stream::{self, BoxStream, select_all},
};
use jiff::Timestamp;
use kube::Client;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use service_api::keys::{HEADLESS, PROXY_NAME, TRIGGER_TIME};
use service_client::{
    api::{RequestError, WatchError},
    cause::Cause,
    objects::{Lenient, NodeWire, ObjectKind, Read, Watched},
    watch::{
        guard::Observer,
        health::WatchHealth,
        stream::{Selectors, WatchEvent as StreamEvent, events},
    },
};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Settings;
use crate::{
    objects::{ServiceCidrWire, ServiceWire, SliceWire},
    track::WatchEvent,
};

/// An input of the event loop.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most inputs are the large ones, and none is stored")]
pub(super) enum Input {
    Service(WatchEvent<ServiceWire>),
    Slice(WatchEvent<SliceWire>),
    Node(WatchEvent<NodeWire>),
    Cidr(WatchEvent<ServiceCidrWire>),
    /// ServiceCIDRs could not be listed. They are optional, so the failure must not delay the first sync for long.
    NoCidrs {
        /// Whether the cause is permanent: ServiceCIDRs are not served, not permitted or not needed.
        is_permanent: bool,
    },
}

/// Which kinds have been listed completely.
#[derive(Debug, Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "one for each kind")]
pub(super) struct Synced {
    pub(super) services: bool,
    pub(super) slices: bool,
    pub(super) node: bool,
    pub(super) cidrs: bool,
}

impl Synced {
    pub(super) const fn record(&mut self, input: &Input) {
        match input {
            Input::Service(event) => self.services |= is_list_end(event),
            Input::Slice(event) => self.slices |= is_list_end(event),
            Input::Node(event) => self.node |= is_list_end(event),
            Input::Cidr(event) => self.cidrs |= is_list_end(event),
            Input::NoCidrs { is_permanent } => self.cidrs |= *is_permanent || self.services,
        }
    }

    /// Whether all caches are synced. The first sync must wait for this, because rules built from a partial list would lack endpoints.
    pub(super) const fn complete(self) -> bool {
        self.services && self.slices && self.node && self.cidrs
    }
}

/// Whether the event marks the end of a list.
const fn is_list_end<K>(event: &WatchEvent<K>) -> bool {
    matches!(event, WatchEvent::ListEnded)
}

/// Returns the time of the pod or Service change that triggered a slice's update, from the slice's annotation.
pub(super) fn trigger_time(event: &WatchEvent<SliceWire>) -> Option<Timestamp> {
    let WatchEvent::Object(slice) = event else { return None };
    slice.metadata.annotations.get(TRIGGER_TIME)?.parse().ok()
}

/// Starts all watches. `failing` tracks the number of failing watches. Failures never reach the event loop, so the rules stay in place.
pub(super) fn watches(
    client: &Client,
    settings: &Settings,
    failing: Gauge,
) -> impl Stream<Item = Input> + use<> {
    let label_selector = match &settings.proxy_name {
        Some(name) => format!("{PROXY_NAME}={name}"),
        None => format!("!{PROXY_NAME}"),
    };
    let services = Selectors { labels: Some(label_selector), fields: None };
    let with_cluster_ip = Selectors { fields: Some("spec.clusterIP!=None".to_owned()), ..services.clone() };
    let slices = Selectors { labels: Some(format!("!{HEADLESS}")), fields: None };
    let node = Selectors { labels: None, fields: Some(format!("metadata.name={}", settings.node_name)) };
    let (input_sender, mut input_receiver) = mpsc::unbounded_channel();
    let monitor = Arc::new(Monitor {
        health: WatchHealth::default(),
        failing,
        logged: Mutex::default(),
        input_sender,
        selector_rejected: CancellationToken::new(),
    });
    monitor.health.expect_missing_kinds();
    let selected = monitor.watch(client, with_cluster_ip, Input::Service);
    let all = monitor.watch(client, services, Input::Service);
    // Only the main proxy drops traffic to unallocated cluster IPs.
    let cidrs = match settings.proxy_name {
        None => monitor.watch(client, Selectors::default(), Input::Cidr),
        Some(_) => stream::once(ready(Input::NoCidrs { is_permanent: true })).boxed(),
    };
    select_all([
        selected.take_until(monitor.selector_rejected.clone().cancelled_owned()).chain(all).boxed(),
        monitor.watch(client, slices, Input::Slice),
        monitor.watch(client, node, Input::Node),
        cidrs,
        stream::poll_fn(move |context| input_receiver.poll_recv(context)).boxed(),
    ])
}

/// Some failures, such as a closed connection, are normally brief. They are logged as warnings only after a watch has failed for this long.
const TRANSIENT_LIMIT: Duration = Duration::from_secs(2);

/// Logs each cause of an outage once, and logs the recovery.
struct Monitor {
    health: WatchHealth,
    failing: Gauge,
    logged: Mutex<HashSet<Cause>>,
    input_sender: mpsc::UnboundedSender<Input>,
    /// Cancelled when the API server rejects the field selector on the cluster IP of Services, as versions before 1.31 do.
    selector_rejected: CancellationToken,
}

impl Monitor {
    fn watch<K: Watched>(
        self: &Arc<Self>,
        client: &Client,
        selectors: Selectors,
        wrap: fn(WatchEvent<K>) -> Input,
    ) -> BoxStream<'static, Input> {
        let guard = self.health.guard(K::KIND, self.clone());
        events::<Lenient<K>>(client.clone(), guard, selectors)
            .filter_map(move |event| ready(convert_event(event).map(wrap)))
            .boxed()
    }

    fn update_failure_count(&self) {
        let failing = self.health.failures().len();
        self.failing.set(i64::try_from(failing).unwrap_or(i64::MAX));
        if failing == 0 && !std::mem::take(&mut *self.logged.lock()).is_empty() {
            tracing::info!("all watches have recovered");
        }
    }
}

impl Observer for Monitor {
    fn on_healthy(&self, _: ObjectKind) {
        self.update_failure_count();
    }

    fn on_failure(&self, kind: ObjectKind, error: &WatchError, _: Duration) {
        match (kind, error) {
            (ObjectKind::Services, WatchError::Request(RequestError::Rejected { code: 400, .. }))
                if !self.selector_rejected.is_cancelled() =>
            {
                return self.selector_rejected.cancel();
            }
            (ObjectKind::Cidrs, _) => {
                let is_permanent = matches!(Cause::of_watch(error), Cause::NotServed | Cause::Denied(_));
                let _ = self.input_sender.send(Input::NoCidrs { is_permanent });
            }
            _ => {}
        }
        self.update_failure_count();
        let Some(failure) = self.health.failures().into_iter().find(|failure| failure.kind == kind) else {
            return;
        };
        let cause = Cause::of_watch(error);
        let failures_before_warning = cause.warning_threshold();
        let is_transient =
            cause.is_routine() || (failures_before_warning > 1 && failure.duration < TRANSIENT_LIMIT);
        let message = cause.messages().problem;
        if !is_transient && self.logged.lock().insert(cause.clone()) {
            tracing::warn!(kind = kind.resource(), lacks = cause.missing_permission(), %error, "{}", message);
        } else {
            tracing::debug!(kind = kind.resource(), %error, "{}", message);
        }
    }
}

fn convert_event<K: Watched>(event: StreamEvent<Lenient<K>>) -> Option<WatchEvent<K>> {
    match event {
        StreamEvent::ListBegins => Some(WatchEvent::ListStarted),
        StreamEvent::ListEnds => Some(WatchEvent::ListEnded),
        // The API server was restored from a backup. The relist that follows is enough, because the proxy ignores resource versions.
        StreamEvent::Restored => None,
        StreamEvent::Seen(object) => match object.read {
            Read::Whole(whole) => Some(WatchEvent::Object(*whole)),
            Read::Unreadable(unreadable) => Some(WatchEvent::Undecodable(unreadable.0)),
        },
        StreamEvent::Gone(object) => Some(WatchEvent::Deleted(object.identity())),
    }
}
