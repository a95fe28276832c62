//! One-off reads from an API server. Lists are paged, and no response is held in memory as a whole.

use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Limited};
use kube::Client;
use kube::client::Body;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use service_client::objects::ObjectKind;
use tower::BoxError;

use super::collect::{Collector, Item};
use super::error::{DumpError, Problem};
use super::json::{JsonSplitter, Step};
use super::piece::Converter;
use service_client::error::{single_line, with_causes};

/// Objects per request, as in kubectl.
const PAGE_SIZE: usize = 500;
/// The maximum number of bytes that are read from an error response.
const MAX_STATUS_BYTES: usize = 1 << 20;

/// What to read.
#[derive(Debug, Clone)]
pub struct Query {
    path: String,
    parameters: Vec<String>,
    extent: Extent,
    metadata_only: bool,
    /// The kind of the objects, if the query was built from one. A metadata-only response does not state it.
    kind: Option<ObjectKind>,
    /// The query to send instead if this one is forbidden.
    if_forbidden: Option<Box<Query>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    One,
    First(usize),
    All,
}

impl Query {
    /// All objects of a collection such as `/api/v1/pods`.
    pub fn list(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            parameters: Vec::new(),
            extent: Extent::All,
            metadata_only: false,
            kind: None,
            if_forbidden: None,
        }
    }

    /// All objects of a kind, in one namespace or in all.
    pub fn of(kind: ObjectKind, namespace: Option<&str>) -> Self {
        Self { kind: Some(kind), ..Self::list(kind.path_in(namespace)) }
    }

    /// One object of a kind. If that request is forbidden, the kind is listed with the name as a selector. The web UI needs this, because
    /// it uses the controllers' role, which allows `list` but not `get`.
    pub(crate) fn named(kind: ObjectKind, namespace: Option<&str>, name: &str) -> Self {
        let list = Self::of(kind, namespace).selected("fieldSelector", &format!("metadata.name={name}"));
        Self {
            kind: Some(kind),
            if_forbidden: Some(Box::new(list)),
            ..Self::one(&kind.path_in(namespace), name)
        }
    }

    /// All objects of a type, in all namespaces.
    pub fn all<K: kube::Resource<DynamicType = ()>>() -> Self {
        Self::list(K::url_path(&(), None))
    }

    /// One object of a collection.
    pub fn one(collection: &str, name: &str) -> Self {
        const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b':');
        Self {
            extent: Extent::One,
            ..Self::list(format!("{collection}/{}", utf8_percent_encode(name, ESCAPED)))
        }
    }

    /// The kind that the query was built from.
    pub(crate) fn kind(&self) -> Option<ObjectKind> {
        self.kind
    }

    /// Whether the query names one object.
    pub(crate) fn is_one(&self) -> bool {
        self.extent == Extent::One
    }

    /// Adds a selector. `by` is the name of the query parameter: `labelSelector` or `fieldSelector`.
    #[must_use]
    pub fn selected(mut self, by: &str, selector: &str) -> Self {
        self.parameters.push(parameter(by, selector));
        self
    }

    /// Requests only the metadata of the listed objects.
    #[must_use]
    pub fn metadata(self) -> Self {
        Self { metadata_only: true, ..self }
    }

    /// Stops after `limit` objects.
    #[must_use]
    pub fn first(self, limit: usize) -> Self {
        Self { extent: Extent::First(limit), ..self }
    }

    async fn send(&self, client: &Client, token: Option<&str>) -> Result<Response<Body>, BoxError> {
        let mut parameters = self.parameters.clone();
        match self.extent {
            Extent::One => {}
            Extent::First(limit) => parameters.push(format!("limit={limit}")),
            Extent::All => parameters.push(format!("limit={PAGE_SIZE}")),
        }
        parameters.extend(token.map(|token| parameter("continue", token)));
        let uri = format!("{}?{}", self.path, parameters.join("&"));
        let accept = if self.metadata_only {
            "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
        } else {
            "application/json"
        };
        let request =
            Request::get(uri.trim_end_matches('?')).header(header::ACCEPT, accept).body(Body::empty())?;
        Ok(client.send(request).await?)
    }
}

