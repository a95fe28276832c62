//! Plans which clients connect to which addresses of a Service. The size of a plan does not depend on the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{self as core, Service, ServicePort, ServiceSpec, Toleration};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_allocators::load_balancer::ingress;
use service_allocators::{MissingValue, missing_values};
use service_api::names::dns_subdomain;
use service_api::service::{cluster_ips, families, ports, protocol, spec_of, type_of};

use super::connection::{Client, ClientKind, Connection, Outcome, Target, TargetKind};
use super::nodes::{self, MAX_NODES, Node};

use crate::explain::report::Unknown;
use crate::words::listed;

const MAX_PORTS: usize = 4;
/// The maximum number of endpoints that are tested for each port and IP family.
pub(super) const MAX_ENDPOINTS: usize = 10;
/// The maximum number of load balancer addresses and external IPs that are tested for each port and IP family.
const MAX_EXTERNAL: usize = 2;
/// A client connects to a cluster IP this many times per endpoint. That is enough to reach each endpoint of a small Service several times.
const SAMPLES_PER_ENDPOINT: u32 = 10;
const MAX_SAMPLES: u32 = 50;
/// The number of connections that a client in the cluster makes to a node port or an external address.
const EXTERNAL_SAMPLES: u32 = 2;
/// The number of connections that the user's machine makes to a node port or an external address. No other client uses the same network
/// path, so this machine needs more connections to detect lost packets.
const OUTSIDE_SAMPLES: u32 = 6;

/// The objects from which a probe is planned.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// The Service.
    pub service: Service,
    /// Its EndpointSlices.
    pub slices: Vec<EndpointSlice>,
    /// The cluster's nodes, if the user may list them.
    pub nodes: Option<Vec<core::Node>>,
    /// Some of the Service's pods. They are read only if the nodes are unknown.
    pub pods: Vec<core::Pod>,
}

/// The user's choices.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Nodes to use instead of a sample.
    pub nodes: Vec<String>,
    /// Service ports to test instead of the first ones.
    pub ports: Vec<u16>,
    /// Also connect from the nodes' own network.
    pub host_network: bool,
    /// Do not connect from the user's machine.
    pub in_cluster_only: bool,
}

/// Why a Service cannot be probed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The node given with `--node` does not exist.
    #[error("node {0:?} not found; see `kubectl get nodes`")]
    UnknownNode(String),
    /// The port given with `--port` is not a TCP port of the Service.
    #[error("the Service has no TCP port {0}; --port takes a Service port, not a target port or node port")]
    UnknownPort(u16),
    /// A flag has too many values.
    #[error("{0} takes at most {1} values; probe the others in another run")]
    TooMany(&'static str, usize),
    /// The Service has no cluster IP yet. Probing it now would test it as if it were headless.
    #[error("the Service is still waiting for its cluster IP; `explain` shows why")]
    NoClusterIp,
    /// No node can run a pod of the probe.
    #[error(
        "no pod can be scheduled: every Linux node is unready, cordoned or tainted; to use a tainted node, name it with --node"
    )]
    NoNodes,
}

/// The work of one client.
#[derive(Clone, Debug, Default)]
pub struct Task {
    /// The client that connects.
    pub client: Client,
    /// The targets that it connects to.
    pub targets: Vec<Target>,
    pub(super) tolerations: Vec<Toleration>,
}

/// One Service port in one IP family.
#[derive(Debug)]
pub(super) struct Route {
    pub(crate) port: ServicePort,
    pub(crate) ipv6: bool,
    /// All ready endpoints, including those outside the sample.
    pub(crate) endpoints: Vec<Target>,
}

/// The connections of one probe.
#[derive(Debug)]
pub struct Plan {
    /// One task for each pod to start.
    pub pods: Vec<Task>,
    /// The task of the user's machine. It may have no targets.
    pub outside: Task,
    pub(super) service: Service,
    pub(super) routes: Vec<Route>,
    /// The addresses that the DNS name may resolve to.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The addresses of the known nodes. An endpoint that has a node's address is on the host network.
    pub(super) node_addresses: BTreeSet<IpAddr>,
    pub(super) untested: Vec<Unknown>,
}

