//! Selects log lines by object, namespace, controller, time, level or reconcile ID.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use jiff::Timestamp;
use tracing::Level;

use super::{Line, address, host};

/// kubectl's names for the resource of Nodes.
const NODE_KINDS: [&str; 3] = ["no", "node", "nodes"];

/// A cluster-scoped kind, or another kind whose objects are logged without a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClusterKind {
    singular: &'static str,
    /// The prefix of its objects in the fields `object` and `objects`.
    plural: &'static str,
    /// Its short name in kubectl, and other accepted spellings.
    aliases: &'static [&'static str],
    /// The log field that holds the name of an object of this kind. Some kinds have no such field.
    field: Option<&'static str>,
}

const IP_ADDRESS: ClusterKind =
    ClusterKind { singular: "ipaddress", plural: "ipaddresses", aliases: &["ip"], field: None };
const NODE_PORT: ClusterKind =
    ClusterKind { singular: "nodeport", plural: "nodeports", aliases: &["np", "node-port"], field: None };

const CLUSTER_KINDS: [ClusterKind; 8] = [
    IP_ADDRESS,
    NODE_PORT,
    ClusterKind { singular: "servicecidr", plural: "servicecidrs", aliases: &[], field: Some("servicecidr") },
    ClusterKind {
        singular: "nodeportrange",
        plural: "nodeportranges",
        aliases: &["npr"],
        field: Some("nodeportrange"),
    },
    ClusterKind {
        singular: "servicepool",
        plural: "servicepools",
        aliases: &["spool"],
        field: Some("servicepool"),
    },
    ClusterKind {
        singular: "loadbalancerpool",
        plural: "loadbalancerpools",
        aliases: &["pool"],
        field: Some("pool"),
    },
    ClusterKind { singular: "ipaddresspool", plural: "ipaddresspools", aliases: &[], field: Some("pool") },
    ClusterKind { singular: "lease", plural: "leases", aliases: &[], field: Some("lease") },
];

impl ClusterKind {
    /// The kind that a word stands for. `kubectl get -o name` appends the API group, which is ignored.
    fn named(word: &str) -> Option<Self> {
        let word = word.split('.').next()?.to_ascii_lowercase();
        CLUSTER_KINDS.into_iter().find(|kind| {
            word == kind.singular || word == kind.plural || kind.aliases.contains(&word.as_str())
        })
    }

    /// Returns the names of the objects of this kind in a line. An object can appear as the reconciled object, as the trigger of the
    /// reconcile, or as the target of an API request.
    fn names_in(self, line: &Line) -> impl Iterator<Item = &str> {
        let lists = ["object", "objects"].into_iter().filter_map(|field| line.field(field));
        let targets =
            lists.flat_map(|list| list.split([',', ' '])).filter_map(|object| object.split_once('/'));
        let trigger = line.field("trigger").and_then(|trigger| trigger.split_once(' '));
        let trigger =
            trigger.filter(|(kind, _)| *kind == self.singular).and_then(|(_, rest)| rest.split(' ').next());
        let names = targets.filter(move |(resource, _)| *resource == self.plural).map(|(_, name)| name);
        names.chain(trigger).chain(self.field.and_then(|field| line.field(field)))
    }
}

/// The name of an object, with its namespace or its kind if one was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectName {
    /// The part before the slash, which is a namespace or a kind.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl ObjectName {
    /// Whether the name has the form `node/NAME`.
    #[must_use]
    pub(crate) fn is_node(&self) -> bool {
        self.namespace
            .as_deref()
            .is_some_and(|prefix| NODE_KINDS.iter().any(|kind| prefix.eq_ignore_ascii_case(kind)))
    }

    /// Whether the name has the form `KIND/NAME`, where objects of `KIND` are logged without a namespace.
    #[must_use]
    pub fn is_cluster_scoped(&self) -> bool {
        self.is_node() || self.cluster_kind().is_some()
    }

    /// The IP address, if the name has the form `ADDRESS` or `ipaddress/ADDRESS`.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.name.parse().ok().filter(|_| self.namespace.is_none() || self.cluster_kind() == Some(IP_ADDRESS))
    }

    /// The namespace and the name of a Service, if the name has the form of its DNS name, such as `web.shop.svc`.
    #[must_use]
    pub fn service_in_dns(&self) -> Option<(String, String)> {
        host::service_of(&self.name).filter(|_| self.namespace.is_none() && self.address().is_none())
    }

    fn cluster_kind(&self) -> Option<ClusterKind> {
        ClusterKind::named(self.namespace.as_deref()?)
    }
}

