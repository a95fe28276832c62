//! Assigns the zone hints of a Service with the annotation `topology-mode: Auto` (KEP-2433).
//!
//! A proxy uses only the endpoints that are hinted for its zone. A zone's traffic is assumed to be proportional to the CPU of its Nodes, so
//! each zone gets that share of the ready endpoints, from other zones if necessary. If there are too few endpoints to give each zone its
//! minimum, all hints are withheld, and proxies use every endpoint. As in upstream, the shares are approximate, to save writes.
//!
//! The hints are assigned in four steps:
//!
//! 1. Calculate how many endpoints each zone should get.
//! 2. Keep the valid hints of unchanged slices.
//! 3. Hint every other ready endpoint for its own zone.
//! 4. Move hints from zones with a surplus to zones with a deficit.
//!
//! The hints of `spec.trafficDistribution` depend only on an endpoint's own Node, so the module `desired` sets them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use service_client::text::Text;

use super::draft::{Action, Draft};
use crate::cache::topology::{CountByZone, Topology, minimum};
use crate::objects::{Endpoint, Hints};

/// Whether the endpoints of one IP family have hints.
#[derive(Clone, Debug, PartialEq)]
pub enum HintOutcome {
    /// All ready endpoints have hints.
    Given,
    /// No endpoint has hints.
    Withheld(Withheld),
}

/// Why hints are withheld.
#[derive(Clone, Debug, PartialEq)]
pub struct Withheld {
    /// The cause.
    pub cause: WithheldCause,
    /// The numbers or the object behind the cause, for the Event.
    pub detail: String,
}

/// The possible causes of withheld hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WithheldCause {
    /// A ready node lacks its zone or its CPU.
    InsufficientNodeInfo,
    /// All ready nodes are in one zone, or no node is ready.
    SingleZone,
    /// There are fewer ready endpoints than zones.
    InsufficientEndpoints,
    /// Some zone could not be given enough endpoints.
    OverloadThreshold,
    /// A ready endpoint is in no zone.
    EndpointWithoutZone,
}

impl WithheldCause {
    /// A stable name for Events and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InsufficientNodeInfo => "InsufficientNodeInfo",
            Self::SingleZone => "NodesInOneZoneOnly",
            Self::InsufficientEndpoints => "InsufficientEndpoints",
            Self::OverloadThreshold => "MinAllocationExceedsOverloadThreshold",
            Self::EndpointWithoutZone => "EndpointWithoutZone",
        }
    }
}

/// How many ready endpoints should be hinted for a zone.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Allocation {
    /// If this zone had more endpoints, another zone would fall below its minimum.
    maximum: usize,
    /// The number that is proportional to the zone's CPU, but at least the zone's minimum.
    desired: f64,
}

type Allocations = BTreeMap<Text, Allocation>;

/// Sets the hints of all ready endpoints of an IP family, or removes all hints.
pub(super) fn assign(drafts: &mut [Draft], topology: &Topology) -> HintOutcome {
    let ready = ready_endpoints(drafts).count();
    let outcome = match allocations(topology, ready).and_then(|allocations| distribute(drafts, &allocations))
    {
        Ok(()) => HintOutcome::Given,
        Err(mut withheld) => {
            if withheld.cause == WithheldCause::OverloadThreshold {
                withheld.detail += &zone_report(drafts, topology, ready);
            }
            remove_hints(drafts);
            HintOutcome::Withheld(withheld)
        }
    };
    for draft in drafts.iter_mut().filter(|draft| draft.action == Action::Keep) {
        if draft.existing.as_ref().is_some_and(|slice| slice.endpoints != draft.endpoints) {
            draft.action = Action::Write;
        }
    }
    outcome
}

pub(super) fn count(drafts: &[Draft]) -> CountByZone {
    let mut hinted = CountByZone::new();
    for zone in
        ready_endpoints(drafts).filter_map(|endpoint| endpoint.hints.as_ref()).flat_map(|hints| &hints.zones)
    {
        *hinted.entry(Arc::clone(zone)).or_default() += 1;
    }
    hinted
}