impl Plan {
    /// Plans the probe of a Service.
    pub fn new(objects: &Objects, options: &Options) -> Result<Self, PlanError> {
        let spec = spec_of(&objects.service);
        if missing_values(spec).into_iter().any(MissingValue::is_cluster_ip) {
            return Err(PlanError::NoClusterIp);
        }
        let mut plan = Self {
            pods: Vec::new(),
            outside: task(ClientKind::Outside, &Node::default(), Vec::new()),
            service: objects.service.clone(),
            routes: Vec::new(),
            addresses: cluster_ips(spec).iter().filter_map(|ip| ip.parse().ok()).collect(),
            node_addresses: BTreeSet::new(),
            untested: Vec::new(),
        };
        if plan.addresses.is_empty() {
            plan.addresses.extend(objects.slices.iter().flat_map(ready_endpoints).map(|(ip, _)| ip));
        }
        for port in plan.choose_ports(spec, options)? {
            for family in families(spec) {
                let ipv6 = family == "IPv6";
                let endpoints = endpoints(plan.routes.len(), port, ipv6, &objects.slices);
                plan.routes.push(Route { port: port.clone(), ipv6, endpoints });
            }
        }
        let known_nodes = nodes::by_name(objects.nodes.as_deref(), &objects.pods);
        let nodes = plan.choose_nodes(&known_nodes, objects.nodes.is_some(), options)?;
        let mut node_port_nodes = nodes.clone();
        if options.nodes.is_empty() && spec.external_traffic_policy.as_deref() != Some("Local") {
            node_port_nodes
                .extend(nodes::tainted_node_without_endpoint(&known_nodes, &plan.endpoint_nodes()));
        }
        let mut in_cluster_targets = Vec::new();
        for route in 0..plan.routes.len() {
            let endpoints = plan.choose_endpoints(route, &nodes);
            let service_port = endpoints.first().and_then(|endpoint| plan.service_port(route, endpoint));
            in_cluster_targets.extend(endpoints.into_iter().chain(service_port));
            in_cluster_targets.extend(plan.cluster_ip(route));
            in_cluster_targets
                .extend(node_port_nodes.iter().filter_map(|node| plan.node_port(route, node, false)));
            let external = plan.choose_external(route);
            // Docker Desktop and `minikube tunnel` publish a load balancer on the user's loopback interface.
            let is_loopback =
                |to: &Target| to.host == "localhost" || to.ip().is_some_and(|ip| ip.is_loopback());
            in_cluster_targets.extend(external.iter().filter(|to| !is_loopback(to)).cloned());
            let node_ports: Vec<_> =
                node_port_nodes.iter().filter_map(|node| plan.node_port(route, node, true)).collect();
            let outside = node_ports.into_iter().chain(external);
            plan.outside.targets.extend(outside.map(|to| Target { samples: OUTSIDE_SAMPLES, ..to }));
        }
        if options.in_cluster_only && !std::mem::take(&mut plan.outside.targets).is_empty() {
            plan.record_untested(
                "Outside",
                "--in-cluster-only is set",
                "access from outside the cluster is not tested",
            );
        }
        let name = Target { route: None, port: None, ..target(0, TargetKind::Name, plan.name(), 0, 1) };
        let with_name = [in_cluster_targets.as_slice(), &[name]].concat();
        plan.pods.extend(nodes.iter().map(|node| task(ClientKind::Pod, node, with_name.clone())));
        if options.host_network && !in_cluster_targets.is_empty() {
            plan.pods
                .extend(nodes.iter().map(|node| task(ClientKind::Node, node, in_cluster_targets.clone())));
        }
        Ok(plan)
    }

    /// The task for an ephemeral container in one of the Service's pods. A pod that refused a connection is preferred, followed by a pod on
    /// a sampled node. Returns `None` if no endpoint is a pod.
    #[must_use]
    pub fn backend(&self, connections: &[Connection]) -> Option<Task> {
        let refused = connections.iter().filter(|connection| connection.outcome == Outcome::Refused);
        let mut candidates = refused.map(|connection| &connection.to).chain(&self.pods.first()?.targets);
        let Target { node, pod, .. } = candidates.find(|target| target.pod.is_some())?.clone();
        // If hairpin traffic is broken, a connection fails only if the proxy sends both the SYN and its retransmission back to this
        // backend. That is rare, so the test needs many connections.
        let cluster_ips = (0..self.routes.len()).filter_map(|route| self.cluster_ip(route));
        Some(Task {
            client: Client { kind: ClientKind::Backend, node, pod },
            targets: cluster_ips.map(|to| Target { samples: MAX_SAMPLES, ..to }).collect(),
            tolerations: Vec::new(),
        })
    }

