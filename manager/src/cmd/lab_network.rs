//! `lab --network`: creates network namespaces for nodes and pods, runs a proxy on each node, and lets the simulated kubelets probe the
//! pods. A node can also run an announcer, which answers ARP and NDP for load balancer addresses.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use ipnet::IpNet;
use kube::Client;
use serde_json::json;
use service_api::address::Family;
use service_lab_apiserver::{
    http::pods::PodServer,
    local::{CONFIG_MAPS, Local},
    registry::{error::ApiError, verbs::Api},
};
use service_lab_network::{Fabric, Namespace, NetworkError, NodeAddresses, Pods, Settings};
use service_lab_simulator::nodes::{self, ProbeRequest, ProbeResult, Prober, SimulatedNode, simulated_node};
use service_proxy::{
    agent,
    config::{LocalTraffic, RuleSettings},
};
use tokio_util::sync::CancellationToken;

use super::node_proxy::{self, ProxyLauncher, RunningComponent};
use crate::args::LoadBalancerArgs;

/// The listen addresses of a node's proxy. All proxies can use the same ports, because each runs in its own network namespace.
const HEALTH: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 10256);
const METRICS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 10249);

/// The namespace and name of the ConfigMap that shows the proxies' configuration.
const CONFIG_MAP_NAMESPACE: &str = "kube-system";
const CONFIG_MAP_NAME: &str = "kube-proxy";

/// The lab's network, after it has been created.
pub(super) struct Network {
    /// The network namespaces and the links between them.
    fabric: Fabric,
    pods: Pods,
    /// Direct access to the lab's API server.
    local: Local,
    families: Vec<Family>,
    /// The words of `--proxy-command`. Empty if the built-in proxy runs.
    command: Vec<String>,
    /// The flags of the announcers, or `None` if the nodes run no announcers.
    load_balancer: Option<LoadBalancerArgs>,
}

/// Why the network could not be set up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LabNetworkError {
    /// The network cannot be created.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The kernel does not accept nftables rules.
    #[error("--network requires nftables; failed to program a node's rules: {0}")]
    Rules(io::Error),
}

/// Creates the network for these nodes. `command` is the proxy that programs their rules; if it is empty, the built-in proxy runs.
/// If `load_balancer` is set, each node also runs an announcer.
pub(super) async fn create(
    api: Arc<Api>,
    nodes: &[SimulatedNode],
    services: &[IpNet],
    command: &[String],
    load_balancer: Option<LoadBalancerArgs>,
) -> Result<Network, LabNetworkError> {
    let place = |node: &SimulatedNode| NodeAddresses {
        name: node.name.clone(),
        addresses: node.addresses.clone(),
        pod_ranges: node.pod_ranges.clone(),
    };
    let settings = Settings { nodes: nodes.iter().map(place).collect(), service_ranges: services.to_vec() };
    let families: Vec<Family> = services.iter().map(|range| Family::of(range.addr())).collect();
    let local = Local::new(api, "kubelet");
    let fabric = Fabric::create(settings).await?;
    // There are no rules to remove yet, so this cleanup only tests whether the kernel supports nftables.
    let check_nftables =
        |namespace: &Namespace| namespace.within(|| agent::clean_up(&families).map_err(io::Error::other));
    if let Some(Err(error)) = fabric.nodes().values().next().map(check_nftables) {
        fabric.remove().await;
        return Err(LabNetworkError::Rules(error));
    }
    let pods = Pods::new(local.clone());
    Ok(Network { fabric, pods, local, families, command: command.to_vec(), load_balancer })
}

impl Network {
    /// Prints how to reach the network. This is the command's output, not its log.
    pub(super) fn print_access_info(&self) {
        let machine: Vec<_> = self.fabric.machine_addresses().iter().map(ToString::to_string).collect();
        println!(
            "This host is {} on the node network and can reach node ports and cluster IPs.",
            machine.join(", ")
        );
        if self.load_balancer.is_some() {
            println!("It can also reach LoadBalancer addresses from pools within that network.");
        }
        let nodes = self.fabric.nodes();
        if let Some(first) = nodes.keys().min().and_then(|name| nodes.get(name)) {
            println!("To open a shell on a node: ip netns exec {} bash", first.name());
        }
    }

    /// Returns the handler for requests that must reach a running pod. The API server forwards such requests to it.
    pub(super) fn pods(&self) -> Arc<dyn PodServer> {
        Arc::new(self.pods.clone())
    }

    /// Returns the prober that runs the pods' probes.
    pub(super) fn prober(&self) -> Arc<dyn Prober> {
        Arc::new(PodProber(self.pods.clone()))
    }

