//! Selects log lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use tracing::Level;

use super::Line;

/// An object by its name, with its namespace where it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectName {
    /// Its namespace.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

/// A text that names no object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected NAMESPACE/NAME, KIND/NAME or NAME")]
pub struct ObjectNameError;

impl FromStr for ObjectName {
    type Err = ObjectNameError;

    fn from_str(text: &str) -> Result<Self, ObjectNameError> {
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

/// The name of the object that a request of a line is about.
fn asked_of(line: &Line) -> Option<&str> {
    line.field("object").and_then(|object| Some(object.split_once('/')?.1))
}

/// The cluster-scoped objects, addresses and ports of a line.
fn cluster_wide(line: &Line) -> impl Iterator<Item = &str> {
    let kinds = ["servicecidr", "servicepool", "pool", "nodeportrange", "lease"];
    // With their kinds: `ipaddresses/10.96.0.5, nodeports/30005`.
    let objects = line.field("objects").into_iter().flat_map(|objects| objects.split([',', ' ']));
    let of_kinds =
        objects.filter_map(|object| object.split_once('/')).filter(|(kind, _)| *kind != "services");
    let asked = asked_of(line).filter(|_| line.field("namespace").is_none());
    kinds
        .into_iter()
        .filter_map(|kind| line.field(kind))
        .chain(of_kinds.map(|(_, name)| name))
        .chain(asked)
        .chain(line.field("address"))
        .chain(mentioned_addresses(line))
}

/// The IP addresses in a line's message and decision. Load balancer and probed addresses have no objects, so they appear only there.
fn mentioned_addresses(line: &Line) -> impl Iterator<Item = &str> {
    let texts = line.field("decision").into_iter().chain([line.message.as_str()]);
    texts.flat_map(|text| text.split([' ', ',', ';', '(', ')', '[', ']', '"'])).filter_map(|word| {
        let word = word.trim_end_matches('.');
        let before_port = word.rsplit_once(':').map_or(word, |(address, _)| address);
        [word, before_port].into_iter().find(|text| text.parse::<std::net::IpAddr>().is_ok())
    })
}

/// The namespaced objects of a line: its Service, its trigger, the written slices and the changed pods.
fn namespaced(line: &Line) -> impl Iterator<Item = &str> {
    let written = line.field("slices").into_iter().flat_map(|slices| slices.split([',', ' ']));
    let called = line.field("trigger").and_then(|trigger| trigger.split(' ').nth(1));
    let pods = ["joined", "left", "unready"]
        .into_iter()
        .filter_map(|field| line.field(field))
        .flat_map(|pods| pods.split(", "))
        .filter_map(|pod| pod.split(' ').next());
    let fields = ["service", "pod"].into_iter().filter_map(|field| line.field(field));
    written.chain(called).chain(pods).chain(fields).chain(asked_of(line))
}

/// A controller's name as the web UI shows it.
fn short_name(controller: &str) -> &str {
    controller.strip_suffix("-controller").unwrap_or(controller)
}

/// Objects by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectNames(BTreeMap<Option<String>, BTreeSet<String>>);

impl FromIterator<ObjectName> for ObjectNames {
    fn from_iter<I: IntoIterator<Item = ObjectName>>(all: I) -> Self {
        let mut names = Self::default();
        for ObjectName { namespace, name } in all {
            names.0.entry(namespace).or_default().insert(name);
        }
        names
    }
}

impl ObjectNames {
    /// Whether a line is about one of them. A name without a namespace matches in every namespace.
    fn are_in(&self, line: &Line) -> bool {
        let namespace = line.field("namespace").and_then(|own| self.0.get(&Some(own.to_owned())));
        self.0
            .get(&None)
            .is_some_and(|own| cluster_wide(line).chain(namespaced(line)).any(|name| own.contains(name)))
            || namespace.is_some_and(|own| namespaced(line).any(|name| own.contains(name)))
    }
}

/// Which lines are wanted: those for which all of this holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// About one of these objects.
    pub objects: Option<ObjectNames>,
    /// About what is in this namespace.
    pub namespace: Option<String>,
    /// Of this controller.
    pub controller: Option<String>,
    /// Not older than this.
    pub since: Option<Timestamp>,
    /// At least as severe as this.
    pub level: Option<Level>,
    /// Of the reconcile with this ID.
    pub id: Option<String>,
}

impl Selection {
    /// Whether only lines about something are wanted: what is no line of this log is about nothing.
    #[must_use]
    pub fn is_about_something(&self) -> bool {
        self.objects.is_some() || self.namespace.is_some() || self.controller.is_some() || self.id.is_some()
    }

