//! Reports whether the endpoints of a Service have topology hints, with the per-zone numbers that explain why.
//!
//! The EndpointSlice controller's planning code decides which hints to set. This module only counts the endpoints and describes the result.

use std::collections::BTreeMap;

use service_endpoints::cache::topology::{Topology, minimum};
use service_endpoints::endpointslice::plan::hints::HintOutcome;
use service_endpoints::objects::{AddressType, Hinting, Service, Traffic};

use super::planned::Planned;
use super::report::{HintSummary, ZoneSummary};

/// Describes the hints for each IP family.
pub(super) fn describe(service: &Service, planned: &Planned, topology: &Topology) -> Vec<HintSummary> {
    if !service.selects_pods() {
        return Vec::new();
    }
    service
        .slice_families()
        .iter()
        .map(|family| describe_family(service, *family, planned, topology))
        .collect()
}

#[derive(Default)]
struct Zone {
    ready: usize,
    hinted: usize,
}

fn describe_family(
    service: &Service,
    family: AddressType,
    planned: &Planned,
    topology: &Topology,
) -> HintSummary {
    let mut zones: BTreeMap<String, Zone> = BTreeMap::new();
    let (mut ready, mut hinted) = (0, 0);
    for endpoint in planned.desired_slices().filter(|s| s.family == family).flat_map(|s| s.endpoints.iter()) {
        if !endpoint.is_ready() {
            continue;
        }
        ready += 1;
        hinted += usize::from(endpoint.hints.is_some());
        zones.entry(endpoint.zone.as_deref().unwrap_or_default().to_owned()).or_default().ready += 1;
        for zone in endpoint.hints.iter().flat_map(|hints| &hints.zones) {
            zones.entry(zone.to_string()).or_default().hinted += 1;
        }
    }
    let shares = match (service.hinting(), topology) {
        (Hinting::TopologyMode, Topology::Shares(shares)) => {
            shares.iter().map(|(zone, share)| (zone.to_string(), *share)).collect()
        }
        _ => BTreeMap::new(),
    };
    for zone in shares.keys() {
        zones.entry(zone.clone()).or_default();
    }
    let (given, reason, message) = outcome(service.hinting(), family, planned, ready, hinted);
    HintSummary {
        family: family.name().to_owned(),
        given,
        reason,
        message,
        zones: zones
            .into_iter()
            .map(|(name, zone)| ZoneSummary {
                cpu_share: shares.get(&name).copied(),
                at_least: shares.get(&name).map(|share| minimum(*share, ready)),
                zone: name,
                ready: zone.ready,
                hinted: zone.hinted,
            })
            .collect(),
    }
}

/// Returns whether proxies can use the hints, a reason code, and a message. `ready` is the number of ready endpoints, and `hinted` is the
/// number of ready endpoints with hints.
fn outcome(
    hinting: Hinting,
    family: AddressType,
    planned: &Planned,
    ready: usize,
    hinted: usize,
) -> (bool, &'static str, String) {
    match hinting {
        Hinting::Off => (false, "Off", "the Service does not request hints".to_owned()),
        _ if ready == 0 => (false, "NoReadyEndpoints", "no endpoint is ready".to_owned()),
        Hinting::TopologyMode => match planned.plan.hints.iter().find(|(f, _)| *f == family) {
            Some((_, HintOutcome::Withheld(withheld))) => {
                (false, withheld.cause.name(), withheld.detail.clone())
            }
            _ => (true, "Given", format!("each of {ready} ready endpoints has hints")),
        },
        Hinting::Field(Traffic::SameNode) => {
            (hinted > 0, "Given", format!("{hinted} of {ready} ready endpoints have hints for their node"))
        }
        Hinting::Field(_) if hinted == ready => {
            (true, "Given", format!("each of {ready} ready endpoints has hints for its zone"))
        }
        Hinting::Field(_) if hinted == 0 => {
            (false, "NoZones", "no ready endpoint is on a node with a zone".to_owned())
        }
        Hinting::Field(_) => (
            false,
            "TrafficDistributionIncomplete",
            format!(
                "{} of {ready} ready endpoints have no zone, so proxies ignore all hints",
                ready - hinted
            ),
        ),
    }
}