    /// Runs the proxies and announcers and keeps the pods' networking in sync until `shutdown`. Then it removes the network.
    pub(super) async fn run(
        self,
        api_server: SocketAddr,
        client: Client,
        kubeconfig: PathBuf,
        shutdown: CancellationToken,
    ) {
        let _api_forwarder = self.fabric.forward_to(api_server);
        if let Err(error) = self.publish_configuration() {
            tracing::warn!(%error, "failed to publish the kube-proxy ConfigMap");
        }
        let mut running = Vec::new();
        for (node, namespace) in self.fabric.nodes() {
            if let Some(flags) = &self.load_balancer {
                match start_announcer(&node, namespace.clone(), flags, client.clone(), shutdown.clone()) {
                    Ok(announcer) => running.push(announcer),
                    Err(error) => tracing::error!(node, %error, "the node's announcer failed"),
                }
            }
            let launcher = ProxyLauncher { settings: self.settings(&node), node: node.clone(), namespace };
            let started = if self.command.is_empty() {
                launcher.start(client.clone(), shutdown.clone())
            } else {
                launcher.start_program(&self.command, &kubeconfig, shutdown.clone())
            };
            match started {
                Ok(proxy) => running.push(proxy),
                Err(error) => tracing::error!(node, %error, "the node's proxy failed"),
            }
        }
        let pod_networking = service_lab_network::follow(&self.fabric, &self.pods, shutdown.clone()).await;
        if let Err(error) = pod_networking {
            tracing::error!(%error, "failed to set up pod networking");
        }
        shutdown.cancelled().await;
        for component in running {
            component.wait_until_stopped().await;
        }
        self.fabric.remove().await;
    }

    /// Publishes the `kube-proxy` ConfigMap, where users expect to find the proxy's configuration.
    fn publish_configuration(&self) -> Result<(), ApiError> {
        let configuration = node_proxy::configuration(&self.settings(""));
        let text = serde_saphyr::to_string(&configuration).unwrap_or_else(|_| configuration.to_string());
        let map = json!({
            "metadata": {"name": CONFIG_MAP_NAME, "namespace": CONFIG_MAP_NAMESPACE, "labels": {"app": CONFIG_MAP_NAME}},
            "data": {"config.conf": text}
        });
        match self.local.create(CONFIG_MAPS, CONFIG_MAP_NAMESPACE, &map) {
            Err(error) if error.code() == 409 => Ok(()),
            done => done.map(|_| ()),
        }
    }

    fn settings(&self, node: &str) -> agent::Settings {
        let pods = self.families.iter().map(|family| simulated_node::pods_of_all_nodes(*family));
        agent::Settings {
            node_name: node.to_owned(),
            families: self.families.clone(),
            rules: RuleSettings {
                local_traffic: LocalTraffic::ClusterCidrs(pods.collect()),
                ..RuleSettings::default()
            },
            health: Some(HEALTH),
            metrics: Some(METRICS),
            ..agent::Settings::default()
        }
    }
}

fn start_announcer(
    node: &str,
    namespace: Namespace,
    flags: &LoadBalancerArgs,
    client: Client,
    shutdown: CancellationToken,
) -> io::Result<RunningComponent> {
    let settings = service_announcer::Settings {
        node_name: node.to_owned(),
        class: flags.class(),
        metallb_namespace: flags.metallb_namespace(),
        ..service_announcer::Settings::default()
    };
    RunningComponent::thread("announcer", node.to_owned(), namespace, move || async move {
        // All nodes stop together, so the announcer stops at once instead of handing its addresses to another node.
        let announce = service_announcer::run(client, settings, CancellationToken::new());
        shutdown.run_until_cancelled(announce).await.unwrap_or(Ok(()))
    })
}

/// Lets the simulated kubelets probe the pods and observe their termination.
struct PodProber(Pods);

impl Prober for PodProber {
    fn can_run(&self, request: &ProbeRequest) -> bool {
        self.0.can_probe((&request.namespace, &request.pod), &request.container, &request.probe)
    }

    /// Runs one probe and returns its result.
    fn probe(&self, request: ProbeRequest) -> BoxFuture<'static, ProbeResult> {
        let pods = self.0.clone();
        Box::pin(async move {
            let pod = (request.namespace.as_str(), request.pod.as_str());
            match pods.probe(pod, &request.container, &request.probe).await {
                Ok(()) => ProbeResult::Passed,
                Err(reason) => ProbeResult::Failed(reason),
            }
        })
    }

    /// Waits until a container exits or a pod is evicted. Returns the pod's namespace, its name and what happened.
    fn next_termination(&self) -> BoxFuture<'_, (String, String, nodes::Termination)> {
        Box::pin(async {
            let (namespace, pod, ended) = self.0.next_termination().await;
            let ended = match ended {
                service_lab_network::Termination::Container { name, code } => {
                    nodes::Termination::Container { name, code }
                }
                service_lab_network::Termination::Evicted(reason) => nodes::Termination::Evicted(reason),
            };
            (namespace, pod, ended)
        })
    }
}