fn parameter(name: &str, value: &str) -> String {
    format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
}

/// The outcome of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Fetched {
    /// Every requested object was passed to the `sink` callback of [`fetch`].
    Whole,
    /// The server has no such object or kind.
    NotFound,
    /// Access was denied, with the server's message.
    Refused(String),
}

/// A query that failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No complete response arrived.
    #[error("cannot get {path}: {}", with_causes(source.as_ref()))]
    Request {
        /// The request path.
        path: String,
        /// The cause.
        source: BoxError,
    },
    /// The server returned an error.
    #[error("cannot get {path}: {message} (HTTP {code})")]
    Status {
        /// The request path.
        path: String,
        /// The status code.
        code: u16,
        /// The server's message.
        message: String,
    },
    /// The response cannot be read.
    #[error("cannot get {path}: invalid response: {reason}")]
    InvalidResponse {
        /// The request path.
        path: String,
        /// The cause.
        reason: String,
    },
}

/// Passes the objects of a query to `sink`. Timeouts and retries are left to `client`.
pub async fn fetch<S>(client: &Client, query: &Query, sink: &mut S) -> Result<Fetched, FetchError>
where
    S: FnMut(Item<'_>) -> Result<(), serde_json::Error> + ?Sized,
{
    let mut sink = |mut item: Item<'_>| {
        if let Some(kind) = query.kind {
            (item.group, item.kind) = (kind.group(), kind.name());
        }
        sink(item)
    };
    let fetched = fetch_pages(client, query, &mut sink).await?;
    if let (Fetched::Refused(_), Some(list)) = (&fetched, &query.if_forbidden)
        && fetch_pages(client, list, &mut sink).await? == Fetched::Whole
    {
        return Ok(Fetched::Whole);
    }
    Ok(fetched)
}

