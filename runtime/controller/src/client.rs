//! The controllers' client for the API server. It chooses between JSON and protobuf, and sends its requests through `RequestLayer`,
//! which applies the rate limit and the timeout, and lets only the leader write.
//!
//! In shadow mode, the controllers run alongside the cluster's own controllers, and their writes are not sent to the API server.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Extensions, HeaderValue, Method, Request, header};
use kube::client::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use service_api::keys;
use service_client::api::{RequestError, RequestResult, Verb, Write};
use service_client::leadership::Leadership;
use service_client::metrics::RequestMetrics;
use service_client::objects::{EndpointsWire, MetaWire, ObjectKind, SliceWire, partial};
use service_client::protobuf::ContentType;
use service_client::status::{PROTOBUF_METADATA, request_error};

use crate::requests::RequestLayer;

const JSON: HeaderValue = HeaderValue::from_static(ContentType::Json.as_str());
const ACCEPT_METADATA: HeaderValue = HeaderValue::from_static(PROTOBUF_METADATA);
const USER_AGENT: HeaderValue = HeaderValue::from_static(keys::USER_AGENT);

/// The response extension with which shadow mode signals that it withholds all writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WritesWithheld;

/// An API server reached through kube's client.
pub struct KubeApi {
    pub(crate) requests: RequestLayer,
    /// Whether the server has responded in protobuf.
    offers_protobuf: AtomicBool,
    /// Whether the server or a gateway has rejected a protobuf request body. This overrides `offers_protobuf`.
    rejects_protobuf: AtomicBool,
}

impl KubeApi {
    /// A client that sends at most `qps` requests a second, with bursts of `burst`. If `qps` is not positive, there is no limit.
    /// The client sends writes only while `leadership` permits them.
    #[must_use]
    pub fn new(client: kube::Client, qps: f64, burst: u32, leadership: Leadership) -> Self {
        let mut requests = RequestLayer::new(client, qps, burst, leadership);
        requests.client = with_shadow_detection(requests.client, Arc::clone(&requests.shadow));
        Self { requests, offers_protobuf: false.into(), rejects_protobuf: false.into() }
    }

    /// Makes the client record in `metrics` how long its requests wait for the rate limit.
    #[must_use]
    pub(crate) fn counted(mut self, metrics: RequestMetrics) -> Self {
        self.requests.metrics = metrics;
        self
    }

    /// Makes the client use protobuf even for its first write. Call this if the server is already known to respond in protobuf.
    pub(crate) fn expect_protobuf(&self) {
        self.offers_protobuf.store(true, Relaxed);
    }

    /// The underlying client, for watches. It has no rate limit, and does not check that this process is the leader.
    #[must_use]
    pub const fn client(&self) -> &kube::Client {
        &self.requests.client
    }

    /// Returns a client for kube's typed `Api`. It shares the rate limit and the timeout of `self`. It is fenced, which means that it
    /// writes only while this process is the leader.
    #[must_use]
    pub fn fenced_client(&self) -> kube::Client {
        let requests = Arc::new(self.requests.clone());
        let service = tower::service_fn(move |request| {
            let requests = Arc::clone(&requests);
            async move { requests.send(request).await.map(|response| response.map(Body::from)) }
        });
        kube::Client::new(service, self.client().default_namespace())
    }

    /// Whether the process runs in shadow mode.
    #[must_use]
    pub fn writes_are_withheld(&self) -> bool {
        self.requests.shadow.get().is_some()
    }

    /// The preferred encoding of created and updated objects. JSON is always accepted.
    #[must_use]
    pub fn content_type(&self) -> ContentType {
        let usable = self.offers_protobuf.load(Relaxed) && !self.rejects_protobuf.load(Relaxed);
        // Shadow mode needs the writes in JSON to compare them with the stored objects.
        if usable && !self.writes_are_withheld() { ContentType::Protobuf } else { ContentType::Json }
    }

    /// Sends the write that `encode` builds. Returns the stored metadata, including anything that admission added.
    ///
    /// If the server rejects protobuf, this and all later writes are sent as JSON.
    pub async fn store(
        &self,
        encode: impl Fn(ContentType) -> RequestResult<Write>,
    ) -> RequestResult<MetaWire> {
        let write = encode(self.content_type())?;
        match self.write(&write).await {
            Err(error) if is_rejected_protobuf(&write, &error) => {
                self.write(&encode(ContentType::Json)?).await
            }
            response => response,
        }
    }

