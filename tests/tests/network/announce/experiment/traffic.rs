//! The clients and servers of the test's connections. They use threads, which cost less CPU than async tasks in a debug build.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tokio::sync::oneshot;

use crate::node::in_namespace;

pub(super) const POD_PORT: u16 = 8080;
/// A request is one byte. If its value is `n`, the response has `n * UNIT` bytes.
const UNIT: usize = 100;
const KEEPALIVE: u8 = 0;
const SMALL: u8 = 1;
/// The request for a response that fills several full-size packets.
const LARGE: u8 = 100;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(1);

/// The first line from the server: the addresses of the connection as the pod sees them.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) pod: IpAddr,
    pub(super) source: SocketAddr,
}

/// A pod's server. Dropping it closes its connections.
pub(super) struct Listener(TcpListener);

impl Listener {
    pub(super) fn start(host: &str, address: IpAddr) -> Self {
        let listener =
            in_namespace(host, move || TcpListener::bind((address, POD_PORT)).unwrap()).join().unwrap();
        let handle = Self(listener.try_clone().unwrap());
        thread::spawn(move || {
            let mut streams = Vec::new();
            while let Ok((stream, source)) = listener.accept() {
                let stream = Arc::new(stream);
                streams.push(Arc::downgrade(&stream));
                thread::spawn(move || respond(&stream, Greeting { pod: address, source }));
            }
            for stream in streams.iter().filter_map(Weak::upgrade) {
                let _ = stream.shutdown(Shutdown::Both);
            }
        });
        handle
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

fn respond(mut stream: &TcpStream, greeting: Greeting) -> io::Result<()> {
    stream.write_all(format!("{}\n", serde_json::to_string(&greeting)?).as_bytes())?;
    loop {
        let mut request = [0];
        stream.read_exact(&mut request)?;
        stream.write_all(&vec![0; usize::from(request[0]) * UNIT])?;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Works,
    /// The client got a reset or the end of the stream.
    Reset,
    Hangs,
    /// The connection had to be reset, but hangs, because the kernel masqueraded it again with the port of another connection. The pod
    /// still has that other connection, so it sends no reset. This happens after a conntrack flush with any proxy and load balancer.
    PortCollides,
}

/// The client's end of a connection.
pub(super) struct Connection {
    pub(super) greeting: Greeting,
    stream: TcpStream,
    checks: mpsc::Sender<oneshot::Sender<()>>,
}

impl Connection {
    /// Opens a connection from `port` of `host`. A busy connection sends small requests continuously, so it also tests the intermediate
    /// states while an address moves.
    pub(super) async fn open(host: &str, port: u16, target: SocketAddr, is_busy: bool) -> Option<Self> {
        let (opened, connection) = oneshot::channel();
        in_namespace(host, move || -> io::Result<()> {
            let any = if target.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
            let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
            socket.bind(&SocketAddr::new(any, port).into())?;
            socket.connect_timeout(&target.into(), TIMEOUT)?;
            let stream = TcpStream::from(socket);
            stream.set_read_timeout(Some(TIMEOUT))?;
            let mut line = String::new();
            BufReader::new(&stream).read_line(&mut line)?;
            let (checks, requested) = mpsc::channel();
            let _ = opened.send(Self {
                greeting: serde_json::from_str(&line)?,
                stream: stream.try_clone()?,
                checks,
            });
            loop {
                match requested.recv_timeout(if is_busy { BUSY_INTERVAL } else { Duration::MAX }) {
                    Ok(done) => {
                        request(&stream, LARGE)?;
                        let _ = done.send(());
                    }
                    Err(RecvTimeoutError::Timeout) => request(&stream, SMALL)?,
                    Err(RecvTimeoutError::Disconnected) => return Ok(()),
                }
            }
        });
        connection.await.ok()
    }

    pub(super) fn client_port(&self) -> u16 {
        self.stream.local_addr().unwrap().port()
    }

    /// Requests a large response.
    pub(super) async fn check(&self, time_limit: Duration) -> Outcome {
        let (done, response) = oneshot::channel();
        // The thread exits when the connection ends, which drops `done`.
        let _ = self.checks.send(done);
        match tokio::time::timeout(time_limit, response).await {
            Ok(Ok(())) => Outcome::Works,
            Ok(Err(_)) => Outcome::Reset,
            Err(_) => Outcome::Hangs,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Sends a request and reads the response. It sends keepalives while it waits, because a TCP reset comes only in reply to a packet.
fn request(mut stream: &TcpStream, size: u8) -> io::Result<()> {
    stream.write_all(&[size])?;
    let mut missing = usize::from(size) * UNIT;
    while missing > 0 {
        match stream.read(&mut vec![0; missing]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(length) => missing -= length,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                stream.write_all(&[KEEPALIVE])?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
