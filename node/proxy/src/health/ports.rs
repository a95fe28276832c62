//! The health check node ports of Services, on which a load balancer checks whether a node has endpoints.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use service_api::address::Family;
use tokio::{runtime::Handle, task::JoinHandle};

use super::{
    listen::{dual_stack, serve, single_stack},
    state::Health,
};
use crate::endpoint::ServiceKey;

const WEIGHT_HEADER: &str = "x-load-balancing-endpoint-weight";

/// The desired health check node port of a Service, with its number of local endpoints in each family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredPort {
    /// The port.
    pub port: u16,
    /// The number of ready endpoints on this node, for each IP family of the Service.
    pub endpoints: BTreeMap<Family, usize>,
}

/// The server on one address.
#[derive(Debug)]
struct Listener {
    /// The number of local endpoints that the server reports.
    count: Arc<AtomicUsize>,
    task: JoinHandle<()>,
    /// Whether an unspecified address stands for both IP families.
    is_dual_stack: bool,
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Keep-alive connections outlive the listener, and must not report endpoints.
        self.count.store(0, Ordering::Relaxed);
        self.task.abort();
    }
}

/// The health check node ports that this proxy serves.
#[derive(Debug)]
pub(crate) struct HealthPorts {
    health: Health,
    open: HashMap<ServiceKey, BTreeMap<SocketAddr, Listener>>,
    failed: BTreeMap<ServiceKey, DesiredPort>,
    /// The runtime on which the servers run.
    runtime: Handle,
}

#[derive(Clone)]
struct PortState {
    service: ServiceKey,
    count: Arc<AtomicUsize>,
    health: Health,
}

impl HealthPorts {
    /// Creates a set with no open ports. Its servers run on `runtime`.
    pub(crate) fn new(health: Health, runtime: Handle) -> Self {
        Self { health, open: HashMap::new(), failed: BTreeMap::new(), runtime }
    }

    /// The Services that have an open port.
    pub(crate) fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.open.keys()
    }

    /// The number of endpoints that a Service's port reports for a family.
    pub(crate) fn reported_count(&self, service: &ServiceKey, family: Family) -> usize {
        let mut listeners = self.open.get(service).into_iter().flatten();
        let listener = listeners.find(|(address, _)| Family::of(address.ip()) == family);
        listener.map_or(0, |(_, listener)| listener.count.load(Ordering::Relaxed))
    }

    /// Closes all ports, without waiting for their tasks.
    pub(crate) fn close_all(&mut self) {
        self.open.clear();
        self.forget_failures();
    }

    pub(crate) fn forget_failures(&mut self) {
        self.failed.clear();
    }

    /// Whether no port is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Opens, changes or closes the port of a Service.
    ///
    /// `addresses` returns the node's addresses of a family that accept node port traffic, or `None` if all addresses accept it. An error
    /// contains the address that cannot be bound, and [`Self::failed_ports`] then lists the port for a retry.
    pub(crate) async fn set(
        &mut self,
        service: &ServiceKey,
        desired: Option<DesiredPort>,
        addresses: impl Fn(Family) -> Option<Vec<IpAddr>>,
    ) -> Result<(), (SocketAddr, io::Error)> {
        self.failed.remove(service);
        let listen_addresses =
            desired.as_ref().map_or_default(|desired| listen_addresses(desired, addresses));
        // As in kube-proxy 1.34, a port that is open on all addresses responds in both families, even for a single-stack Service.
        let is_single_stack = desired.as_ref().is_some_and(|desired| desired.endpoints.len() == 1);
        let is_dual_stack = |address: SocketAddr| is_single_stack && address.ip().is_unspecified();
        let mut open = BTreeMap::new();
        for (address, mut listener) in self.open.remove(service).unwrap_or_default() {
            if listen_addresses.iter().any(|(_, listen_address)| *listen_address == address)
                && listener.is_dual_stack == is_dual_stack(address)
            {
                open.insert(address, listener);
            } else {
                // The socket is closed only when its task has finished.
                listener.task.abort();
                let _ = (&mut listener.task).await;
            }
        }
        let Some(desired) = desired else { return Ok(()) };
        let mut result = Ok(());
        for (family, address) in listen_addresses {
            let count = desired.endpoints.get(&family).copied().unwrap_or(0);
            if let Some(listener) = open.get(&address) {
                listener.count.store(count, Ordering::Relaxed);
                continue;
            }
            match self.listen(service, address, is_dual_stack(address), count) {
                Ok(listener) => drop(open.insert(address, listener)),
                Err(error) => result = Err((address, error)),
            }
        }
        if !open.is_empty() {
            self.open.insert(service.clone(), open);
        }
        if result.is_err() {
            self.failed.insert(service.clone(), desired);
        }
        result
    }

    pub(crate) fn failures(&self) -> usize {
        self.failed.len()
    }

    pub(crate) fn has_failed(&self, service: &ServiceKey) -> bool {
        self.failed.contains_key(service)
    }

    /// Returns the ports that could not be bound, so that the caller can set them again.
    pub(crate) fn failed_ports(&self) -> Vec<(ServiceKey, DesiredPort)> {
        self.failed.iter().map(|(key, desired)| (key.clone(), desired.clone())).collect()
    }

    fn listen(
        &self,
        service: &ServiceKey,
        address: SocketAddr,
        is_dual_stack: bool,
        count: usize,
    ) -> io::Result<Listener> {
        let _runtime = self.runtime.enter();
        let socket = if is_dual_stack { dual_stack(address) } else { single_stack(address) }?;
        let count = Arc::new(AtomicUsize::new(count));
        let state =
            PortState { service: service.clone(), count: Arc::clone(&count), health: self.health.clone() };
        // Load balancers use different paths, so every path gets the same response.
        let router = Router::new().fallback(respond).with_state(state);
        let task = tokio::spawn(serve(socket, router));
        Ok(Listener { count, task, is_dual_stack })
    }
}

