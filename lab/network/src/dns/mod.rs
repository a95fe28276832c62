//! A small cluster DNS server. It uses the API server's objects to resolve the names of Services and of the pods behind headless Services.
//! Queries for names outside the cluster domain are forwarded to the host's resolver.
//!
//! The server listens on the host's addresses in the node network. Pods reach it through the Service `kube-system/kube-dns`, as in any
//! cluster. The server has no cache: each query reads the current objects.

mod names;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hickory_proto::{
    op::{Message, Metadata, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata},
};
use serde_json::{Value, json};
use service_lab_apiserver::{
    local::{GroupResource, Local, SERVICES},
    registry::error::ApiError,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
    time::timeout,
};

use names::{LookupResult, QueryTarget};
use service_api::keys;

pub(crate) use names::resolv_conf;

const SLICES: GroupResource = ("discovery.k8s.io", "endpointslices");
const PORT: u16 = 53;
const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
/// The index of the DNS Service's cluster IP in the Service range. It is the tenth address, as with kubeadm.
const CLUSTER_IP_INDEX: usize = 9;
/// The TTL of a record, in seconds.
const TTL: u32 = 5;
/// The maximum number of names that one query looks up. It ends a loop of ExternalName Services.
const MAX_LOOKUPS: usize = 10;
/// The timeout for a query to the host's resolver.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a UDP message.
const MAX_DATAGRAM_BYTES: usize = 4096;
/// The read timeout for TCP clients.
const TCP_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the Service and EndpointSlices through which pods reach the DNS server at `addresses`. Returns the cluster IP.
pub(crate) fn publish(
    local: &Local,
    addresses: &[IpAddr],
    ranges: &[ipnet::IpNet],
) -> Result<Option<IpAddr>, ApiError> {
    let cluster_ip = ranges.first().and_then(|range| range.hosts().nth(CLUSTER_IP_INDEX));
    let mut spec = json!({"ports": [
        {"name": "dns", "port": PORT, "protocol": "UDP"}, {"name": "dns-tcp", "port": PORT, "protocol": "TCP"}]});
    if let Some(ip) = cluster_ip {
        spec["clusterIP"] = json!(ip);
    }
    let labels =
        json!({"k8s-app": NAME, "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"});
    let service = json!({"metadata": {"name": NAME, "namespace": NAMESPACE, "labels": labels}, "spec": spec});
    ignore_already_exists(local.create(SERVICES, NAMESPACE, &service))?;
    for ip in addresses {
        let (kind, suffix) = if ip.is_ipv4() { ("IPv4", "v4") } else { ("IPv6", "v6") };
        let labels = json!({keys::SERVICE_NAME: NAME, keys::MANAGED_BY: "lab-network"});
        let slice = json!({"metadata": {"name": format!("{NAME}-{suffix}"), "namespace": NAMESPACE, "labels": labels},
            "addressType": kind, "ports": [{"name": "dns", "port": PORT, "protocol": "UDP"},
            {"name": "dns-tcp", "port": PORT, "protocol": "TCP"}],
            "endpoints": [{"addresses": [ip], "conditions": {"ready": true}}]});
        ignore_already_exists(local.create(SLICES, NAMESPACE, &slice))?;
    }
    let created = local.get(SERVICES, NAMESPACE, NAME);
    Ok(created.and_then(|created| created["spec"]["clusterIP"].as_str()?.parse().ok()))
}

fn ignore_already_exists<T>(result: Result<T, ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.code() == 409 => Ok(()),
        result => result.map(|_| ()),
    }
}

/// Serves DNS on these addresses until the returned set is dropped.
pub(crate) async fn serve(local: &Local, addresses: &[IpAddr]) -> io::Result<JoinSet<()>> {
    let resolver = Arc::new(Resolver { local: local.clone(), upstream: upstream() });
    let mut tasks = JoinSet::new();
    for ip in addresses {
        let socket = UdpSocket::bind((*ip, PORT)).await?;
        let listener = TcpListener::bind((*ip, PORT)).await?;
        tasks.spawn(Arc::clone(&resolver).serve_udp(socket));
        tasks.spawn(Arc::clone(&resolver).serve_tcp(listener));
    }
    Ok(tasks)
}

/// Returns the host's first nameserver.
fn upstream() -> Option<SocketAddr> {
    let text = std::fs::read_to_string("/etc/resolv.conf").ok()?;
    let mut servers =
        text.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.trim().parse().ok());
    servers.next().map(|ip: IpAddr| SocketAddr::new(ip, PORT))
}

struct Resolver {
    local: Local,
    upstream: Option<SocketAddr>,
}

