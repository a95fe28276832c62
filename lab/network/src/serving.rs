//! The ports on which a pod listens, and their responses. The module does no I/O.
//!
//! The lab does not run container images. By default, a port responds with the pod's name. For a few images, such as `agnhost`, the lab
//! emulates the responses of the real program.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::program::{name_of_image, program};

/// The way in which a port responds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResponseMode {
    /// `hello from <pod>`.
    Hello,
    /// `hello from <pod>`, followed by the line `client_address=<address>`.
    ClientAddress,
    /// The pod's host name and a newline.
    HostnameLine,
    /// The pod's hostname without a newline.
    Hostname,
    /// The endpoints of `agnhost netexec`.
    Netexec,
    /// A fixed text.
    Text(String),
    /// The behavior of `agnhost liveness`: healthy for ten seconds, then unhealthy.
    Liveness,
    /// The endpoints of `agnhost no-snat-test`, which return the client's address and check that other pods see this pod's own address.
    NoSnat,
    /// No response. One byte is read and the connection is closed, which causes a reset if the client sent more.
    Reset,
}

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    /// HTTP over TCP.
    Http,
    /// HTTP over TLS.
    Https,
    /// HTTP with or without TLS, as the client chooses. A manifest does not say which of them a port uses.
    HttpOrHttps,
    /// Plain TCP. The server responds as soon as a client connects, and then closes the connection.
    Tcp,
    /// UDP datagrams.
    Udp,
    /// SCTP messages, which get the same responses as datagrams.
    Sctp,
}

impl Protocol {
    /// Identifies the transport protocol. Each transport has its own port space.
    const fn transport(self) -> u8 {
        match self {
            Self::Http | Self::Https | Self::HttpOrHttps | Self::Tcp => 0,
            Self::Udp => 1,
            Self::Sctp => 2,
        }
    }
}

/// A port of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PortConfig {
    /// The protocol.
    pub(crate) protocol: Protocol,
    /// The port number.
    pub(crate) port: u16,
    /// How the port responds.
    pub(crate) response_mode: ResponseMode,
    /// If set, every request is handled as if it had this path and query (`--http-override`).
    pub(crate) http_override: Option<String>,
}

impl PortConfig {
    fn new(protocol: Protocol, port: u16, response_mode: ResponseMode) -> Self {
        Self { protocol, port, response_mode, http_override: None }
    }

    /// Returns the transport protocol and the port number. Two servers in one pod cannot have the same pair.
    pub(crate) const fn socket(&self) -> (u8, u16) {
        (self.protocol.transport(), self.port)
    }
}

/// Returns the ports on which a container listens, without duplicates.
pub(crate) fn listening_ports(container: &Value) -> Vec<PortConfig> {
    let mut seen = BTreeSet::new();
    let mut all = agnhost_ports(container).unwrap_or_else(|| declared_ports(container));
    all.retain(|listen| seen.insert(listen.socket()));
    all
}

/// Resolves a port that is specified by number or by the name of a container port.
pub(crate) fn container_port(container: &Value, port: &Value) -> Option<u16> {
    let number = match port.as_str() {
        None => port.as_u64()?,
        Some(text) => {
            if let Ok(number) = text.parse() {
                number
            } else {
                let ports = container.get("ports").and_then(Value::as_array)?;
                ports.iter().find(|declared| declared["name"] == *text)?.get("containerPort")?.as_u64()?
            }
        }
    };
    u16::try_from(number).ok()
}

/// Returns a pod's sidecars and main containers, in the order in which they start.
fn long_running_containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let list = |name: &str| pod["spec"][name].as_array().into_iter().flatten();
    list("initContainers").filter(|init| init["restartPolicy"] == "Always").chain(list("containers"))
}

/// Whether the lab has to guess a container's ports, because it neither runs its command nor emulates `agnhost`.
fn has_unknown_ports(pod: &Value, container: &Value) -> bool {
    agnhost_ports(container).is_none() && program(pod, container).is_none()
}

