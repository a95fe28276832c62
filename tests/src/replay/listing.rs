//! Compares the objects that a server listed with the expected objects or groups of EndpointSlices. The order of the objects is ignored.
//! This module sends no requests.
//!
//! It searches for an *assignment*, which pairs each expected object with a listed object. An expected object may contain a
//! *placeholder* such as `$any#x`, which accepts a value and binds it to the name `x`. The bound value determines which other objects
//! match, so the search has to backtrack.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    case::{Group, field},
    replay::{matcher::Matcher, normalise},
};

/// The annotation with the time of the change that triggered an update.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// Compares whole objects in any order. If they match, the new bindings are added to `matcher`. Otherwise, `matcher` gets the
/// mismatches of the assignment that differs least.
pub fn compare_items(matcher: &mut Matcher, expected: &[Value], got: &[Value]) {
    let mut expected = expected.to_vec();
    expected.iter_mut().for_each(normalise::object);
    assign(matcher, &expected, got, &|matcher, index, expected, got| {
        matcher.compare_value(&format!("items[{index}]"), expected, got);
    });
}

/// Compares listed slices with the expected groups of slices.
pub fn compare_groups(matcher: &mut Matcher, expected: &[Group], got: &[Value]) {
    let mut expected = expected.to_vec();
    for group in &mut expected {
        normalise::sort_endpoints(&mut group.endpoints);
    }
    let got = into_groups(got);
    assign(matcher, &expected, &got, &match_group);
}

/// Summarises a missing or unexpected item for the mismatch report.
trait Summarize {
    fn summary(&self) -> Value;
}

impl Summarize for Value {
    fn summary(&self) -> Value {
        self.clone()
    }
}

impl Summarize for Group {
    fn summary(&self) -> Value {
        serde_json::json!({"object": self.object, "counts": self.counts, "endpoints": self.endpoints.len()})
    }
}

/// Listed slices that agree in all the fields that define a group.
#[derive(Debug, Clone, PartialEq)]
struct ListedGroup {
    object: Value,
    slices: Vec<Vec<Value>>,
}

impl Summarize for ListedGroup {
    fn summary(&self) -> Value {
        serde_json::json!({"object": self.object, "counts": self.counts(), "endpoints": self.endpoints()})
    }
}

impl ListedGroup {
    fn counts(&self) -> Vec<usize> {
        let mut counts: Vec<usize> = self.slices.iter().map(Vec::len).collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    fn endpoints(&self) -> Vec<Value> {
        let mut endpoints = self.slices.concat();
        normalise::sort_endpoints(&mut endpoints);
        endpoints
    }
}

/// Groups slices that differ only in generated fields, timestamps and endpoints.
fn into_groups(slices: &[Value]) -> Vec<ListedGroup> {
    let mut groups: BTreeMap<String, ListedGroup> = BTreeMap::new();
    for slice in slices {
        let mut object = slice.clone();
        let endpoints = match object.as_object_mut().and_then(|object| object.remove("endpoints")) {
            Some(Value::Array(endpoints)) => endpoints,
            _ => Vec::new(),
        };
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            for generated in ["name", "uid", "resourceVersion", "creationTimestamp", "deletionTimestamp"] {
                metadata.remove(generated);
            }
            if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
                annotations.remove(TRIGGER_TIME);
                if annotations.is_empty() {
                    metadata.remove("annotations");
                }
            }
        }
        let group =
            groups.entry(object.to_string()).or_insert_with(|| ListedGroup { object, slices: Vec::new() });
        group.slices.push(endpoints);
    }
    groups.into_values().collect()
}

fn match_group(matcher: &mut Matcher, index: usize, expected: &Group, got: &ListedGroup) {
    let path = format!("groups[{index}]");
    matcher.compare_value(&format!("{path}.object"), &expected.object, &got.object);
    let counts = got.counts();
    if let Some(wanted) = &expected.counts
        && *wanted != counts
    {
        matcher.record_mismatch(
            &format!("{path}.counts"),
            Some(wanted.clone().into()),
            Some(counts.clone().into()),
            "",
        );
    }
    if let Some((from, to)) = expected.slices
        && !(from..=to).contains(&counts.len())
    {
        let note = "number of slices";
        matcher.record_mismatch(
            &format!("{path}.slices"),
            Some(vec![from, to].into()),
            Some(counts.len().into()),
            note,
        );
    }
    if let (Some(limit), Some(largest)) = (expected.max_per_slice, counts.first())
        && *largest > limit
    {
        matcher.record_mismatch(
            &format!("{path}.maxPerSlice"),
            Some(limit.into()),
            Some((*largest).into()),
            "",
        );
    }
    let mut endpoints = got.endpoints();
    if let Some(wanted) = &expected.hints {
        let hints = take_hints(&mut endpoints);
        if hints != *wanted {
            let json = |hints: &Hints| serde_json::to_value(hints).unwrap_or_default();
            matcher.record_mismatch(&format!("{path}.hints"), Some(json(wanted)), Some(json(&hints)), "");
        }
    }
    let wanted = Value::Array(expected.endpoints.clone());
    matcher.compare_value(&format!("{path}.endpoints"), &wanted, &Value::Array(endpoints));
}

