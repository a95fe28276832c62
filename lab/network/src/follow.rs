//! Watches pods. When a pod gets its IP addresses, this module creates the pod's network namespace and starts its servers. When the pod
//! terminates or is deleted, the module stops the servers and removes the namespace.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use serde_json::Value;
use service_lab_apiserver::{
    local::{Local, PODS, SERVICES},
    registry::{
        error::ApiError,
        fields::text,
        object::{meta, parse},
    },
};
use service_lab_store::EventType;
use tokio::{
    sync::{Mutex, mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    container::Container,
    dns,
    fabric::{Fabric, PodLink},
    log::Log,
    namespace::Namespace,
    process,
    program::program,
    sandbox::CommandContext,
    server::{self, ContainerContext, PodTermination, Termination},
    service_links,
    serving::{self, PortConfig},
    upload::Uploads,
};

/// How long a request or probe waits for the network of a running pod. The wait is limited because setting it up may have failed.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Namespace and name of a pod.
type Key = (String, String);

/// A pod that is connected to the network.
#[derive(Debug)]
struct ConnectedPod {
    uid: String,
    /// The pod's hostname.
    host: String,
    addresses: Vec<IpAddr>,
    /// `None` for a `hostNetwork` pod.
    link: Option<PodLink>,
    namespace: Namespace,
    node: Namespace,
    log: Arc<Log>,
    /// Whether the pod is being deleted.
    is_terminating: Arc<AtomicBool>,
    /// The running containers, by name.
    running: HashMap<String, RunningContainer>,
    /// All containers. The main containers come before the init containers.
    containers: Vec<Container>,
    /// The files that were uploaded to the pod.
    uploads: Uploads,
    /// The latest version of the Pod.
    object: Value,
}

impl ConnectedPod {
    /// Opens the target ports of `services` if the pod declares no ports. Otherwise an undeclared target port is probably a mistake, so
    /// it stays closed and the pod's log says why.
    fn open_undeclared_ports(&mut self, services: &[Value]) {
        let Some(spec) = serving::default_server(&self.object) else { return };
        let Some(running) = self.running.get_mut(text(spec, "/name")) else { return };
        let ports = serving::undeclared_ports(&self.object, spec, services);
        if !serving::declares_ports(&self.object) {
            return running.listen(ports);
        }
        for PortConfig { port, .. } in ports.iter().filter(|port| running.sockets.insert(port.socket())) {
            self.log.write(format!(
                "the lab does not open port {port}, which a Service targets, because the pod declares only other ports"
            ));
        }
    }

    /// The container with this name, or the first container if the name is empty.
    fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| name.is_empty() || container.name == name)
    }
}

/// A running container. Dropping it stops its servers and its command.
#[derive(Debug)]
struct RunningContainer {
    restarts: u64,
    context: ContainerContext,
    /// The [`PortConfig::socket`] of each port that is open, or that was logged as closed.
    sockets: HashSet<(u8, u16)>,
    tasks: Vec<JoinSet<()>>,
}

impl RunningContainer {
    /// Starts the container's own command if the lab can run it, and otherwise starts the built-in servers for the container.
    fn start(context: ContainerContext, pod: &Value, restarts: u64) -> Self {
        let spec = containers(pod).find(|spec| spec["name"] == *context.container).unwrap_or(&Value::Null);
        let mut running = Self { restarts, context, sockets: HashSet::new(), tasks: Vec::new() };
        if let Some(program) = program(pod, spec) {
            let command_line = format!("{} {}", program.command, program.arguments.join(" "));
            let hint = Container::new(pod, spec, &[]).volume_hint(&command_line);
            running.tasks.push([process::run(running.context.clone(), program, hint)].into_iter().collect());
        } else {
            running.listen(serving::listening_ports(spec));
            let probed = serving::probed_ports(pod).into_iter().filter(|(owner, _)| *owner == spec);
            running.listen(probed.map(|(_, port)| port).collect());
        }
        running
    }

    /// Opens each of `ports` that is not open yet.
    fn listen(&mut self, mut ports: Vec<PortConfig>) {
        ports.retain(|port| self.sockets.insert(port.socket()));
        if !ports.is_empty() {
            self.tasks.push(server::serve(&self.context, ports));
        }
    }
}