/// Returns the ports that a pod's probes use but none of its containers declares, each with the first container that probes it.
pub(crate) fn probed_ports(pod: &Value) -> Vec<(&Value, PortConfig)> {
    let mut taken: BTreeSet<_> =
        long_running_containers(pod).flat_map(listening_ports).map(|port| port.socket()).collect();
    let mut all = Vec::new();
    for container in long_running_containers(pod).filter(|container| has_unknown_ports(pod, container)) {
        let handlers = ["httpGet", "tcpSocket", "grpc"].into_iter().flat_map(|kind| probes(container, kind));
        let ports = handlers.filter_map(|handler| listener_for_port(container, &handler["port"], None));
        all.extend(ports.filter(|port| taken.insert(port.socket())).map(|port| (container, port)));
    }
    all
}

/// Whether any main container of a pod states its ports.
pub(crate) fn declares_ports(pod: &Value) -> bool {
    pod["spec"]["containers"].as_array().into_iter().flatten().any(|container| {
        container["ports"][0].is_object() || agnhost_ports(container).is_some_and(|ports| !ports.is_empty())
    })
}

/// Returns the container that is responsible for a pod's [`undeclared_ports`].
pub(crate) fn default_server(pod: &Value) -> Option<&Value> {
    pod["spec"]["containers"].as_array()?.iter().find(|container| has_unknown_ports(pod, container))
}

/// Returns the target ports of the Services that select a pod, except those that the pod declares or probes.
pub(crate) fn undeclared_ports(pod: &Value, container: &Value, services: &[Value]) -> Vec<PortConfig> {
    let labels = &pod["metadata"]["labels"];
    let selects = |spec: &&Value| {
        let selector = spec["selector"].as_object().filter(|selector| !selector.is_empty());
        selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels[key] == *value))
    };
    let specs = services.iter().map(|service| &service["spec"]).filter(selects);
    let targets = specs.filter_map(|spec| spec["ports"].as_array()).flatten();
    let probed = probed_ports(pod).into_iter().map(|(_, port)| port);
    let open: Vec<_> = long_running_containers(pod).flat_map(listening_ports).chain(probed).collect();
    targets
        .filter_map(|port| listener_for_port(container, &port["targetPort"], port["protocol"].as_str()))
        .filter(|target| open.iter().all(|port| port.socket() != target.socket()))
        .collect()
}

/// Returns a container's declared ports. If the lab emulates the container's image, the port of the emulated server is added.
fn declared_ports(container: &Value) -> Vec<PortConfig> {
    let ports = container["ports"].as_array().into_iter().flatten();
    ports
        .filter_map(|port| listener_for_port(container, &port["containerPort"], port["protocol"].as_str()))
        .chain(emulated_server(container))
        .collect()
}

/// Returns the emulated server if the container's image is one of the images that Kubernetes' tutorials use.
fn emulated_server(container: &Value) -> Option<PortConfig> {
    match name_of_image(container["image"].as_str()?) {
        "echoserver" => Some(PortConfig::new(Protocol::Http, 8080, ResponseMode::ClientAddress)),
        "serve_hostname" | "serve-hostname" => {
            Some(PortConfig::new(Protocol::Http, 9376, ResponseMode::HostnameLine))
        }
        _ => None,
    }
}

fn listener_for_port(container: &Value, port: &Value, protocol: Option<&str>) -> Option<PortConfig> {
    let port = container_port(container, port)?;
    let protocol = match protocol.unwrap_or("TCP") {
        "TCP" => Protocol::HttpOrHttps,
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        _ => return None,
    };
    Some(PortConfig::new(
        protocol,
        port,
        emulated_server(container).map_or(ResponseMode::Hello, |emulation| emulation.response_mode),
    ))
}

/// Returns the handlers of one type, such as `httpGet`, from all of a container's probes.
fn probes<'a>(container: &'a Value, handler: &'a str) -> impl Iterator<Item = &'a Value> {
    let names = ["startupProbe", "readinessProbe", "livenessProbe"];
    names.into_iter().filter_map(move |name| container[name].get(handler))
}