type Hints = BTreeMap<String, BTreeMap<String, u64>>;

/// Removes the hints from endpoints, and counts them by zone and hinted zone.
fn take_hints(endpoints: &mut [Value]) -> Hints {
    let mut counted = Hints::new();
    for endpoint in endpoints {
        let zone = field(endpoint, "zone").and_then(Value::as_str).unwrap_or_default().to_owned();
        let hints = endpoint.as_object_mut().and_then(|endpoint| endpoint.remove("hints"));
        let hinted = hints.as_ref().and_then(|hints| field(hints, "forZones")).and_then(Value::as_array);
        let names =
            hinted.into_iter().flatten().filter_map(|zone| field(zone, "name").and_then(Value::as_str));
        let hinted = names.collect::<Vec<_>>().join(",");
        *counted.entry(zone).or_default().entry(hinted).or_default() += 1;
    }
    counted
}

/// Compares the expected item at an index with one actual item.
type Compare<'c, E, G> = &'c dyn Fn(&mut Matcher, usize, &E, &G);

/// Pairs the expected items with the actual items so that every pair matches. If that is impossible, records the mismatches in `matcher`.
fn assign<E: Summarize, G: Summarize>(
    matcher: &mut Matcher,
    expected: &[E],
    got: &[G],
    compare: Compare<'_, E, G>,
) {
    let mut used = vec![false; got.len()];
    if expected.len() == got.len()
        && let Some(found) = search(matcher, expected, got, compare, 0, &mut used)
    {
        *matcher = found;
        return;
    }
    report_closest_assignment(matcher, expected, got, compare);
}

/// Pairs the expected items from `index` on with actual items that are not yet `used`. Returns the matcher of the first full assignment
/// that it finds.
fn search<E, G>(
    matcher: &Matcher,
    expected: &[E],
    got: &[G],
    compare: Compare<'_, E, G>,
    index: usize,
    used: &mut [bool],
) -> Option<Matcher> {
    let Some(wanted) = expected.get(index) else {
        let mut resolved = matcher.clone();
        resolved.resolve();
        return resolved.matches().then_some(resolved);
    };
    for (candidate, value) in got.iter().enumerate() {
        if used[candidate] {
            continue;
        }
        let mut trial = matcher.clone();
        compare(&mut trial, index, wanted, value);
        if trial.mismatch_count() > matcher.mismatch_count() {
            continue;
        }
        used[candidate] = true;
        if let Some(found) = search(&trial, expected, got, compare, index + 1, used) {
            return Some(found);
        }
        used[candidate] = false;
    }
    None
}

