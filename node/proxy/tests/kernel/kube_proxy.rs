//! Runs an unmodified kube-proxy, if `KUBE_PROXY_BINARY` names its binary. The same packet tests run against its rules, which confirms that
//! the expectations for our rules match kube-proxy's behaviour.
//!
//! kube-proxy connects to a minimal API server in the node's namespace, which serves only the objects of a test cluster (a `Fixture`).

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    network::Network,
    scene::{Fixture, Objects},
};

const BINARY_VARIABLE: &str = "KUBE_PROXY_BINARY";
/// How long kube-proxy may take to write its rules.
const SYNC_TIMEOUT: Duration = Duration::from_mins(1);

/// A kube-proxy process on the node, which is killed when this is dropped.
pub(crate) struct KubeProxy {
    child: Child,
    dir: tempfile::TempDir,
}

impl Drop for KubeProxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl KubeProxy {
    /// Starts kube-proxy for the fixture and waits until it has written both tables.
    pub(crate) fn start(network: &Network, fixture: &Fixture) -> Self {
        let program = std::env::var_os(BINARY_VARIABLE).expect("KUBE_PROXY_BINARY must name a kube-proxy");
        // The `counter` rule is a marker. It disappears when kube-proxy rewrites this chain, which shows that kube-proxy has synced.
        for family in ["ip", "ip6"] {
            network.node.load(&format!("table {family} kube-proxy {{ chain services {{ counter; }}; }}"));
        }
        let port = serve(network, fixture);
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("kubeconfig");
        let server = format!("http://127.0.0.1:{port}");
        let text = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
            "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "u", "user": {}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]});
        std::fs::write(&kubeconfig, text.to_string()).unwrap();
        let configuration = dir.path().join("config");
        let text = json!({"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "nftables",
            "clusterCIDR": "10.7.0.0/16,fd00:70::/64", "hostnameOverride": "one", "clientConnection": {"kubeconfig": kubeconfig},
            "conntrack": {"maxPerCore": 0, "min": 0}});
        std::fs::write(&configuration, text.to_string()).unwrap();
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", network.node.name()]).arg(program).arg("--config").arg(&configuration);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let running = Self { child: command.spawn().unwrap(), dir };
        let deadline = Instant::now() + SYNC_TIMEOUT;
        while ["ip", "ip6"].iter().any(|family| has_marker(network, family)) {
            let log = || std::fs::read_to_string(running.dir.path().join("log")).unwrap_or_default();
            assert!(Instant::now() < deadline, "kube-proxy did not write its rules in time:\n{}", log());
            thread::sleep(Duration::from_millis(100));
        }
        running
    }
}

fn has_marker(network: &Network, family: &str) -> bool {
    network.node.run("nft", &["list", "chain", family, "kube-proxy", "services"]).contains("counter")
}

/// Serves the objects in the node's namespace until the test process exits, and returns the port.
pub(crate) fn serve(network: &Network, fixture: &Fixture) -> u16 {
    let listener = network.node.enter(|| TcpListener::bind("127.0.0.1:0").unwrap());
    let port = listener.local_addr().unwrap().port();
    let objects = fixture.objects.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let objects = objects.clone();
            thread::spawn(move || handle_connection(stream, &objects));
        }
    });
    port
}

/// Handles one connection. It responds to lists, and keeps watches open without sending events.
fn handle_connection(mut stream: TcpStream, objects: &Objects) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    loop {
        let (mut request_line, mut line) = (String::new(), String::new());
        if reader.read_line(&mut request_line).unwrap_or_default() == 0 {
            return;
        }
        while reader.read_line(&mut line).unwrap_or_default() > 2 {
            line.clear();
        }
        let path = request_line.split(' ').nth(1).unwrap_or_default().to_owned();
        if path.contains("watch=true") && !path.contains("sendInitialEvents=true") {
            let _ = stream.write_all(
                b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n",
            );
            thread::park();
        }
        let (code, body) = response_for(&path, objects);
        let body = body.to_string();
        let head = format!(
            "HTTP/1.1 {code} X\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        if stream.write_all((head + &body).as_bytes()).is_err() {
            return;
        }
    }
}

fn response_for(path: &str, objects: &Objects) -> (u16, Value) {
    let error_status = |code: u16, reason: &str| {
        (
            code,
            json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": reason, "code": code}),
        )
    };
    if path.contains("sendInitialEvents=true") {
        return error_status(422, "Invalid");
    }
    let (path, _) = path.split_once('?').unwrap_or((path, ""));
    if path.starts_with("/version") {
        return (200, json!({"major": "1", "minor": "36", "gitVersion": "v1.36.0"}));
    }
    let kinds = [
        ("services", "v1", "Service"),
        ("endpointslices", "discovery.k8s.io/v1", "EndpointSlice"),
        ("nodes", "v1", "Node"),
        ("servicecidrs", "networking.k8s.io/v1", "ServiceCIDR"),
    ];
    let mut words = path.rsplit('/');
    let (last, before) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if let Some((_, version, kind)) = kinds.iter().find(|(plural, ..)| *plural == last) {
        let items: Vec<&Value> = objects
            .iter()
            .filter(|((object_kind, _), _)| object_kind == kind)
            .map(|(_, object)| object)
            .collect();
        return (
            200,
            json!({"kind": format!("{kind}List"), "apiVersion": version, "metadata": {"resourceVersion": "1"}, "items": items}),
        );
    }
    match objects.get(&("Node", last.to_owned())).filter(|_| before == "nodes") {
        Some(object) => {
            let mut object = object.clone();
            (object["kind"], object["apiVersion"]) = (json!("Node"), json!("v1"));
            (200, object)
        }
        None => error_status(404, "NotFound"),
    }
}

/// Returns a Service with the defaults that an API server would set.
pub(crate) fn with_api_defaults(service: &Value) -> Value {
    let mut service = service.clone();
    let spec = &mut service["spec"];
    let ips: Vec<String> = spec["clusterIPs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|ip| ip.as_str().map(str::to_owned))
        .collect();
    let family = |ip: &String| if ip.contains(':') { "IPv6" } else { "IPv4" };
    spec["clusterIP"] = json!(ips.first());
    spec["ipFamilies"] = json!(ips.iter().map(family).collect::<Vec<_>>());
    for (field, value) in
        [("type", "ClusterIP"), ("sessionAffinity", "None"), ("internalTrafficPolicy", "Cluster")]
    {
        if spec[field].is_null() {
            spec[field] = json!(value);
        }
    }
    for port in spec["ports"].as_array_mut().into_iter().flatten() {
        if port["protocol"].is_null() {
            port["protocol"] = json!("TCP");
        }
    }
    service
}