fn listen_addresses(
    desired: &DesiredPort,
    addresses: impl Fn(Family) -> Option<Vec<IpAddr>>,
) -> Vec<(Family, SocketAddr)> {
    let mut listen_addresses = Vec::new();
    for family in desired.endpoints.keys() {
        let all = || {
            vec![match family {
                Family::V4 => IpAddr::from(Ipv4Addr::UNSPECIFIED),
                Family::V6 => IpAddr::from(Ipv6Addr::UNSPECIFIED),
            }]
        };
        let ips = addresses(*family).unwrap_or_else(all);
        listen_addresses.extend(ips.into_iter().map(|ip| (*family, SocketAddr::new(ip, desired.port))));
    }
    listen_addresses
}

async fn respond(State(state): State<PortState>) -> Response {
    let count = state.count.load(Ordering::Relaxed);
    let healthy = state.health.is_healthy(Instant::now());
    let status = if count > 0 && healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = [
        // A connection that is kept alive would outlive the listener, so its requests would not reach the next proxy that binds the port.
        (header::CONNECTION.as_str(), "close".to_owned()),
        (header::CONTENT_TYPE.as_str(), "application/json".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS.as_str(), "nosniff".to_owned()),
        (WEIGHT_HEADER, count.to_string()),
    ];
    (status, headers, body(&state.service, count, healthy)).into_response()
}

/// Formats the response body as kube-proxy does. Service names need no escaping.
fn body(service: &ServiceKey, count: usize, healthy: bool) -> String {
    format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{}\",\n\t\t\"name\": \"{}\"\n\t}},\n\t\"localEndpoints\": {count},\n\t\"serviceProxyHealthy\": {healthy}\n}}",
        service.namespace(),
        service.name()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpSocket},
    };

    use super::*;

    async fn get(port: u16) -> String {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.write_all(b"GET /any HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
        // Some clients, such as netcat, close their side before the response arrives.
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    /// Reserves a port. A listener can still bind the port, but the kernel gives it to no other test while the returned socket is open.
    fn reserved_port() -> (TcpSocket, u16) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = socket.local_addr().unwrap().port();
        (socket, port)
    }

    #[tokio::test]
    async fn an_unavailable_address_does_not_close_the_others() {
        let mut ports = HealthPorts::new(Health::new(Duration::from_mins(1)), Handle::current());
        let (key, (_socket, port)) = (ServiceKey::new("demo", "web"), reserved_port());
        let addresses = |family| {
            Some(vec![if family == Family::V4 { "127.0.0.1" } else { "2001:db8::1" }.parse().unwrap()])
        };
        for families in [&[Family::V4, Family::V6][..], &[Family::V4], &[Family::V4, Family::V6]] {
            let desired =
                DesiredPort { port, endpoints: families.iter().map(|family| (*family, 1)).collect() };
            let result = ports.set(&key, Some(desired), addresses).await;
            assert_eq!(result.is_ok(), families.len() == 1);
            assert!(get(port).await.starts_with("HTTP/1.1 200"));
        }
    }

    #[tokio::test]
    async fn a_port_responds_with_the_number_of_endpoints() {
        let mut ports = HealthPorts::new(Health::new(Duration::from_mins(1)), Handle::current());
        let (key, (_socket, port)) = (ServiceKey::new("demo", "hello-lb"), reserved_port());
        let local =
            |family| Some(if family == Family::V4 { vec![Ipv4Addr::LOCALHOST.into()] } else { vec![] });
        let desired = |count| Some(DesiredPort { port, endpoints: [(Family::V4, count)].into() });
        ports.set(&key, desired(2), local).await.unwrap();
        let response = get(port).await;
        assert!(
            response.starts_with("HTTP/1.1 200 OK") && response.contains("content-length: 116"),
            "{response}"
        );
        assert!(response.contains("x-load-balancing-endpoint-weight: 2"), "{response}");
        ports.set(&key, desired(0), local).await.unwrap();
        assert!(get(port).await.starts_with("HTTP/1.1 503"));
        ports.set(&key, None, local).await.unwrap();
        assert!(ports.is_empty());
    }

    #[tokio::test]
    async fn a_port_in_use_is_reported_and_retried() {
        let (_socket, port) = reserved_port();
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        let mut ports = HealthPorts::new(Health::new(Duration::from_mins(1)), Handle::current());
        let key = ServiceKey::new("demo", "web");
        let local = |_| Some(vec![Ipv4Addr::LOCALHOST.into()]);
        let desired = DesiredPort { port, endpoints: [(Family::V4, 1)].into() };
        let (address, _) = ports.set(&key, Some(desired), local).await.unwrap_err();
        assert_eq!(address.port(), port);
        // Closing the listener would not free the port if another test has forked a process that inherited the listener.
        rustix::net::shutdown(&taken, rustix::net::Shutdown::Read).unwrap();
        let (key, desired) = ports.failed_ports().remove(0);
        ports.set(&key, Some(desired), local).await.unwrap();
        assert!(ports.failed_ports().is_empty() && ports.services().count() == 1);
    }
}
