//! Checks whether a kubelet's port answers. No data is sent.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::silence::CheckResult;
use crate::sockets::ConnectError;

/// A check sends one packet. It is repeated before its failure has any effect.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Why a kubelet did not accept a check.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unaccepted {
    #[error("the Node has no usable InternalIP and kubelet port")]
    NoAddress,
    #[error("this process cannot open the connection: {0}")]
    NotSent(#[from] io::Error),
    #[error("the connection was refused, possibly by a firewall or an egress policy")]
    Refused,
    #[error("no answer: {0}")]
    Unreachable(io::Error),
    #[error("the API server did not confirm that the Lease is overdue")]
    Unconfirmed,
}

/// What the result of a check says about the Node.
pub(super) const fn answer(result: &Result<(), Unaccepted>) -> CheckResult {
    match result {
        Ok(()) => CheckResult::Accepted,
        Err(Unaccepted::Refused) => CheckResult::Refused,
        Err(Unaccepted::Unreachable(_)) => CheckResult::None,
        Err(Unaccepted::NoAddress | Unaccepted::NotSent(_) | Unaccepted::Unconfirmed) => {
            CheckResult::Undecided
        }
    }
}

pub(super) async fn check(kubelet: SocketAddr) -> Result<(), Unaccepted> {
    let socket = if kubelet.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A kubelet logs a TLS error for every connection that it accepts without data. If the handshake's last ACK is delayed and a reset
    // overtakes it, the kubelet never sees the connection.
    #[cfg(target_os = "linux")]
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    let connection = timeout(TIMEOUT, socket.connect(kubelet)).await;
    let connection = connection.map_err(|elapsed| Unaccepted::Unreachable(elapsed.into()))?;
    connection.map(drop).map_err(|error| match ConnectError::from(&error) {
        ConnectError::Refused => Unaccepted::Refused,
        ConnectError::Timeout | ConnectError::Unreachable => Unaccepted::Unreachable(error),
        _ => Unaccepted::NotSent(error),
    })
}

#[cfg(all(test, target_os = "linux"))]
#[tokio::test]
async fn a_listener_answers_without_seeing_the_connection() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    // A starved process can be too late with one reset, so that the delayed ACK is sent first.
    let mut unseen = 0;
    for _ in 0..10 {
        check(address).await.unwrap();
        unseen += usize::from(listener.accept().is_err());
    }
    assert!(unseen > 0);
}