    /// The tasks that test endpoints again, once all other connections have ended. A route is tested again only if one of its
    /// endpoints accepted a connection and one of its connections inside the cluster timed out.
    ///
    /// If a process hangs, the kernel still completes handshakes for it until its accept queue is full. The probe's own connections fill
    /// that queue. Such an endpoint passes the first test, and then makes later tests fail in the same way as a broken network path.
    #[must_use]
    pub fn recheck(&self, connections: &[Connection]) -> Vec<Task> {
        let is_suspect = |route: Option<usize>| {
            let route_connections = || {
                connections.iter().filter(|connection| {
                    connection.to.route == route && connection.from.kind != ClientKind::Outside
                })
            };
            route_connections().any(|connection| {
                connection.outcome == Outcome::TimedOut && connection.to.kind != TargetKind::ServicePort
            }) && route_connections()
                .any(|connection| connection.to.kind == TargetKind::Endpoint && connection.succeeded > 0)
        };
        let repeat = |task: &Task| {
            let endpoints =
                task.targets.iter().filter(|to| to.kind == TargetKind::Endpoint && is_suspect(to.route));
            let targets: Vec<_> =
                endpoints.map(|to| Target { samples: SAMPLES_PER_ENDPOINT, ..to.clone() }).collect();
            (!targets.is_empty()).then(|| Task { targets, ..task.clone() })
        };
        self.pods.iter().filter_map(repeat).collect()
    }

    /// Whether `slices` still list the same ready endpoints as when the plan was made.
    #[must_use]
    pub fn is_current(&self, slices: &[EndpointSlice]) -> bool {
        let mut routes = self.routes.iter().enumerate();
        routes.all(|(index, route)| endpoints(index, &route.port, route.ipv6, slices) == route.endpoints)
    }

    pub(super) fn spec(&self) -> &ServiceSpec {
        spec_of(&self.service)
    }

    pub(super) fn name(&self) -> &str {
        self.service.metadata.name.as_deref().unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &str {
        self.service.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(super) fn is_external_name(&self) -> bool {
        type_of(self.spec()) == "ExternalName"
    }

    fn record_untested(&mut self, kind: &'static str, why: impl Into<String>, means: &'static str) {
        if self.untested.iter().all(|unknown| unknown.kind != kind) {
            self.untested.push(Unknown { kind, why: why.into(), means });
        }
    }

    fn choose_ports<'a>(
        &mut self,
        spec: &'a ServiceSpec,
        options: &Options,
    ) -> Result<Vec<&'a ServicePort>, PlanError> {
        if self.is_external_name() || ports(spec).is_empty() {
            self.record_untested(
                "Port",
                "the Service is a DNS alias or has no ports",
                "only its name is tested",
            );
            return Ok(Vec::new());
        }
        let (mut chosen, others): (Vec<_>, Vec<_>) =
            ports(spec).iter().partition(|port| protocol(port) == "TCP");
        if !others.is_empty() {
            let others = listed(others.iter().map(|port| format!("{}/{}", port.port, protocol(port))));
            self.record_untested(
                "Protocol",
                format!("{others} cannot be tested without a payload"),
                "only TCP is tested",
            );
        }
        if options.ports.len() > MAX_PORTS {
            return Err(PlanError::TooMany("--port", MAX_PORTS));
        }
        let count = chosen.len();
        if !options.ports.is_empty() {
            let has_number = |port: &ServicePort, number: u16| port.port == i32::from(number);
            if let Some(number) =
                options.ports.iter().find(|number| !chosen.iter().any(|port| has_number(port, **number)))
            {
                return Err(PlanError::UnknownPort(*number));
            }
            chosen.retain(|port| options.ports.iter().any(|number| has_number(port, *number)));
        }
        chosen.truncate(MAX_PORTS);
        if chosen.len() < count {
            self.record_untested(
                "Port",
                format!("the probe covers {} of {count} TCP ports", chosen.len()),
                "choose others with --port",
            );
        }
        Ok(chosen)
    }