async fn fetch_pages<S>(client: &Client, query: &Query, sink: &mut S) -> Result<Fetched, FetchError>
where
    S: FnMut(Item<'_>) -> Result<(), serde_json::Error>,
{
    let path = || query.path.clone();
    let (mut token, mut is_resuming_after_compaction) = (None::<String>, false);
    loop {
        let response = query.send(client, token.as_deref()).await;
        let response = response.map_err(|source| FetchError::Request { path: path(), source })?;
        let code = response.status();
        if code.is_success() {
            let next = read_page(response.into_body(), &query.path, sink).await?;
            if next.is_none() || query.extent != Extent::All {
                return Ok(Fetched::Whole);
            }
            if next == token {
                return Err(FetchError::InvalidResponse {
                    path: path(),
                    reason: "the continue token repeats".to_owned(),
                });
            }
            (token, is_resuming_after_compaction) = (next, false);
            continue;
        }
        let status = read_status(response.into_body()).await;
        let message =
            single_line(status["message"].as_str().or(code.canonical_reason()).unwrap_or("unknown error"));
        match (code.as_u16(), status["metadata"]["continue"].as_str()) {
            (404, _) if token.is_none() => return Ok(Fetched::NotFound),
            (401 | 403, _) if token.is_none() => return Ok(Fetched::Refused(message)),
            // If etcd has compacted the list's revision, the server returns a token for the rest of the list at a newer revision. That
            // token is used, because restarting the list would pass objects to the sink twice.
            (410, Some(next)) if !is_resuming_after_compaction => {
                (token, is_resuming_after_compaction) = (Some(next.to_owned()), true);
            }
            (code, _) => return Err(FetchError::Status { path: path(), code, message }),
        }
    }
}

/// The `Status` of an error response; null if it has none.
async fn read_status(body: Body) -> Value {
    let Ok(body) = Limited::new(body, MAX_STATUS_BYTES).collect().await else { return Value::Null };
    serde_json::from_slice(&body.to_bytes()).unwrap_or_default()
}

/// Reads one response and returns its continue token.
async fn read_page<S>(mut body: Body, path: &str, sink: &mut S) -> Result<Option<String>, FetchError>
where
    S: FnMut(Item<'_>) -> Result<(), serde_json::Error> + ?Sized,
{
    let invalid = |reason: String| FetchError::InvalidResponse { path: path.to_owned(), reason };
    let (mut splitter, mut collector, mut step) =
        (JsonSplitter::new(1), Collector::default(), Step::NeedsMore);
    // Reads past the end of the value, so that the connection can be reused.
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| FetchError::Request { path: path.to_owned(), source: error.into() })?;
        let Some(chunk) = frame.data_ref().filter(|_| step == Step::NeedsMore) else { continue };
        let mut pieces = Vec::new();
        step = splitter.push(chunk, &mut pieces);
        for entry in Converter::default().convert(pieces) {
            collector.process(entry, &mut |item| sink(item)).map_err(|error| match error {
                DumpError::Text { reason, .. } => invalid(reason),
                error => invalid(error.to_string()),
            })?;
        }
    }
    if step == Step::NeedsMore {
        return Err(invalid(Problem::Truncated.to_string()));
    }
    if collector.summary.skipped_documents > 0 {
        return Err(invalid(Problem::Missing("kind").to_string()));
    }
    Ok(collector.next_page)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn page(name: &str, next: &str) -> (u16, Value) {
        // The continue token follows the items, as it does in a list of custom resources.
        (
            200,
            json!({"apiVersion": "v1", "items": [{"metadata": {"name": name}}], "kind": "PodList", "metadata": {"continue": next}}),
        )
    }

    async fn list(query: Query, respond: fn(&str) -> (u16, Value)) -> (Result<Fetched, String>, String) {
        let server = tower::service_fn(move |request: Request<Body>| {
            let (code, body) = respond(request.uri().query().unwrap_or_default());
            std::future::ready(
                Response::builder().status(code).body(Body::from(body.to_string().into_bytes())),
            )
        });
        let mut names = String::new();
        let mut sink = |item: Item<'_>| {
            names += serde_json::from_slice::<Value>(item.json)?["metadata"]["name"].as_str().unwrap();
            Ok(())
        };
        let fetched = fetch(&Client::new(server, "default"), &query, &mut sink).await;
        (fetched.map_err(|error| error.to_string()), names)
    }

    #[tokio::test]
    async fn paging_keeps_the_selector_and_continues_after_an_etcd_compaction() {
        let query = Query::list("/pods").selected("labelSelector", "a=b");
        let listed =
            list(query, |query| match query.strip_prefix("labelSelector=a%3Db&limit=500").unwrap() {
                "" => page("a", "x="),
                "&continue=x%3D" => page("b", "old"),
                "&continue=old" => (410, json!({"metadata": {"continue": "new"}})),
                "&continue=new" => page("c", ""),
                other => panic!("{other}"),
            });
        assert_eq!(listed.await, (Ok(Fetched::Whole), "abc".to_owned()));
    }

    #[tokio::test]
    async fn a_limited_list_stops_after_one_page() {
        assert_eq!(
            list(Query::list("/pods").first(1), |_| page("a", "x")).await,
            (Ok(Fetched::Whole), "a".to_owned())
        );
    }

    #[tokio::test]
    async fn a_partial_list_is_an_error() {
        let denied =
            list(
                Query::list("/pods"),
                |query| if query == "limit=500" { page("a", "x") } else { (403, json!({})) },
            );
        assert_eq!(denied.await.0.unwrap_err(), "cannot get /pods: Forbidden (HTTP 403)");
        assert!(
            list(Query::list("/pods"), |_| page("a", "x")).await.0.unwrap_err().contains("token repeats")
        );
        assert!(
            list(Query::list("/pods"), |_| (200, json!({"ok": true})))
                .await
                .0
                .unwrap_err()
                .contains("no kind")
        );
    }
}
