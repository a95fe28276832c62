//! Provides the web UI with explanations, in the same JSON that the command prints with `-o json`. The report of `check` also has
//! `nextSteps`, which names the entries of `unknown` that are advice, and not gaps in the input.
//!
//! Explanations are computed on blocking threads, with limited concurrency, so that they do not delay other tasks.

use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use jiff::Timestamp;
use kube::Client;
use serde::Serialize;
use serde_json::Value;
use service_client::objects::ObjectKind;
use service_endpoints::cache::verdict::EndpointOptions;
use service_findings::check::{Scope, check};
use service_findings::explain::{self, Settings, Snapshot, Subject};
use service_findings::input::{Input, WEBHOOK_CONFIGURATIONS};
use service_web::{Explainer, Rejection};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{ExplainError, load, missing_object_error, with_certainty};
use crate::installation::{find_enforcer, find_node_port_range};

/// The maximum number of explanations that are computed concurrently. Further requests wait.
const MAX_CONCURRENT: usize = 2;
/// The overview of the ranges otherwise needs only caches, so it does not wait long for the API server.
const INSTALLATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Explains the objects that a client can read.
pub struct ClusterExplainer {
    client: Client,
    max_endpoints_per_slice: usize,
    options: EndpointOptions,
    permits: Semaphore,
}

impl ClusterExplainer {
    /// Creates an explainer that reads through `client`. The other arguments must match the controllers' settings.
    pub fn new(client: Client, max_endpoints_per_slice: usize, options: EndpointOptions) -> Self {
        Self { client, max_endpoints_per_slice, options, permits: Semaphore::new(MAX_CONCURRENT) }
    }

    async fn respond(&self, subject: Subject) -> Result<Value, Rejection> {
        let settings = Settings {
            max_endpoints_per_slice: self.max_endpoints_per_slice,
            now: Timestamp::now().as_second(),
        };
        let (client, options, handle) = (self.client.clone(), self.options.clone(), Handle::current());
        // The semaphore is never closed, so this cannot fail.
        let _permit = self.permits.acquire().await;
        let explaining = spawn_blocking(move || {
            let input = if subject == Subject::All {
                let mut input = Input::new(Snapshot::of_server(subject), "default");
                handle.block_on(load::whole_cluster(&client, &mut input))?;
                input
            } else {
                handle.block_on(load::from_server(&client, subject))?
            };
            let mut snapshot = input.finish(settings.now);
            snapshot.index.options = options;
            snapshot.omit_pod_messages();
            explanation(&snapshot, &settings)
        });
        match explaining.await {
            Ok(explained) => explained.map_err(|error| error_response(&error)),
            Err(error) => {
                Err(Rejection { status: StatusCode::INTERNAL_SERVER_ERROR, message: error.to_string() })
            }
        }
    }
}

impl Explainer for ClusterExplainer {
    fn explain<'a>(
        &'a self,
        kind: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Value, Rejection>> {
        Box::pin(async move {
            let subject = subject(kind, namespace, name).ok_or_else(|| Rejection {
                status: StatusCode::BAD_REQUEST,
                message: format!("cannot explain {kind} {name:?}"),
            })?;
            self.respond(subject).await
        })
    }

    fn check(&self) -> BoxFuture<'_, Result<Value, Rejection>> {
        Box::pin(self.respond(Subject::All))
    }

    fn load_installation(&self, input: &mut Input) {
        let load = async {
            find_node_port_range(&self.client, input.published_range()).await;
            if input.snapshot().has_reserving_pools() {
                find_enforcer(&self.client, input).await
            } else {
                Ok(())
            }
        };
        let failure = match Handle::current().block_on(async { timeout(INSTALLATION_TIMEOUT, load).await }) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the API server did not respond in time".to_owned(),
        };
        input.mark_related_missing(WEBHOOK_CONFIGURATIONS, failure);
    }
}

/// Parses the subject of a web UI request. Returns `None` if the kind or the name is invalid.
fn subject(kind: &str, namespace: &str, name: &str) -> Option<Subject> {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    match kind {
        "service" => Some(Subject::Service { namespace, name }),
        "pod" => Some(Subject::Pod { namespace, name }),
        "endpointslice" => Some(Subject::Slice { namespace, name }),
        "ip" => name.parse().ok().map(Subject::Address),
        "node-port" => name.parse().ok().filter(|port| *port > 0).map(Subject::NodePort),
        "servicecidr" => Some(Subject::Cidr(name)),
        _ => None,
    }
}

