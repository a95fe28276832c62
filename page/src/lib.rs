//! The web UI: maps of cluster IP and node port ranges, Services with their endpoints, and recent reconciles. The *lab* is this project's
//! embedded API server.
//!
//! ```text
//! API server -> follow (watches) -> tables (one row per object) -> live (viewers) -> routes -> browser
//! log lines  -> reconciles (buffer of recent lines) --------------------------------> routes
//! ```
//!
//! `kinds` converts objects to rows, `access` authenticates browsers, and `static/` has the HTML, styles and scripts.
//!
//! This crate owns the routes under `/page/` and their access control. It writes no objects, and it runs its watches only while a browser
//! is viewing the UI.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

mod access;
mod assets;
mod findings;
mod follow;
mod handlers;
mod history;
mod kinds;
mod live;
mod reconciles;
mod redact;
mod rejection;
mod routes;
mod run;
mod tables;
mod view;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::Router;
use futures::future::BoxFuture;
use kube::Client;
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_allocators::{NodePortRange, bands::port_band};
use tokio_util::sync::CancellationToken;

use self::{access::Sessions, live::Live};
pub use self::{reconciles::Reconciles, rejection::Rejection, view::SliceLimits};

/// Authorizes viewers of the web UI.
pub trait Authorizer: Send + Sync + 'static {
    /// Checks that the token's holder may view the UI. Without a token, it checks whether anonymous access is allowed.
    fn authorize<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Result<(), Rejection>>;
}

/// Explains the state of an object.
pub trait Explainer: Send + Sync + 'static {
    /// Explains an object of a kind such as `service`. The namespace is empty for a cluster-scoped object.
    fn explain<'a>(
        &'a self,
        kind: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Value, Rejection>>;

    /// Returns the findings for all Services, as `check -A -o json` prints them.
    fn check(&self) -> BoxFuture<'_, Result<Value, Rejection>>;
}

/// The configuration of the web UI.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the cluster or server, which is shown as the title.
    pub title: String,
    /// The node port range, unless a NodePortRange named `kubernetes` replaces it.
    pub node_ports: NodePortRange,
    /// The maximum sizes of slices.
    pub slice_limits: SliceLimits,
    /// The host names under which the UI may be reached. `localhost` and IP addresses are always accepted.
    pub hosts: Vec<String>,
    /// How long the watches keep running after the last viewer has left.
    pub linger: Duration,
    /// Stops the watches and event streams.
    pub shutdown: CancellationToken,
}

/// The web UI.
#[derive(Clone)]
pub struct WebUi {
    shared: Arc<Shared>,
}

/// The state that all requests share.
struct Shared {
    client: Client,
    authorizer: Arc<dyn Authorizer>,
    explainer: Arc<dyn Explainer>,
    reconciles: Reconciles,
    slice_limits: SliceLimits,
    sessions: Mutex<Sessions>,
    live: Arc<Live>,
    findings: findings::Findings,
    /// The UI's settings for the browser, as members of a JSON object.
    settings_json: String,
    hosts: Vec<String>,
    shutdown: CancellationToken,
}

impl fmt::Debug for WebUi {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WebUi").field("settings", &self.shared.settings_json).finish_non_exhaustive()
    }
}

impl Shared {
    fn link(&self, url: &str, token: &str) -> String {
        let key = self.sessions.lock().create_link(token, Instant::now());
        format!("{url}/page/#key={key}")
    }
}

impl WebUi {
    /// Creates a web UI that reads objects with `client`, authorizes viewers with `authorizer`, and shows the log lines in `reconciles`.
    pub fn new(
        client: Client,
        authorizer: Arc<dyn Authorizer>,
        explainer: Arc<dyn Explainer>,
        reconciles: Reconciles,
        settings: Settings,
    ) -> Self {
        let live = Live::new(client.clone(), settings.linger, settings.shutdown.clone());
        let sessions = Mutex::default();
        let settings_json = settings_json(&settings);
        let Settings { slice_limits, hosts, shutdown, .. } = settings;
        let shared = Shared {
            client,
            authorizer,
            explainer,
            reconciles,
            slice_limits,
            sessions,
            live,
            findings: findings::Findings::default(),
            settings_json,
            hosts,
            shutdown,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns a single-use link that signs a browser in with `token`. The link starts with the server's `url` and does not contain the
    /// token.
    pub fn link(&self, url: &str, token: &str) -> String {
        self.shared.link(url, token)
    }

    /// Returns the router for `/page` and all paths below it.
    pub fn router(&self) -> Router {
        routes::router(Arc::clone(&self.shared))
    }
}

/// Returns the UI's settings for the browser, as members of a JSON object.
fn settings_json(settings: &Settings) -> String {
    let ports = settings.node_ports;
    let ports = json!({"first": ports.first(), "last": ports.last(), "band": port_band(ports.size())});
    let title = Value::from(settings.title.as_str());
    let started = jiff::Timestamp::now().as_millisecond();
    format!("\"title\":{title},\"started\":{started},\"explains\":true,\"nodePorts\":{ports}")
}

#[cfg(test)]
mod tests;
