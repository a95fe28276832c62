//! The flags of `explain`, which shows why pods are or are not endpoints, and where addresses and ports come from.

use std::{net::IpAddr, num::NonZeroUsize, path::PathBuf};

use clap::Args;
use service_allocators::NodePortRange;
use service_api::labels::Selector;
use service_client::objects::ObjectKind;
use service_findings::explain::Subject;
use service_history::logs::ObjectName;
use service_telemetry::args::LoggingArgs;

use crate::flags::{ClusterArgs, ColorMode, EndpointArgs, OutputFormat, selector};

/// Flags of `explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The object to explain: `service demo/hello`, `pod demo/hello-1`, `endpointslice demo/hello-x7k2p`, `ip 10.96.0.10`,
    /// `node-port 30080`, `servicecidr kubernetes`, `nodeportrange kubernetes` or `servicepool gold`. `svc/hello`, a DNS name and a URL
    /// work too. `services` with -n, -l or -A explains several Services.
    #[arg(value_name = "KIND NAME", required = true, num_args = 1..=2)]
    pub(crate) target: Vec<String>,
    /// Namespace of the object; also used for manifests that set no namespace. Defaults to the context's namespace.
    #[arg(short, long, env = "SCM_NAMESPACE", value_name = "NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// Explain all Services or pods that match this label selector, such as `app=web,tier!=db`.
    #[arg(short = 'l', long, env = "SCM_SELECTOR", value_name = "SELECTOR", value_parser = selector)]
    pub(crate) selector: Option<Selector>,
    /// The connection to the API server.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Read manifests or a dump instead of the cluster: files, directories or archives; `-` is standard input.
    #[arg(
        short = 'f',
        long,
        visible_alias = "filename",
        env = "SCM_DUMP",
        value_name = "FILE[,FILE]",
        value_delimiter = ','
    )]
    pub(crate) dump: Vec<PathBuf>,
    /// Output format.
    #[arg(short, long, env = "SCM_OUTPUT", value_name = "FORMAT", default_value = "text")]
    pub(crate) output: OutputFormat,
    /// Maximum rows per table in text output.
    #[arg(long, env = "SCM_SHOW", value_name = "N", default_value = "20")]
    pub(crate) show: NonZeroUsize,
    /// The cluster's maximum number of endpoints per EndpointSlice.
    #[arg(long, env = "SCM_MAX_ENDPOINTS_PER_SLICE", value_name = "N", default_value = "100")]
    pub(crate) max_endpoints_per_slice: NonZeroUsize,
    /// When to use color.
    #[arg(long, env = "SCM_COLOR", value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorMode,
    /// Logging.
    #[command(flatten)]
    pub logging: LoggingArgs,
    /// Explain the Services of all namespaces.
    #[arg(short = 'A', long, env = "SCM_ALL_NAMESPACES", help_heading = None)]
    pub(crate) all_namespaces: bool,
    /// The API server's node port range. Defaults to the one that the ledger has published, or else to 30000-32767,
    /// widened to include the ports in use.
    #[arg(long, env = "SCM_SERVICE_NODE_PORT_RANGE", value_name = "FIRST-LAST", help_heading = None)]
    pub(crate) service_node_port_range: Option<NodePortRange>,
    #[command(flatten)]
    pub(crate) endpoints: EndpointArgs,
}

/// Why the arguments do not identify an object to explain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubjectError {
    /// An unknown kind.
    #[error(
        "unknown kind {0:?}: expected service, pod, endpointslice, ip, node-port, servicecidr, nodeportrange or servicepool before the name, as in `explain service NAME`"
    )]
    Kind(String),
    /// A kind was given without a name.
    #[error("a name is required, as in `explain {0} {1}`")]
    NoName(String, &'static str),
    /// An invalid IP address.
    #[error("{0:?} is not a valid IP address")]
    Address(String),
    /// An invalid port.
    #[error("{0:?} is not a port from 1 to 65535")]
    Port(String),
    /// Both a name and a selector were given.
    #[error("name cannot be provided when a selector is specified")]
    NameAndSelector,
    /// A selector was given for a kind that does not support selectors.
    #[error("--selector works for services and pods, not {0}")]
    Unlabelled(String),
    /// The namespace in the name conflicts with `--namespace`.
    #[error("namespace {0:?} in the name conflicts with --namespace {1:?}")]
    Namespaces(String, String),
}

