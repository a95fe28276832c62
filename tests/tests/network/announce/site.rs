//! The test fixture [`Site`]: an API server, load-balancer-controller, and a network of nodes. Each node runs an announcer, which answers
//! ARP and NDP requests for load balancer addresses.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use service_allocators::load_balancer::ANNOUNCED_CONDITION;
use service_tests::{
    case::ServerOptions,
    eventually::eventually,
    require,
    servers::{
        api_server::ASSETS,
        http::Client,
        launch::{Launcher, kubeconfig_text, start_controllers},
        process::Process,
        proxy::Proxy,
        real_server::RealServer,
    },
};
use tokio::{net::TcpStream, process::Command, task::JoinSet};

use super::lan;
use crate::node::{BINARY, in_namespace, sh, until_logged};

pub(super) const SERVICES: &str = "/api/v1/namespaces/default/services";
pub(super) const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
pub(super) const POOLS: &str = "/apis/service-control-plane.io/v1alpha1/loadbalancerpools";
pub(super) const METALLB: &str = "/apis/metallb.io/v1beta1/namespaces/metallb-system";
/// The announcer's timers are slower than its defaults, so that a stall of a loaded machine is not mistaken for a failure.
pub(super) const TIMERS: &str = "--heartbeat-interval=200ms --failover-timeout=2s";

#[derive(Clone, Copy)]
pub(super) enum Server {
    /// This project's local API server.
    Lab,
    KubeApiserver,
}

pub(super) struct Site {
    pub(super) nodes: Vec<String>,
    pub(super) announcers: BTreeMap<String, Process>,
    /// Whether new announcers get `NET_ADMIN`, which they need to keep established connections working during a planned move.
    pub(super) has_net_admin: bool,
    /// The binary that new announcers run.
    pub(super) announcer_binary: String,
    client: Client,
    /// The announcers reach the API server through this HTTP proxy, even while their node's link is cut.
    pub(super) proxy: Proxy,
    /// The API server, the controller, and the relays from each node's loopback interface to the proxy.
    pub(super) control_plane: Vec<Box<dyn Any>>,
    dir: tempfile::TempDir,
}

