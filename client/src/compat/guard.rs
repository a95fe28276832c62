//! Methods of [`Guard`] for programs that drive kube's watcher themselves.

use std::sync::Arc;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use kube::client::Body;
use tower::{BoxError, service_fn};

use crate::api::WatchError;
use crate::watch::guard::{Guard, state::Phase};

impl Guard {
    /// Has no effect.
    #[deprecated(note = "every list is consistent")]
    pub fn list_from_cache(&self) {}

    /// Has no effect.
    #[deprecated(note = "every update is delivered")]
    pub fn skip_unchanged_pods(&self) {}

    /// `client` with this guard as a layer. A watch that needs a list gets a 410 event, on which kube's watcher lists.
    #[deprecated(note = "use `watch::stream::follow`")]
    #[must_use]
    pub fn around(self: &Arc<Self>, client: &kube::Client) -> kube::Client {
        let (guard, inner) = (Arc::clone(self), client.clone());
        let service = service_fn(move |request: Request<Body>| {
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
            let response = Arc::clone(&guard).handle(inner.clone(), request);
            async move {
                let message = match response.await {
                    Err(WatchError::Expired(message)) if is_watch => message,
                    Err(WatchError::Back { .. }) => "the server was restored to an earlier state".to_owned(),
                    response => return response,
                };
                let status = serde_json::json!({
                    "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
                    "code": 410, "reason": "Expired", "message": message,
                });
                let line = format!("{{\"type\":\"ERROR\",\"object\":{status}}}\n");
                Ok(Response::new(Full::from(line).map_err(BoxError::from).boxed_unsync()))
            }
        });
        kube::Client::new(service, client.default_namespace())
    }

    /// Quotes JSON objects as strings from now on. Returns whether that is new.
    #[deprecated(note = "use `watch::stream::follow`")]
    #[must_use]
    pub fn hand_over_texts(&self) -> bool {
        self.quote_objects()
    }

    /// Whether the watch was closed after a failure and has not been reopened.
    #[deprecated(note = "no event follows a cut")]
    #[must_use]
    pub fn is_cut(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Interrupted | Phase::Invalid(WatchError::Expired(_)))
    }

    /// Closes the open watch and causes a list, because its version has expired.
    #[deprecated(note = "use `watch::stream::follow`")]
    pub fn expire(&self, message: &str) {
        self.cut();
        self.state.lock().phase = Phase::Invalid(WatchError::Expired(message.to_owned()));
    }

    /// Closes the open watch because it has missed a change, and causes a list.
    #[deprecated(note = "use `request_list`")]
    pub fn relist(&self) {
        let why = "the watch has not delivered a change that a list shows".to_owned();
        self.leave_watch(Phase::Invalid(WatchError::Expired(why)));
    }

    /// The versions before and after a restore that was just detected.
    #[deprecated(note = "use `watch::stream::follow`")]
    #[must_use]
    pub fn take_back(&self) -> Option<(String, String)> {
        let mut state = self.state.lock();
        let Phase::Invalid(WatchError::Back { from, to }) = &state.phase else { return None };
        let versions = (from.clone(), to.clone());
        state.phase = Phase::Listing;
        Some(versions)
    }
}

#[cfg(test)]
#[allow(deprecated, reason = "these are its tests")]
mod tests {
    use futures::StreamExt as _;
    use k8s_openapi::api::core::v1::Pod;
    use kube::runtime::watcher::{Config, Error, Event, watcher};

    use super::*;
    use crate::objects::ObjectKind;

    #[tokio::test]
    async fn a_plain_watcher_lists_again_after_http_410() {
        let server = service_fn(|request: Request<Body>| {
            let (status, body) = if request.uri().query().unwrap().contains("watch=true") {
                (410, r#"{"message":"too old"}"#)
            } else {
                (200, r#"{"metadata":{"resourceVersion":"5"},"items":[]}"#)
            };
            std::future::ready(Response::builder().status(status).body(Body::from(body.as_bytes().to_vec())))
        });
        let client = Guard::new(ObjectKind::Pods, Arc::new(()), None).around(&kube::Client::new(server, "n"));
        let events: Vec<_> =
            watcher(kube::Api::<Pod>::all(client), Config::default()).take(5).collect().await;
        assert!(
            matches!(
                events[..],
                [
                    Ok(Event::Init),
                    Ok(Event::InitDone),
                    Err(Error::WatchError(_)),
                    Ok(Event::Init),
                    Ok(Event::InitDone)
                ]
            ),
            "{events:?}"
        );
    }
}