/// The arguments of a command line, with methods that read its flags.
struct Arguments<'a>(Vec<&'a str>);

impl<'a> Arguments<'a> {
    fn of(container: &'a Value) -> Self {
        let words = |field: &str| {
            let words = container.get(field).and_then(Value::as_array).into_iter().flatten();
            words.filter_map(Value::as_str)
        };
        let all = words("command").chain(words("args"));
        Self(all.filter(|word| !matches!(*word, "/agnhost" | "agnhost")).collect())
    }

    /// A flag's value, written `--name=value` or `--name value`.
    fn flag(&self, name: &str) -> Option<&'a str> {
        let value_after_equals =
            |word: &&'a str| word.trim_start_matches('-').strip_prefix(name)?.strip_prefix('=');
        let value_after = |index: usize| self.0.get(index + 1).copied();
        let index = self.0.iter().position(|word| word.trim_start_matches('-') == name);
        self.0.iter().find_map(value_after_equals).or_else(|| value_after(index?))
    }

    /// Returns the value of a port flag, or `None` if the port is disabled.
    fn port(&self, name: &str, default: u16) -> Option<u16> {
        match self.flag(name) {
            None => Some(default),
            Some(text) => text.parse().ok(),
        }
    }

    fn is_set(&self, name: &str) -> bool {
        self.0.iter().any(|word| {
            let word = word.trim_start_matches('-');
            word == name || word.strip_prefix(name) == Some("=true")
        })
    }
}

/// Returns the ports on which an `agnhost` container listens, according to its arguments. Returns `None` for any other image.
fn agnhost_ports(container: &Value) -> Option<Vec<PortConfig>> {
    let image = container.get("image").and_then(Value::as_str)?;
    if name_of_image(image) != "agnhost" {
        return None;
    }
    let words = Arguments::of(container);
    Some(match words.0.first() {
        Some(&"netexec") => {
            let http_override = words.flag("http-override").map(str::to_owned);
            let secure = words.flag("tls-cert-file").is_some_and(|file| !file.is_empty());
            let http = if secure { Protocol::Https } else { Protocol::Http };
            let listener_with = |protocol| move |port| PortConfig::new(protocol, port, ResponseMode::Netexec);
            let http = words
                .port("http-port", 8080)
                .map(listener_with(http))
                .map(|listen| PortConfig { http_override, ..listen });
            let udp = words.port("udp-port", 8081).map(listener_with(Protocol::Udp));
            let sctp =
                words.flag("sctp-port").and_then(|port| port.parse().ok()).map(listener_with(Protocol::Sctp));
            [http, udp, sctp].into_iter().flatten().collect()
        }
        Some(&"serve-hostname") => {
            let (tcp, udp) = (words.is_set("tcp"), words.is_set("udp"));
            let kinds = [(Protocol::Tcp, tcp), (Protocol::Udp, udp), (Protocol::Http, !tcp && !udp)];
            let port = words.port("port", 9376).unwrap_or(9376);
            let chosen = kinds.into_iter().filter(|(_, chosen)| *chosen);
            chosen.map(|(kind, _)| PortConfig::new(kind, port, ResponseMode::Hostname)).collect()
        }
        Some(&"porter") => porter_ports(container),
        Some(&"liveness") => vec![PortConfig::new(Protocol::Http, 8080, ResponseMode::Liveness)],
        Some(&"no-snat-test") => {
            let port = words.port("port", 8080).unwrap_or(8080);
            vec![PortConfig::new(Protocol::Http, port, ResponseMode::NoSnat)]
        }
        Some(&"tcp-reset") => {
            let port = words.port("port", 8080).unwrap_or(8080);
            vec![PortConfig::new(Protocol::Tcp, port, ResponseMode::Reset)]
        }
        Some(&"pause") | None => Vec::new(),
        Some(_) => declared_ports(container),
    })
}