impl Site {
    /// A site with running announcers, a pool, and the dual-stack Service `web`.
    pub(super) async fn start(server: Server, nodes: usize) -> Self {
        let mut site = Self::without_announcers(server, nodes).await;
        site.start_announcers("").await;
        site.create_pool(json!({"addresses": ["192.0.2.100-192.0.2.109", "fd00:1::100-fd00:1::109"]})).await;
        site.create_service("web", json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}})).await;
        site
    }

    pub(super) async fn without_announcers(server: Server, nodes: usize) -> Self {
        require::private_namespaces();
        require::programs(&["nft", "bridge", "setpriv", "curl"]);
        let nodes: Vec<_> = (1..=nodes).map(|number| format!("n{number}")).collect();
        lan::create(&nodes);
        let service_cidrs = vec!["10.96.0.0/16".to_owned(), "fd00:96::/112".to_owned()];
        let options = ServerOptions { service_cidrs, node_port_range: "30000-32767".to_owned() };
        let (target, server): (_, Box<dyn Any>) = match server {
            Server::Lab => {
                let lab =
                    Launcher::Binary(BINARY.into()).start(&options, &["--controllers=none"]).await.unwrap();
                (lab.target.clone(), Box::new(lab))
            }
            Server::KubeApiserver => {
                // kube-apiserver advertises the address of the interface that has the default route.
                sh(
                    "ip link add uplink0 up type bridge; ip addr add 10.9.0.2/24 dev uplink0; ip route add default via 10.9.0.1",
                );
                let real = RealServer::start(Path::new(&require::variable(ASSETS)), &options).await.unwrap();
                (real.target.clone(), Box::new(real))
            }
        };
        let (dir, proxy) = (tempfile::tempdir().unwrap(), Proxy::start(target.clone()).await.unwrap());
        std::fs::write(dir.path().join("kubeconfig"), kubeconfig_text(&proxy.url())).unwrap();
        let control_plane = vec![server, Box::new(relays(&nodes, &proxy))];
        let mut site = Self {
            nodes,
            announcers: BTreeMap::new(),
            has_net_admin: false,
            announcer_binary: BINARY.to_owned(),
            client: Client::new(target),
            proxy,
            control_plane,
            dir,
        };
        site.install_crds().await;
        for node in &site.nodes {
            let addresses = ["192.0.2.1", "fd00:1::1"]
                .map(|prefix| json!({"type": "InternalIP", "address": format!("{prefix}{}", &node[1..])}));
            let metadata = json!({"name": node, "labels": {"name": node}});
            site.send(
                "POST",
                "/api/v1/nodes",
                json!({"metadata": metadata, "status": {"addresses": addresses}}),
            )
            .await;
        }
        let mut command = Command::new(BINARY);
        command.args([
            "run",
            "--controllers=load-balancer-controller",
            "--leader-elect=false",
            "--kube-api-qps=1000",
        ]);
        command.arg("--kubeconfig").arg(site.kubeconfig());
        let controller = start_controllers(command, &site.dir.path().join("controller")).await.unwrap();
        site.control_plane.push(Box::new(controller));
        site
    }

    async fn install_crds(&self) {
        let pool_crd = serde_json::to_value(service_api::crds::load_balancer_definition()).unwrap();
        let metallb = ["IPAddressPool", "L2Advertisement"].map(|kind| {
            let plural = format!("{}s", kind.to_lowercase());
            let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
            let version = json!({"name": "v1beta1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
            json!({
                "metadata": {"name": format!("{plural}.metallb.io")},
                "spec": {"group": "metallb.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]},
            })
        });
        for definition in metallb.into_iter().chain([pool_crd]) {
            let spec = &definition["spec"];
            let parts = [&spec["group"], &spec["versions"][0]["name"], &spec["names"]["plural"]];
            let path = format!("/apis/{}", parts.map(|part| part.as_str().unwrap()).join("/"));
            self.send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await;
            eventually(&path, async || self.get(&path).await["items"].is_array().then_some(())).await;
        }
    }

    /// Runs the binary on a node. `prefix` is either empty or a wrapper command, such as `setpriv`.
    pub(super) fn spawn(&self, node: &str, prefix: &str, arguments: &str) -> Process {
        self.spawn_program(node, &format!("{prefix} {BINARY}"), arguments)
    }

    pub(super) fn spawn_program(&self, node: &str, program: &str, arguments: &str) -> Process {
        let dir = self.dir.path();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", node]).args(program.split_whitespace());
        command.args(arguments.split_whitespace()).arg("--kubeconfig").arg(self.kubeconfig());
        Process::start(command, &dir.join(format!("{node}-{}", dir.read_dir().unwrap().count()))).unwrap()
    }

    /// Starts an announcer whose only capabilities are `NET_RAW` and, if `has_net_admin` is set, `NET_ADMIN`.
    pub(super) async fn announcer(&self, node: &str, flags: &str) -> Process {
        let arguments =
            format!("announce --node-name={node} {TIMERS} --authorization-always-allow-paths=/* {flags}");
        // `mask` is the hex digit of `CapPrm` that has the bits of `NET_ADMIN` (1) and `NET_RAW` (2).
        let (capabilities, mask) =
            if self.has_net_admin { ("+net_raw,+net_admin", 3) } else { ("+net_raw", 2) };
        let prefix = format!("setpriv --bounding-set=-all,{capabilities} --inh-caps=-all");
        let mut process =
            self.spawn_program(node, &format!("{prefix} {}", self.announcer_binary), &arguments);
        until_logged(&mut process, "metrics and readiness").await;
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.id().unwrap())).unwrap();
        assert!(status.contains(&format!("CapPrm:\t000000000000{mask}000")), "{status}");
        process
    }

    pub(super) async fn start_announcers(&mut self, flags: &str) {
        for node in self.nodes.clone() {
            let process = self.announcer(&node, flags).await;
            self.announcers.insert(node, process);
        }
        self.until_all_peers_seen().await;
    }

    /// Starts a new announcer on a node, and then stops the node's old announcer, as the DaemonSet does.
    pub(super) async fn replace_announcer(&mut self, node: &str) {
        let mut new = self.announcer(node, "").await;
        until_logged(&mut new, "joined the election").await;
        if let Some(old) = self.announcers.insert(node.to_owned(), new) {
            assert!(old.terminate().await.unwrap().success());
        }
    }

    pub(super) async fn until_all_peers_seen(&self) {
        for node in self.announcers.keys() {
            until_metric(node, &format!("peers {}", self.announcers.len() - 1)).await;
        }
    }

    pub(super) async fn get(&self, path: &str) -> Value {
        self.client.get(path).await.unwrap().1
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: Value) {
        // The server may be closing an idle connection, so each write uses a new connection.
        let client = Client::new(self.client.target().clone());
        let (code, response) = client.call(method, path, &body).await.unwrap();
        assert!(code < 300, "{method} {path}: {response}");
    }

    pub(super) async fn create_pool(&self, spec: Value) {
        let (version, metadata) = ("service-control-plane.io/v1alpha1", json!({"name": "lan"}));
        self.send(
            "POST",
            POOLS,
            json!({"apiVersion": version, "kind": "LoadBalancerPool", "metadata": metadata, "spec": spec}),
        )
        .await;
    }

    /// Creates an IPAddressPool or an L2Advertisement.
    pub(super) async fn create_metallb_object(&self, kind: &str, name: &str, spec: Value) {
        let object = json!({"apiVersion": "metallb.io/v1beta1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        self.send("POST", &format!("{METALLB}/{}s", kind.to_lowercase()), object).await;
    }

    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    /// Creates a LoadBalancer Service on port 80, with the merge patch `changes` applied to it.
    pub(super) async fn create_service(&self, name: &str, changes: Value) {
        let spec =
            json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]});
        let mut service = json!({"metadata": {"name": name}, "spec": spec});
        json_patch::merge(&mut service, &changes);
        self.send("POST", SERVICES, service).await;
    }

    /// Sets the endpoints of a Service in both IP families. The endpoints use the host's port 8080.
    ///
    /// Each endpoint is a host and a state: "ready", "terminating" or "stopping". "stopping" means terminating and no longer serving.
    pub(super) async fn set_endpoints(&self, service: &str, endpoints: &[(&str, &str)]) {
        for (family, prefix) in [("IPv4", "192.0.2.1"), ("IPv6", "fd00:1::1")] {
            let endpoint = |(host, state): &(&str, &str)| {
                let conditions = json!({"ready": *state == "ready", "serving": *state != "stopping", "terminating": *state != "ready"});
                let address = format!("{prefix}{}", host.strip_prefix('n').unwrap_or_default());
                json!({"addresses": [address], "nodeName": host, "conditions": conditions})
            };
            let name = format!("{service}-{}", family.to_lowercase());
            let slice = json!({
                "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}},
                "addressType": family,
                "ports": [{"name": "", "port": 8080}],
                "endpoints": endpoints.iter().map(endpoint).collect::<Value>(),
            });
            let path = format!("{SLICES}/{name}");
            let (method, path) =
                if self.get(&path).await["code"] == 404 { ("POST", SLICES) } else { ("PATCH", &*path) };
            self.send(method, path, slice).await;
        }
    }

    pub(super) async fn patch_node(&self, node: &str, patch: Value) {
        self.send("PATCH", &format!("/api/v1/nodes/{node}"), patch).await;
    }

    /// Returns a Service's `Announced` condition as "STATUS REASON: MESSAGE", or an empty string if there is none.
    pub(super) async fn condition(&self, service: &str) -> String {
        condition_of(&self.get(&format!("{SERVICES}/{service}")).await)
    }

    pub(super) async fn until_condition(&self, service: &str, part: &str) {
        let what = format!("{part:?} in the condition of {service}");
        eventually(&what, async || self.condition(service).await.contains(part).then_some(())).await;
    }

    pub(super) async fn until_warning(&self, service: &str, reason: &str) {
        eventually(&format!("the Event {reason} about {service}"), async || {
            let events = self.get("/api/v1/namespaces/default/events").await;
            let is_wanted_warning = |event: &Value| {
                event["involvedObject"]["name"] == service
                    && event["reason"] == reason
                    && event["type"] == "Warning"
            };
            events["items"].as_array().unwrap().iter().any(is_wanted_warning).then_some(())
        })
        .await;
    }

    /// Waits until exactly one node answers for the address and the Service's condition names that node. Returns the node's name.
    pub(super) async fn until_holder(&self, service: &str, address: &str) -> String {
        eventually(&format!("the condition to name the only node that answers for {address}"), async || {
            let node = lan::sole_responder(address).await?;
            let condition = self.condition(service).await;
            (condition.starts_with("True") && condition.contains(&format!("node {node} announces {address}")))
                .then_some(node)
        })
        .await
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (node, process) in self.announcers.iter().filter(|_| std::thread::panicking()) {
            let output = process.output();
            println!("{node}:\n{}", &output[output.floor_char_boundary(output.len().saturating_sub(4000))..]);
        }
    }
}

