//! JSON and protobuf give the same results on kube-apiserver.

mod reads;
mod writes;

use std::sync::Arc;

use http::{Request, header};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::Value;
use service_client::{connect, objects::ObjectKind, protobuf::ContentType};
use service_tests::{
    require,
    servers::api_server::{ASSETS, ApiServer, ranges},
};

const ENCODINGS: [ContentType; 2] = [ContentType::Json, ContentType::Protobuf];

async fn server() -> ApiServer {
    let mut options = ranges();
    options.service_cidrs.push("fd00::/112".to_owned());
    ApiServer::real(require::variable(ASSETS).into(), &options).await.unwrap()
}

/// Returns a client, and a list to which the client appends the encoding of each successful response.
async fn client(
    server: &ApiServer,
    content_type: ContentType,
) -> (kube::Client, Arc<Mutex<Vec<ContentType>>>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, server.kubeconfig()).unwrap();
    let inner =
        connect::connect(Some(file.path()), connect::ClientHooks::default(), content_type).await.unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&seen);
    let service = tower::service_fn(move |request: Request<Body>| {
        let (inner, recorded) = (inner.clone(), Arc::clone(&recorded));
        async move {
            let response = inner.send(request).await?;
            if response.status().is_success() {
                recorded
                    .lock()
                    .push(response.headers()[header::CONTENT_TYPE].to_str().unwrap().parse().unwrap());
            }
            Ok::<_, kube::Error>(response)
        }
    });
    (kube::Client::new(service, "default"), seen)
}

/// Returns the collection path, the object path and the content of each sample object of `kind`.
fn samples(kind: ObjectKind) -> Vec<(String, String, Value)> {
    let all: Value = serde_saphyr::from_str(include_str!("objects.yaml")).unwrap();
    let collection = match kind {
        ObjectKind::Nodes | ObjectKind::Addresses | ObjectKind::Cidrs => kind.path(),
        _ => kind.path().replace("/v1/", "/v1/namespaces/default/"),
    };
    let sample = |object: &Value| {
        (
            collection.clone(),
            format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap()),
            object.clone(),
        )
    };
    all[kind.resource()].as_array().unwrap().iter().map(sample).collect()
}
