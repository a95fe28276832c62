//! The steps that create an object outside the scratch namespace: a ServicePool or a ServiceCIDR.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::{Value as Json, json};
use service_allocators::pools::{Kind, Value};
use service_api::crds::Fallback;
use service_controller::controller::ControllerId;

use super::allocation::{CONCURRENT, allocation_failure, create_concurrently, wait_for_record};
use super::components::WEBHOOK_CALLS;
use crate::verify::api::{SERVICE_CIDRS, SERVICE_POOLS, name_of};
use crate::verify::context::Context;
use crate::verify::outcome::{Outcome, Stop, comma_separated, ensure};
use crate::verify::scratch::{RUN_LABEL, owned_by};
use crate::verify::services::{spec_needing, spec_requesting, values_of_kind};
use crate::verify::survey::Survey;

/// A deleted ServiceCIDR keeps its finalizer for at least this long.
const DELETION_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn pool(run: &Context<'_>) -> Outcome {
    if !run.installed.enforces_pools() {
        return Err(Stop::skip("the webhook is not installed"));
    }
    let survey = run.survey_with_headroom().await?;
    let kind = if survey.uses_node_ports() {
        Kind::Port
    } else if survey.service_cidrs.len() > 1 {
        // This step uses dry runs to detect that the webhook applies the new pool. With several ServiceCIDRs, that works only for node
        // ports, because a dry run then returns a placeholder address.
        return Err(match &survey.node_port_restriction {
            Some(shortage @ Stop::Blocked(_)) => shortage.clone(),
            _ => Stop::skip("with several ServiceCIDRs, this step needs node ports"),
        });
    } else {
        survey.require_service_cidrs()?;
        survey.primary
    };
    let name = name_of(run.namespace);
    let members = create_pool(run, survey).await?;

    let expected = format!("values of ServicePool {name}: {}", comma_separated(&members));
    let is_applied = async || {
        for service in sample_services(run, survey, kind).await? {
            let chosen = values_of_kind(&service, kind);
            ensure(chosen.iter().any(|value| members.contains(value)), &expected, comma_separated(&chosen))?;
        }
        Ok(())
    };
    run.api.eventually(is_applied).await?;
    let chosen = create_concurrently(run, "pool", &spec_needing(kind)).await?;
    ensure(members.iter().all(|value| chosen.contains(value)), expected, comma_separated(&chosen))?;

    let expected = "the full pool to reject another Service";
    let failure = allocation_failure(run, survey, "pool-surplus", spec_needing(kind)).await?;
    let failure = failure.ok_or_else(|| Stop::fail(expected, "that the allocation succeeded"))?;
    ensure(failure.contains(&format!("ServicePool {name}")), expected, failure)?;
    if run.installed.has_ledger {
        let path = format!("{SERVICE_POOLS}/{name}");
        let is_filling = async || run.api.check_condition(&path, "Filling", "True").await;
        run.controllers.wait_for(ControllerId::Pools, is_filling).await?;
    }
    let allocator = if survey.allocates_asynchronously {
        ControllerId::Allocation.name()
    } else if run.installed.is_lab {
        "the lab"
    } else {
        "the webhook"
    };
    let detail =
        format!("{allocator} filled a pool with {CONCURRENT} concurrent Services, and rejected another");
    Ok(run.note_untested_node_ports(survey, detail))
}

/// Returns sample Services that show which values a new Service would get now. None of the samples exists afterwards.
async fn sample_services(run: &Context<'_>, survey: &Survey, kind: Kind) -> Outcome<Vec<Json>> {
    let name = "pool";
    if survey.allocates_asynchronously {
        // The allocation controller does not see dry runs.
        let service = run.services.create(name, spec_needing(kind)).await?;
        run.services.delete(name).await?;
        return Ok(vec![service]);
    }
    let manifest = run.services.manifest(name, spec_needing(kind));
    try_join_all((0..WEBHOOK_CALLS).map(|_| run.services.dry_run(&manifest))).await
}