pub(super) fn condition_of(service: &Value) -> String {
    let mut conditions = service["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == ANNOUNCED_CONDITION).map_or_else(
        String::new,
        |condition| {
            let [status, reason, message] =
                ["status", "reason", "message"].map(|key| condition[key].as_str().unwrap());
            format!("{status} {reason}: {message}")
        },
    )
}

/// Returns what a node's announcer serves at a path, or an empty string if the request fails.
pub(super) async fn fetch(node: &str, path: &str) -> String {
    let script =
        format!("ip netns exec {node} curl --noproxy '*' -fsk -m 10 https://127.0.0.1:10267{path} || true");
    tokio::task::spawn_blocking(move || sh(&script)).await.unwrap()
}

pub(super) async fn until_metric(node: &str, sample: &str) {
    let line = format!("\nservice_announcer_{sample}\n");
    eventually(&format!("{sample} on {node}"), async || {
        fetch(node, "/metrics").await.contains(&line).then_some(())
    })
    .await;
}

/// Makes the port of the API server's HTTP proxy available on each node's loopback interface.
fn relays(nodes: &[String], proxy: &Proxy) -> JoinSet<()> {
    let address: std::net::SocketAddr = proxy.url().trim_start_matches("http://").parse().unwrap();
    let relay = |node: &String| {
        let listener =
            in_namespace(node, move || std::net::TcpListener::bind(address).unwrap()).join().unwrap();
        listener.set_nonblocking(true).unwrap();
        async move {
            let (listener, mut connections) =
                (tokio::net::TcpListener::from_std(listener).unwrap(), JoinSet::new());
            while let Ok((mut from, _)) = listener.accept().await {
                let mut to = TcpStream::connect(address).await.unwrap();
                from.set_nodelay(true).and(to.set_nodelay(true)).unwrap();
                connections.spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
            }
        }
    };
    nodes.iter().map(relay).collect()
}
