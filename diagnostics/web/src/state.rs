//! The configuration, and the state that all requests share.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::HeaderMap;
use kube::Client;
use parking_lot::Mutex;
use service_allocators::NodePortRange;
use tokio_util::sync::CancellationToken;

use crate::access::{Sessions, request};
use crate::hooks::{Authorizer, Explainer};
use crate::{
    live::Live, reconciles::Reconciles, rejection::Rejection, shared_report::SharedReport, view::SliceLimits,
};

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

pub(crate) struct Shared {
    pub(crate) settings: Settings,
    /// The UI's settings for the browser, as members of a JSON object.
    pub(crate) settings_json: String,
    pub(crate) client: Client,
    pub(crate) authorizer: Arc<dyn Authorizer>,
    pub(crate) explainer: Arc<dyn Explainer>,
    pub(crate) reconciles: Reconciles,
    pub(crate) sessions: Mutex<Sessions>,
    pub(crate) live: Arc<Live>,
    pub(crate) findings: SharedReport,
}

impl Shared {
    pub(crate) fn link(&self, url: &str, token: &str) -> String {
        let key = self.sessions.lock().create_link(token, Instant::now());
        format!("{url}/page/#key={key}")
    }

    /// Returns a request's bearer token, or else the token of its session.
    pub(crate) fn token(&self, headers: &HeaderMap) -> Option<Arc<str>> {
        let of_session = || self.sessions.lock().token(request::session(headers)?, Instant::now());
        request::bearer(headers).map(Arc::from).or_else(of_session)
    }

    pub(crate) async fn authorize(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        self.authorizer.authorize(self.token(headers).as_deref()).await
    }
}
