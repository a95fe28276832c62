//! An HTTP server that can release its port and bind it again.

use std::{io, net::SocketAddr, time::Duration};

use axum::Router;
use tokio::{net::TcpListener, runtime::Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::listen::{dual_stack, serve};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}; stop the program that uses the port, or change --{flag}")]
pub struct BindError {
    address: SocketAddr,
    flag: &'static str,
    source: io::Error,
}

#[derive(Debug)]
pub(crate) struct Server {
    /// `None` if the server is disabled.
    pub(crate) address: Option<SocketAddr>,
    flag: &'static str,
    router: Router,
    runtime: Handle,
    running: Option<DropGuard>,
}

impl Server {
    pub(crate) const fn new(
        address: Option<SocketAddr>,
        flag: &'static str,
        router: Router,
        runtime: Handle,
    ) -> Self {
        Self { address, flag, router, runtime, running: None }
    }

    /// Binds the port and starts serving, or returns the bind error. Does nothing if the server is already running.
    pub(crate) fn try_start(&mut self) -> Result<(), BindError> {
        let Some(address) = self.address.filter(|_| self.running.is_none()) else { return Ok(()) };
        let listener = {
            let _runtime = self.runtime.enter();
            Self::listen(address, self.flag)?
        };
        self.serve(std::future::ready(listener));
        Ok(())
    }

    /// Binds the port and starts serving. If the bind fails, this logs the cause once and keeps trying in the background.
    pub(crate) fn start(&mut self) {
        let Err(error) = self.try_start() else { return };
        tracing::warn!(%error, "failed to bind a port; retrying");
        self.serve(async move {
            loop {
                tokio::time::sleep(RETRY_INTERVAL).await;
                if let Ok(listener) = dual_stack(error.address) {
                    tracing::info!(address = %error.address, "bound the port");
                    break listener;
                }
            }
        });
    }

    /// Closes the port and its idle connections.
    pub(crate) fn stop(&mut self) {
        self.running = None;
    }

    pub(crate) fn listen(address: SocketAddr, flag: &'static str) -> Result<TcpListener, BindError> {
        dual_stack(address).map_err(|source| BindError { address, flag, source })
    }

    fn serve(&mut self, listener: impl Future<Output = TcpListener> + Send + 'static) {
        let (stop, router) = (CancellationToken::new(), self.router.clone());
        self.running = Some(stop.clone().drop_guard());
        self.runtime
            .spawn(stop.run_until_cancelled_owned(async move { serve(listener.await, router).await }));
    }
}
