//! Checks that a write stores the same object whether it is sent as JSON or as protobuf.

use std::time::Duration;

use http::{Method, Request, header};
use kube::client::Body;
use serde_json::{Value, json};
use service_client::api::{RequestError, Write};
use service_client::leadership::Leadership;
use service_client::objects::{EndpointsWire, MetaWire, ObjectKind};
use service_client::protobuf::ContentType;
use service_controller::client::KubeApi;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::{ControllerSet, Settings};
use service_endpoints::objects::subsets::Subset;
use service_endpoints::objects::{Interners, Slice};
use service_endpoints::requests::endpoints;
use service_endpoints::requests::slices::{self, SliceWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{ENCODINGS, client, samples, server};

fn slice(object: &Value) -> Slice {
    Slice::read(serde_json::from_value(object.clone()).unwrap(), &mut Interners::default())
}

fn create_request(encoding: ContentType, kind: ObjectKind, object: &Value) -> Write {
    let (namespace, mut interners) = ("default".into(), Interners::default());
    if kind == ObjectKind::Slices {
        return slices::request(encoding, &namespace, &SliceWrite::Create(slice(object))).unwrap();
    }
    let EndpointsWire { metadata, subsets, .. } = serde_json::from_value(object.clone()).unwrap();
    let subsets: Vec<_> =
        subsets.into_iter().map(|subset| Subset::read(subset, &namespace, &mut interners)).collect();
    let [labels, annotations] =
        [metadata.labels, metadata.annotations].map(|pairs| interners.texts.labels(&pairs.0));
    endpoints::put(encoding, &namespace, &metadata.name.into(), None, &labels, &annotations, &subsets)
        .unwrap()
}

/// Removes the metadata that differs between two creations of the same object.
///
/// This includes `managedFields`. A JSON write records an empty list there. A protobuf write does not, because protobuf cannot distinguish
/// an empty list from an absent list.
fn without_generated_metadata(mut object: Value) -> Value {
    for field in ["uid", "resourceVersion", "creationTimestamp", "managedFields"] {
        object.pointer_mut(&format!("/metadata/{field}")).map(Value::take);
    }
    object
}

fn identity(meta: &MetaWire) -> (String, String, String, i64) {
    (meta.name.clone(), meta.uid.clone(), meta.resource_version.clone(), meta.generation)
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn stored_objects_and_errors_agree() {
    let server = server().await;
    let mut results = Vec::new();
    for encoding in ENCODINGS {
        let api = KubeApi::new(client(&server, encoding).await.0, 0.0, 0, Leadership::without_election());
        let mut stored = Vec::new();
        for kind in [ObjectKind::Slices, ObjectKind::Endpoints] {
            for (_, path, object) in samples(kind) {
                let create = create_request(encoding, kind, &object);
                let reply = identity(&api.write(&create).await.unwrap());
                assert_eq!([ContentType::of(&create.body), api.content_type()], [encoding; 2]);
                let exists = api.write(&create).await.unwrap_err();
                std::assert_matches!(exists, RequestError::Exists(_));
                let (_, created) = server.client.get(&path).await.unwrap();
                assert_eq!(reply, identity(&serde_json::from_value(created["metadata"].clone()).unwrap()));
                if kind == ObjectKind::Slices {
                    let update = async |new: Slice| {
                        let write = SliceWrite::Update { old: new.clone().into(), new };
                        api.write(&slices::request(encoding, &"default".into(), &write).unwrap()).await
                    };
                    assert_eq!(
                        identity(&update(slice(&created)).await.unwrap()),
                        reply,
                        "an update dropped a field"
                    );
                    for stale in [
                        Slice { version: 1, ..slice(&created) },
                        Slice { uid: "other".into(), ..slice(&created) },
                    ] {
                        std::assert_matches!(update(stale).await, Err(RequestError::Conflict(_)));
                    }
                }
                stored.push((without_generated_metadata(created), exists));
                server.send("PATCH", &path, &json!({"metadata": {"finalizers": null}})).await.unwrap();
                server.send("DELETE", &path, &Value::Null).await.unwrap();
            }
        }
        results.push(stored);
    }
    assert_eq!(results[0], results[1]);
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_first_writes_use_the_encoding_of_the_lists() {
    let server = server().await;
    for (encoding, name) in ENCODINGS.into_iter().zip(["first", "second"]) {
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
        let service = json!({"metadata": {"name": name}, "spec": spec});
        server.send("POST", "/api/v1/namespaces/default/services", &service).await.unwrap();
        let (inner, (sender, mut sent)) = (client(&server, encoding).await.0, mpsc::unbounded_channel());
        let recording = tower::service_fn(move |request: Request<Body>| {
            if request.method() == Method::POST {
                sender.send(request.headers()[header::CONTENT_TYPE].clone()).unwrap();
            }
            let inner = inner.clone();
            async move { inner.send(request).await }
        });
        let settings = Settings { controllers: [ControllerId::Slices].into(), ..Settings::default() };
        tokio::select! {
            ended = ControllerSet::new(settings).run(kube::Client::new(recording, "default"), CancellationToken::new()) => panic!("{ended:?}"),
            first = timeout(Duration::from_mins(2), sent.recv()) => assert_eq!(first.unwrap().unwrap(), encoding.as_str()),
        }
    }
}