/// Returns the ports of `agnhost porter`, which are configured through environment variables.
fn porter_ports(container: &Value) -> Vec<PortConfig> {
    const VARIABLE_PREFIXES: [(&str, Protocol); 3] = [
        ("SERVE_PORT_", Protocol::Http),
        ("SERVE_TLS_PORT_", Protocol::Https),
        ("SERVE_SCTP_PORT_", Protocol::Sctp),
    ];
    let variables = container.get("env").and_then(Value::as_array).into_iter().flatten();
    let parse_variable = |variable: &Value| {
        let name = variable.get("name")?.as_str()?;
        let parse_name =
            |(prefix, protocol): (&str, Protocol)| Some((name.strip_prefix(prefix)?.parse().ok()?, protocol));
        let (port, protocol) = VARIABLE_PREFIXES.into_iter().find_map(parse_name)?;
        let text = variable.get("value").and_then(Value::as_str).unwrap_or_default();
        Some(PortConfig::new(protocol, port, ResponseMode::Text(text.to_owned())))
    };
    variables.filter_map(parse_variable).collect()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    const HTTP: Protocol = Protocol::Http;
    const TCP: Protocol = Protocol::Tcp;
    const UDP: Protocol = Protocol::Udp;
    const SCTP: Protocol = Protocol::Sctp;
    const HTTPS: Protocol = Protocol::Https;

    #[rstest]
    #[case(json!({"image": "nginx", "ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"},
        {"containerPort": 80}, {"containerPort": 7, "protocol": "SCTP"}]}),
        &[(Protocol::HttpOrHttps, 80, ResponseMode::Hello), (UDP, 53, ResponseMode::Hello), (SCTP, 7, ResponseMode::Hello)])]
    #[case(json!({"image": "busybox"}), &[])]
    #[case(json!({"image": "r.example/e2e/agnhost:2.53", "args": ["netexec", "--http-port=8083", "--udp-port", "9000"]}),
        &[(HTTP, 8083, ResponseMode::Netexec), (UDP, 9000, ResponseMode::Netexec)])]
    #[case(json!({"image": "agnhost@sha256:00", "command": ["/agnhost", "netexec"]}),
        &[(HTTP, 8080, ResponseMode::Netexec), (UDP, 8081, ResponseMode::Netexec)])]
    #[case(json!({"image": "agnhost", "args": ["netexec", "--http-port=80", "--udp-port=-1"]}), &[(HTTP, 80, ResponseMode::Netexec)])]
    #[case(json!({"image": "agnhost", "args": ["netexec", "--tls-cert-file=/localhost.crt", "--udp-port=-1", "--sctp-port=8082"]}),
        &[(HTTPS, 8080, ResponseMode::Netexec), (SCTP, 8082, ResponseMode::Netexec)])]
    #[case(json!({"image": "agnhost", "args": ["liveness"]}), &[(HTTP, 8080, ResponseMode::Liveness)])]
    #[case(json!({"image": "agnhost", "args": ["no-snat-test", "--port", "81"]}), &[(HTTP, 81, ResponseMode::NoSnat)])]
    #[case(json!({"image": "agnhost", "args": ["tcp-reset", "--port=9"]}), &[(TCP, 9, ResponseMode::Reset)])]
    #[case(json!({"image": "agnhost", "args": ["serve-hostname"]}), &[(HTTP, 9376, ResponseMode::Hostname)])]
    #[case(json!({"image": "agnhost", "args": ["serve-hostname", "--tcp", "--udp=true", "--http=false", "--port", "80"]}),
        &[(TCP, 80, ResponseMode::Hostname), (UDP, 80, ResponseMode::Hostname)])]
    #[case(json!({"image": "agnhost", "args": ["pause"], "ports": [{"containerPort": 80}]}), &[])]
    #[case(json!({"image": "agnhost", "args": ["porter"], "env": [{"name": "SERVE_PORT_80", "value": "eighty"}, {"name": "HOME"},
        {"name": "SERVE_TLS_PORT_443", "value": "x"}, {"name": "SERVE_SCTP_PORT_7", "value": "y"}]}),
        &[(HTTP, 80, ResponseMode::Text("eighty".to_owned())), (HTTPS, 443, ResponseMode::Text("x".to_owned())),
        (SCTP, 7, ResponseMode::Text("y".to_owned()))])]
    fn ports_follow_the_container_spec(
        #[case] container: Value,
        #[case] expected: &[(Protocol, u16, ResponseMode)],
    ) {
        let found: Vec<_> = listening_ports(&container)
            .into_iter()
            .map(|entry| (entry.protocol, entry.port, entry.response_mode))
            .collect();
        assert_eq!(found, expected);
    }

    #[rstest]
    #[case(json!([{"image": "nginx"}]), false, &[443, 53])]
    #[case(json!([{"image": "x"}, {"image": "x", "livenessProbe": {"httpGet": {"port": 443}}}]), false, &[53])]
    #[case(json!([{"image": "x"}, {"image": "nginx", "ports": [{"containerPort": 443}]}]), true, &[53])]
    #[case(json!([{"image": "x"}, {"image": "agnhost", "args": ["netexec"]}]), true, &[443, 53])]
    #[case(json!([{"image": "agnhost", "args": ["pause"]}]), false, &[])]
    #[case(json!([{"image": "busybox", "args": ["httpd"]}]), false, &[])]
    fn a_target_port_is_undeclared_if_no_container_declares_or_probes_it(
        #[case] containers: Value,
        #[case] declares: bool,
        #[case] expected: &[u16],
    ) {
        let labels = json!({"app": "web"});
        let ports =
            json!([{"targetPort": 443}, {"targetPort": 53, "protocol": "UDP"}, {"targetPort": "http"}]);
        let services = [
            json!({"spec": {"selector": labels, "ports": ports}}),
            json!({"spec": {"selector": {"app": "web", "tier": "db"}, "ports": [{"targetPort": 1}]}}),
            json!({"spec": {"selector": {}, "ports": [{"targetPort": 2}]}}),
        ];
        let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
        let found = default_server(&pod).map(|container| undeclared_ports(&pod, container, &services));
        let found: Vec<_> = found.iter().flatten().map(|listen| listen.port).collect();
        assert_eq!((declares_ports(&pod), &found[..]), (declares, expected));
    }

    #[test]
    fn each_undeclared_probe_port_is_opened_by_one_simulated_container() {
        let tcp = |port: u16| json!({"tcpSocket": {"port": port}});
        let pod = json!({"spec": {
            "initContainers": [
                {"name": "init", "ports": [{"containerPort": 2}]},
                {"name": "sidecar", "restartPolicy": "Always", "startupProbe": {"grpc": {"port": 1}}},
            ],
            "containers": [
                {"name": "app", "startupProbe": tcp(1), "readinessProbe": tcp(2), "livenessProbe": tcp(3)},
                {"name": "proxy", "ports": [{"containerPort": 3}], "readinessProbe": {"httpGet": {"port": 4}}},
                {"name": "real", "image": "busybox", "args": ["httpd"], "readinessProbe": tcp(5)},
                {"name": "emulated", "image": "agnhost", "args": ["netexec"], "readinessProbe": tcp(6)},
            ],
        }});
        let found =
            probed_ports(&pod).into_iter().map(|(owner, port)| (owner["name"].as_str().unwrap(), port.port));
        assert_eq!(found.collect::<Vec<_>>(), [("sidecar", 1), ("app", 2), ("proxy", 4)]);
    }

    #[test]
    fn http_override_is_parsed() {
        let container = json!({"image": "agnhost", "args": ["netexec", "--http-override=/echo?msg=x"]});
        assert_eq!(listening_ports(&container)[0].http_override.as_deref(), Some("/echo?msg=x"));
    }

    #[rstest]
    #[case(json!(8080), Some(8080))]
    #[case(json!("http"), Some(80))]
    #[case(json!("9090"), Some(9090))]
    #[case(json!("smtp"), None)]
    #[case(json!(70000), None)]
    fn a_port_is_resolved_by_number_or_name(#[case] port: Value, #[case] expected: Option<u16>) {
        let container = json!({"ports": [{"name": "http", "containerPort": 80}]});
        assert_eq!(container_port(&container, &port), expected);
    }
}