impl ExplainArgs {
    /// Returns the subject to explain. `default_namespace` applies if the arguments specify no namespace.
    pub(crate) fn subject(&self, default_namespace: &str) -> Result<Subject, SubjectError> {
        match &self.selector {
            Some(selector) => self.subject_from_selector(selector, default_namespace),
            None if self.all_services() && self.namespace.is_some() => {
                self.subject_from_selector(&Selector::default(), default_namespace)
            }
            None => self.subject_from_name(default_namespace),
        }
    }

    /// Whether the target is only the kind `services` (or an alias of it), without a name.
    pub(crate) fn all_services(&self) -> bool {
        matches!(self.target.as_slice(), [kind] if ["service", "services", "svc"].contains(&kind.to_lowercase().as_str()))
    }

    fn subject_from_selector(
        &self,
        selector: &Selector,
        default_namespace: &str,
    ) -> Result<Subject, SubjectError> {
        let [kind] = self.target.as_slice() else { return Err(SubjectError::NameAndSelector) };
        let kind = match kind.to_lowercase().as_str() {
            "service" | "services" | "svc" => ObjectKind::Services,
            "pod" | "pods" | "po" => ObjectKind::Pods,
            other if other.contains('/') => return Err(SubjectError::NameAndSelector),
            "endpointslice" | "endpointslices" | "ip" | "ipaddress" | "ipaddresses" | "node-port"
            | "nodeport" | "nodeports" | "servicecidr" | "servicecidrs" | "nodeportrange"
            | "nodeportranges" | "servicepool" | "servicepools" => {
                return Err(SubjectError::Unlabelled(kind.clone()));
            }
            _ => return Err(SubjectError::Kind(kind.clone())),
        };
        let namespace = self.namespace.as_deref().unwrap_or(default_namespace).to_owned();
        Ok(Subject::Selected { kind, namespace, selector: selector.clone() })
    }

    fn subject_from_name(&self, default_namespace: &str) -> Result<Subject, SubjectError> {
        let (kind, name) = self.kind_and_name()?;
        let name = name.as_str();
        let namespace_and_name = || -> Result<(String, String), SubjectError> {
            let (prefix, name) =
                name.split_once('/').map_or((None, name), |(prefix, name)| (Some(prefix), name));
            let namespace = match (prefix, self.namespace.as_deref()) {
                (Some(prefix), Some(flag)) if prefix != flag => {
                    return Err(SubjectError::Namespaces(prefix.to_owned(), flag.to_owned()));
                }
                (prefix, flag) => prefix.or(flag).unwrap_or(default_namespace),
            };
            Ok((namespace.to_owned(), name.to_owned()))
        };
        match kind.as_str() {
            "service" | "services" | "svc" => {
                namespace_and_name().map(|(namespace, name)| Subject::Service { namespace, name })
            }
            "pod" | "pods" | "po" => {
                namespace_and_name().map(|(namespace, name)| Subject::Pod { namespace, name })
            }
            "endpointslice" | "endpointslices" => {
                namespace_and_name().map(|(namespace, name)| Subject::Slice { namespace, name })
            }
            "ip" | "ipaddress" | "ipaddresses" => name
                .parse::<IpAddr>()
                .map(Subject::Address)
                .map_err(|_| SubjectError::Address(name.to_owned())),
            "node-port" | "nodeport" | "nodeports" => match name.parse::<u16>() {
                Ok(port) if port > 0 => Ok(Subject::NodePort(port)),
                _ => Err(SubjectError::Port(name.to_owned())),
            },
            "servicecidr" | "servicecidrs" => Ok(Subject::Cidr(name.to_owned())),
            "nodeportrange" | "nodeportranges" => {
                Ok(Subject::Range { kind: ObjectKind::NodePortRanges, name: name.to_owned() })
            }
            "servicepool" | "servicepools" => {
                Ok(Subject::Range { kind: ObjectKind::Pools, name: name.to_owned() })
            }
            _ => Err(SubjectError::Kind(kind)),
        }
    }