/// Creates a pool that selects only the scratch namespace, and returns its values.
async fn create_pool(run: &Context<'_>, survey: &Survey) -> Outcome<Vec<Value>> {
    let mut spec = json!({
        "namespaceSelector": {"matchLabels": {RUN_LABEL: name_of(run.namespace)}},
        "priority": i32::MAX,
        "fallback": "Forbidden",
    });
    let addresses = (!survey.service_cidrs.is_empty()).then_some(survey.primary);
    let mut members = Vec::new();
    for kind in addresses.into_iter().chain(survey.uses_node_ports().then_some(Kind::Port)) {
        let mut blocks = survey.bands.free_blocks(kind, CONCURRENT, run.seed);
        let block =
            blocks.find(|block| !block.iter().any(|value| run.services.has_used(*value))).unwrap_or_default();
        match block[..] {
            [Value::Address(first), ..] => spec["addresses"] = json!([cidr_of_four(first)]),
            [Value::Port(first), .., Value::Port(last)] => {
                spec["nodePorts"] = json!([{"firstPort": first, "lastPort": last}]);
            }
            _ => return Err(Stop::Blocked(format!("no {CONCURRENT} consecutive {} are free", kind.noun()))),
        }
        members.extend(block);
    }
    let pool = json!({
        "apiVersion": "service-control-plane.io/v1alpha1",
        "kind": "ServicePool",
        "metadata": owned_by(run.namespace, &run.args.labels),
        "spec": spec,
    });
    run.api.create(SERVICE_POOLS, &pool).await?;
    Ok(members)
}

pub(super) async fn service_cidr(run: &Context<'_>) -> Outcome {
    let survey = run.survey().await?;
    survey.require_service_cidrs()?;
    if survey
        .bands
        .selected_pool(survey.primary)
        .is_some_and(|pool| pool.spec.fallback == Fallback::Forbidden)
    {
        return Err(Stop::skip("a ServicePool forbids addresses outside its own ranges"));
    }
    let [network, address] = [0, 1].map(|host| benchmarking_address(survey.primary, run.seed, host));
    let (cidr, address) = (cidr_of_four(network), Value::Address(address));
    if survey.is_in_server_range(address) {
        return Err(Stop::skip(format!("a ServiceCIDR already covers the test range {cidr}")));
    }
    let object = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": owned_by(run.namespace, &run.args.labels),
        "spec": {"cidrs": [cidr]},
    });
    let path = format!("{SERVICE_CIDRS}/{}", name_of(&object));
    run.api.create(SERVICE_CIDRS, &object).await?;
    let is_ready = async || run.api.check_condition(&path, "Ready", "True").await;
    run.controllers.wait_for(ControllerId::Cidrs, is_ready).await?;
    run.api.eventually(async || run.services.create("service-cidr", spec_requesting(address)).await).await?;
    wait_for_record(run, survey, "service-cidr", address).await?;
    run.api.delete(&path).await?;
    run.api.wait_for_condition(&path, "Ready", "False").await?;
    run.services.delete("service-cidr").await?;
    run.api.with_timeout(run.api.timeout + DELETION_GRACE).wait_until_gone(&path).await?;
    Ok(format!("{cidr} became ready, stayed while a Service used it, and was then removed"))
}

fn cidr_of_four(network: IpAddr) -> String {
    format!("{network}/{}", if network.is_ipv4() { 30 } else { 126 })
}

/// An address in the ranges that RFC 2544 and RFC 5180 reserve for tests.
fn benchmarking_address(kind: Kind, seed: u32, host: u8) -> IpAddr {
    let [subnet, ..] = seed.to_be_bytes();
    if kind == Kind::V4 {
        Ipv4Addr::new(198, 18, subnet, host).into()
    } else {
        Ipv6Addr::new(0x2001, 2, 0, subnet.into(), 0, 0, 0, host.into()).into()
    }
}