    /// Whether a line is wanted.
    #[must_use]
    pub fn takes(&self, line: &Line) -> bool {
        let is = |wanted: &Option<String>, field| {
            wanted.as_deref().is_none_or(|wanted| line.field(field) == Some(wanted))
        };
        self.since.is_none_or(|since| line.time >= since)
            // A more severe level compares as less.
            && self.level.is_none_or(|level| line.level <= level)
            && self.controller.as_deref().is_none_or(|wanted| line.field("controller").map(short_name) == Some(short_name(wanted)))
            && is(&self.id, "id")
            && is(&self.namespace, "namespace")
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

    fn about(object: &str) -> Selection {
        let object: ObjectName = object.parse().unwrap();
        Selection { objects: Some([object].into_iter().collect()), ..Selection::default() }
    }

    #[test]
    fn one_of_several_objects_is_enough_and_none_is_not() {
        let names = |texts: &[&str]| texts.iter().map(|text| text.parse::<ObjectName>().unwrap()).collect();
        let selects =
            |texts: &[&str]| Selection { objects: Some(names(texts)), ..Selection::default() }.takes(&line());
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
    fn an_object_is_found_by_all_that_names_it(#[case] object: &str, #[case] expected: bool) {
        let selection = about(object);
        assert_eq!(selection.takes(&line()), expected);
    }

    #[test]
    fn objects_of_the_cluster_and_of_requests_are_found() {
        let wants = about;
        let cidr = parse("2026-11-30T13:59:57Z  INFO wrote service CIDR servicecidr=\"extra\"").unwrap();
        assert!(wants("extra").takes(&cidr) && !wants("demo/extra").takes(&cidr));
        let given = "2026-11-30T13:59:57Z  INFO wrote addresses and ports namespace=\"demo\" service=\"web\" objects=\"ipaddresses/10.96.0.5, nodeports/30005, services/web\"";
        let given = parse(given).unwrap();
        for (object, expected) in
            [("demo/web", true), ("10.96.0.5", true), ("30005", true), ("30", false), ("web", true)]
        {
            assert_eq!(wants(object).takes(&given), expected, "{object}");
        }
        let endpoint = "2026-11-30T13:59:57Z DEBUG endpoint removed namespace=\"demo\" service=\"web\" pod=\"web-1\" address=\"10.244.0.7\"";
        let endpoint = parse(endpoint).unwrap();
        assert!(wants("demo/web-1").takes(&endpoint) && wants("10.244.0.7").takes(&endpoint));
        let request = "2026-11-30T13:59:57Z  WARN refused namespace=\"demo\" service=\"hello\" object=\"endpointslices/x-1\"";
        assert!(wants("demo/x-1").takes(&parse(request).unwrap()));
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
        assert_eq!(about(address).takes(&Line { message: message.to_owned(), ..line() }), expected);
    }

    #[test]
    fn all_that_is_asked_for_has_to_hold() {
        let at = |text: &str| Some(text.parse().unwrap());
        let none = Selection::default();
        for (selection, expected) in [
            (none.clone(), true),
            (Selection { since: at("2026-11-30T13:59:57Z"), ..none.clone() }, true),
            (Selection { since: at("2026-11-30T13:59:58Z"), ..none.clone() }, false),
            (Selection { level: Some(Level::INFO), ..none.clone() }, true),
            (Selection { level: Some(Level::WARN), ..none.clone() }, false),
            (Selection { controller: Some("endpoints-controller".into()), ..none.clone() }, false),
            (Selection { namespace: Some("demo".into()), ..none.clone() }, true),
            (Selection { namespace: Some("other".into()), ..none.clone() }, false),
            (Selection { id: Some("00c0ffee00c0ffee".into()), ..none.clone() }, true),
            (Selection { id: Some("00c0ffee00c0ffee".into()), level: Some(Level::ERROR), ..none }, false),
        ] {
            assert_eq!(selection.takes(&line()), expected, "{selection:?}");
        }
    }

    #[rstest]
    #[case("")]
    #[case("/hello")]
    #[case("demo/")]
    #[case("a/b/c")]
    fn what_names_no_object_is_refused(#[case] text: &str) {
        assert!(text.parse::<ObjectName>().is_err());
    }
}