fn ready_endpoints(drafts: &[Draft]) -> impl Iterator<Item = &Endpoint> {
    let remaining = drafts.iter().filter(|draft| !draft.is_deleted());
    remaining.flat_map(|draft| draft.endpoints.iter()).filter(|endpoint| endpoint.is_ready())
}

/// Step 1: divides the ready endpoints among the zones, unless there are too few to give each zone its minimum.
fn allocations(topology: &Topology, ready: usize) -> Result<Allocations, Withheld> {
    let shares = match topology {
        Topology::Shares(shares) => shares,
        Topology::Unknown { why, lacks_node_info } => {
            let cause = if *lacks_node_info {
                WithheldCause::InsufficientNodeInfo
            } else {
                WithheldCause::SingleZone
            };
            return Err(Withheld { cause, detail: why.clone() });
        }
    };
    let zones = shares.len();
    if zones > ready {
        let detail = format!("{ready} ready endpoints, {zones} zones; {zones} or more endpoints are needed");
        return Err(Withheld { cause: WithheldCause::InsufficientEndpoints, detail });
    }
    let total: usize = shares.values().map(|share| minimum(*share, ready)).sum();
    let Some(spare) = ready.checked_sub(total) else {
        let detail = format!("{ready} ready endpoints, {zones} zones, at least {total} endpoints are needed");
        return Err(Withheld { cause: WithheldCause::OverloadThreshold, detail });
    };
    #[allow(clippy::cast_precision_loss)]
    let allocation = |share: f64| {
        let minimum = minimum(share, ready);
        Allocation { maximum: minimum + spare, desired: (share * ready as f64).max(minimum as f64) }
    };
    Ok(shares.iter().map(|(zone, share)| (Arc::clone(zone), allocation(*share))).collect())
}

/// Describes how many endpoints each zone needs and has, and how far the Service would have to scale up to get hints.
#[allow(clippy::cast_precision_loss)]
fn zone_report(drafts: &[Draft], topology: &Topology, ready: usize) -> String {
    let Topology::Shares(shares) = topology else { return String::new() };
    let mut text = String::new();
    for (zone, share) in shares {
        let in_zone = ready_endpoints(drafts).filter(|endpoint| endpoint.zone.as_ref() == Some(zone)).count();
        let _ = write!(
            text,
            "; {zone}: wanted share {:.0}% (at least {} endpoints), reached {:.0}% ({in_zone})",
            share * 100.0,
            minimum(*share, ready),
            in_zone as f64 * 100.0 / ready as f64,
        );
    }
    let fits = |n: &usize| shares.values().map(|share| minimum(*share, *n)).sum::<usize>() <= *n;
    if let Some(enough) = (ready + 1..ready + 1000).find(fits) {
        let _ = write!(text, "; {enough} endpoints would be enough");
    }
    text
}

fn remove_hints(drafts: &mut [Draft]) {
    for draft in drafts.iter_mut().filter(|draft| !draft.is_deleted()) {
        if draft.endpoints.iter().any(|endpoint| endpoint.hints.is_some()) {
            for endpoint in Arc::make_mut(&mut draft.endpoints) {
                endpoint.hints = None;
            }
        }
    }
}