    fn kind_and_name(&self) -> Result<(String, String), SubjectError> {
        let (kind, name) = match self.target.as_slice() {
            [kind, name] => (kind.as_str(), name.as_str()),
            [port] if port.parse::<u64>().is_ok() => ("node-port", port.as_str()),
            [kind] if is_kind(kind) => (kind.as_str(), ""),
            [text] => match (text.split_once('/'), text.parse::<ObjectName>()) {
                (Some((kind, name)), _) if is_kind(without_group(kind)) => (kind, name),
                // A mistyped address must not be taken for a DNS name.
                (_, Ok(object)) if object.address().is_some() || is_numeric(&object) => ("ip", text.as_str()),
                (Some(("np", port)), _) if port.parse::<u16>().is_ok() => ("node-port", port),
                (_, Ok(_)) => ("service", text.as_str()),
                (parts, Err(_)) => parts.unwrap_or((text, "")),
            },
            _ => ("", ""),
        };
        let kind = without_group(kind).to_lowercase();
        if !name.is_empty() {
            return Ok(resolve_host(kind, name));
        }
        let example = match kind.as_str() {
            "ip" | "ipaddress" | "ipaddresses" => "10.96.0.10",
            "node-port" | "nodeport" | "nodeports" => "30080",
            "servicecidr" | "servicecidrs" | "nodeportrange" | "nodeportranges" => "kubernetes",
            "servicepool" | "servicepools" => "gold",
            "service" | "services" | "svc" | "pod" | "pods" | "po" | "endpointslice" | "endpointslices" => {
                "NAMESPACE/NAME"
            }
            _ => return Err(SubjectError::Kind(kind)),
        };
        Err(SubjectError::NoName(kind, example))
    }
}

/// Reduces a URL, a DNS name or an address with a port to the Service or the address, with the parser of `logs --object`.
fn resolve_host(kind: String, name: &str) -> (String, String) {
    match (kind.as_str(), name.parse::<ObjectName>()) {
        ("service" | "services" | "svc" | "endpoints" | "ep", Ok(object)) => {
            let from_dns = object.service_in_dns().map(|(namespace, name)| format!("{namespace}/{name}"));
            ("service".to_owned(), from_dns.unwrap_or_else(|| object.to_string()))
        }
        ("ip" | "ipaddress" | "ipaddresses", Ok(object)) => (kind, object.to_string()),
        _ => (kind, name.to_owned()),
    }
}

fn is_numeric(object: &ObjectName) -> bool {
    object.namespace.is_none()
        && object.name.chars().all(|character| character.is_ascii_digit() || character == '.')
}

/// Removes the API group that `kubectl get -o name` appends to a kind.
fn without_group(kind: &str) -> &str {
    const GROUPS: [&str; 4] =
        [".apps", ".discovery.k8s.io", ".networking.k8s.io", ".service-control-plane.io"];
    GROUPS.iter().find_map(|group| kind.strip_suffix(group)).unwrap_or(kind)
}

