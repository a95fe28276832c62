//! Some causes of failure, such as a firewall, are not visible in any Kubernetes object. This module suggests such causes for Services with
//! no proven fault.

use std::collections::BTreeSet;

use service_client::objects::ObjectKind;

use super::kind::without;
use super::report::{ServiceExplanation, Unknown};
use super::snapshot::Snapshot;
use crate::words::listed;

/// Collects the possible causes for each Service that is passed to `add`. The causes depend mainly on the Service's type.
#[derive(Debug, Default)]
pub(crate) struct Unseen {
    causes: BTreeSet<Cause>,
    /// Where clients connect. It is set only if exactly one Service was added.
    destination: Option<Destination>,
    has_cluster_ip: bool,
}

/// Where the clients of a Service connect.
#[derive(Debug)]
struct Destination {
    name: String,
    namespace: String,
    ports: String,
    node_ports: Option<String>,
}

/// The causes, in the order in which a user should rule them out: an unrouted external IP first, then the causes that are quickest to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    ExternalIp,
    Client,
    LoadBalancer,
    NodePort,
    Headless,
    Listener,
    External,
    Network,
}

impl Cause {
    const ALL: [Self; 8] = [
        Self::ExternalIp,
        Self::Client,
        Self::LoadBalancer,
        Self::NodePort,
        Self::Headless,
        Self::Listener,
        Self::External,
        Self::Network,
    ];

    /// Returns the name of the cause, a description of the possible fault, and how to test for it.
    const fn text(self) -> [&'static str; 3] {
        match self {
            Self::ExternalIp => [
                "External IP",
                "Kubernetes does not route spec.externalIPs, so your network must deliver packets for that address to a node",
                "if NAT rewrites the destination, as it does for most cloud VMs' public IPs, list the translated address instead",
            ],
            Self::Client => [
                "Client",
                "pods connect to NAME (NAME.NAMESPACE from other namespaces)",
                "the name and the cluster IP work only inside the cluster, and ping is not a valid test",
            ],
            Self::LoadBalancer => [
                "Load balancer",
                "the address stays pending without a controller (bare metal, kind, minikube without `minikube tunnel`)",
                "also check the load balancer's health checks and firewall",
            ],
            Self::NodePort => [
                "Node access",
                "a firewall may block the node port, and kind or minikube need a port mapping or `minikube service`",
                "if only the pod's own node responds, traffic between nodes is blocked",
            ],
            Self::Headless => [
                "Pod DNS",
                "a pod has no DNS record until it is ready, unless publishNotReadyAddresses is set",
                "failed lookups are also cached",
            ],
            Self::Listener => [
                "Listener",
                "the application may listen on 127.0.0.1, or not on the target port",
                "if connections are refused, run `ss -lntu` in the pod",
            ],
            Self::External => [
                "External backend",
                "the backend may be unreachable from pods, or may reject the Service's name as a Host header or in TLS",
                "try the backend's own address from a pod",
            ],
            Self::Network => [
                "Network",
                "from another pod, try the pod's IP, then the cluster IP, then the name",
                "suspect the network plugin or a firewall if the pod's IP fails, kube-proxy if only the cluster IP and name fail, and cluster DNS if only the name fails; if only the Service's own pods fail, hairpin traffic is blocked",
            ],
        }
    }
}

impl Unknown {
    pub(crate) fn of_kind(kind: ObjectKind, why: &str) -> Self {
        Self { kind: kind.name(), why: why.to_owned(), means: without(kind) }
    }

    /// Whether this entry suggests something for the user to test next, such as a firewall. Other entries describe gaps in the input.
    #[must_use]
    pub fn is_next_step(&self) -> bool {
        Cause::ALL.iter().any(|cause| cause.text()[0] == self.kind)
    }
}

impl Destination {
    fn of(explanation: &ServiceExplanation) -> Self {
        let service = &explanation.service;
        let ports = || explanation.ports.iter().filter(|port| port.name != "healthCheckNodePort");
        Self {
            name: service.name.clone(),
            namespace: service.namespace.clone(),
            ports: listed(ports().map(|port| port.port)),
            // Show node ports only for a stored Service, because the node ports of a manifest may be made-up examples.
            node_ports: service.created.is_some().then(|| listed(ports().filter_map(|port| port.node_port))),
        }
    }
}

