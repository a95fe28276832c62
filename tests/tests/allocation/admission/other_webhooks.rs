//! Someone else's admission webhooks: a mutating one on each side of ours, and a validating one.
//!
//! Each does what the Service's annotation of its name says: `{"patch": [...]}`, `{"hold": true}` or `{"deny": true}`.

use std::collections::BTreeSet;
use std::convert::Infallible;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Configurations run in order of name, and ours is `service-control-plane`.
pub(super) const EARLIER: &str = "a-policy";
pub(super) const LATER: &str = "team-policy";
pub(super) const VALIDATING: &str = "check-policy";

#[derive(Clone, Default)]
pub(super) struct OtherWebhooks {
    /// The names of the Services whose creates are being held.
    held: Arc<Mutex<BTreeSet<String>>>,
}

impl OtherWebhooks {
    pub(super) async fn install(cluster: &Cluster) -> Self {
        let (webhooks, authority) = (Self::default(), service_tls::Authority::generate().unwrap());
        let mut tls = Arc::unwrap_or_clone(authority.server_config(&[[127, 0, 0, 1].into()]).unwrap());
        tls.alpn_protocols.clear();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(webhooks.clone().serve(listener, Arc::new(tls).into()));
        for (kind, name) in [("Mutating", EARLIER), ("Mutating", LATER), ("Validating", VALIDATING)] {
            let configuration = json!({
                "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{kind}WebhookConfiguration"),
                "metadata": {"name": name},
                "webhooks": [{
                    "name": format!("{name}.example.com"), "admissionReviewVersions": ["v1"], "sideEffects": "None",
                    "timeoutSeconds": 30,
                    "clientConfig": {"url": format!("https://{address}/{name}"), "caBundle": STANDARD.encode(authority.pem())},
                    "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["services"]}],
                }],
            });
            cluster.server.apply(&configuration).await.unwrap();
            let probe = instructing(service("probe", &node_port(0)), name, &json!({"deny": true}));
            let dry_run = format!("{}?dryRun=All", services("default"));
            eventually(name, async || {
                send(&cluster.server.client, "POST", &dry_run, &probe).await.json()["message"]
                    .as_str()
                    .is_some_and(|message| message.contains("denied the request"))
                    .then_some(())
            })
            .await;
        }
        webhooks
    }

    /// Runs `meanwhile` while a webhook holds `request`, which creates the Service `name`.
    pub(super) fn holding<T>(
        &self,
        name: &str,
        request: impl Future<Output = Answer>,
        meanwhile: impl Future<Output = T>,
    ) -> impl Future<Output = (Answer, T)> {
        Box::pin(futures::future::join(request, async move {
            eventually("the held request", async || self.held.lock().contains(name).then_some(())).await;
            let outcome = meanwhile.await;
            self.release(name);
            outcome
        }))
    }

    /// Releases the Service `name` while `request` waits for its outcome, later than the webhook waits for its watches.
    pub(super) async fn release_during<T>(&self, name: &str, request: impl Future<Output = T>) -> T {
        let release = async {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            self.release(name);
        };
        tokio::join!(request, release).0
    }

    fn release(&self, name: &str) {
        self.held.lock().remove(name);
    }

    async fn serve(self, listener: TcpListener, tls: TlsAcceptor) {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (webhooks, handshake) = (self.clone(), tls.accept(stream));
            tokio::spawn(async move {
                let stream = TokioIo::new(handshake.await.ok()?);
                let service = service_fn(move |request| webhooks.clone().review(request));
                http1::Builder::new().serve_connection(stream, service).await.ok()
            });
        }
    }

    async fn review(
        self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Full<Bytes>>, Infallible> {
        let webhook = request.uri().path().trim_start_matches('/').to_owned();
        let review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
        let (request, metadata) = (&review["request"], &review["request"]["object"]["metadata"]);
        let orders: Value =
            serde_json::from_str(metadata["annotations"][webhook].as_str().unwrap_or("{}")).unwrap();
        if orders["hold"] == true && request["operation"] == "CREATE" {
            let name = metadata["name"].as_str().unwrap();
            self.held.lock().insert(name.to_owned());
            while self.held.lock().contains(name) {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        }
        let mut response = json!({"uid": request["uid"], "allowed": orders["deny"] != true});
        if orders["patch"].is_array() {
            let patch =
                json!({"patchType": "JSONPatch", "patch": STANDARD.encode(orders["patch"].to_string())});
            response = with(response, &patch);
        }
        let review =
            json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
        let builder = http::Response::builder().header("content-type", "application/json");
        Ok(builder.body(review.to_string().into()).unwrap())
    }
}

/// Adds the orders for one webhook to a Service.
pub(super) fn instructing(mut service: Value, webhook: &str, orders: &Value) -> Value {
    service["metadata"]["annotations"][webhook] = orders.to_string().into();
    service
}
