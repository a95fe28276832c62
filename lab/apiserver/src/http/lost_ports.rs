//! Explains why a strategic merge patch of a Service lost a port. The lab loses it because Kubernetes does.

use std::collections::BTreeMap;

use serde_json::Value;

/// Returns a warning if `patch` lists more ports with some number than `patched` has, and that number is or was to be shared.
pub(super) fn warning(live: &Value, patch: &[u8], patched: &Value) -> Option<String> {
    let patch: Value = serde_json::from_slice(patch).ok()?;
    let listed = counts(patch["spec"].get("$setElementOrder/ports").unwrap_or(&patch["spec"]["ports"]));
    let (before, after) = (counts(&live["spec"]["ports"]), counts(&patched["spec"]["ports"]));
    let (number, _) = listed.into_iter().find(|(number, count)| {
        (*count > 1 || before.get(number) > Some(&1)) && after.get(number) < Some(count)
    })?;
    Some(format!(
        "this patch loses a port with the number {number}, because Kubernetes matches ports by number alone; \
         replace the Service, or use server-side apply"
    ))
}

/// Counts the ports with each number. Directives are skipped.
fn counts(ports: &Value) -> BTreeMap<u64, usize> {
    let ports = ports.as_array().into_iter().flatten().filter(|port| port["$patch"].is_null());
    let mut counts = BTreeMap::new();
    for number in ports.filter_map(|port| port["port"].as_u64()) {
        *counts.entry(number).or_default() += 1;
    }
    counts
}