impl Resolver {
    async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let Ok((length, peer)) = socket.recv_from(&mut buffer).await else { continue };
            let (resolver, socket, query_bytes) =
                (Arc::clone(&self), Arc::clone(&socket), buffer[..length].to_vec());
            tokio::spawn(async move {
                if let Some(answer) = resolver.answer(&query_bytes).await {
                    let _ = socket.send_to(&answer, peer).await;
                }
            });
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else { continue };
            let resolver = Arc::clone(&self);
            tokio::spawn(async move {
                let _ = resolver.serve_connection(stream).await;
            });
        }
    }

    /// Serves one TCP connection, on which each message is prefixed with its length.
    async fn serve_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let length = timeout(TCP_READ_TIMEOUT, stream.read_u16()).await??;
            let mut query_bytes = vec![0; length.into()];
            timeout(TCP_READ_TIMEOUT, stream.read_exact(&mut query_bytes)).await??;
            let Some(answer) = self.answer(&query_bytes).await else { return Ok(()) };
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            stream.write_u16(length).await?;
            stream.write_all(&answer).await?;
        }
    }

    /// Returns the response to a message, or `None` if the message is not a valid query.
    async fn answer(&self, query_bytes: &[u8]) -> Option<Vec<u8>> {
        let request = Message::from_vec(query_bytes).ok()?;
        let query = request.queries.first()?;
        let answer = if names::parse_name(&query.name.to_ascii()) == QueryTarget::OutsideCluster {
            self.query_upstream(query_bytes).await
        } else {
            self.resolve(&request, query).await.and_then(|response| response.to_vec().ok())
        };
        answer.or_else(|| response(&request, ResponseCode::ServFail).to_vec().ok())
    }

    /// Resolves a cluster name, and follows ExternalName Services. Returns `None` if they form a loop or have an invalid target.
    async fn resolve(&self, request: &Message, query: &Query) -> Option<Message> {
        let (mut name, kind) = (query.name.clone(), query.query_type);
        let mut response = response(request, ResponseCode::NoError);
        response.metadata.authoritative = true;
        for _ in 0..MAX_LOOKUPS {
            let lookup_result = match names::parse_name(&name.to_ascii()) {
                QueryTarget::OutsideCluster => {
                    response.add_answers(self.resolve_cname(request.metadata.id, name, kind).await);
                    return Some(response);
                }
                QueryTarget::Malformed => LookupResult::NoSuchName,
                QueryTarget::Service { service, namespace, host } => {
                    self.look_up_service(&service, &namespace, host.as_deref())
                }
            };
            match lookup_result {
                LookupResult::NoSuchName => response.metadata.response_code = ResponseCode::NXDomain,
                LookupResult::Addresses(ips) => {
                    for ip in ips.into_iter().filter(|ip| matches_record_type(*ip, kind)) {
                        response.add_answer(Record::from_rdata(name.clone(), TTL, RData::from(ip)));
                    }
                }
                LookupResult::Alias(target) => {
                    let target = Name::from_ascii(format!("{}.", target.trim_end_matches('.'))).ok()?;
                    let alias = RData::CNAME(rdata::CNAME(target.clone()));
                    response.add_answer(Record::from_rdata(name, TTL, alias));
                    if kind != RecordType::CNAME {
                        name = target;
                        continue;
                    }
                }
            }
            return Some(response);
        }
        None
    }

    fn look_up_service(&self, name: &str, namespace: &str, host: Option<&str>) -> LookupResult {
        let Some(service) = self.local.get(SERVICES, namespace, name) else {
            return LookupResult::NoSuchName;
        };
        let belongs_to_service = |slice: &Value| {
            slice.pointer("/metadata/labels/kubernetes.io~1service-name").and_then(Value::as_str)
                == Some(name)
        };
        let headless = service["spec"]["clusterIP"] == "None";
        let mut slices = if headless { self.local.list(SLICES, Some(namespace)) } else { Vec::new() };
        slices.retain(belongs_to_service);
        names::resolve_service(&service, &slices, host)
    }

    /// Resolves the target of a CNAME with the host's resolver.
    async fn resolve_cname(&self, id: u16, name: Name, kind: RecordType) -> Vec<Record> {
        let mut request = Message::query();
        request.metadata.id = id;
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(name, kind));
        let Ok(query_bytes) = request.to_vec() else { return Vec::new() };
        let answer = self.query_upstream(&query_bytes).await;
        answer.and_then(|answer| Message::from_vec(&answer).ok()).map_or_default(|answer| answer.answers)
    }

    async fn query_upstream(&self, query_bytes: &[u8]) -> Option<Vec<u8>> {
        let upstream = self.upstream?;
        let unspecified_ip: IpAddr = if upstream.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        let socket = UdpSocket::bind((unspecified_ip, 0)).await.ok()?;
        socket.connect(upstream).await.ok()?;
        socket.send(query_bytes).await.ok()?;
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let length = timeout(UPSTREAM_TIMEOUT, socket.recv(&mut buffer)).await.ok()?.ok()?;
        buffer.truncate(length);
        Some(buffer)
    }
}

const fn matches_record_type(ip: IpAddr, kind: RecordType) -> bool {
    matches!(
        (ip, kind),
        (IpAddr::V4(_), RecordType::A | RecordType::ANY)
            | (IpAddr::V6(_), RecordType::AAAA | RecordType::ANY)
    )
}

fn response(request: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(request.queries.iter().cloned());
    response
}
