//! Checks the conformance cases, which are requests and responses that were recorded from upstream Kubernetes. No recording may be edited,
//! and every case must parse.
//!
//! Also tests the matcher that compares responses. An expected response has placeholders for values that vary, such as UIDs. The test fills
//! in the placeholders. The matcher must accept the filled-in response, and reject every modified copy of that response.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use service_tests::{
    case::{self, Case, Step},
    replay::{
        bindings::Bindings,
        known_failures::{self, Reason},
        matcher::Matcher,
        placeholder::{Kind, Placeholder, PortRange},
    },
};

fn conformance() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("conformance")
}

fn files(folder: &Path, extension: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .map(|path| (path.file_name().unwrap().to_string_lossy().into_owned(), std::fs::read(&path).unwrap()))
        .collect()
}

/// The checksum is the SHA-256 of a folder's files, concatenated in name order.
#[rstest::rstest]
#[case("conformance/api", "json", "IFLkwJ+AWXvi1Qpjh8u0WsV+39ek+lIuqqbtmCkhFt0=")]
#[case("conformance/controllers", "json", "rEf7zFFg4ekXrX7AvAHbRsFmmN3r2etrZbez2es2PkM=")]
#[case("reports", "yaml", "bryMkfh8fT5jfBdBB26YDkXgBGmQAQnZMdcEqjOTgik=")]
fn no_recording_was_edited(#[case] folder: &str, #[case] extension: &str, #[case] checksum: &str) {
    let files = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), extension);
    let digest =
        ring::digest::digest(&ring::digest::SHA256, &files.into_values().collect::<Vec<_>>().concat());
    assert_eq!(STANDARD.encode(digest), checksum, "a file in tests/{folder} was edited");
}

#[test]
fn every_known_failure_refers_to_one_documented_difference() {
    let read = |path: &str| std::fs::read_to_string(conformance().join(path)).unwrap();
    for (case, reason) in known_failures::parse(&read("known-failures.txt")).unwrap() {
        let Reason::Better(place) = reason else { continue };
        // We differ from upstream on purpose here, and `place` refers to the documentation of that difference.
        let (file, id) = place.split_once(", ").unwrap();
        let page = read(&format!("../../{file}"));
        assert_eq!(page.matches(&format!("| {id}: ")).count(), 1, "{case}: {place}");
    }
}

fn all_cases() -> Vec<Case> {
    let load = |folder| case::load_folder(&conformance().join(folder)).unwrap();
    [load("api"), load("controllers")].concat()
}

#[test]
fn every_case_parses_and_has_the_name_of_its_file() {
    for folder in ["api", "controllers"] {
        let names: Vec<String> = files(&conformance().join(folder), "json").into_keys().collect();
        let cases = case::load_folder(&conformance().join(folder)).unwrap();
        let read: Vec<String> = cases.iter().map(|case| format!("{}.json", case.name)).collect();
        assert_eq!(read, names);
        assert!(read.len() >= 250);
    }
}

/// Generates values that match placeholders. Placeholders with the same name get the same value.
#[derive(Default)]
struct ValueGenerator {
    bindings: Bindings,
    generated: u32,
}

impl ValueGenerator {
    fn instantiate(&mut self, expected: &Value, ports: PortRange) -> Value {
        match expected {
            Value::String(text) => match Placeholder::parse(text).unwrap() {
                Some(placeholder) => self.placeholder(&placeholder, ports),
                None => expected.clone(),
            },
            Value::Array(list) => list.iter().map(|value| self.instantiate(value, ports)).collect(),
            Value::Object(map) => {
                map.iter().map(|(key, value)| (key.clone(), self.instantiate(value, ports))).collect()
            }
            value => value.clone(),
        }
    }

    fn placeholder(&mut self, placeholder: &Placeholder, ports: PortRange) -> Value {
        if let Some(bound) = placeholder.binds.as_ref().and_then(|name| self.bindings.get(name)) {
            return bound.clone();
        }
        let value = self.fresh(&placeholder.kind, ports);
        if let Some(name) = &placeholder.binds {
            self.bindings.set(name, value.clone());
        }
        value
    }

