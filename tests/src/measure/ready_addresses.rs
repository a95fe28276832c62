//! Watches the EndpointSlices or the Endpoints objects of one namespace, and tracks their ready addresses.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::sync::watch;

use crate::servers::http::{Client, HttpError, Target, request};

/// The ready addresses of each object, by its name.
type AddressesByObject = BTreeMap<String, Vec<Value>>;

/// A watch of either the EndpointSlices or the Endpoints objects. The watch closes when this value is dropped.
#[derive(Debug)]
pub struct ReadyAddressWatch(watch::Receiver<AddressesByObject>);

/// A watch that the server closed while a caller was waiting for an event.
#[derive(Debug, thiserror::Error)]
#[error("the API server closed the watch of the published endpoints")]
pub struct WatchClosed;

impl ReadyAddressWatch {
    /// Watches the EndpointSlices and the Endpoints of a namespace, and returns the two watches in that order.
    pub async fn watch_slices_and_endpoints(
        target: &Target,
        namespace: &str,
    ) -> Result<[Self; 2], HttpError> {
        let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
        let endpoints = format!("/api/v1/namespaces/{namespace}/endpoints");
        Ok([Self::follow(target, &slices).await?, Self::follow(target, &endpoints).await?])
    }

    async fn follow(target: &Target, collection: &str) -> Result<Self, HttpError> {
        let watch = request("GET", &format!("{collection}?watch=true&resourceVersion=0"), Bytes::new())?;
        let response = Client::new(target.clone()).open(watch).await?;
        let (sender, receiver) = watch::channel(AddressesByObject::new());
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = read_events(response.into_body(), &sender) => {}
            }
        });
        Ok(Self(receiver))
    }

    /// Waits until exactly `object_count` objects list `address` as ready. Returns the time at which the wait ended.
    pub async fn until_ready_in(&self, address: &str, object_count: usize) -> Result<Instant, WatchClosed> {
        let has_address = |ready: &&Vec<Value>| ready.iter().any(|listed| listed == address);
        let mut receiver = self.0.clone();
        receiver
            .wait_for(|all| all.values().filter(has_address).count() == object_count)
            .await
            .map_err(|_| WatchClosed)?;
        Ok(Instant::now())
    }
}

async fn read_events(body: Incoming, sender: &watch::Sender<AddressesByObject>) {
    for_each_event(body, |event| {
        let Some(name) = event["object"]["metadata"]["name"].as_str() else { return };
        let ready = if event["type"] == "DELETED" { Vec::new() } else { ready_addresses(&event["object"]) };
        sender.send_modify(|all| drop(all.insert(name.to_owned(), ready)));
    })
    .await;
}

/// Passes the events of a watch to `handle`, until the watch closes.
pub async fn for_each_event(mut body: Incoming, mut handle: impl FnMut(&Value)) {
    let mut buffer = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let Ok(event) = serde_json::from_slice::<Value>(buffer.drain(..=end).as_slice()) else { return };
            handle(&event);
        }
    }
}

fn ready_addresses(object: &Value) -> Vec<Value> {
    let in_slice =
        array_items(&object["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] == true);
    let in_subsets = array_items(&object["subsets"]).flat_map(|subset| array_items(&subset["addresses"]));
    let slice_addresses = in_slice.map(|endpoint| &endpoint["addresses"][0]);
    slice_addresses.chain(in_subsets.map(|address| &address["ip"])).cloned().collect()
}

fn array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
