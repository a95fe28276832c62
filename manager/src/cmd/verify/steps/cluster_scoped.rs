//! The steps that create an object outside the scratch namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use service_allocators::pools::{Kind, Value};
use service_api::crds::Fallback;

use super::allocation::{CONCURRENT, create_concurrently};
use super::components::WEBHOOK_CALLS;
use crate::cmd::verify::api::{Api, SERVICE_CIDRS, SERVICE_POOLS, name_of};
use crate::cmd::verify::context::Context;
use crate::cmd::verify::outcome::{Outcome, Stop, ensure, listed};
use crate::cmd::verify::scratch::{RUN_LABEL, owned_by};
use crate::cmd::verify::services::{needing, requesting, values_of_kind};
use crate::cmd::verify::survey::Survey;

/// A deleted ServiceCIDR keeps its finalizer for at least this long.
const DELETION_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn pool(run: &Context<'_>) -> Outcome {
    if !run.installed.enforces_pools() {
        return Err(Stop::skip("the webhook is not installed"));
    }
    let survey = run.survey_with_headroom().await?;
    survey.require_rejections()?;
    let kind = if survey.uses_node_ports() {
        Kind::Port
    } else if survey.service_cidrs.len() > 1 {
        // A dry run then returns a placeholder address, so it cannot show when the webhook has seen the pool.
        return Err(Stop::skip("with several ServiceCIDRs, this step needs node ports"));
    } else {
        survey.require_service_cidrs()?;
        survey.primary
    };
    let name = name_of(run.namespace);
    let members = create_pool(run, survey).await?;

    let expected = format!("values of ServicePool {name}: {}", listed(&members));
    let sample = run.services.manifest("pool", needing(kind));
    let is_applied = async |_| {
        let chosen = values_of_kind(&run.services.dry_run(&sample).await?, kind);
        ensure(chosen.iter().any(|value| members.contains(value)), &expected, listed(&chosen))
    };
    run.api.eventually(async || try_join_all((0..WEBHOOK_CALLS).map(&is_applied)).await).await?;
    let chosen = create_concurrently(run, "pool", &needing(kind)).await?;
    ensure(members.iter().all(|value| chosen.contains(value)), expected, listed(&chosen))?;

    let expected = "the full pool to reject another Service";
    match run.services.try_create("pool-surplus", needing(kind)).await? {
        Ok(_) => return Err(Stop::fail(expected, "that the Service was created")),
        Err(rejection) => ensure(rejection.message.contains(name), expected, rejection.to_string())?,
    }
    if run.installed.has_ledger {
        run.api.wait_for_condition(&format!("{SERVICE_POOLS}/{name}"), "Filling", "True").await?;
    }
    let allocator = if run.installed.is_lab { "the lab" } else { "the webhook" };
    let detail =
        format!("{allocator} filled a pool with {CONCURRENT} concurrent Services, and rejected another");
    Ok(survey.qualify(detail))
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
            _ => return Err(Stop::skip(format!("no {CONCURRENT} consecutive {} are free", kind.noun()))),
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
    if survey.bands.own_pool(survey.primary).is_some_and(|pool| pool.spec.fallback == Fallback::Forbidden) {
        return Err(Stop::skip("a ServicePool forbids addresses outside its own ranges"));
    }
    let [network, address] = [0, 1].map(|host| benchmarking_address(survey.primary, run.seed, host));
    let (cidr, address) = (cidr_of_four(network), Value::Address(address));
    if survey.server_has(address) {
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
    run.api.wait_for_condition(&path, "Ready", "True").await?;
    run.api.eventually(async || run.services.create("service-cidr", requesting(address)).await).await?;
    run.api.delete(&path).await?;
    run.api.wait_for_condition(&path, "Ready", "False").await?;
    run.services.delete("service-cidr").await?;
    let patient = Api { timeout: run.api.timeout + DELETION_GRACE, ..run.api.clone() };
    patient.wait_until_gone(&path).await?;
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
