//! The health checks of this node's Service proxy. Without the proxy's rules, the node would attract traffic that it cannot pass to a pod.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use service_controller::readiness::Pending;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::plan::rank::ProxyState;
use crate::plan::timers::ENDPOINT_TIMEOUT;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the start or restart of a proxy may take.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a health check node port is tried.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(50);

/// Reports each change of the proxy's state, and never returns. `starting` keeps the announcer unready. It is dropped when the proxy is
/// healthy or has taken too long to start.
pub(crate) async fn follow(address: SocketAddr, starting: Pending, report: impl Fn(ProxyState)) {
    let mut starting = Some(starting);
    let mut last_healthy = Instant::now();
    let mut has_responded = false;
    let mut reported = None;
    loop {
        let response =
            timeout(TIMEOUT, is_healthy(address)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        has_responded |= response.is_ok();
        let is_overdue = last_healthy.elapsed() >= RESTART_TIMEOUT;
        let state = match response {
            Ok(true) => ProxyState::Healthy,
            _ if has_responded && is_overdue => ProxyState::Failed,
            _ => ProxyState::Unknown,
        };
        if state == ProxyState::Healthy {
            last_healthy = Instant::now();
        }
        let has_started = (state == ProxyState::Healthy || is_overdue) && starting.take().is_some();
        if has_started && state == ProxyState::Unknown {
            tracing::info!(%address, "no proxy responds on this node, so nodes with a healthy proxy are preferred for announcing");
        }
        if reported.replace(state) != Some(state) {
            let error = response
                .err()
                .map_or_else(|| "the health check reports a failure".to_owned(), |error| error.to_string());
            match state {
                ProxyState::Healthy => tracing::info!(%address, "this node's proxy is healthy"),
                ProxyState::Unknown => {
                    tracing::info!(%address, error, "waiting for this node's proxy to become healthy");
                }
                ProxyState::Failed => {
                    tracing::warn!(%address, error, "this node's proxy is unhealthy, so other nodes take over this node's addresses");
                }
            }
            report(state);
        }
        sleep(INTERVAL).await;
    }
}

/// Waits briefly until these health check node ports report a local endpoint. A port that does not respond is skipped.
pub(crate) async fn until_endpoints_are_served(ports: &[SocketAddr]) {
    let wait = async {
        for port in ports {
            while matches!(is_healthy(*port).await, Ok(false)) {
                sleep(ENDPOINT_INTERVAL).await;
            }
        }
    };
    let _ = timeout(Duration::from_millis(ENDPOINT_TIMEOUT), wait).await;
}

async fn is_healthy(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
    let mut status = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut status).await?;
    Ok(status.ends_with(b" 200"))
}