/// Whether a word is one of the kinds that `explain` takes, or another kind that a user of kubectl may try.
fn is_kind(word: &str) -> bool {
    const KINDS: [&str; 24] = [
        "service",
        "svc",
        "pod",
        "po",
        "endpointslice",
        "ip",
        "ipaddress",
        "ipaddresses",
        "node-port",
        "nodeport",
        "servicecidr",
        "nodeportrange",
        "servicepool",
        "deployment",
        "deploy",
        "statefulset",
        "sts",
        "daemonset",
        "ds",
        "endpoints",
        "ep",
        "ingress",
        "ing",
        "node",
    ];
    let word = word.to_lowercase();
    KINDS.iter().any(|kind| word == *kind || word.strip_suffix('s') == Some(kind))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Ignores the developer's `SCM_*` variables.
    fn parse<'a, T: clap::Parser>(words: impl IntoIterator<Item = &'a str>) -> Result<T, clap::Error> {
        T::from_arg_matches(
            &T::command().mut_args(|flag| flag.env(None::<&str>)).try_get_matches_from(words)?,
        )
    }

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        args: ExplainArgs,
    }

    fn subject(arguments: &[&str]) -> Result<Subject, SubjectError> {
        let cli = parse::<Cli>([&["explain"], arguments].concat()).unwrap();
        cli.args.subject("default")
    }

    fn service(namespace: &str, name: &str) -> Subject {
        Subject::Service { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    #[rstest]
    #[case(&["service", "demo/hello"], service("demo", "hello"))]
    #[case(&["svc/hello"], service("default", "hello"))]
    #[case(&["svc/hello", "-n", "demo"], service("demo", "hello"))]
    #[case(&["hello"], service("default", "hello"))]
    #[case(&["30080"], Subject::NodePort(30080))]
    #[case(&["demo/hello"], service("demo", "hello"))]
    #[case(&["Service", "hello"], service("default", "hello"))]
    #[case(&["svc/demo/hello"], service("demo", "hello"))]
    #[case(&["node-port", "30080"], Subject::NodePort(30080))]
    #[case(&["ip", "fd00::1"], Subject::Address("fd00::1".parse().unwrap()))]
    #[case(&["10.96.0.10"], Subject::Address("10.96.0.10".parse().unwrap()))]
    #[case(&["servicecidr", "kubernetes"], Subject::Cidr("kubernetes".to_owned()))]
    #[case(&["nodeportrange", "kubernetes"], Subject::Range { kind: ObjectKind::NodePortRanges, name: "kubernetes".to_owned() })]
    #[case(&["ServicePools.service-control-plane.io/gold"], Subject::Range { kind: ObjectKind::Pools, name: "gold".to_owned() })]
    #[case(&["hello.demo.svc.cluster.local."], service("demo", "hello"))]
    #[case(&["service", "hello.demo"], service("demo", "hello"))]
    #[case(&["http://hello.demo:80"], service("demo", "hello"))]
    #[case(&["postgres://user:password@db-0.hello.demo.svc:5432/db"], service("demo", "hello"))]
    #[case(&["ingress.demo.svc/healthz"], service("demo", "ingress"))]
    #[case(&["hello:8080", "-n", "demo"], service("demo", "hello"))]
    #[case(&["demo/hello:80"], service("demo", "hello"))]
    #[case(&["ep/hello"], service("default", "hello"))]
    #[case(&["10.96.0.10:53"], Subject::Address("10.96.0.10".parse().unwrap()))]
    #[case(&["https://[fd00::1]:443/"], Subject::Address("fd00::1".parse().unwrap()))]
    #[case(&["ipaddress.networking.k8s.io/fd00::1:80"], Subject::Address("fd00::1:80".parse().unwrap()))]
    #[case(&["pod/a.b"], Subject::Pod { namespace: "default".to_owned(), name: "a.b".to_owned() })]
    fn valid_targets_are_parsed(#[case] arguments: &[&str], #[case] expected: Subject) {
        assert_eq!(subject(arguments).unwrap(), expected);
    }

    #[test]
    fn a_selector_can_replace_the_name() {
        let selector = Selector::parse("app=web,tier!=db").unwrap();
        let expected = Subject::Selected { kind: ObjectKind::Pods, namespace: "demo".to_owned(), selector };
        assert_eq!(subject(&["pods", "-l", "app=web,tier!=db", "-n", "demo"]).unwrap(), expected);
        let wrong = parse::<Cli>(["explain", "pods", "-l", "app in web"]).err().unwrap().to_string();
        assert!(wrong.contains("unable to parse requirement"), "{wrong}");
    }

    #[rstest]
    #[case(&["deployment", "x"], "expected service, pod")]
    #[case(&["service"], "a name is required, as in `explain service NAMESPACE/NAME`")]
    #[case(&["deployments"], "as in `explain service NAME`")]
    #[case(&["70000"], "is not a port from 1 to 65535")]
    #[case(&["deployments/hello"], "as in `explain service NAME`")]
    #[case(&["ipaddress"], "as in `explain ipaddress 10.96.0.10`")]
    #[case(&["ip", "10.0.0"], "is not a valid IP address")]
    #[case(&["node-port", "0"], "is not a port from 1 to 65535")]
    #[case(&["svc", "demo/hello", "-n", "other"], "conflicts with --namespace \"other\"")]
    #[case(&["svc", "hello", "-l", "app=web"], "name cannot be provided when a selector is specified")]
    #[case(&["svc/hello", "-l", "app=web"], "name cannot be provided when a selector is specified")]
    #[case(&["ip", "-l", "app=web"], "works for services and pods, not ip")]
    #[case(&["10.0.0.256:80"], "is not a valid IP address")]
    #[case(&["hello.demo", "-n", "other"], "conflicts with --namespace")]
    fn invalid_targets_are_rejected_with_a_reason(#[case] arguments: &[&str], #[case] message: &str) {
        let error_text = subject(arguments).unwrap_err().to_string();
        assert!(error_text.contains(message), "{error_text}");
    }
}
