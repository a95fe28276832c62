//! Selects log lines by object, namespace, controller, time, level or reconcile ID.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use jiff::Timestamp;
use service_controller::report::format::{Entry, MORE_ENDPOINTS, parse_entries};
use tracing::Level;

use super::{Line, address, host};

/// The fields that list endpoints, each as `NAME[ (REASON)][ at ADDRESS][ on NODE]`.
const ENDPOINT_LISTS: [&str; 5] = ["joined", "left", "unready", "waiting", "transitions"];

/// A kind of object that the log names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    singular: &'static str,
    /// The prefix of its objects in the fields `object` and `objects`.
    plural: &'static str,
    /// Its short name in kubectl, and other accepted spellings.
    aliases: &'static [&'static str],
    /// The log field that holds the names of objects of this kind. Some kinds have no such field.
    field: Option<&'static str>,
}

/// An Endpoints object is logged under the name of its Service.
const SERVICE: Kind = Kind::new("service", "services", &["svc", "ep", "endpoints"], Some("service"));
const POD: Kind = Kind::new("pod", "pods", &["po"], Some("pod"));
const NODE: Kind = Kind::new("node", "nodes", &["no"], Some("node"));
const IP_ADDRESS: Kind = Kind::new("ipaddress", "ipaddresses", &["ip"], None);
const NODE_PORT: Kind = Kind::new("nodeport", "nodeports", &["np", "node-port"], None);

const NAMESPACED_KINDS: [Kind; 3] =
    [SERVICE, POD, Kind::new("endpointslice", "endpointslices", &[], Some("slices"))];
/// The kinds whose objects are logged without a namespace.
const OTHER_KINDS: [Kind; 9] = [
    NODE,
    IP_ADDRESS,
    NODE_PORT,
    Kind::new("servicecidr", "servicecidrs", &[], Some("servicecidr")),
    Kind::new("nodeportrange", "nodeportranges", &["npr"], Some("nodeportrange")),
    Kind::new("servicepool", "servicepools", &["spool"], Some("servicepool")),
    Kind::new("loadbalancerpool", "loadbalancerpools", &["pool"], Some("pool")),
    Kind::new("ipaddresspool", "ipaddresspools", &[], Some("pool")),
    Kind::new("lease", "leases", &[], Some("lease")),
];

impl Kind {
    const fn new(
        singular: &'static str,
        plural: &'static str,
        aliases: &'static [&'static str],
        field: Option<&'static str>,
    ) -> Self {
        Self { singular, plural, aliases, field }
    }

    fn all() -> impl Iterator<Item = Self> {
        NAMESPACED_KINDS.into_iter().chain(OTHER_KINDS)
    }

    /// The kind that a word stands for. kubectl may append the API version and group, which are ignored.
    fn named(word: &str) -> Option<Self> {
        let word = word.split('.').next()?.to_ascii_lowercase();
        Self::all().find(|kind| {
            word == kind.singular || word == kind.plural || kind.aliases.contains(&word.as_str())
        })
    }

    /// Returns the names of the objects of this kind in a line. An object can appear as the reconciled object, as the trigger of the
    /// reconcile, as the target of an API request, or in an endpoint.
    fn names_in(self, line: &Line) -> impl Iterator<Item = &str> {
        let targets =
            items(line, "object").chain(items(line, "objects")).filter_map(|object| object.split_once('/'));
        let targets = targets.filter(move |(resource, _)| *resource == self.plural).map(|(_, name)| name);
        // The trigger of a Service describes its change, and does not name it.
        let trigger = line.field("trigger").filter(|_| self != SERVICE);
        let trigger = trigger.and_then(|trigger| trigger.strip_prefix(self.singular)?.strip_prefix(' '));
        let described =
            line.field("object").or(line.field("name")).filter(|_| line.field("kind") == Some(self.plural));
        let lists = ENDPOINT_LISTS.into_iter().filter(move |_| self == POD || self == NODE);
        let endpoints = lists.flat_map(|list| items(line, list)).filter_map(move |endpoint| {
            if self == POD {
                Some(endpoint)
            } else {
                Some(endpoint.rsplit(')').next()?.split_once(" on ")?.1)
            }
        });
        let own = self.field.into_iter().flat_map(|field| items(line, field));
        let texts = targets.chain(trigger).chain(described).chain(endpoints).chain(own);
        texts.filter_map(|text| text.split(' ').next()?.rsplit('/').next())
    }
}

