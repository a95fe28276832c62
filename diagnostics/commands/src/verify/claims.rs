//! Detects that the admission webhook cannot write its claims. A claim is an entry in a Lease. It reserves an address or port for one
//! replica of the webhook.
//!
//! Without claims, two replicas may choose the same address or port, but too rarely for a step of `verify` to observe it. However, the
//! webhook sends a warning to the client whenever a claim cannot be written. This module looks for that warning.

use std::sync::Arc;

use http::{Request, Response, header::WARNING};
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use service_allocation::webhook::CLAIM_NOT_WRITTEN;
use tower::service_fn;

use super::outcome::{Outcome, Stop};

/// The webhook's latest warning about a claim that it did not write.
#[derive(Clone, Default)]
pub(super) struct ClaimWarning(Arc<Mutex<Option<String>>>);

impl ClaimWarning {
    /// Wraps a client so that its responses are searched for the warning. The wrapper is needed because kube's methods do not return
    /// headers.
    pub(super) fn observe(&self, client: &Client) -> Client {
        let (inner, warning) = (client.clone(), self.clone());
        let service = service_fn(move |request: Request<Body>| {
            let (inner, warning) = (inner.clone(), warning.clone());
            async move { inner.send(request).await.inspect(|response| warning.record(response)) }
        });
        Client::new(service, client.default_namespace())
    }

    fn record(&self, response: &Response<Body>) {
        for header in response.headers().get_all(WARNING) {
            // The header has the form `299 - "TEXT"`.
            let header = String::from_utf8_lossy(header.as_bytes());
            if let Some(start) = header.find(CLAIM_NOT_WRITTEN) {
                let text = header[start..].trim_end_matches('"').replace("\\\"", "\"");
                *self.0.lock() = Some(text);
            }
        }
    }

    /// Fails if a response had the warning since the last call.
    pub(super) fn check(&self) -> Outcome<()> {
        match self.0.lock().take() {
            None => Ok(()),
            Some(warning) => Err(Stop::fail(
                "the webhook to reserve each address and port in its Lease",
                format!("this warning: {warning}"),
            )),
        }
    }
}
