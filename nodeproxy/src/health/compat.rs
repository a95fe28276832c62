//! Released items that the proxy no longer uses.

#![allow(deprecated, reason = "this module defines them")]

use std::{net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::{BindError, Health, Routes, Server, listen::serve};
use crate::config::Backend;

/// Servers that have not started yet.
#[deprecated(since = "0.2.0", note = "`agent::run` binds and serves the ports")]
#[derive(Debug)]
pub struct Servers([Option<TcpListener>; 2]);

/// Binds both ports, or fails.
#[deprecated(since = "0.2.0", note = "`agent::run` binds and serves the ports")]
#[allow(clippy::unused_async, reason = "needs a runtime")]
pub async fn bind(health: Option<SocketAddr>, metrics: Option<SocketAddr>) -> Result<Servers, BindError> {
    let listen = |address: Option<_>, flag| address.map(|address| Server::listen(address, flag)).transpose();
    Ok(Servers([listen(health, "healthz-bind-address")?, listen(metrics, "metrics-bind-address")?]))
}

impl Servers {
    /// Serves until the token is cancelled.
    pub async fn serve(self, health: Health, metrics: Arc<Mutex<Registry>>, shutdown: CancellationToken) {
        let routes = Routes::new(health, metrics, Backend::default(), None);
        let ports = self.0.into_iter().zip([routes.health, routes.metrics]);
        let servers = ports.filter_map(|(listener, router)| Some(serve(listener?, router)));
        shutdown.run_until_cancelled(futures::future::join_all(servers)).await;
    }
}