/// An invalid object name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected NAMESPACE/NAME, KIND/NAME or NAME, a DNS name or an IP address")]
pub struct ObjectNameError;

impl FromStr for ObjectName {
    type Err = ObjectNameError;

    fn from_str(text: &str) -> Result<Self, ObjectNameError> {
        if let Some(address) = address::parse(text.trim()) {
            return Ok(Self { namespace: None, name: address.to_string() });
        }
        // In `KIND/ADDRESS`, the last group of an IPv6 address can look like a port, and must not be stripped.
        let is_address = text.split_once('/').is_some_and(|(_, name)| name.parse::<IpAddr>().is_ok());
        let text = if is_address { text } else { host::name_in(text.trim()) };
        let (namespace, name) = match text.split_once('/') {
            Some((namespace, name)) => (Some(namespace.to_owned()), name),
            None => (None, text),
        };
        let empty = name.is_empty() || namespace.as_ref().is_some_and(String::is_empty);
        if empty || name.contains('/') {
            return Err(ObjectNameError);
        }
        Ok(Self { namespace, name: name.to_owned() })
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// If a line is about an API request, returns the name of the request's target object.
fn request_target(line: &Line) -> Option<&str> {
    line.field("object").and_then(|object| Some(object.split_once('/')?.1))
}

/// The cluster-scoped objects, addresses and ports of a line.
fn cluster_scoped_names(line: &Line) -> impl Iterator<Item = &str> {
    // This field lists objects with their kinds: `ipaddresses/10.96.0.5, nodeports/30005`.
    let objects = line.field("objects").into_iter().flat_map(|objects| objects.split([',', ' ']));
    let kinds_and_names =
        objects.filter_map(|object| object.split_once('/')).filter(|(kind, _)| *kind != "services");
    let target = request_target(line).filter(|_| line.field("namespace").is_none());
    CLUSTER_KINDS
        .into_iter()
        .filter_map(|kind| line.field(kind.field?))
        .chain(kinds_and_names.map(|(_, name)| name))
        .chain(target)
        .chain(line.field("address"))
        .chain(nodes(line))
}

/// The IP addresses anywhere in a line.
fn addresses(line: &Line) -> impl Iterator<Item = IpAddr> {
    let values = line.fields.iter().map(|(_, value)| value);
    values.chain([&line.message]).flat_map(|text| address::find_all(text))
}

/// The changed endpoints of a line, each as `NAME[ (REASON)][ at ADDRESS][ on NODE]`.
fn endpoints(line: &Line) -> impl Iterator<Item = &str> {
    let lists = ["joined", "left", "unready", "waiting", "transitions"]
        .into_iter()
        .filter_map(|field| line.field(field));
    lists.flat_map(|list| list.split(", "))
}

/// The Nodes that a line names in its endpoints, in its trigger and in its field `node`.
fn nodes(line: &Line) -> impl Iterator<Item = &str> {
    let endpoint_nodes = endpoints(line).filter_map(|endpoint| {
        let after_reason = endpoint.rsplit(')').next()?;
        Some(after_reason.split_once(" on ")?.1)
    });
    let trigger = line.field("trigger").and_then(|trigger| trigger.strip_prefix("node "));
    endpoint_nodes.chain(trigger).chain(line.field("node")).filter_map(|text| text.split([' ', ',']).next())
}

/// The namespaced objects of a line: its Service, its trigger, the written slices and the changed pods.
fn namespaced_names(line: &Line) -> impl Iterator<Item = &str> {
    let written = line.field("slices").into_iter().flat_map(|slices| slices.split([',', ' ']));
    let trigger = line.field("trigger").and_then(|trigger| trigger.split(' ').nth(1));
    let pods = endpoints(line).filter_map(|endpoint| endpoint.split(' ').next());
    let fields = ["service", "pod"].into_iter().filter_map(|field| line.field(field));
    written.chain(trigger).chain(pods).chain(fields).chain(request_target(line))
}

/// A controller's name as the web UI shows it.
fn short_name(controller: &str) -> &str {
    controller.strip_suffix("-controller").unwrap_or(controller)
}

/// The part of a line in which a name is searched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    AllObjects,
    Namespace(String),
    Nodes,
    Kind(ClusterKind),
    Addresses,
}

/// A set of object names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectNames(BTreeMap<Scope, BTreeSet<String>>);

impl FromIterator<ObjectName> for ObjectNames {
    fn from_iter<I: IntoIterator<Item = ObjectName>>(all: I) -> Self {
        let mut names = Self::default();
        for object in all {
            // The input is ambiguous: `lease/a` could name an object in the namespace `lease`, and an IP address or a DNS name could be
            // the name of an object. The name is therefore added under every possible interpretation.
            let kind = object.cluster_kind();
            if let Some(address) = object.address() {
                names.0.entry(Scope::Addresses).or_default().insert(address.to_string());
            } else if let Some((namespace, service)) = object.service_in_dns() {
                names.0.entry(Scope::Namespace(namespace)).or_default().insert(service);
            }
            let scopes = [
                kind.map(Scope::Kind),
                object.is_node().then_some(Scope::Nodes),
                Some(object.namespace.map_or(Scope::AllObjects, Scope::Namespace)),
            ];
            for scope in scopes.into_iter().flatten() {
                names.0.entry(scope).or_default().insert(object.name.clone());
            }
        }
        names
    }
}

impl ObjectNames {
    /// Whether the set contains the name of this Service.
    #[must_use]
    pub fn has_service(&self, namespace: &str, service: &str) -> bool {
        self.0.iter().any(|(scope, names)| match scope {
            Scope::AllObjects => names.contains(service),
            Scope::Namespace(wanted) => wanted == namespace && names.contains(service),
            Scope::Nodes | Scope::Kind(_) | Scope::Addresses => false,
        })
    }

