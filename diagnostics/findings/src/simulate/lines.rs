//! Formats a write of a slice as a diff, with one line for each endpoint that changes.

use std::fmt::Write as _;

use foldhash::HashMap;
use service_endpoints::objects::Endpoint;

use crate::explain::planned::{Pair, difference};

/// Returns a line for each endpoint that is added (`+`), removed (`-`) or changed (`~`).
pub(super) fn diff(pair: &Pair) -> Vec<String> {
    let old = pair.old.as_ref().map_or(&[][..], |slice| &slice.endpoints[..]);
    let new = pair.new.as_ref().map_or(&[][..], |slice| &slice.endpoints[..]);
    let by_address = |list: &'_ [Endpoint]| -> HashMap<_, _> {
        list.iter().enumerate().map(|(position, endpoint)| (endpoint.addresses.clone(), position)).collect()
    };
    let (old_positions, new_positions) = (by_address(old), by_address(new));
    let mut lines: Vec<String> = new
        .iter()
        .filter_map(|endpoint| match old_positions.get(&endpoint.addresses) {
            None => Some(format!("+ {}", describe(endpoint))),
            Some(position) => difference(&old[*position], endpoint)
                .map(|change| format!("~ {}: {change}", identify(endpoint))),
        })
        .collect();
    let removed = old.iter().filter(|endpoint| !new_positions.contains_key(&endpoint.addresses));
    lines.extend(removed.map(|endpoint| format!("- {}", identify(endpoint))));
    lines
}

fn identify(endpoint: &Endpoint) -> String {
    let addresses: Vec<String> = endpoint.addresses.iter().map(ToString::to_string).collect();
    let pod = endpoint.pod().map_or_default(|pod| format!(" {pod}"));
    format!("{}{pod}", addresses.join(","))
}

fn describe(endpoint: &Endpoint) -> String {
    let mut text = identify(endpoint);
    if let Some(node) = &endpoint.node {
        let _ = write!(text, " on {node}");
    }
    if let Some(zone) = &endpoint.zone {
        let _ = write!(text, " in {zone}");
    }
    text += if endpoint.is_ready() { ", ready" } else { ", not ready" };
    if endpoint.terminating == Some(true) {
        text += ", terminating";
    }
    let hints = endpoint.hints.iter().flat_map(|hints| hints.zones.iter().chain(&hints.nodes));
    let hints: Vec<&str> = hints.map(|name| &**name).collect();
    if !hints.is_empty() {
        let _ = write!(text, ", for {}", hints.join(","));
    }
    text
}
