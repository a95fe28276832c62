//! Fetches objects from an API server for commands such as `check` and `explain`.

use kube::Client;
use service_client::source::{self, Query, Sink};
pub(crate) use service_client::source::{FetchError, Fetched};
use service_controllers_diagnostics::explain::Kind;

/// A [`Query`] and the kind of object that it requests. The kind is stored because a metadata-only response does not include it.
#[derive(Debug, Clone)]
pub(crate) struct ObjectRequest {
    pub(crate) kind: Kind,
    query: Query,
    /// The query to try if the request for a single object is forbidden: a list that is filtered by the object's name. The web UI needs
    /// this, because it uses the controllers' role, which allows `list` but not `get`.
    if_forbidden: Option<Query>,
}

impl ObjectRequest {
    /// All objects of a kind, in one namespace or in all.
    pub(crate) fn all(kind: Kind, namespace: Option<&str>) -> Self {
        Self { kind, query: Query::list(kind.path(namespace)), if_forbidden: None }
    }

    pub(crate) fn one(kind: Kind, namespace: Option<&str>, name: &str) -> Self {
        let by_name =
            Query::list(kind.path(namespace)).selected("fieldSelector", &format!("metadata.name={name}"));
        Self { kind, query: Query::one(&kind.path(namespace), name), if_forbidden: Some(by_name) }
    }

    pub(crate) fn is_one(&self) -> bool {
        self.query.is_one()
    }

    /// Adds a `labelSelector` or `fieldSelector`.
    pub(crate) fn selected(self, by: &str, selector: &str) -> Self {
        Self { query: self.query.selected(by, selector), ..self }
    }

    /// Requests only the objects' metadata.
    pub(crate) fn metadata(self) -> Self {
        Self { query: self.query.metadata(), ..self }
    }

    /// Requests only the metadata of at most `limit` objects.
    pub(crate) fn names(self, limit: usize) -> Self {
        Self { query: self.query.metadata().first(limit), ..self }
    }
}

/// Sends a request, and passes each object of the response to `sink`.
pub(crate) async fn fetch(
    client: &Client,
    request: &ObjectRequest,
    sink: &mut Sink<'_>,
) -> Result<Fetched, FetchError> {
    let fetched = source::fetch(client, &request.query, sink).await?;
    if let (Fetched::Refused(_), Some(list)) = (&fetched, &request.if_forbidden)
        && source::fetch(client, list, sink).await? == Fetched::Whole
    {
        return Ok(Fetched::Whole);
    }
    Ok(fetched)
}