/// Pairs each expected item with the actual item that differs least, to report useful differences.
fn report_closest_assignment<E: Summarize, G: Summarize>(
    matcher: &mut Matcher,
    expected: &[E],
    got: &[G],
    compare: Compare<'_, E, G>,
) {
    let mut unassigned: Vec<usize> = (0..got.len()).collect();
    for (index, wanted) in expected.iter().enumerate() {
        let trials = unassigned.iter().enumerate().map(|(position, candidate)| {
            let mut trial = matcher.clone();
            compare(&mut trial, index, wanted, &got[*candidate]);
            (position, trial)
        });
        if let Some((position, trial)) = trials.min_by_key(|(_, trial)| trial.mismatch_count()) {
            unassigned.remove(position);
            *matcher = trial;
        } else {
            matcher.record_mismatch(&format!("[{index}]"), Some(wanted.summary()), None, "missing");
        }
    }
    for candidate in unassigned {
        matcher.record_mismatch("[]", None, Some(got[candidate].summary()), "unexpected object");
    }
    matcher.resolve();
    if matcher.matches() {
        matcher.record_mismatch(
            "[]",
            None,
            None,
            "no pairing of expected and listed objects satisfies all bindings",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::replay::{bindings::Bindings, placeholder::PortRange};

    fn new_matcher() -> Matcher {
        Matcher::new(Bindings::default(), PortRange { first: 30000, last: 32767 })
    }

    #[test]
    fn matching_backtracks_when_the_first_candidate_is_needed_later() {
        // The first expected object matches either listed object. Its first candidate is the only match for the second expected object, so
        // the search must undo that choice and its binding.
        let expected = [json!({"a": "$any#x"}), json!({"a": "1"})];
        let got = [json!({"a": "1"}), json!({"a": "3"})];
        let mut matcher = new_matcher();
        compare_items(&mut matcher, &expected, &got);
        let (bindings, mismatches) = matcher.finish();
        assert_eq!(mismatches, []);
        assert_eq!(bindings.get("x"), Some(&json!("3")));
    }

    #[test]
    fn matching_respects_the_bindings_of_earlier_steps() {
        let expected = [json!({"name": "$name:w-#s1", "v": "$any"}), json!({"name": "$name:w-#s2", "v": 2})];
        let got = [json!({"name": "w-bbbbb", "v": 1}), json!({"name": "w-ccccc", "v": 2})];
        let mut bound = Bindings::default();
        bound.set("s1", json!("w-ccccc"));
        let mut wrong = Matcher::new(bound.clone(), PortRange { first: 1, last: 2 });
        compare_items(&mut wrong, &expected, &got);
        assert!(!wrong.matches());
        bound.set("s1", json!("w-bbbbb"));
        let mut right = Matcher::new(bound, PortRange { first: 1, last: 2 });
        compare_items(&mut right, &expected, &got);
        assert!(right.matches());
    }

    #[test]
    fn a_missing_or_additional_object_is_a_mismatch() {
        for (expected, got) in
            [(vec![json!(1), json!(2)], vec![json!(2)]), (vec![json!(1)], vec![json!(1), json!(3)])]
        {
            let mut matcher = new_matcher();
            compare_items(&mut matcher, &expected, &got);
            assert!(!matcher.matches());
        }
    }

    fn slice(name: &str, addresses: &[(&str, &str, &str)]) -> Value {
        let endpoints = addresses.iter().map(|(address, zone, hint)| {
            json!({"addresses": [address], "zone": zone, "hints": {"forZones": [{"name": hint}]}})
        });
        json!({"kind": "EndpointSlice", "metadata": {"name": name, "uid": name, "labels": {"a": "b"},
            "annotations": {TRIGGER_TIME: name}}, "ports": [], "endpoints": endpoints.collect::<Vec<_>>()})
    }

    fn group(counts: &[usize]) -> Group {
        serde_json::from_value(json!({
            "object": {"kind": "EndpointSlice", "metadata": {"labels": {"a": "b"}}, "ports": []},
            "counts": counts, "maxPerSlice": 2, "hints": {"z": {"y": 1, "z": 2}},
            "endpoints": [{"addresses": ["1"], "zone": "z"}, {"addresses": ["2"], "zone": "z"}, {"addresses": ["3"], "zone": "z"}],
        }))
        .unwrap()
    }

    #[test]
    fn a_group_matches_only_with_the_expected_slice_sizes_and_hints() {
        let got = [slice("x", &[("3", "z", "z")]), slice("y", &[("2", "z", "y"), ("1", "z", "z")])];
        let mut matcher = new_matcher();
        compare_groups(&mut matcher, &[group(&[2, 1])], &got);
        assert_eq!(matcher.finish().1, []);
        let other_hints = [slice("x", &[("3", "z", "z")]), slice("y", &[("2", "z", "z"), ("1", "z", "z")])];
        let too_large = [slice("x", &[("3", "z", "z"), ("2", "z", "y"), ("1", "z", "z")])];
        for (group, got) in
            [(group(&[1, 2]), &got[..]), (group(&[2, 1]), &other_hints), (group(&[3]), &too_large)]
        {
            let mut matcher = new_matcher();
            compare_groups(&mut matcher, &[group], got);
            assert!(!matcher.matches());
        }
    }

    #[test]
    fn a_group_may_bound_the_number_of_slices() {
        let got = [slice("x", &[("3", "z", "z")]), slice("y", &[("2", "z", "y"), ("1", "z", "z")])];
        for (bounds, fits) in [((1, 2), true), ((3, 4), false)] {
            let mut matcher = new_matcher();
            compare_groups(&mut matcher, &[Group { counts: None, slices: Some(bounds), ..group(&[]) }], &got);
            assert_eq!(matcher.matches(), fits);
        }
    }
}