    fn endpoint_nodes(&self) -> BTreeSet<&str> {
        let endpoints = self.routes.iter().flat_map(|route| &route.endpoints);
        endpoints.filter_map(|endpoint| endpoint.node.as_deref()).collect()
    }

    fn choose_nodes(
        &mut self,
        known_nodes: &BTreeMap<String, Node>,
        can_list_nodes: bool,
        options: &Options,
    ) -> Result<Vec<Node>, PlanError> {
        self.node_addresses = known_nodes
            .values()
            .flat_map(|node| node.internal.iter().chain(&node.external))
            .copied()
            .collect();
        let named: BTreeSet<&String> = options.nodes.iter().collect();
        if named.len() > MAX_NODES {
            return Err(PlanError::TooMany("--node", MAX_NODES));
        }
        let find = |name: &String| {
            let node =
                known_nodes.get(name).cloned().or_else(|| (!can_list_nodes).then(|| Node::named(name)));
            node.ok_or_else(|| PlanError::UnknownNode(name.clone()))
        };
        let mut chosen = named.into_iter().map(find).collect::<Result<Vec<_>, _>>()?;
        if chosen.is_empty() {
            chosen = nodes::sample(known_nodes, &self.endpoint_nodes());
        }
        if !can_list_nodes {
            self.record_untested(
                "Node",
                "nodes cannot be listed",
                "only the nodes of the Service's pods and of --node are tested",
            );
            chosen.resize(chosen.len().max(1), Node::default());
        } else if chosen.is_empty() {
            return Err(PlanError::NoNodes);
        } else if chosen.len() < known_nodes.len() {
            self.record_untested(
                "Node",
                format!("the probe covers {} of {} nodes", chosen.len(), known_nodes.len()),
                "choose others with --node",
            );
        }
        Ok(chosen)
    }

    /// Chooses the endpoints to test. The endpoints are taken from the nodes round-robin, starting with the sampled nodes.
    fn choose_endpoints(&mut self, route: usize, nodes: &[Node]) -> Vec<Target> {
        let mut chosen = self.routes[route].endpoints.clone();
        let mut ranks = BTreeMap::new();
        chosen.sort_by_cached_key(|endpoint| {
            let rank = *ranks.entry(endpoint.node.clone()).and_modify(|rank| *rank += 1).or_insert(0);
            (rank, !nodes.iter().any(|node| node.name == endpoint.node))
        });
        if chosen.len() > MAX_ENDPOINTS {
            let why = format!("the probe covers {MAX_ENDPOINTS} of {} endpoints", chosen.len());
            self.record_untested("Endpoint", why, "the other endpoints are reached only through the Service");
            chosen.truncate(MAX_ENDPOINTS);
        }
        chosen
    }

    /// For a headless Service, the target that tests the Service port on an endpoint, if that port differs from the target port. Clients of
    /// a headless Service connect to the pods directly, and often use the Service port.
    fn service_port(&self, route: usize, endpoint: &Target) -> Option<Target> {
        let port = u16::try_from(self.routes[route].port.port).ok();
        (self.cluster_ip(route).is_none() && port != endpoint.port).then(|| Target {
            kind: TargetKind::ServicePort,
            port,
            pod: None,
            ..endpoint.clone()
        })
    }

    fn cluster_ip(&self, index: usize) -> Option<Target> {
        let route = &self.routes[index];
        let ip = cluster_ips(self.spec())
            .iter()
            .filter_map(|ip| ip.parse().ok())
            .find(|ip| route.has_family(*ip))?;
        let endpoints = u32::try_from(route.endpoints.len()).unwrap_or(u32::MAX);
        let samples = endpoints.saturating_mul(SAMPLES_PER_ENDPOINT).clamp(1, MAX_SAMPLES);
        Some(target(index, TargetKind::ClusterIP, ip, route.port.port, samples))
    }