/// The pods that are connected to the network, and the address of their DNS server.
#[derive(Clone)]
pub struct Pods(Arc<PodsState>);

struct PodsState {
    local: Local,
    connected: RwLock<HashMap<Key, ConnectedPod>>,
    resolver: OnceLock<IpAddr>,
    round_robin_counter: AtomicUsize,
    /// Notified whenever a container starts.
    container_started: watch::Sender<()>,
    /// Reports container exits and pod evictions. [`Pods::ended`] receives them.
    termination_sender: mpsc::UnboundedSender<PodTermination>,
    termination_receiver: Mutex<mpsc::UnboundedReceiver<PodTermination>>,
    /// The logs of pods that have terminated but are not deleted yet.
    terminated_logs: RwLock<HashMap<Key, Arc<Log>>>,
}

impl Pods {
    /// Creates an empty set of pods for the API server behind `local`.
    pub fn new(local: Local) -> Self {
        let (termination_sender, termination_receiver) = mpsc::unbounded_channel();
        Self(Arc::new(PodsState {
            local,
            connected: RwLock::default(),
            resolver: OnceLock::new(),
            round_robin_counter: AtomicUsize::new(0),
            container_started: watch::Sender::new(()),
            termination_sender,
            termination_receiver: Mutex::new(termination_receiver),
            terminated_logs: RwLock::default(),
        }))
    }

    /// Returns the in-process client of the API server.
    pub(crate) fn local(&self) -> &Local {
        &self.0.local
    }

    fn with_pod<T>(&self, namespace: &str, name: &str, read: impl FnOnce(&ConnectedPod) -> T) -> Option<T> {
        let pods = self.0.connected.read();
        pods.get(&(namespace.to_owned(), name.to_owned())).map(read)
    }

    /// Returns the environment in which a container's commands run. An empty name selects the pod's first container.
    pub(crate) fn command_context(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
    ) -> Option<CommandContext> {
        let resolver = self.resolver().map(|ip| dns::resolv_conf(ip, namespace));
        self.with_pod(namespace, name, |pod| {
            let container = pod.container(container)?;
            Some(CommandContext {
                namespace: pod.namespace.clone(),
                host: pod.host.clone(),
                resolver,
                image: container.image.clone(),
                environment: container.environment.clone(),
                sandbox: Arc::clone(&container.sandbox),
                uploads: pod.uploads.clone(),
            })
        })?
    }

    /// Returns whether the pod is connected to the network but has no container with this name.
    pub(crate) fn lacks_container(&self, namespace: &str, name: &str, container: &str) -> bool {
        self.with_pod(namespace, name, |pod| pod.container(container).is_none()).unwrap_or_default()
    }

    /// Calls `read` with a pod's container, or with the pod's first container if the name is empty.
    pub(crate) fn with_container<T>(
        &self,
        (namespace, name): (&str, &str),
        container: &str,
        read: impl FnOnce(&Container) -> T,
    ) -> Option<T> {
        self.with_pod(namespace, name, |pod| pod.container(container).map(read))?
    }

    /// Reports that a container has terminated because its command could not be started.
    pub(crate) fn report_not_started(&self, (namespace, name): (&str, &str), container: &str) {
        let ended = Termination::Container { name: container.to_owned(), code: process::NOT_STARTED };
        let _ = self.0.termination_sender.send((namespace.to_owned(), name.to_owned(), ended));
    }

    /// Waits until the container runs. Returns the node's network namespace and the pod's address.
    pub(crate) async fn running_target(
        &self,
        (namespace, name): (&str, &str),
        container: &str,
    ) -> Option<(Namespace, IpAddr)> {
        let mut container_started = self.0.container_started.subscribe();
        loop {
            let target = self.with_pod(namespace, name, |pod| {
                let address = pod.addresses.first().copied()?;
                pod.running.contains_key(container).then(|| (pod.node.clone(), address))
            });
            if let Some(Some(target)) = target {
                return Some(target);
            }
            container_started.changed().await.ok()?;
        }
    }

