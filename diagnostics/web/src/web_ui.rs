//! Creates the web UI.

use std::{sync::Arc, time::Duration};

use axum::Router;
use kube::Client;
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_allocators::bands::port_band;

use crate::hooks::{Authorizer, Explainer};
use crate::state::{Settings, Shared};
use crate::{live::Live, reconciles::Reconciles, routes, shared_report::SharedReport};

/// The shortest pause between two checks of all Services. A check lists every pod.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// The web UI.
#[derive(Clone)]
pub struct WebUi {
    pub(crate) shared: Arc<Shared>,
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
        let (sessions, findings, settings_json) =
            (Mutex::default(), SharedReport::new(CHECK_PAUSE), settings_json(&settings));
        let shared = Shared {
            settings,
            settings_json,
            client,
            authorizer,
            explainer,
            reconciles,
            sessions,
            live,
            findings,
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