    fn node_port(&mut self, index: usize, node: &Node, from_outside: bool) -> Option<Target> {
        let route = &self.routes[index];
        let port = route.port.node_port.filter(|port| *port != 0)?;
        let (preferred, fallback) =
            if from_outside { (&node.external, &node.internal) } else { (&node.internal, &node.external) };
        let Some(ip) = preferred.iter().chain(fallback).find(|ip| route.has_family(**ip)) else {
            self.record_untested(
                "NodePort",
                "a node has no known address of the Service's IP family",
                "its node port is not tested",
            );
            return None;
        };
        Some(Target {
            node: node.name.clone(),
            ..target(index, TargetKind::NodePort, ip, port, EXTERNAL_SAMPLES)
        })
    }

    fn choose_external(&mut self, index: usize) -> Vec<Target> {
        let route = &self.routes[index];
        let balancers =
            ingress(&self.service).iter().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
        let external_ips = self.spec().external_ips.iter().flatten().map(|ip| (TargetKind::ExternalIP, ip));
        let is_primary = families(self.spec()).first().is_some_and(|family| (family == "IPv6") == route.ipv6);
        let mut chosen: Vec<Target> = (balancers
            .map(|host| (TargetKind::LoadBalancer, host))
            .chain(external_ips))
        .filter(|(_, host)| {
            host.parse().map_or(is_primary && dns_subdomain(host).is_empty(), |ip| route.has_family(ip))
        })
        .map(|(kind, host)| target(index, kind, host, route.port.port, EXTERNAL_SAMPLES))
        .collect();
        if chosen.len() > MAX_EXTERNAL {
            let why = format!("the probe covers {MAX_EXTERNAL} of {} external addresses", chosen.len());
            self.record_untested("Address", why, "the others are not tested");
            chosen.truncate(MAX_EXTERNAL);
        }
        chosen
    }
}

impl Route {
    fn has_family(&self, ip: IpAddr) -> bool {
        ip.is_ipv6() == self.ipv6
    }
}

fn task(kind: ClientKind, node: &Node, targets: Vec<Target>) -> Task {
    Task {
        client: Client { kind, node: node.name.clone(), pod: None },
        targets,
        tolerations: node.tolerations.clone(),
    }
}

fn target(route: usize, kind: TargetKind, host: impl std::fmt::Display, port: i32, samples: u32) -> Target {
    let (host, port) = (host.to_string(), u16::try_from(port).ok());
    Target { route: Some(route), kind, node: None, pod: None, host, port, samples }
}

/// The ready endpoints of a slice, each with its first address. Proxies use only that address.
fn ready_endpoints(
    slice: &EndpointSlice,
) -> impl Iterator<Item = (IpAddr, &k8s_openapi::api::discovery::v1::Endpoint)> {
    let endpoints = slice.endpoints.iter().flatten();
    endpoints
        .filter(|endpoint| {
            endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false)
        })
        .filter_map(|endpoint| Some((endpoint.addresses.first()?.parse().ok()?, endpoint)))
}

/// The ready endpoints of a route, sorted and without duplicates.
fn endpoints(route: usize, port: &ServicePort, ipv6: bool, slices: &[EndpointSlice]) -> Vec<Target> {
    let mut found = BTreeSet::new();
    for slice in slices {
        let slice_port = slice.ports.iter().flatten().find(|slice_port| {
            slice_port.name.as_deref().unwrap_or_default() == port.name.as_deref().unwrap_or_default()
                && slice_port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
        });
        let Some(number) = slice_port.and_then(|slice_port| slice_port.port) else { continue };
        for (ip, endpoint) in ready_endpoints(slice).filter(|(ip, _)| ip.is_ipv6() == ipv6) {
            // A custom slice may refer to a pod in another namespace, which must not be mistaken for a local pod of the same name.
            let pod = endpoint.target_ref.as_ref().filter(|pod| {
                pod.kind.as_deref() == Some("Pod")
                    && (pod.namespace.is_none() || pod.namespace == slice.metadata.namespace)
            });
            found.insert(Target {
                node: endpoint.node_name.clone(),
                pod: pod.and_then(|pod| pod.name.clone()).filter(|name| dns_subdomain(name).is_empty()),
                ..target(route, TargetKind::Endpoint, ip, number, 1)
            });
        }
    }
    found.into_iter().collect()
}