    /// Waits until the network of a running pod is set up. A client may see the phase `Running` before the network is ready.
    pub(crate) async fn wait_for_network(&self, namespace: &str, name: &str) {
        let pod = self.local().get(PODS, namespace, name).unwrap_or_default();
        if text(&pod, "/status/phase") == "Running" {
            let mut container_started = self.0.container_started.subscribe();
            let connected = async {
                while self.log(namespace, name).is_none() && container_started.changed().await.is_ok() {}
            };
            let _ = timeout(SETUP_TIMEOUT, connected).await;
        }
    }

    /// Returns the address of the cluster's DNS server, if there is one.
    fn resolver(&self) -> Option<IpAddr> {
        self.0.resolver.get().copied()
    }

    /// Returns the next value of a counter, for round-robin selection.
    pub(crate) fn next_round_robin(&self) -> usize {
        self.0.round_robin_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a pod's log, even after the pod has terminated.
    pub(crate) fn log(&self, namespace: &str, name: &str) -> Option<Arc<Log>> {
        let terminated_log =
            || self.0.terminated_logs.read().get(&(namespace.to_owned(), name.to_owned())).cloned();
        self.with_pod(namespace, name, |pod| Arc::clone(&pod.log)).or_else(terminated_log)
    }

    /// Waits for the next container exit or pod eviction, and returns it with the pod's namespace and name.
    pub async fn next_termination(&self) -> (String, String, Termination) {
        match self.0.termination_receiver.lock().await.recv().await {
            Some(ended) => ended,
            None => std::future::pending().await,
        }
    }
}

/// Connects and disconnects pods as they come and go, and serves cluster DNS. Runs until `closing` is cancelled. If the DNS port is already
/// in use, the pods are still connected to the network, but cluster DNS is not served.
///
/// # Errors
/// Fails if the API server does not serve pods or Services.
pub async fn follow(fabric: &Fabric, pods: &Pods, closing: CancellationToken) -> Result<(), ApiError> {
    let local = pods.local();
    let _dns_tasks = start_dns(local, fabric, pods).await;
    let nodes = fabric.nodes();
    let syncer = PodSyncer { fabric, nodes, pods };
    loop {
        let (_, mut services) = local.list_and_watch(SERVICES)?;
        let (listed, mut watch) = local.list_and_watch(PODS)?;
        let listed: Vec<Value> = listed.iter().map(|pod| parse(&pod.body)).collect();
        syncer.forget_unlisted_pods(&listed).await;
        for pod in &listed {
            syncer.sync_pod(pod).await;
        }
        loop {
            let batch = tokio::select! {
                () = closing.cancelled() => return Ok(()),
                batch = watch.next_batch() => batch,
                batch = services.next_batch() => {
                    let Ok(events) = batch else { break };
                    for event in events {
                        syncer.sync_service(&parse(&event.object.body));
                    }
                    continue;
                }
            };
            // The watch has fallen too far behind, so relist.
            let Ok(events) = batch else { break };
            for event in events {
                let pod = parse(&event.object.body);
                match event.ty {
                    EventType::Deleted => syncer.forget(&key(&pod)).await,
                    _ => syncer.sync_pod(&pod).await,
                }
            }
        }
    }
}

/// Starts the DNS server and creates its Service.
async fn start_dns(local: &Local, fabric: &Fabric, pods: &Pods) -> Option<JoinSet<()>> {
    let addresses = fabric.machine_addresses();
    let serving = match dns::serve(local, &addresses).await {
        Ok(serving) => serving,
        Err(error) => {
            let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            tracing::warn!(%error, addresses, "failed to bind the DNS port; Service names will not resolve");
            return None;
        }
    };
    match dns::publish(local, &addresses, fabric.service_ranges()) {
        Ok(resolver) => {
            if let Some(resolver) = resolver {
                let _ = pods.0.resolver.set(resolver);
            }
        }
        Err(error) => {
            tracing::warn!(%error, "failed to create the DNS Service; Service names will not resolve");
        }
    }
    Some(serving)
}

struct PodSyncer<'a> {
    fabric: &'a Fabric,
    nodes: HashMap<String, Namespace>,
    pods: &'a Pods,
}