/// The items of a field that is a list.
fn items<'a>(line: &'a Line, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    line.field(field).into_iter().flat_map(|list| list.split(", "))
}

/// The namespace of a line's object. The proxy's lines, and those about an undecodable object, have it in front of the name.
fn namespace_of(line: &Line) -> Option<&str> {
    let object = || line.field("service").or(line.field("kind").and(line.field("object")));
    line.field("namespace").or_else(|| Some(object()?.split_once('/')?.0))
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
    /// Whether the name has the form `KIND/NAME`.
    #[must_use]
    pub fn has_kind(&self) -> bool {
        self.kind().is_some()
    }

    /// The IP address, if the name has the form `ADDRESS` or `ipaddress/ADDRESS`.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.name.parse().ok().filter(|_| self.namespace.is_none() || self.kind() == Some(IP_ADDRESS))
    }

    /// The namespace and the name of a Service, if the name has the form of its DNS name, such as `web.shop.svc`.
    #[must_use]
    pub fn service_in_dns(&self) -> Option<(String, String)> {
        host::service_of(&self.name).filter(|_| self.namespace.is_none() && self.address().is_none())
    }

    fn kind(&self) -> Option<Kind> {
        Kind::named(self.namespace.as_deref()?)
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

/// The IP addresses anywhere in a line.
fn addresses(line: &Line) -> impl Iterator<Item = IpAddr> {
    let values = line.fields.iter().map(|(_, value)| value);
    values.chain([&line.message]).flat_map(|text| address::find_all(text))
}

/// A controller's name as the web UI shows it.
fn short_name(controller: &str) -> &str {
    controller.trim_suffix("-controller")
}

/// The part of a line in which a name is searched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    AllObjects,
    Namespace(String),
    Kind(Kind),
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
            let kind = object.kind();
            if let Some(address) = object.address() {
                names.0.entry(Scope::Addresses).or_default().insert(address.to_string());
            } else if let Some((namespace, service)) = object.service_in_dns() {
                names.0.entry(Scope::Namespace(namespace)).or_default().insert(service);
            }
            let place = object.namespace.map_or(Scope::AllObjects, Scope::Namespace);
            for scope in kind.map(Scope::Kind).into_iter().chain([place]) {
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
            Scope::Kind(kind) => *kind == SERVICE && names.contains(service),
            Scope::Namespace(wanted) => wanted == namespace && names.contains(service),
            Scope::Addresses => false,
        })
    }

    /// Whether a line is about an object in the set. A name without a namespace matches in every namespace.
    #[must_use]
    pub fn are_in(&self, line: &Line) -> bool {
        self.0.iter().any(|(scope, names)| match scope {
            Scope::AllObjects => Kind::all().any(|kind| has_name(line, kind, names)),
            Scope::Namespace(namespace) => {
                namespace_of(line) == Some(namespace.as_str())
                    && NAMESPACED_KINDS.into_iter().any(|kind| has_name(line, kind, names))
            }
            Scope::Kind(kind) => has_name(line, *kind, names),
            Scope::Addresses => addresses(line).any(|address| names.contains(&address.to_string())),
        })
    }

    /// Removes the other endpoints from a line that is not about a selected Service or slice, but for example lists a selected pod.
    /// Returns `None` for a continuation line that has nothing left.
    #[must_use]
    pub fn narrow(&self, mut line: Line) -> Option<Line> {
        let is_list = |name: &str| ENDPOINT_LISTS.contains(&name);
        let mut part = line.clone();
        part.fields.retain(|(name, _)| !is_list(name) && name != "trigger");
        if self.are_in(&part) {
            return Some(line);
        }
        let entries = |list: &str| parse_entries(list).map(|(entries, _)| entries);
        let mut is_selected = |entry: &Entry| {
            part.fields.push(("left".to_owned(), entry.to_string()));
            let is_selected = self.are_in(&part);
            part.fields.pop();
            is_selected
        };
        // Only some lists have a pod's Node, so a pod that is selected in one list stays in all.
        let listed = ENDPOINT_LISTS.into_iter().filter_map(|list| entries(line.field(list)?)).flatten();
        let pods: BTreeSet<String> =
            listed.filter(|entry| is_selected(entry)).map(|entry| entry.name).collect();
        line.fields.retain_mut(|(name, list)| {
            let Some(entries) = is_list(name).then(|| entries(list)).flatten() else { return true };
            let kept: Vec<String> =
                entries.iter().filter(|entry| pods.contains(&entry.name)).map(Entry::to_string).collect();
            *list = kept.join(", ");
            !kept.is_empty()
        });
        (line.message != MORE_ENDPOINTS || line.fields.iter().any(|(name, _)| is_list(name))).then_some(line)
    }
}