/// Whether a running pod passes a probe on every target port, which proves that the pod listens on those ports.
fn is_known_to_listen(snapshot: &Snapshot, explanation: &ServiceExplanation) -> bool {
    let Some(service) = snapshot.index.service(&explanation.service.namespace, &explanation.service.name)
    else {
        return false;
    };
    snapshot.related.predicted_pods.is_empty()
        && snapshot.selected_pods(service).filter(|pod| pod.ready).any(|pod| {
            let profile =
                snapshot.profile_of(&service.namespace, pod).filter(|profile| !profile.host_network);
            service.ports.iter().all(|port| {
                let target =
                    port.target_number(&pod.named_ports).and_then(|target| u16::try_from(target).ok());
                profile.zip(target).is_some_and(|(profile, target)| {
                    profile.containers.iter().any(|container| container.probes_port(target))
                })
            })
        })
}

impl Unseen {
    pub(crate) fn add(&mut self, snapshot: &Snapshot, explanation: &ServiceExplanation) {
        let service = &explanation.service;
        if service.name == "kubernetes" {
            return;
        }
        self.destination = self.causes.is_empty().then(|| Destination::of(explanation));
        if !service.headless && service.external_name.is_none() {
            self.has_cluster_ip = true;
            if explanation.addresses.iter().any(|address| address.role == "ExternalIP") {
                self.causes.insert(Cause::ExternalIp);
            }
        }
        if service.selector.is_empty() || service.external_name.is_some() {
            self.causes.insert(Cause::External);
        } else if !self.causes.contains(&Cause::Listener) && !is_known_to_listen(snapshot, explanation) {
            self.causes.insert(Cause::Listener);
        }
        let access = match service.r#type.as_str() {
            "LoadBalancer" => Cause::LoadBalancer,
            "NodePort" => Cause::NodePort,
            _ if service.headless && !service.selector.is_empty() => Cause::Headless,
            _ => Cause::Client,
        };
        self.causes.extend([access, Cause::Client, Cause::Network]);
    }

    /// Describes how clients can connect to the Services. For a single Service, the text includes its name. For several
    /// Services, it starts with `generic` instead.
    fn describe_access(&self, generic: &str) -> String {
        let destination = self.destination.as_ref();
        let host = destination.map_or(generic.to_owned(), |Destination { name, namespace, .. }| {
            format!("pods connect to {name} ({name}.{namespace} from other namespaces)")
        });
        let port = match destination {
            _ if !self.has_cluster_ip => "the backend's own port".to_owned(),
            Some(destination) => format!("port {}", destination.ports),
            None => "the Service port".to_owned(),
        };
        let node_ports =
            destination.and_then(|destination| destination.node_ports.as_deref()).unwrap_or("NODE-PORT");
        let outside = self.causes.iter().filter_map(|cause| match cause {
            Cause::ExternalIp => Some("the external IP".to_owned()),
            Cause::LoadBalancer => Some("the load balancer".to_owned()),
            Cause::NodePort => Some(format!("NODE-IP:{node_ports}")),
            _ => None,
        });
        match outside.collect::<Vec<_>>().join(" or ").as_str() {
            "" => format!("{host} on {port}"),
            outside => format!("{host} on {port}, and outside clients to {outside}"),
        }
    }

    pub(crate) fn unknowns(&self) -> impl Iterator<Item = Unknown> {
        self.causes.iter().map(|cause| {
            let [kind, why, means] = cause.text();
            let (why, means) = match (cause, self.has_cluster_ip) {
                (Cause::Client, true) => (self.describe_access(why), means),
                (Cause::Client, false) => {
                    (self.describe_access(why), "the name resolves only inside the cluster")
                }
                (Cause::Network, false) => (
                    "from another pod, try the backend's IP, then the name".to_owned(),
                    "suspect the network plugin or a firewall if the IP fails, and cluster DNS if only the name fails",
                ),
                _ => (why.to_owned(), means),
            };
            Unknown { kind, why, means }
        })
    }
}