fn explanation(snapshot: &Snapshot, settings: &Settings) -> Result<Value, ExplainError> {
    let subject = snapshot.subject();
    let (value, kind, what) = match subject {
        Subject::Service { namespace, name } => {
            let found = explain::service(snapshot, namespace, name, settings);
            (json(found), ObjectKind::Services, format!("{namespace}/{name}"))
        }
        Subject::Pod { namespace, name } => {
            let found = explain::pod(snapshot, namespace, name, settings);
            (json(found), ObjectKind::Pods, format!("{namespace}/{name}"))
        }
        Subject::Slice { namespace, name } => {
            let found = explain::slice(snapshot, namespace, name, settings);
            (json(found), ObjectKind::Slices, format!("{namespace}/{name}"))
        }
        Subject::Address(ip) => {
            let found = explain::address(snapshot, *ip);
            (
                Some(with_certainty(&found, found.holding.is_certain(&found.unknown))),
                ObjectKind::Addresses,
                ip.to_string(),
            )
        }
        Subject::NodePort(port) => {
            let found = explain::node_port(snapshot, *port);
            (
                Some(with_certainty(&found, found.holding.is_certain(&found.unknown))),
                ObjectKind::NodePorts,
                port.to_string(),
            )
        }
        Subject::Cidr(name) => {
            (json(explain::cidr(snapshot, name, settings)), ObjectKind::Cidrs, name.clone())
        }
        Subject::All => {
            let report =
                snapshot.knows(ObjectKind::Services).then(|| check(snapshot, &Scope::default(), settings));
            let unknown = report.iter().flat_map(|report| &report.unknown);
            let next_steps: Value = unknown.filter(|one| one.is_next_step()).map(|one| one.kind).collect();
            let mut value = json(report);
            if let Some(value) = &mut value {
                value["nextSteps"] = next_steps;
            }
            (value, ObjectKind::Services, "list".to_owned())
        }
        Subject::Range { .. } | Subject::Selected { .. } => (None, ObjectKind::Services, String::new()),
    };
    value.ok_or_else(|| missing_object_error(snapshot, kind, &what, explain::near_names(snapshot, subject)))
}

fn json(found: Option<impl Serialize>) -> Option<Value> {
    found.and_then(|found| serde_json::to_value(found).ok())
}

fn error_response(error: &ExplainError) -> Rejection {
    let status = match error {
        ExplainError::Subject(_) | ExplainError::AllNamespaces | ExplainError::Dump(_) => {
            StatusCode::BAD_REQUEST
        }
        ExplainError::NotFound { .. } | ExplainError::NoneSelected { .. } => StatusCode::NOT_FOUND,
        ExplainError::Unknown { .. } => StatusCode::FORBIDDEN,
        ExplainError::Fetch(_) | ExplainError::Cluster(_) | ExplainError::Output(_) => {
            StatusCode::BAD_GATEWAY
        }
    };
    Rejection { status, message: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_ui_subjects_are_parsed() {
        let service = Subject::Service { namespace: "demo".to_owned(), name: "hello".to_owned() };
        assert_eq!(subject("service", "demo", "hello"), Some(service));
        assert_eq!(subject("ip", "", "fd00::1"), Some(Subject::Address("fd00::1".parse().unwrap())));
        assert_eq!(subject("node-port", "", "30080"), Some(Subject::NodePort(30080)));
        for (kind, name) in [("node-port", "0"), ("ip", "10.96"), ("secret", "x")] {
            assert_eq!(subject(kind, "", name), None);
        }
    }

    #[test]
    fn a_missing_object_returns_404_with_similar_names() {
        let near = vec!["demo/hello".to_owned()];
        let response = error_response(&ExplainError::NotFound { what: "Service demo/helo".to_owned(), near });
        assert_eq!(response.status, StatusCode::NOT_FOUND);
        assert_eq!(response.message, "Service demo/helo not found; did you mean demo/hello?");
    }
}