    /// Sends a write that is already encoded, and returns the stored metadata.
    pub async fn write(&self, write: &Write) -> RequestResult<MetaWire> {
        // Events describe changes that were made, and shadow mode makes none.
        if write.resource == ObjectKind::Events && self.writes_are_withheld() {
            return Ok(MetaWire::default());
        }
        let mut path = write.resource.path_in(write.namespace.as_deref());
        if let Some(name) = &write.name {
            path.extend(["/", name]);
        }
        if write.status {
            path += "/status";
        }
        let encoding = ContentType::of(&write.body).as_str();
        let (method, content_type) = match write.verb {
            Verb::Create => (Method::POST, encoding),
            Verb::Update => (Method::PUT, encoding),
            Verb::Merge => (Method::PATCH, "application/merge-patch+json"),
            Verb::Delete => (Method::DELETE, "application/json"),
        };
        let response =
            self.send(method, path, content_type, write.body.clone()).await.inspect_err(|error| {
                if is_rejected_protobuf(write, error) && !self.rejects_protobuf.swap(true, Relaxed) {
                    tracing::info!("the API server rejects protobuf requests; sending JSON");
                }
            })?;
        // Only the metadata is decoded. The rest of the response repeats the request, and the watch delivers it anyway.
        let metadata = if ContentType::of(&response) == ContentType::Protobuf {
            self.offers_protobuf.store(true, Relaxed);
            service_client::api::metadata_from_protobuf(&response).map_err(invalid_response)?
        } else {
            partial::metadata::<MetaWire>(&response).map_err(invalid_response)?
        };
        let stored = matches!(write.verb, Verb::Create | Verb::Update);
        if stored && (metadata.uid.is_empty() || metadata.resource_version.is_empty()) {
            return Err(RequestError::Unknown("the response does not identify the stored object".to_owned()));
        }
        Ok(metadata)
    }

    /// Reads the JSON at a path.
    pub async fn get(&self, path: String) -> RequestResult<Bytes> {
        self.send(Method::GET, path, "", Bytes::new()).await
    }

    async fn send(
        &self,
        method: Method,
        path: String,
        media_type: &'static str,
        body: Bytes,
    ) -> RequestResult<Bytes> {
        let accept = if method == Method::POST || method == Method::PUT { ACCEPT_METADATA } else { JSON };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::ACCEPT, accept)
            .header(header::USER_AGENT, USER_AGENT);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        }
        let request =
            request.body(Body::from(body)).map_err(|error| RequestError::Unencodable(error.to_string()))?;
        let response = self.requests.send(request).await?;
        if !response.status().is_success() {
            return Err(request_error(response.status(), None, response.body()));
        }
        Ok(response.into_body())
    }

    async fn read<T: DeserializeOwned>(&self, path: String) -> RequestResult<T> {
        serde_json::from_slice(&self.get(path).await?).map_err(invalid_response)
    }

    /// Lists all slices that are labeled with the name of a Service.
    pub async fn slices_of(&self, namespace: &str, service: &str) -> RequestResult<Vec<SliceWire>> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct List {
            items: Vec<SliceWire>,
        }
        let path = ObjectKind::Slices.path_in(Some(namespace));
        let list: List =
            self.read(format!("{path}?labelSelector=kubernetes.io%2Fservice-name%3D{service}")).await?;
        Ok(list.items)
    }

    /// Reads an `Endpoints` object.
    pub async fn endpoints(&self, namespace: &str, name: &str) -> RequestResult<EndpointsWire> {
        self.read(format!("{}/{name}", ObjectKind::Endpoints.path_in(Some(namespace)))).await
    }
}

/// Wraps a client so that it sets `shadow` when a response comes from shadow mode.
fn with_shadow_detection(client: kube::Client, shadow: Arc<OnceLock<Extensions>>) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| {
        let (client, shadow) = (client.clone(), Arc::clone(&shadow));
        async move {
            let response = client.send(request).await?;
            if response.extensions().get::<WritesWithheld>().is_some() {
                shadow.get_or_init(|| response.extensions().clone());
            }
            Ok::<_, kube::Error>(response)
        }
    });
    kube::Client::new(service, namespace)
}

fn is_rejected_protobuf(write: &Write, error: &RequestError) -> bool {
    matches!(error, RequestError::Rejected { code: 415, .. })
        && ContentType::of(&write.body) == ContentType::Protobuf
}