fn distribute(drafts: &mut [Draft], allocations: &Allocations) -> Result<(), Withheld> {
    // Step 2: unchanged slices keep their hints if those are still valid.
    let mut hinted = CountByZone::new();
    let mut to_assign: Vec<&mut Endpoint> = Vec::new();
    for draft in drafts.iter_mut().filter(|draft| !draft.is_deleted()) {
        if let Some(counts) = counts_if_hints_are_kept(draft, &hinted, allocations) {
            hinted = counts;
        } else {
            let endpoints = Arc::make_mut(&mut draft.endpoints).iter_mut();
            to_assign.extend(endpoints.filter(|endpoint| endpoint.is_ready()));
        }
    }
    // Step 3: every other ready endpoint is hinted for its own zone.
    for endpoint in &mut to_assign {
        let Some(zone) = endpoint.zone.clone() else {
            let name = endpoint.pod().map_or("an endpoint", |pod| &**pod);
            let detail = format!("{name} is ready but has no zone");
            return Err(Withheld { cause: WithheldCause::EndpointWithoutZone, detail });
        };
        endpoint.hints = Some(for_zone(&zone));
        *hinted.entry(zone).or_default() += 1;
    }
    // Step 4: in zones with a surplus, some endpoints from step 3 are hinted for a zone with a deficit instead.
    let (mut to_give, mut to_receive) = transfers(allocations, &hinted);
    for endpoint in to_assign {
        let surplus = endpoint.zone.as_ref().and_then(|zone| to_give.get_mut(zone));
        if let Some(surplus) = surplus.filter(|surplus| **surplus > 0)
            && let Some((zone, deficit)) = to_receive.iter_mut().find(|(_, deficit)| **deficit > 0)
        {
            endpoint.hints = Some(for_zone(zone));
            *surplus -= 1;
            *deficit -= 1;
        }
    }
    Ok(())
}

fn for_zone(zone: &Text) -> Arc<Hints> {
    Arc::new(Hints { zones: [Arc::clone(zone)].into_iter().collect(), ..Hints::default() })
}

/// Returns `hinted` with the slice's hints added, or `None` if the slice's hints must be assigned again. The hints are kept if:
///
/// * the slice needs no other write,
/// * every ready endpoint is hinted only for zones in `allocations`, and
/// * no zone exceeds its maximum.
fn counts_if_hints_are_kept(
    draft: &Draft,
    hinted: &CountByZone,
    allocations: &Allocations,
) -> Option<CountByZone> {
    if draft.action != Action::Keep {
        return None;
    }
    let mut counts = hinted.clone();
    for endpoint in draft.endpoints.iter().filter(|endpoint| endpoint.is_ready()) {
        let hints =
            endpoint.hints.as_ref().filter(|hints| hints.nodes.is_empty() && !hints.zones.is_empty())?;
        for zone in &hints.zones {
            let count = counts.entry(Arc::clone(zone)).or_default();
            *count += 1;
            if *count > allocations.get(zone)?.maximum {
                return None;
            }
        }
    }
    Some(counts)
}

/// Returns how many endpoints each zone gives, and how many each receives. One endpoint at a time goes from the largest surplus to the
/// largest deficit.
#[allow(clippy::cast_precision_loss)]
fn transfers(allocations: &Allocations, hinted: &CountByZone) -> (CountByZone, CountByZone) {
    let mut surpluses: Vec<(&Text, f64)> = Vec::new();
    let mut deficits: Vec<(&Text, f64)> = Vec::new();
    for (zone, allocation) in allocations {
        let difference = hinted.get(zone).copied().unwrap_or(0) as f64 - allocation.desired;
        if difference > 0.0 {
            surpluses.push((zone, difference));
        } else if difference < 0.0 {
            deficits.push((zone, -difference));
        }
    }
    let (mut to_give, mut to_receive) = (CountByZone::new(), CountByZone::new());
    while let Some((giver, surplus)) = surpluses.iter_mut().max_by(|a, b| a.1.total_cmp(&b.1))
        && let Some((receiver, deficit)) = deficits.iter_mut().max_by(|a, b| a.1.total_cmp(&b.1))
    {
        // These are upstream's thresholds. A fraction of an endpoint is not worth sending traffic to another zone.
        if *surplus < 0.5 || *deficit < 0.5 || (*surplus < 1.0 && *deficit < 1.0) {
            break;
        }
        *surplus -= 1.0;
        *deficit -= 1.0;
        *to_give.entry(Arc::clone(giver)).or_default() += 1;
        *to_receive.entry(Arc::clone(receiver)).or_default() += 1;
    }
    (to_give, to_receive)
}
