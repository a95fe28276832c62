//! Waits for this node's proxy. Without its rules, the node would attract traffic that it cannot deliver.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const RETRY: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns once `/healthz` succeeds. Later failures do not matter, because the rules outlast the proxy.
pub(crate) async fn until_healthy(address: SocketAddr) {
    let mut has_logged = false;
    while let Err(error) = timeout(TIMEOUT, check(address)).await.unwrap_or_else(|late| Err(late.into())) {
        if !std::mem::replace(&mut has_logged, true) {
            tracing::info!(%address, %error, "waiting for this node's proxy to become healthy");
        }
        sleep(RETRY).await;
    }
}

async fn check(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
    let mut status = [0; "HTTP/1.0 200".len()];
    stream.read_exact(&mut status).await?;
    status.ends_with(b" 200").then_some(()).ok_or_else(|| io::Error::other(status.escape_ascii().to_string()))
}