/// Whether a line names an object of a kind by one of `names`.
fn has_name(line: &Line, kind: Kind, names: &BTreeSet<String>) -> bool {
    // If Services use the same port with different protocols, each protocol has its own NodePort object, as in `30080-udp`.
    let is_port =
        |name: &str| kind == NODE_PORT && name.split_once('-').is_some_and(|(port, _)| names.contains(port));
    kind.names_in(line).any(|name| names.contains(name) || is_port(name))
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
        self.since.is_none_or(|since| line.time >= since)
            // A more severe level compares as less.
            && self.level.is_none_or(|level| line.level <= level)
            && self.controller.as_deref().is_none_or(|wanted| line.field("controller").map(short_name) == Some(short_name(wanted)))
            && self.id.as_deref().is_none_or(|wanted| line.field("id") == Some(wanted))
            && self.namespace.as_deref().is_none_or(|wanted| namespace_of(line) == Some(wanted))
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
    #[case("Pod/a", r#"namespace="shop" service="b" left="a (deleted)""#, true)]
    #[case("pods.v1./a", r#"kind="pods" object="shop/a""#, true)]
    #[case("po/b", r#"namespace="shop" service="b" left="a (deleted)""#, false)]
    #[case("svc/a", r#"namespace="shop" service="b" left="a (deleted)""#, false)]
    #[case("svc/added", r#"namespace="shop" service="b" trigger="service added""#, false)]
    #[case("ep/b", r#"namespace="shop" service="b""#, true)]
    #[case("shop/b", r#"service="shop/b""#, true)]
    #[case("endpointslice.discovery.k8s.io/d", r#"slices="a, b, c, d""#, true)]
    fn an_object_is_selected_by_its_kind_and_name(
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

    #[rstest]
    #[case("pod/b", Some("left=b (deleted) on n2; transitions=b (ready -> absent)"))]
    #[case("node/n2", Some("left=b (deleted) on n2; transitions=b (ready -> absent)"))]
    #[case("pod/cause", None)]
    #[case(
        "svc/web",
        Some("left=a on n1, b (deleted) on n2 and 7 more; transitions=b (ready -> absent); joined=c")
    )]
    fn a_line_keeps_only_the_selected_endpoints(#[case] object: &str, #[case] expected: Option<&str>) {
        let line = r#"2026-11-30T13:59:57Z  INFO more endpoints changed namespace="demo" service="web" trigger="pod cause ready" left="a on n1, b (deleted) on n2 and 7 more" transitions="b (ready -> absent)" joined="c""#;
        let narrowed = selection_for(object).objects.unwrap().narrow(parse(line).unwrap());
        let lists = |line: Line| {
            line.fields[3..]
                .iter()
                .map(|(name, list)| format!("{name}={list}"))
                .collect::<Vec<_>>()
                .join("; ")
        };
        assert_eq!(narrowed.map(lists).as_deref(), expected);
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
