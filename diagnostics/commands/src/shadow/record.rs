//! Records the controllers' writes in shadow mode instead of sending them. The writes of one reconcile are collected as its plan.

use std::cell::RefCell;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;
use service_client::api::{RequestError, WITHHELD};
use service_client::protobuf::ContentType;
use service_controller::client::WritesWithheld;
use service_controller::controller::ControllerId;
use service_controller::reconcile::{Error, Outcome, Shadow, WorkQueue};
use tokio::time::Instant;
use tower::{BoxError, service_fn};

use super::{Differences, Withheld};

tokio::task_local! {
    /// The writes of the current reconcile.
    static WRITES: RefCell<Vec<Withheld>>;
}

impl Shadow for Differences {
    fn started(&self, controller: ControllerId, queue: &Arc<WorkQueue>) {
        self.coverage.started(controller, queue);
    }

    fn plan<'a>(&'a self, key: String, reconcile: BoxFuture<'a, Outcome>) -> BoxFuture<'a, Outcome> {
        Box::pin(WRITES.scope(RefCell::default(), async move {
            let _running = self.coverage.running.read().await;
            let outcome = reconcile.await;
            let writes = WRITES.with(RefCell::take);
            // `record` responds to every write with status 429, so that error does not mean that the reconcile failed.
            let outcome = match outcome {
                Err(Error::Request(RequestError::Withheld | RequestError::Busy { .. }))
                    if !writes.is_empty() =>
                {
                    Ok(None)
                }
                outcome => outcome,
            };
            self.coverage.reconciled(&key, &outcome);
            let requested = outcome?;
            Ok(self.replace(&key, writes, Instant::now()).into_iter().chain(requested).min())
        }))
    }
}

impl Differences {
    /// A client that reads through `client` and withholds all writes. Events are dropped, because the changes that they report were not
    /// made.
    #[must_use]
    pub fn withhold(self: &Arc<Self>, client: &Client) -> Client {
        let (differences, inner) = (Arc::clone(self), client.clone());
        let service = service_fn(move |request: Request<Body>| {
            let (differences, inner) = (Arc::clone(&differences), inner.clone());
            async move {
                if request.method() != Method::GET {
                    return differences.record(request).await;
                }
                let mut response = inner.send(request).await?;
                response.extensions_mut().insert(WritesWithheld);
                response.extensions_mut().insert::<Arc<dyn Shadow>>(differences);
                Ok(response)
            }
        });
        Client::new(service, client.default_namespace())
    }

    async fn record(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        // Differences are computed in JSON. The controllers send JSON once a response has carried the `WritesWithheld` extension.
        if ContentType::of(&body) == ContentType::Protobuf {
            return rejection(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType");
        }
        let body = serde_json::from_slice(&body).unwrap_or_default();
        let write = Withheld { method: parts.method, path: parts.uri.path().to_owned(), body };
        if WRITES.try_with(|_| ()).is_ok() {
            WRITES.with(|writes| writes.borrow_mut().push(write));
        } else if !write.path.ends_with("/events") {
            // A write from outside a reconcile is recorded as a separate plan.
            self.replace(&format!("{} {}", write.method, write.path), vec![write], Instant::now());
        }
        // After this status, a reconciler knows that nothing was stored and that its cache is still valid.
        rejection(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests")
    }
}

fn rejection(code: StatusCode, reason: &str) -> Result<Response<Body>, BoxError> {
    let status = serde_json::json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": reason, "code": code.as_u16(),
        "message": WITHHELD,
    });
    let response = Response::builder().status(code).header(header::CONTENT_TYPE, "application/json");
    Ok(response.body(Body::from(status.to_string().into_bytes()))?)
}
