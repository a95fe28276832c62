//! The ports on which a pod listens, and their responses. The module does no I/O.
//!
//! The lab does not run container images. By default, a port responds with the pod's name. For a few images, such as `agnhost`, the lab
//! emulates the responses of the real program.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::program::{name_of_image, program};

const HTTPS_PORT: u16 = 443;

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
            Self::Http | Self::Https | Self::Tcp => 0,
            Self::Udp => 1,
            Self::Sctp => 2,
        }
    }
}

/// A port of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PortConfig {
    /// The protocol.
    pub protocol: Protocol,
    /// The port number.
    pub port: u16,
    /// How the port responds.
    pub response_mode: ResponseMode,
    /// If set, every request is handled as if it had this path and query (`--http-override`).
    pub http_override: Option<String>,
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

/// If a pod declares no ports, one container still has to accept connections from probes and Services. Returns the first container that
/// can do so. A container is skipped if it has the `agnhost` image or runs its own command.
pub(crate) fn default_server(pod: &Value) -> Option<&Value> {
    let containers = pod["spec"]["containers"].as_array()?;
    let has_own_ports = |container: &Value| {
        container["ports"][0].is_object() || agnhost_ports(container).is_some_and(|ports| !ports.is_empty())
    };
    if containers.iter().any(has_own_ports) {
        return None;
    }
    containers
        .iter()
        .find(|container| agnhost_ports(container).is_none() && program(pod, container).is_none())
}

/// The ports of a [`default_server`]: the ports of its probes, and the target ports of the Services that select the pod's labels.
pub(crate) fn undeclared_ports(container: &Value, labels: &Value, services: &[Value]) -> Vec<PortConfig> {
    let selects = |spec: &&Value| {
        let selector = spec["selector"].as_object().filter(|selector| !selector.is_empty());
        selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels[key] == *value))
    };
    let specs = services.iter().map(|service| &service["spec"]).filter(selects);
    let targets = specs.filter_map(|spec| spec["ports"].as_array()).flatten();
    let probed = probes(container, "httpGet").chain(probes(container, "tcpSocket"));
    targets
        .filter_map(|port| listener_for_port(container, &port["targetPort"], port["protocol"].as_str()))
        .chain(probed.filter_map(|probe| listener_for_port(container, &probe["port"], None)))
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
        "TCP" if uses_tls(container, port) => Protocol::Https,
        "TCP" => Protocol::Http,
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

fn uses_tls(container: &Value, port: u16) -> bool {
    probes(container, "httpGet")
        .find(|probe| container_port(container, &probe["port"]) == Some(port))
        .map_or(port == HTTPS_PORT, |probe| probe["scheme"] == "HTTPS")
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
        &[(HTTP, 80, ResponseMode::Hello), (UDP, 53, ResponseMode::Hello), (SCTP, 7, ResponseMode::Hello)])]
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
    #[case(json!([{"image": "nginx"}]), &[(HTTPS, 443), (UDP, 53)])]
    #[case(json!([{"image": "x", "livenessProbe": {"httpGet": {"port": 9, "scheme": "HTTPS"}}}]), &[(HTTPS, 443), (UDP, 53), (HTTPS, 9)])]
    #[case(json!([{"image": "x"}, {"image": "nginx", "ports": [{"containerPort": 80}]}]), &[])]
    #[case(json!([{"image": "x"}, {"image": "agnhost", "args": ["netexec"]}]), &[])]
    #[case(json!([{"image": "agnhost", "args": ["pause"]}]), &[])]
    #[case(json!([{"image": "busybox", "args": ["httpd"]}]), &[])]
    fn only_a_pod_without_declared_ports_listens_on_the_target_ports_of_its_services(
        #[case] containers: Value,
        #[case] expected: &[(Protocol, u16)],
    ) {
        let labels = json!({"app": "web"});
        let ports =
            json!([{"targetPort": 443}, {"targetPort": 53, "protocol": "UDP"}, {"targetPort": "http"}]);
        let services = [
            json!({"spec": {"selector": labels, "ports": ports}}),
            json!({"spec": {"selector": {"app": "web", "tier": "db"}, "ports": [{"targetPort": 1}]}}),
            json!({"spec": {"selector": {}, "ports": [{"targetPort": 2}]}}),
        ];
        let pod = json!({"spec": {"containers": containers}});
        let found = default_server(&pod).map(|container| undeclared_ports(container, &labels, &services));
        let found: Vec<_> = found.iter().flatten().map(|listen| (listen.protocol, listen.port)).collect();
        assert_eq!(found, expected);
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