    /// Whether a line is about an object in the set. A name without a namespace matches in every namespace.
    #[must_use]
    pub fn are_in(&self, line: &Line) -> bool {
        self.0.iter().any(|(scope, names)| match scope {
            Scope::AllObjects => {
                cluster_scoped_names(line).chain(namespaced_names(line)).any(|name| names.contains(name))
            }
            Scope::Namespace(namespace) => {
                line.field("namespace") == Some(namespace.as_str())
                    && namespaced_names(line).any(|name| names.contains(name))
            }
            Scope::Nodes => nodes(line).any(|name| names.contains(name)),
            // If Services use the same port with different protocols, each protocol has its own NodePort object, as in `30080-udp`.
            Scope::Kind(kind) if *kind == NODE_PORT => kind.names_in(line).any(|name| {
                names.contains(name) || name.split_once('-').is_some_and(|(port, _)| names.contains(port))
            }),
            Scope::Kind(kind) => kind.names_in(line).any(|name| names.contains(name)),
            Scope::Addresses => addresses(line).any(|address| names.contains(&address.to_string())),
        })
    }
}

/// The conditions for selecting a line. A line must meet every condition that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// The line is about one of these objects.
    pub objects: Option<ObjectNames>,
    /// The line is about an object in this namespace.
    pub namespace: Option<String>,
    /// The line comes from this controller.
    pub controller: Option<String>,
    /// The line is not older than this time.
    pub since: Option<Timestamp>,
    /// The line is at least as severe as this level.
    pub level: Option<Level>,
    /// The line belongs to the reconcile with this ID.
    pub id: Option<String>,
}

