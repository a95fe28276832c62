//! Lets a test run one of its own functions as an admission webhook for Services.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Installs a `Mutating` or `Validating` webhook, and waits until the server calls it. `review` maps the `request` of an
/// AdmissionReview to its `response`. Returns the path of the configuration.
pub(super) async fn install<R, F>(client: &Client, kind: &str, name: &str, review: R) -> String
where
    R: Fn(Value) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Value> + Send + 'static,
{
    let authority = service_tls::CertificateAuthority::generate().unwrap();
    let mut tls = Arc::unwrap_or_clone(authority.server_config(&[[127, 0, 0, 1].into()]).unwrap());
    tls.alpn_protocols.clear();
    let tls = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let was_called = Arc::new(AtomicBool::new(false));
    let was_called_in_task = Arc::clone(&was_called);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            was_called_in_task.store(true, Ordering::Relaxed);
            stream.set_nodelay(true).unwrap();
            let (review, handshake) = (review.clone(), tls.accept(stream));
            tokio::spawn(async move {
                let stream = TokioIo::new(handshake.await.ok()?);
                let service = service_fn(move |request| respond(request, review.clone()));
                http1::Builder::new().serve_connection(stream, service).await.ok()
            });
        }
    });

    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{kind}WebhookConfiguration"),
        "metadata": {"name": name},
        "webhooks": [{
            "name": format!("{name}.example.com"), "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "timeoutSeconds": 30,
            "clientConfig": {"url": format!("https://{address}"), "caBundle": STANDARD.encode(authority.pem())},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["services"]}],
        }],
    });
    let path = account::path(&configuration);
    call_ok(client, "POST", path.rsplit_once('/').unwrap().0, &configuration).await;
    let probe = service("probe", &json!({"type": "ExternalName", "externalName": "example.com"}));
    let dry_run = format!("{}?dryRun=All", services_path("default"));
    eventually(name, async || {
        send(client, "POST", &dry_run, &probe).await;
        was_called.load(Ordering::Relaxed).then_some(())
    })
    .await;
    path
}

async fn respond<F: Future<Output = Value>>(
    request: http::Request<Incoming>,
    review: impl FnOnce(Value) -> F,
) -> hyper::Result<http::Response<Full<Bytes>>> {
    let mut body: Value = serde_json::from_slice(&request.collect().await?.to_bytes()).unwrap();
    let uid = json!({"uid": body["request"]["uid"]});
    let response = with(review(body["request"].take()).await, &uid);
    let body = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    let builder = http::Response::builder().header("content-type", "application/json");
    Ok(builder.body(body.to_string().into()).unwrap())
}
