//! Servers that reply with the client's address, and clients that keep one connection or UDP flow busy.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use super::until;
use crate::node::in_namespace;

const TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

fn run_on_host<T: Send + 'static>(host: &str, run: impl FnOnce() -> T + Send + 'static) -> T {
    if host == "node" { run() } else { in_namespace(host, run).join().unwrap() }
}

pub(super) fn serve(host: &str, address: &'static str) {
    let (tcp, udp) =
        run_on_host(host, move || (TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap()));
    thread::spawn(move || {
        while let Ok((mut stream, peer)) = tcp.accept() {
            thread::spawn(move || {
                while stream.read_exact(&mut [0]).is_ok() {
                    let _ = stream.write_all(peer.ip().to_string().as_bytes());
                }
            });
        }
    });
    thread::spawn(move || {
        while let Ok((_, peer)) = udp.recv_from(&mut [0]) {
            let _ = udp.send_to(peer.ip().to_string().as_bytes(), peer);
        }
    });
}

fn open(host: &str, protocol: Protocol, to: &str) -> io::Result<File> {
    let to: SocketAddr = to.parse().unwrap();
    run_on_host(host, move || {
        let socket = if protocol == Protocol::Tcp {
            let stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            OwnedFd::from(stream)
        } else {
            // An IPv6 socket can also reach IPv4 addresses. Java uses its sockets in this way.
            let socket = UdpSocket::bind("[::]:0")?;
            socket.connect(to)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            OwnedFd::from(socket)
        };
        Ok(socket.into())
    })
}

fn exchange(mut socket: &File) -> io::Result<String> {
    let mut reply = [0; 64];
    socket.write_all(b"?")?;
    match socket.read(&mut reply)? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        length => Ok(String::from_utf8_lossy(&reply[..length]).into_owned()),
    }
}

/// Makes a new connection, and returns the source address that the server sees.
pub(super) fn request(host: &str, protocol: Protocol, to: &str) -> Result<String, ErrorKind> {
    open(host, protocol, to).and_then(|socket| exchange(&socket)).map_err(|error| error.kind())
}

/// A client that runs until its first error or lost reply, or until it is dropped.
pub(super) struct Flow {
    name: String,
    paused: Arc<AtomicBool>,
    replies: Arc<Mutex<Result<usize, ErrorKind>>>,
}

impl Flow {
    pub(super) fn start(host: &str, protocol: Protocol, to: &str) -> Self {
        let name = format!("{protocol:?} from {host} to {to}");
        let socket = open(host, protocol, to).expect(&name);
        exchange(&socket).expect(&name);
        let replies = Arc::new(Mutex::new(Ok(0)));
        let paused = Arc::new(AtomicBool::new(false));
        let is_paused = Arc::clone(&paused);
        let shared = Arc::downgrade(&replies);
        thread::spawn(move || {
            for count in 1..usize::MAX {
                thread::sleep(INTERVAL);
                let Some(replies) = shared.upgrade() else { break };
                if is_paused.load(Ordering::Relaxed) {
                    continue;
                }
                let result = exchange(&socket).map(|_| count).map_err(|error| error.kind());
                *replies.lock().unwrap() = result;
                if result.is_err() {
                    break;
                }
            }
        });
        Self { name, paused, replies }
    }

    /// Stops the flow from sending until the next call of [`failures`].
    pub(super) fn pause(&self) {
        self.paused.store(true, Ordering::Relaxed);
    }

    fn replies(&self) -> Result<usize, ErrorKind> {
        *self.replies.lock().unwrap()
    }
}

/// Resumes the flows, waits until each has failed or has completed another request, and returns the failures. A flow that hangs fails
/// with `WouldBlock`.
pub(super) async fn failures(flows: &[Flow]) -> Vec<(&str, ErrorKind)> {
    let before: Vec<usize> = flows.iter().map(|flow| flow.replies().unwrap_or(0)).collect();
    for flow in flows {
        flow.paused.store(false, Ordering::Relaxed);
    }
    for (flow, before) in flows.iter().zip(before) {
        until(&flow.name, || !flow.replies().is_ok_and(|count| count < before + 2)).await;
    }
    flows.iter().filter_map(|flow| Some((flow.name.as_str(), flow.replies().err()?))).collect()
}
