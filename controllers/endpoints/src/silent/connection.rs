//! Checks whether a kubelet's port answers. No data is sent.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use service_controllers_runtime::sockets::ConnectError;
use socket2::SockRef;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::silence::Answer;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns an error if this process cannot send the check.
pub(super) async fn check(kubelet: SocketAddr) -> io::Result<Answer> {
    let socket = if kubelet.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A kubelet logs a TLS error for every connection that it accepts without data. If the handshake's last ACK is delayed and a reset
    // overtakes it, the kubelet never sees the connection.
    #[cfg(target_os = "linux")]
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    match timeout(TIMEOUT, socket.connect(kubelet)).await {
        Ok(Ok(_)) => Ok(Answer::Accepted),
        Ok(Err(error)) => match ConnectError::from(&error) {
            ConnectError::Refused => Ok(Answer::Refused),
            ConnectError::Timeout | ConnectError::Unreachable => Ok(Answer::None),
            _ => Err(error),
        },
        Err(_) => Ok(Answer::None),
    }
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
        assert_eq!(check(address).await.unwrap(), Answer::Accepted);
        unseen += usize::from(listener.accept().is_err());
    }
    assert!(unseen > 0);
}
