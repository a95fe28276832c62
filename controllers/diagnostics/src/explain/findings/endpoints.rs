//! The published endpoints: manually managed ones, and differences from what the controllers would write.

use std::net::IpAddr;

use super::Case;
use crate::cache::{Hinting, Port};
use crate::explain::code::Code;
use crate::explain::details::spelt;
use crate::explain::kind::Kind;
use crate::explain::report::{Finding, SliceState};
use crate::keys;
use crate::words::{counted, listed};

pub(super) fn check(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    if case.service.deleting {
        found.push(Code::Deleting.warning("The Service is being deleted."));
    }
    if let Some(name) = &case.explanation.service.external_name {
        if name.parse::<IpAddr>().is_ok() {
            found.push(Code::ExternalNameIsIP.warning(format!(
                "externalName {name} is an IP address, but DNS serves it as a host name, which does not resolve."
            )));
        }
        found.push(
            Code::ExternalName.note(format!("The Service is a DNS alias for {name} and has no endpoints.")),
        );
    } else if case.service.selector.is_none() {
        found.push(
            Code::NoSelector.note("The Service has no selector, so its endpoints are managed separately."),
        );
        published(case, found);
    } else if !case.pods_known && !case.is_changed() {
        published(case, found);
    }
    if !case.is_changed() {
        drift(case, found);
    }
    if case.service.hinting() != Hinting::Off && case.snapshot.knows_nodes() {
        let withheld =
            case.explanation.hints.iter().filter(|hints| !hints.given && hints.reason != "NoReadyEndpoints");
        found.extend(withheld.map(|hints| {
            Code::HintsWithheld
                .warning(format!("{} endpoints have no topology hints: {}.", hints.family, hints.message))
        }));
    }
}

/// Judges a Service by its slices and Endpoints alone.
fn published(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    let object = case.snapshot.index.endpoints(&case.key.0, &case.key.1);
    let subsets = object.and_then(|object| object.subsets.as_deref()).map_or(&[][..], Vec::as_slice);
    // A mirror says nothing more than its source, which may be newer.
    let slices = case.explanation.slices.iter().filter(|slice| {
        slice.state != SliceState::ToDelete
            && (object.is_none() || slice.managed_by.as_deref() != Some(keys::MIRROR_MANAGER))
    });
    let ready =
        slices.clone().map(|slice| slice.ready).sum::<usize>() + object.map_or(0, |object| object.ready);
    if ready == 0 {
        let has_any = slices.clone().any(|slice| slice.endpoints > 0)
            || subsets.iter().any(|subset| !subset.not_ready.is_empty());
        let has_objects = object.is_some() || slices.count() > 0;
        let searched =
            case.is_new() || case.snapshot.knows(Kind::EndpointSlice) || case.snapshot.knows(Kind::Endpoints);
        if has_any || (case.service.has_slices() && has_objects) {
            found.push(
                Code::NoReadyEndpoint
                    .problem("The Service's EndpointSlices and Endpoints list no ready address."),
            );
        } else if case.is_new() && has_objects {
            found.push(Code::NoEndpoints.warning("The Service has no selector and its endpoints are empty. The application may fill them at run time."));
        } else if !case.service.has_slices() && searched {
            found.push(Code::NoEndpoints.problem(format!(
                "The Service has no endpoints: it has no selector, and no Endpoints or EndpointSlice for {} lists an address.",
                case.key.1
            )));
        }
        return;
    }
    let describe =
        |port: &Port| spelt(&port.name, &port.port.unwrap_or_default().to_string(), port.protocol.name());
    let mut offered: Vec<String> = slices.clone().flat_map(|slice| slice.ports.clone()).collect();
    offered.extend(subsets.iter().flat_map(|subset| &subset.ports).map(describe));
    // A headless Service resolves to addresses whatever their ports are.
    if case.explanation.service.headless || (subsets.is_empty() && slices.count() == 0) {
        return;
    }
    for port in &case.service.ports {
        let protocol = port.protocol.name();
        let fits = |offer: &String| {
            offer.split_once(':').map_or("", |(name, _)| name) == &*port.name && offer.ends_with(protocol)
        };
        if !offered.iter().any(fits) {
            let wanted =
                if port.name.is_empty() { "unnamed".to_owned() } else { format!("named \"{}\"", port.name) };
            let have = if offered.is_empty() { "no ports".to_owned() } else { listed(&offered) };
            let code =
                if case.service.has_slices() { Code::NamedPortMissing } else { Code::EndpointPortMismatch };
            found.push(code.problem(format!(
                "No {protocol} endpoint port is {wanted}, as the Service port is. The endpoints have {have}."
            )));
        }
    }
}

fn drift(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    let count =
        |state: SliceState| case.explanation.slices.iter().filter(|slice| slice.state == state).count();
    let [create, update, delete] =
        [SliceState::ToCreate, SliceState::ToUpdate, SliceState::ToDelete].map(count);
    if create + update + delete > 0 {
        found.push(Code::SlicesDiffer.warning(format!(
            "The EndpointSlices are out of date: {create} to create, {update} to update, {delete} to delete."
        )));
    }
    let foreign = count(SliceState::NotOurs);
    if foreign > 0 {
        let slices = counted(foreign, "EndpointSlice");
        found.push(Code::ForeignSlices.note(format!("Proxies also use {slices} from another manager.")));
    }
    if !case.snapshot.knows(Kind::EndpointSlice) {
        found.push(Code::SlicesUnknown.note("The input has no EndpointSlices; showing the expected state."));
    }
    if let Some(endpoints) = &case.explanation.endpoints {
        let message = || format!("Endpoints object: {}.", endpoints.message);
        if matches!(endpoints.state, "ToUpdate" | "ToCreate" | "ToDelete") {
            found.push(Code::EndpointsDiffer.warning(message()));
        } else if endpoints.over_capacity {
            found.push(Code::OverCapacity.warning(message()));
        }
    }
}