impl Selection {
    /// Whether the selection names an object, namespace, controller or reconcile. Such a selection excludes input that cannot be parsed.
    #[must_use]
    pub fn has_subject(&self) -> bool {
        self.objects.is_some() || self.namespace.is_some() || self.controller.is_some() || self.id.is_some()
    }

    /// Whether a line meets all conditions.
    #[must_use]
    pub fn matches(&self, line: &Line) -> bool {
        let field_matches = |wanted: &Option<String>, field| {
            wanted.as_deref().is_none_or(|wanted| line.field(field) == Some(wanted))
        };
        self.since.is_none_or(|since| line.time >= since)
            // A more severe level compares as less.
            && self.level.is_none_or(|level| line.level <= level)
            && self.controller.as_deref().is_none_or(|wanted| line.field("controller").map(short_name) == Some(short_name(wanted)))
            && field_matches(&self.id, "id")
            && field_matches(&self.namespace, "namespace")
            && self.objects.as_ref().is_none_or(|objects| objects.are_in(line))
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::super::parse;
    use super::*;

    fn line() -> Line {
        parse(
            r#"2026-11-30T13:59:57Z  INFO wrote slices controller="endpointslice-controller" namespace="demo" service="hello" trigger="pod web-1 not ready and 2 more events" slices="hello-x, hello-y" joined="web-4" unready="web-5" left="web-2 (deleted), web-3 (not ready) and 4 more" id=00c0ffee00c0ffee"#,
        )
        .unwrap()
    }

    fn selection_for(object: &str) -> Selection {
        let object: ObjectName = object.parse().unwrap();
        Selection { objects: Some([object].into_iter().collect()), ..Selection::default() }
    }

    #[rstest]
    #[case("servicepool/gold", r#"servicepool="gold""#, true)]
    #[case("ServicePools/gold", r#"namespace="a" service="b" servicepool="gold""#, true)]
    #[case("servicepool.service-control-plane.io/gold", r#"servicepool="gold""#, true)]
    #[case("servicepool/gold", r#"namespace="a" service="gold""#, false)]
    #[case("servicepool/gold", r#"namespace="servicepool" service="gold""#, true)]
    #[case("nodeportrange/kubernetes", r#"nodeportrange="kubernetes""#, true)]
    #[case("nodeportrange/kubernetes", r#"servicecidr="kubernetes""#, false)]
    #[case("servicecidr/kubernetes", r#"servicecidr="kubernetes""#, true)]
    #[case("nodeport/30080", r#"objects="ipaddresses/10.96.0.5, nodeports/30080""#, true)]
    #[case("nodeport/30080", r#"objects="nodeports/30080-udp""#, true)]
    #[case("nodeport/30080", r#"trigger="nodeport 30080 deleted""#, true)]
    #[case("nodeport/30080", r#"object="nodeports/30080""#, true)]
    #[case("nodeport/3008", r#"objects="nodeports/30080""#, false)]
    #[case("ipaddress/FD00::05", r#"decision="allocated clusterIP fd00::5 from fd00::/112""#, true)]
    #[case("loadbalancerpool/lan", r#"pool="lan""#, true)]
    #[case("ipaddresspool/lan", r#"pool="lan""#, true)]
    #[case("lease/manager", r#"lease="manager""#, true)]
    fn a_cluster_scoped_object_is_selected_by_its_kind_and_name(
        #[case] object: &str,
        #[case] fields: &str,
        #[case] expected: bool,
    ) {
        let line = parse(&format!("2026-11-30T13:59:57Z  INFO wrote {fields}")).unwrap();
        assert_eq!(selection_for(object).matches(&line), expected);
    }

    #[test]
    fn a_line_must_match_at_least_one_of_the_selected_objects() {
        let names = |texts: &[&str]| texts.iter().map(|text| text.parse::<ObjectName>().unwrap()).collect();
        let selects = |texts: &[&str]| {
            Selection { objects: Some(names(texts)), ..Selection::default() }.matches(&line())
        };
        assert!(selects(&["demo/other", "demo/hello"]));
        assert!(!selects(&["demo/other", "other/hello"]));
        assert!(!selects(&[]));
    }

    #[rstest]
    #[case("demo/hello", true)]
    #[case("demo/web-1", true)]
    #[case("demo/hello-y", true)]
    #[case("demo/web-2", true)]
    #[case("demo/web-3", true)]
    #[case("demo/more", false)]
    #[case("demo/hell", false)]
    #[case("demo/not", false)]
    #[case("other/hello", false)]
    #[case("hello", true)]
    #[case("web-4", true)]
    #[case("demo/web-5", true)]
    fn an_object_is_found_in_every_field_that_names_it(#[case] object: &str, #[case] expected: bool) {
        let selection = selection_for(object);
        assert_eq!(selection.matches(&line()), expected);
    }

    #[rstest]
    #[case("hello:8080", true)]
    #[case("hello.demo", true)]
    #[case("hello.demo.svc", true)]
    #[case("Hello.Demo.svc.cluster.local.", true)]
    #[case("hello.demo.svc.cluster.local.:8080:", true)]
    #[case("hello.demo.svc.example.org:80/healthz", true)]
    #[case("web-9.hello.demo", true)]
    #[case("_http._tcp.hello.demo.svc.cluster.local", true)]
    #[case("http://hello/a/b?c", true)]
    #[case("postgres://user:password@hello.demo:5432/db", true)]
    #[case("dns:///hello.demo.svc:50051", true)]
    #[case("demo/hello:80", true)]
    #[case("hello.other.svc", false)]
    #[case("demo.hello", false)]
    #[case("hello.svc", false)]
    fn a_service_is_found_by_its_dns_name(#[case] object: &str, #[case] expected: bool) {
        assert_eq!(selection_for(object).matches(&line()), expected);
    }

    #[test]
    fn a_node_with_dots_in_its_name_is_found() {
        let line = parse(r#"2026-11-30T13:59:57Z  INFO wrote joined="a on ip-1.ec2.internal""#).unwrap();
        assert!(selection_for("ip-1.ec2.internal").matches(&line));
    }

    #[test]
    fn cluster_scoped_objects_and_request_targets_are_found() {
        let select = selection_for;
        let cidr = parse("2026-11-30T13:59:57Z  INFO wrote service CIDR servicecidr=\"extra\"").unwrap();
        assert!(select("extra").matches(&cidr) && !select("demo/extra").matches(&cidr));
        let allocation = "2026-11-30T13:59:57Z  INFO wrote addresses and ports namespace=\"demo\" service=\"web\" objects=\"ipaddresses/10.96.0.5, nodeports/30005, services/web\"";
        let allocation = parse(allocation).unwrap();
        for (object, expected) in
            [("demo/web", true), ("10.96.0.5", true), ("30005", true), ("30", false), ("web", true)]
        {
            assert_eq!(select(object).matches(&allocation), expected, "{object}");
        }
        let endpoint = "2026-11-30T13:59:57Z DEBUG endpoint removed namespace=\"demo\" service=\"web\" pod=\"web-1\" address=\"10.244.0.7\"";
        let endpoint = parse(endpoint).unwrap();
        assert!(select("demo/web-1").matches(&endpoint) && select("10.244.0.7").matches(&endpoint));
        let request = "2026-11-30T13:59:57Z  WARN refused namespace=\"demo\" service=\"hello\" object=\"endpointslices/x-1\"";
        assert!(select("demo/x-1").matches(&parse(request).unwrap()));
    }

    #[rstest]
    #[case("released load balancer address 192.0.2.1", "192.0.2.1", true)]
    #[case("another Service has 192.0.2.1.", "192.0.2.1", true)]
    #[case("the health check failed: 192.0.2.1:80 (timeout)", "192.0.2.1", true)]
    #[case("the health check failed: [fd00::1]:80 (timeout)", "fd00::1", true)]
    #[case("released load balancer address fd00::1:80", "fd00::1", false)]
    #[case("released load balancer address 192.0.2.10", "192.0.2.1", false)]
    fn an_address_is_found_in_a_message(
        #[case] message: &str,
        #[case] address: &str,
        #[case] expected: bool,
    ) {
        assert_eq!(selection_for(address).matches(&Line { message: message.to_owned(), ..line() }), expected);
    }

    #[rstest]
    #[case("node-a", true)]
    #[case("node/node-b", true)]
    #[case("Node/node-c", true)]
    #[case("nodes/192.0.2.9", true)]
    #[case("node/node", false)]
    #[case("node/web-1", false)]
    #[case("node/10.0.0.12", false)]
    #[case("disk", false)]
    #[case("on", false)]
    #[case("10.0.0.12", true)]
    #[case("10.0.0.12:8080", true)]
    #[case("10.0.0.12:8080:", true)]
    #[case("/10.0.0.12:8080", true)]
    #[case("http://10.0.0.12:8080/healthz", true)]
    #[case("[::ffff:10.0.0.12]:80", true)]
    #[case("10.0.0.1", false)]
    #[case("10.0.0.1:2", false)]
    #[case("0.0.0.12", false)]
    #[case("fd00::15", true)]
    #[case("[fd00::15]", true)]
    #[case("[FD00:0:0:0:0:0:0:15]:8080", true)]
    #[case("https://[fd00::15]/", true)]
    #[case("fd00::1", false)]
    #[case("fd00::", false)]
    #[case("fd00::15:80", false)]
    #[case("192.0.2.7:53", true)]
    fn nodes_and_the_addresses_of_endpoints_are_found(#[case] object: &str, #[case] expected: bool) {
        let line = r#"2026-11-30T13:59:57Z  INFO wrote slices namespace="demo" trigger="node node-c deleted" joined="web-1 at 10.0.0.12 on node-a, 192.0.2.7 on 192.0.2.9" left="web-2 (failed: low on disk space) at fd00::15 on node-b and 4 more""#;
        assert_eq!(selection_for(object).matches(&parse(line).unwrap()), expected);
    }

    #[test]
    fn all_conditions_must_hold() {
        let at = |text: &str| Some(text.parse().unwrap());
        let unrestricted = Selection::default();
        for (selection, expected) in [
            (unrestricted.clone(), true),
            (Selection { since: at("2026-11-30T13:59:57Z"), ..unrestricted.clone() }, true),
            (Selection { since: at("2026-11-30T13:59:58Z"), ..unrestricted.clone() }, false),
            (Selection { level: Some(Level::INFO), ..unrestricted.clone() }, true),
            (Selection { level: Some(Level::WARN), ..unrestricted.clone() }, false),
            (Selection { controller: Some("endpoints-controller".into()), ..unrestricted.clone() }, false),
            (Selection { namespace: Some("demo".into()), ..unrestricted.clone() }, true),
            (Selection { namespace: Some("other".into()), ..unrestricted.clone() }, false),
            (Selection { id: Some("00c0ffee00c0ffee".into()), ..unrestricted.clone() }, true),
            (
                Selection { id: Some("00c0ffee00c0ffee".into()), level: Some(Level::ERROR), ..unrestricted },
                false,
            ),
        ] {
            assert_eq!(selection.matches(&line()), expected, "{selection:?}");
        }
    }

    #[rstest]
    #[case("")]
    #[case("/hello")]
    #[case("demo/")]
    #[case("a/b/c")]
    fn an_invalid_name_is_rejected(#[case] text: &str) {
        assert!(text.parse::<ObjectName>().is_err());
    }
}