impl PodSyncer<'_> {
    async fn forget_unlisted_pods(&self, listed: &[Value]) {
        let connected: Vec<Key> = self.pods.0.connected.read().keys().cloned().collect();
        for removed in connected.iter().filter(|connected| !listed.iter().any(|pod| key(pod) == **connected))
        {
            self.forget(removed).await;
        }
        self.pods
            .0
            .terminated_logs
            .write()
            .retain(|log_key, _| listed.iter().any(|pod| key(pod) == *log_key));
    }

    /// Removes the network and the log of a deleted pod.
    async fn forget(&self, key: &Key) {
        self.disconnect_pod(key).await;
        self.pods.0.terminated_logs.write().remove(key);
    }

    fn sync_service(&self, service: &Value) {
        let mut pods = self.pods.0.connected.write();
        for (_, pod) in pods.iter_mut().filter(|(key, _)| key.0 == meta(service, "namespace")) {
            pod.open_undeclared_ports(std::slice::from_ref(service));
        }
    }

    /// Returns the environment variables that describe Services to a pod. They always cover the `kubernetes` Service. They also cover the
    /// Services in the pod's namespace, unless the pod sets `enableServiceLinks` to false.
    fn service_links(&self, pod: &Value) -> Vec<(String, String)> {
        let local = self.pods.local();
        let mut services = Vec::from_iter(local.get(SERVICES, "default", "kubernetes"));
        if pod["spec"]["enableServiceLinks"] != false {
            services.extend(local.list(SERVICES, Some(meta(pod, "namespace"))));
        }
        services.iter().flat_map(service_links::variables).collect()
    }

    async fn sync_pod(&self, pod: &Value) {
        let (key, addresses) = (key(pod), addresses(pod));
        let has_terminated = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
        let is_same_pod =
            |connected: &ConnectedPod| connected.uid == meta(pod, "uid") && connected.addresses == addresses;
        if !has_terminated && self.pods.0.connected.read().get(&key).is_some_and(is_same_pod) {
            self.stop_containers(&key, pod).await;
            return self.start_containers(&key, pod);
        }
        if has_terminated {
            // The log must stay readable while the pod's network is removed.
            if let Some(log) = self.pods.log(&key.0, &key.1) {
                self.pods.0.terminated_logs.write().insert(key.clone(), log);
            }
            return self.disconnect_pod(&key).await;
        }
        self.forget(&key).await;
        if addresses.is_empty() {
            return;
        }
        match self.connect_pod(&key, pod, addresses).await {
            Ok(Some(connected)) => {
                self.pods.0.connected.write().insert(key.clone(), connected);
                self.start_containers(&key, pod);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(namespace = key.0, pod = key.1, %error, "failed to set up pod network");
            }
        }
    }

    async fn connect_pod(
        &self,
        key: &Key,
        pod: &Value,
        addresses: Vec<IpAddr>,
    ) -> Result<Option<ConnectedPod>, crate::NetworkError> {
        let node = text(pod, "/spec/nodeName");
        let host_network = pod.pointer("/spec/hostNetwork").and_then(Value::as_bool).unwrap_or_default();
        let (link, namespace) = if host_network {
            (None, self.nodes.get(node).cloned())
        } else {
            let link = self.fabric.add_pod(node, (&key.0, &key.1), &addresses).await?;
            let namespace = link.as_ref().map(|link| link.namespace.clone());
            (link, namespace)
        };
        let (Some(namespace), Some(node)) = (namespace, self.nodes.get(node).cloned()) else {
            return Ok(None);
        };
        // A `hostNetwork` pod has the hostname of its node.
        let pod_hostname = Some(text(pod, "/spec/hostname"))
            .filter(|pod_hostname| !pod_hostname.is_empty())
            .unwrap_or(&key.1);
        let host = if host_network { text(pod, "/spec/nodeName") } else { pod_hostname }.to_owned();
        let service_links = self.service_links(pod);
        Ok(Some(ConnectedPod {
            uid: meta(pod, "uid").to_owned(),
            host,
            addresses,
            link,
            namespace,
            node,
            log: Arc::default(),
            is_terminating: Arc::default(),
            running: HashMap::new(),
            containers: containers(pod).map(|spec| Container::new(pod, spec, &service_links)).collect(),
            uploads: Uploads::default(),
            object: Value::Null,
        }))
    }

    /// Stops the containers that have terminated or restarted, and waits until their ports are free for the next run.
    async fn stop_containers(&self, key: &Key, pod: &Value) {
        let restart_counts: HashMap<_, _> = statuses(pod).filter_map(restart_count_if_running).collect();
        let mut stopped = Vec::new();
        if let Some(connected) = self.pods.0.connected.write().get_mut(key) {
            for container in &mut connected.containers {
                let run = connected.running.get_mut(&container.name);
                if let Some(run) =
                    run.filter(|run| restart_counts.get(&container.name) != Some(&run.restarts))
                {
                    // Abort first, so that the command does not report the end of its sandbox as an exit.
                    run.tasks.iter_mut().for_each(JoinSet::abort_all);
                    stopped.append(&mut run.tasks);
                    connected.running.remove(&container.name);
                    container.reset();
                }
            }
        }
        for mut tasks in stopped {
            tasks.shutdown().await;
        }
    }

    /// Starts the containers that the pod's status shows as running.
    fn start_containers(&self, key: &Key, pod: &Value) {
        let restart_counts: HashMap<String, u64> =
            statuses(pod).filter_map(restart_count_if_running).collect();
        let services = match serving::default_server(pod) {
            Some(_) => self.pods.local().list(SERVICES, Some(&key.0)),
            None => Vec::new(),
        };
        let mut pods = self.pods.0.connected.write();
        let Some(connected) = pods.get_mut(key) else { return };
        connected.is_terminating.store(!meta(pod, "deletionTimestamp").is_empty(), Ordering::Relaxed);
        let (is_terminating, addresses) =
            (Arc::clone(&connected.is_terminating), connected.addresses.clone());
        let uploads = connected.uploads.clone();
        connected.object.clone_from(pod);
        connected.open_undeclared_ports(&services);
        let new: Vec<(String, u64)> =
            restart_counts.into_iter().filter(|(name, _)| !connected.running.contains_key(name)).collect();
        if new.is_empty() {
            return;
        }
        drop(pods);
        for (name, restarts) in new {
            let Some(command_context) = self.pods.command_context(&key.0, &key.1, &name) else { return };
            let Some(log) = self.pods.log(&key.0, &key.1) else { return };
            let context = ContainerContext {
                command_context,
                namespace: key.0.as_str().into(),
                name: key.1.as_str().into(),
                container: name.as_str().into(),
                log,
                is_terminating: Arc::clone(&is_terminating),
                termination_sender: self.pods.0.termination_sender.clone(),
                addresses: addresses.clone(),
                uploads: uploads.clone(),
            };
            let running = RunningContainer::start(context, pod, restarts);
            if let Some(connected) = self.pods.0.connected.write().get_mut(key) {
                connected.running.insert(name, running);
                connected.open_undeclared_ports(&services);
            }
        }
        self.pods.0.container_started.send_replace(());
    }

    /// Stops a pod's containers and removes its network.
    async fn disconnect_pod(&self, key: &Key) {
        let Some(removed) = self.pods.0.connected.write().remove(key) else { return };
        removed.log.close();
        // The next `hostNetwork` pod may need the same ports.
        for running in removed.running.into_values() {
            for mut tasks in running.tasks {
                tasks.shutdown().await;
            }
        }
        if let Some(link) = removed.link {
            self.fabric.remove_pod(&link).await;
        }
    }
}

fn key(pod: &Value) -> Key {
    (meta(pod, "namespace").to_owned(), meta(pod, "name").to_owned())
}

/// Returns the name and restart count from a container status, if the container is running.
fn restart_count_if_running(status: &Value) -> Option<(String, u64)> {
    status.pointer("/state/running")?;
    let restarts = status.get("restartCount").and_then(Value::as_u64).unwrap_or_default();
    Some((text(status, "/name").to_owned(), restarts))
}

fn statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["/status/initContainerStatuses", "/status/containerStatuses"];
    lists.into_iter().filter_map(|list| pod.pointer(list)?.as_array()).flatten()
}

/// Returns all containers. The main containers come first, because the first main container is the default container.
fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["/spec/containers", "/spec/initContainers"];
    lists.into_iter().filter_map(|list| pod.pointer(list)?.as_array()).flatten()
}

fn addresses(pod: &Value) -> Vec<IpAddr> {
    let all = pod.pointer("/status/podIPs").and_then(Value::as_array).into_iter().flatten();
    all.filter_map(|entry| entry.get("ip")?.as_str()?.parse().ok()).collect()
}