fn invalid_response(error: impl std::fmt::Display) -> RequestError {
    RequestError::Unknown(format!("invalid response: {error}"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use http::StatusCode;
    use parking_lot::Mutex;
    use service_client::leadership::{Moment, NotLeading};
    use service_client::status::request_error_of;
    use tokio::time::Instant;

    use super::*;
    use crate::clock;

    fn update() -> Write {
        Write {
            verb: Verb::Update,
            resource: ObjectKind::Slices,
            namespace: Some("n".into()),
            name: Some("s".into()),
            status: false,
            body: Bytes::from_static(b"{}"),
        }
    }

    #[tokio::test]
    async fn only_a_traced_reconcile_sends_a_traceparent_header() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let service = {
            let seen = Arc::clone(&seen);
            tower::service_fn(move |request: Request<Body>| {
                let parent = request.headers().get("traceparent").map(|v| v.to_str().unwrap().to_owned());
                seen.lock().push(parent);
                let response = br#"{"metadata":{"name":"s","uid":"u","resourceVersion":"7"}}"#;
                async move { Ok::<_, !>(http::Response::new(Body::from(response.to_vec()))) }
            })
        };
        let client = kube::Client::new(service, "default");
        let api = KubeApi::new(client, 0.0, 0, Leadership::without_election());
        let ids = clock::ReconcileIds::default();
        let clock = |traced| clock::ReconcileClock { id: ids.next(), traced, begun: Instant::now() };
        let (sampled, other, write) = (clock(true), clock(false), update());
        sampled.trace(clock::WRITES, api.write(&write)).await.unwrap();
        other.trace(0, api.write(&write)).await.unwrap();
        let parent = |span_index| {
            Some(format!("00-{:032x}-{:016x}-01", sampled.id.number(), sampled.id.span(span_index)))
        };
        assert_eq!(*seen.lock(), [parent(clock::WRITES), None]);
    }

    #[tokio::test]
    async fn a_write_fails_if_the_response_does_not_identify_the_stored_object() {
        let api_returning = |body: &'static str| {
            let service = tower::service_fn(move |_: Request<Body>| async move {
                Ok::<_, !>(http::Response::new(Body::from(body.as_bytes().to_vec())))
            });
            KubeApi::new(kube::Client::new(service, "default"), 0.0, 0, Leadership::without_election())
        };
        let write = |verb| Write { verb, ..update() };
        let stored = r#"{"metadata":{"name":"s","uid":"u","resourceVersion":"7"}}"#;
        for verb in [Verb::Create, Verb::Update] {
            let result = api_returning("{}").write(&write(verb)).await;
            std::assert_matches!(result, Err(RequestError::Unknown(_)));
            assert_eq!(api_returning(stored).write(&write(verb)).await.unwrap().resource_version, "7");
        }
        assert!(
            api_returning(r#"{"kind":"Status","metadata":{}}"#).write(&write(Verb::Delete)).await.is_ok()
        );
    }

    #[tokio::test]
    async fn writes_use_protobuf_after_a_protobuf_response_until_the_server_rejects_it() {
        let mut object = service_client::objects::EndpointsWire::default();
        (object.metadata.uid, object.metadata.resource_version) = ("u".into(), "7".into());
        let body = Bytes::from(service_client::protobuf::encode("v1", "Endpoints", &object));
        let in_protobuf = Write { body: body.clone(), ..update() };
        let service = tower::service_fn(move |request: Request<Body>| {
            let code = if request.headers()[header::CONTENT_TYPE] == "application/json" { 200 } else { 415 };
            std::future::ready(http::Response::builder().status(code).body(Body::from(body.clone())))
        });
        let api = KubeApi::new(kube::Client::new(service, "default"), 0.0, 0, Leadership::without_election());
        assert_eq!(api.content_type(), ContentType::Json);
        api.write(&update()).await.unwrap();
        assert_eq!(api.content_type(), ContentType::Protobuf);
        let encode =
            |encoding| Ok(if encoding == ContentType::Json { update() } else { in_protobuf.clone() });
        api.store(encode).await.expect("the write must be repeated in JSON");
        assert_eq!(api.content_type(), ContentType::Json);
    }

    #[tokio::test]
    async fn writes_use_json_after_a_response_from_shadow_mode() {
        let service = tower::service_fn(|_: Request<Body>| {
            std::future::ready(http::Response::builder().extension(WritesWithheld).body(Body::empty()))
        });
        let api = KubeApi::new(kube::Client::new(service, "default"), 0.0, 0, Leadership::without_election());
        api.expect_protobuf();
        assert_eq!(api.content_type(), ContentType::Protobuf);
        api.get("/".to_owned()).await.unwrap();
        assert_eq!(api.content_type(), ContentType::Json);
    }

    fn counting_client(request_count: &Arc<AtomicUsize>, responds: bool) -> kube::Client {
        let request_count = Arc::clone(request_count);
        let service = tower::service_fn(move |_: Request<Body>| {
            request_count.fetch_add(1, Ordering::Relaxed);
            async move {
                if !responds {
                    std::future::pending::<()>().await;
                }
                let body = Bytes::from_static(br#"{"metadata":{"uid":"u","resourceVersion":"7"}}"#);
                Ok::<_, !>(http::Response::new(Body::from(body)))
            }
        });
        kube::Client::new(service, "default")
    }

    const NOT_LEADING: RequestError = RequestError::NotLeading(NotLeading);

    #[tokio::test(start_paused = true)]
    async fn a_write_that_waited_past_the_end_of_leadership_is_not_sent() {
        let (leadership, sent) = (Leadership::follower(), Arc::new(AtomicUsize::new(0)));
        let api = KubeApi::new(counting_client(&sent, true), 1.0, 1, leadership.clone());
        assert_eq!(api.write(&update()).await.err(), Some(NOT_LEADING), "the process is not the leader yet");
        tokio::time::advance(Duration::from_secs(1)).await;
        leadership.begin(Moment::now(), Duration::from_millis(9_500));
        let update = update();
        let responses = futures::future::join_all((0..20).map(|_| api.write(&update))).await;
        assert_eq!(
            responses.iter().filter(|response| response.is_ok()).count(),
            10,
            "the rate limit allows one write per second"
        );
        assert!(
            responses[10..].iter().all(|response| response.as_ref().err() == Some(&NOT_LEADING)),
            "{responses:?}"
        );
        assert_eq!(sent.load(Ordering::Relaxed), 10);
        assert!(api.endpoints("n", "s").await.is_ok(), "a standby may read");
        leadership.begin(Moment::now(), Duration::from_secs(10));
        assert!(api.write(&update).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_without_a_response_is_abandoned_when_leadership_ends() {
        let (leadership, sent) = (Leadership::follower(), Arc::new(AtomicUsize::new(0)));
        let (api, begun) =
            (KubeApi::new(counting_client(&sent, false), 0.0, 0, leadership.clone()), Instant::now());
        leadership.begin(Moment::now(), Duration::from_secs(10));
        let response = api.write(&update()).await;
        assert_eq!((response.clone().err(), sent.load(Ordering::Relaxed)), (Some(NOT_LEADING), 1));
        assert_eq!(begun.elapsed(), Duration::from_secs(10));
        assert!(response.is_err_and(|error| error.is_uncertain()), "the write may have been stored");
    }

    #[tokio::test(start_paused = true)]
    async fn typed_requests_share_the_rate_limit_and_need_the_lease() {
        let leadership = Leadership::follower();
        let sent = Arc::new(AtomicUsize::new(0));
        let api = KubeApi::new(counting_client(&sent, true), 1.0, 1, leadership.clone());
        let typed = api.fenced_client();
        let patch = || typed.send(Request::patch("/").body(Body::empty()).unwrap());
        assert_eq!(request_error_of(&patch().await.unwrap_err()), NOT_LEADING);
        leadership.begin(Moment::now(), Duration::from_mins(1));
        let begun = Instant::now();
        for _ in 0..3 {
            patch().await.unwrap();
            api.write(&update()).await.unwrap();
        }
        assert_eq!((sent.load(Ordering::Relaxed), begun.elapsed().as_secs()), (6, 6));
    }

    #[test]
    fn error_responses_are_classified_and_retry_after_is_capped() {
        let body = br#"{"message":"too many","details":{"retryAfterSeconds":3}}"#;
        let rejection = request_error(StatusCode::TOO_MANY_REQUESTS, None, body);
        assert_eq!(
            rejection,
            RequestError::Busy {
                is_throttled: true,
                message: "too many".into(),
                after: Some(Duration::from_secs(3))
            }
        );
        let rejection = request_error(
            StatusCode::TOO_MANY_REQUESTS,
            None,
            b"Too many requests, please try again later.\n",
        );
        assert_eq!(
            rejection.to_string(),
            "server unavailable: Too many requests, please try again later.",
            "a log message has no line break"
        );
        let rejection = request_error(StatusCode::BAD_GATEWAY, None, b"<html>\n<p>\nBad gateway\x1b[31m");
        assert_eq!(
            rejection.to_string(),
            "unexpected response: 502 Bad Gateway: <html> <p> Bad gateway [31m"
        );
        let body = br#"{"reason":"Forbidden","details":{"causes":[{"reason":"NamespaceTerminating"}]}}"#;
        assert_eq!(request_error(StatusCode::FORBIDDEN, None, body), RequestError::NamespaceTerminating);
        let never = Some(Duration::from_secs(u64::MAX));
        let body = br#"{"details":{"retryAfterSeconds":18446744073709551615}}"#;
        for rejection in [
            request_error(StatusCode::TOO_MANY_REQUESTS, never, b""),
            request_error(StatusCode::SERVICE_UNAVAILABLE, None, body),
        ] {
            assert!(
                service_client::backoff::Backoff::default().after(&rejection) < Duration::from_mins(7),
                "{rejection:?}"
            );
        }
        std::assert_matches!(
            request_error(StatusCode::BAD_GATEWAY, None, b"<html>"),
            RequestError::Unknown(_)
        );
    }
}