    fn fresh(&mut self, kind: &Kind, ports: PortRange) -> Value {
        self.generated += 1;
        let number = self.generated;
        match kind {
            Kind::Any => json!({"any": number}),
            Kind::Prefix(prefix) => json!(format!("{prefix} {number}")),
            Kind::Uid => json!(format!("00000000-0000-4000-8000-{number:012}")),
            Kind::ResourceVersion => json!(number.to_string()),
            Kind::Time => json!(format!("2026-08-20T10:{:02}:{:02}Z", number / 60 % 60, number % 60)),
            Kind::Name(prefix) => {
                let digit = |shift: u32| char::from(b"2456789"[(number / shift % 7) as usize]);
                json!(format!("{prefix}b{}{}{}{}", digit(343), digit(49), digit(7), digit(1)))
            }
            Kind::Ip(cidr, _) => {
                let count =
                    1_usize.checked_shl(u32::from(cidr.max_prefix_len() - cidr.prefix_len())).unwrap_or(4096);
                let start = number as usize % count;
                let addresses =
                    cidr.hosts().chain(cidr.hosts()).skip(start).map(|address| json!(address.to_string()));
                self.first_unbound(kind, addresses, ports)
            }
            Kind::Port(_) => {
                self.first_unbound(kind, (ports.first..=ports.last).map(|port| json!(port)), ports)
            }
        }
    }

    /// Returns the first acceptable value that is not yet bound to a placeholder name. If all acceptable values are bound, returns a bound
    /// value, because a released address may be reused.
    fn first_unbound(
        &self,
        kind: &Kind,
        values: impl Iterator<Item = Value> + Clone,
        ports: PortRange,
    ) -> Value {
        let bound_values = format!("{:?}", self.bindings);
        let quoted = |value: &Value| match value {
            Value::String(text) => format!("{text:?}"),
            value => format!("Number({value})"),
        };
        let mut accepted = values.filter(|value| kind.accepts(value, ports));
        let fresh = accepted.clone().find(|value| !bound_values.contains(&quoted(value)));
        fresh.or_else(|| accepted.next()).expect("the placeholder should accept at least one value")
    }
}

fn expected_responses(case: &Case) -> Vec<Value> {
    case.steps
        .iter()
        .filter_map(|step| match step {
            Step::Request(step) => step.expect.body.clone().or(step.expect.events.clone().map(Value::Array)),
            Step::Settle(_) | Step::Controllers(_) => None,
        })
        .collect()
}

#[test]
fn every_expected_response_matches_only_an_instance_of_itself() {
    let mut responses = 0;
    for case in all_cases() {
        let ports = PortRange::parse(&case.server.node_port_range).unwrap();
        let mut generator = ValueGenerator::default();
        let mut bindings = Bindings::default();
        for (index, expected) in expected_responses(&case).iter().enumerate() {
            let instance = generator.instantiate(expected, ports);
            let got = generator.bindings.substitute_in_json(&instance).unwrap_or(instance);
            let mut matcher = Matcher::new(bindings.clone(), ports);
            matcher.compare_value("", expected, &got);
            let (bound, mismatches) = matcher.finish();
            assert_eq!(mismatches, [], "{} response {index}", case.name);
            for changed in modified_copies(&got, expected) {
                let mut matcher = Matcher::new(bindings.clone(), ports);
                matcher.compare_value("", expected, &changed);
                assert!(!matcher.finish().1.is_empty(), "{} response {index} accepts {changed}", case.name);
            }
            bindings = bound;
            responses += 1;
        }
    }
    assert!(responses > 1500, "{responses}");
}

/// Returns copies of a response with one difference each: a changed leaf, a missing key, an extra key or a truncated list.
fn modified_copies(got: &Value, expected: &Value) -> Vec<Value> {
    let mut changed = Vec::new();
    if expected.as_str().is_some_and(|text| text.starts_with("$any")) {
        return changed;
    }
    match (got, expected) {
        (Value::Object(map), Value::Object(expected)) => {
            let mut with_extra_key = map.clone();
            with_extra_key.insert("addedByTheTest".into(), Value::Null);
            changed.push(Value::Object(with_extra_key));
            for (key, value) in map {
                let mut without_key = map.clone();
                without_key.remove(key);
                changed.push(Value::Object(without_key));
                let inner = modified_copies(value, &expected[key]).into_iter().take(4);
                changed.extend(inner.map(|value| {
                    let mut map = map.clone();
                    map.insert(key.clone(), value);
                    Value::Object(map)
                }));
            }
        }
        (Value::Array(list), Value::Array(expected)) => {
            if let Some((_, shorter)) = list.split_last() {
                changed.push(Value::from(shorter));
            }
            for (index, (value, expected)) in list.iter().zip(expected).enumerate().take(3) {
                let inner = modified_copies(value, expected).into_iter().take(4);
                changed.extend(inner.map(|value| {
                    let mut list = list.clone();
                    list[index] = value;
                    Value::Array(list)
                }));
            }
        }
        _ => changed.push(json!({"changed": got})),
    }
    changed
}
