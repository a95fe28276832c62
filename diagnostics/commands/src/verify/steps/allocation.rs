//! The steps that allocate and release cluster IPs and node ports.
//!
//! A value's record is the IPAddress or NodePort object that shows which Service holds the value. Each range is split into a lower and an
//! upper band, and automatic allocation uses the upper band first.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_json::{Value as Json, json};
use service_allocators::pools::{Kind, Value};
use service_controller::controller::ControllerId;

use crate::verify::api::{IP_ADDRESSES, NAMESPACES, NODE_PORTS, items, name_of, text};
use crate::verify::bands::Band;
use crate::verify::context::Context;
use crate::verify::outcome::{Outcome, Stop, comma_separated, ensure};
use crate::verify::services::{check_allocated, spec_needing, spec_requesting, values, values_of_kind};
use crate::verify::survey::Survey;

/// The number of Services that are created concurrently.
pub(super) const CONCURRENT: u8 = 4;
/// A step tries up to this many values. A value that was free at the start of the run may since have been taken by another client.
const ATTEMPTS: usize = 5;
/// No controller implements this class, and cloud providers ignore a Service that has a class.
const UNIMPLEMENTED_CLASS: &str = "verify.service-control-plane.io/none";
/// When the allocation controller cannot allocate, it emits an Event with one of these reasons.
const FAILURE_REASONS: [&str; 3] = ["ServiceCIDRFull", "PortRangeFull", "AllocationFailed"];

pub(super) async fn upper_band(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let spec = survey.spec_needing_every_kind();
    let chosen = create_concurrently(run, "upper-band", &spec).await?;
    for value in &chosen {
        let expected = format!(
            "an address or port in the upper band of {}",
            comma_separated(survey.bands.ranges(value.kind()))
        );
        ensure(survey.bands.may_be_auto_allocated(*value), expected, value.to_string())?;
    }
    Ok(run.note_untested_node_ports(
        survey,
        format!("{CONCURRENT} concurrent Services got {} distinct addresses and ports", chosen.len()),
    ))
}

pub(super) async fn requested(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let mut lines = Vec::new();
    for (band, label) in [(Band::Lower, "lower"), (Band::Upper, "upper")] {
        let mut granted = Vec::new();
        for kind in survey.kinds() {
            let name = name_for(&format!("requested-{label}"), kind);
            if let Some(value) = request_one_of(run, &name, survey.bands.free(kind, band, run.seed)).await? {
                wait_for_record(run, survey, &name, value).await?;
                granted.push(value);
            }
        }
        lines.push(format!("granted in the {label} band: {}", comma_separated(granted)));
    }
    Ok(run.note_untested_node_ports(survey, lines.join("\n")))
}

pub(super) async fn duplicates(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let spec = survey.spec_needing_every_kind();
    let held = values(&run.services.create("duplicates", spec).await?);
    for value in &held {
        ensure_duplicate_rejected(run, "duplicates-rival", *value).await?;
    }
    Ok(run.note_untested_node_ports(survey, format!("a second Service was denied {}", comma_separated(held))))
}

pub(super) async fn dual_stack(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    if survey.families.len() < 2 {
        return Err(Stop::skip(format!("the cluster has only {}", survey.primary.noun())));
    }
    let name = "dual-stack";
    let service = run.services.create(name, spec_needing(survey.primary)).await?;
    if service["spec"]["ipFamilyPolicy"] != "SingleStack" {
        return Err(Stop::skip("admission does not allow a Service to have only one IP family"));
    }
    let single = values(&service);
    let dual = values(&run.services.patch(name, json!({"ipFamilyPolicy": "RequireDualStack"})).await?);
    let has_both = dual.iter().map(|address| address.kind()).eq(survey.families.iter().copied());
    let expected = format!("{} and an address of the other family", comma_separated(&single));
    ensure(has_both && dual.starts_with(&single), expected, comma_separated(&dual))?;
    ensure_values(&run.services.patch(name, json!({"ipFamilyPolicy": "SingleStack"})).await?, &single)?;
    Ok(format!("a Service gained and lost its second family: {}", comma_separated(dual)))
}

pub(super) async fn type_changes(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let name = "type-changes";
    let address = values(&run.services.create(name, json!({})).await?);
    let mut held = address.clone();
    if survey.uses_node_ports() {
        held = values(&run.services.patch(name, json!({"type": "NodePort"})).await?);
        let is_expected = matches!(held.strip_prefix(&address[..]), Some([port]) if survey.bands.may_be_auto_allocated(*port));
        ensure(
            is_expected,
            format!("{} and a node port in the upper band", comma_separated(&address)),
            comma_separated(&held),
        )?;
        ensure_values(&run.services.patch(name, json!({"type": "ClusterIP"})).await?, &address)?;
    }
    let external = json!({"type": "ExternalName", "externalName": "verify.invalid"});
    ensure_values(&run.services.patch(name, external).await?, &[])?;
    wait_for_release(run, survey, name, &held).await?;
    run.services.patch(name, json!({"type": "ClusterIP", "externalName": null})).await?;
    ensure_released(run, name, &held).await?;
    Ok(run.note_untested_node_ports(
        survey,
        "each change of a Service's type updated its addresses and ports".to_owned(),
    ))
}

pub(super) async fn health_check_port(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    survey.require_node_ports()?;
    let name = "health-check-port";
    let spec = json!({
        "type": "LoadBalancer",
        "loadBalancerClass": UNIMPLEMENTED_CLASS,
        "externalTrafficPolicy": "Local",
    });
    let admitted = run.services.dry_run(&run.services.manifest(name, spec.clone())).await?;
    if admitted["spec"]["loadBalancerClass"] != UNIMPLEMENTED_CLASS {
        return Err(Stop::skip(
            "admission changes loadBalancerClass, so a load balancer could be provisioned",
        ));
    }
    let service = run.services.create(name, spec).await?;
    // The health check node port is the last of a Service's values.
    let mut others = values(&service);
    let port = others.pop().ok_or_else(|| Stop::fail("a health check node port", "none"))?;
    ensure(!others.contains(&port), "a health check node port of its own", format!("{port} twice"))?;
    ensure(
        survey.bands.may_be_auto_allocated(port),
        "a health check node port in the upper band",
        port.to_string(),
    )?;
    ensure_duplicate_rejected(run, "health-check-port-rival", port).await?;
    let changed = run.services.patch(name, json!({"externalTrafficPolicy": "Cluster"})).await?;
    ensure_values(&changed, &others)?;
    wait_for_release(run, survey, name, &[port]).await?;
    ensure_released(run, name, &[port]).await?;
    Ok(format!("{port} was held only while externalTrafficPolicy was Local"))
}

pub(super) async fn release(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let spec = survey.spec_needing_every_kind();
    let held = values(&run.services.create("release", spec).await?);
    ensure_released(run, "release", &held).await?;
    Ok(run.note_untested_node_ports(survey, format!("deleting a Service freed {}", comma_separated(held))))
}

pub(super) async fn address_records(run: &Context<'_>) -> Outcome {
    run.survey_with_headroom().await?.require_service_cidrs()?;
    let name = "address-records";
    let held = values(&run.services.create(name, json!({"ipFamilyPolicy": "PreferDualStack"})).await?);
    ensure_recorded(run, name, &held).await?;
    Ok(format!("an IPAddress was created and removed for {}", comma_separated(held)))
}

pub(super) async fn port_records(run: &Context<'_>) -> Outcome {
    if !run.installed.has_ledger {
        return Err(Stop::skip("the ledger is not installed"));
    }
    run.survey_with_headroom().await?.require_node_ports()?;
    let name = "port-records";
    let held = values_of_kind(&run.services.create(name, spec_needing(Kind::Port)).await?, Kind::Port);
    ensure_recorded(run, name, &held).await?;
    Ok(format!("a NodePort was created and removed for {}", comma_separated(held)))
}

fn name_for(prefix: &str, kind: Kind) -> String {
    format!("{prefix}-{}", kind.name().to_lowercase())
}

/// Creates several Services concurrently, and returns their values. Fails if a value occurs twice.
pub(super) async fn create_concurrently(
    run: &Context<'_>,
    prefix: &str,
    spec: &Json,
) -> Outcome<BTreeSet<Value>> {
    let create = async |index| run.services.create(&format!("{prefix}-{index}"), spec.clone()).await;
    let mut chosen = BTreeSet::new();
    for service in join_all((0..CONCURRENT).map(create)).await {
        for value in values(&service?) {
            ensure(
                chosen.insert(value),
                "different addresses and ports for each Service",
                format!("{value} twice"),
            )?;
        }
    }
    Ok(chosen)
}

/// Creates a Service whose allocation may fail. If it fails, returns the reason, which is the API server's rejection or the message of the
/// allocation controller's Event.
pub(super) async fn allocation_failure(
    run: &Context<'_>,
    survey: &Survey,
    name: &str,
    spec: Json,
) -> Outcome<Option<String>> {
    let service = match run.services.try_create(name, spec).await? {
        Ok(service) if survey.allocates_asynchronously => service,
        Ok(_) => return Ok(None),
        Err(rejection) => return Ok(Some(rejection.to_string())),
    };
    let check = async || {
        let Err(pending) = check_allocated(&run.api.get(&run.services.path_of(name)).await?) else {
            return Ok(None);
        };
        let events = run.api.get(&format!("{NAMESPACES}/{}/events", name_of(run.namespace))).await?;
        let failure = items(&events["items"]).find(|event| {
            event["involvedObject"]["uid"] == service["metadata"]["uid"]
                && FAILURE_REASONS.contains(&text(&event["reason"]))
        });
        failure.map(|event| Some(text(&event["message"]).to_owned())).ok_or(pending)
    };
    run.controllers.wait_for(ControllerId::Allocation, check).await
}

/// Tries the candidates in order until a Service can be created with one of them, and returns that value. Returns `None` if there are no
/// candidates.
async fn request_one_of(
    run: &Context<'_>,
    name: &str,
    candidates: impl Iterator<Item = Value>,
) -> Outcome<Option<Value>> {
    let mut outcome = Ok(None);
    for value in candidates.filter(|value| !run.services.has_used(*value)).take(ATTEMPTS) {
        match run.services.try_create(name, spec_requesting(value)).await? {
            Ok(service) => {
                let granted = values_of_kind(&run.services.allocated(&service).await?, value.kind());
                ensure(
                    granted == [value],
                    format!("the requested value {value}"),
                    comma_separated(&granted),
                )?;
                return Ok(Some(value));
            }
            Err(rejection) => {
                outcome = Err(Stop::fail(format!("the requested value {value}"), rejection.to_string()));
            }
        }
    }
    outcome
}

fn ensure_values(service: &Json, expected: &[Value]) -> Outcome<()> {
    let seen = values(service);
    ensure(
        seen == expected,
        format!("these values after the update: {}", comma_separated(expected)),
        comma_separated(&seen),
    )
}

async fn ensure_duplicate_rejected(run: &Context<'_>, name: &str, value: Value) -> Outcome<()> {
    let expected = format!("a second request for {value} to be rejected as already allocated");
    match run.services.try_create(name, spec_requesting(value)).await? {
        Ok(_) => Err(Stop::fail(expected, "that the Service was created")),
        Err(rejection) => ensure(rejection.is_already_allocated(), expected, rejection.to_string()),
    }
}

/// Deletes a Service, and checks that each of its former values can be requested by another Service.
async fn ensure_released(run: &Context<'_>, name: &str, former_values: &[Value]) -> Outcome<()> {
    let successor = format!("{name}-successor");
    for (index, value) in former_values.iter().enumerate() {
        run.services.delete(if index == 0 { name } else { &successor }).await?;
        let request = async || {
            let response = run.services.try_create(&successor, spec_requesting(*value)).await?;
            response
                .map_err(|rejection| Stop::fail(format!("{value} to be free again"), rejection.to_string()))
        };
        // If another client's Service now holds the value, that also proves that the value was released. Finding this out requires a list
        // of all Services, so it is done only after the first and the last attempt.
        let accept_if_held_elsewhere = async |outcome: Outcome<Json>| match outcome {
            Err(Stop::Fail { .. }) if run.services.is_held_elsewhere(*value).await? => Ok(()),
            outcome => outcome.map(drop),
        };
        match accept_if_held_elsewhere(request().await).await {
            Err(Stop::Fail { .. }) => accept_if_held_elsewhere(run.api.eventually(request).await).await?,
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Checks that each value has a record that names the Service. Then deletes the Service, and checks that the records are removed.
async fn ensure_recorded(run: &Context<'_>, name: &str, held: &[Value]) -> Outcome<()> {
    run.api.eventually(async || check_records(run, name, held, true).await).await?;
    run.services.delete(name).await?;
    run.api.eventually(async || check_records(run, name, held, false).await).await
}

/// Waits for the record of a requested value. The allocation controller creates the record only after the Service is stored.
pub(super) async fn wait_for_record(
    run: &Context<'_>,
    survey: &Survey,
    name: &str,
    value: Value,
) -> Outcome<()> {
    if !survey.allocates_asynchronously {
        return Ok(());
    }
    let check = async || check_records(run, name, &[value], true).await;
    run.controllers.wait_for(ControllerId::Allocation, check).await
}

/// Waits until the allocation controller has released the values that an update removed from the Service. Call this before deleting the
/// Service, because the deletion would hide a failure to release them.
async fn wait_for_release(
    run: &Context<'_>,
    survey: &Survey,
    name: &str,
    former_values: &[Value],
) -> Outcome<()> {
    if !survey.allocates_asynchronously {
        return Ok(());
    }
    run.api.eventually(async || check_records(run, name, former_values, false).await).await
}

async fn check_records(run: &Context<'_>, name: &str, values: &[Value], should_exist: bool) -> Outcome<()> {
    for value in values {
        let record = record_of(run, *value).await?;
        let parent = &record["spec"]["parentRef"];
        let exists = parent["name"] == name && parent["namespace"] == name_of(run.namespace);
        let expected = if should_exist { "to name its Service" } else { "to be removed" };
        let seen = if record.is_null() { "no record".to_owned() } else { format!("a record for {parent}") };
        ensure(exists == should_exist, format!("the record of {value} {expected}"), seen)?;
    }
    Ok(())
}

async fn record_of(run: &Context<'_>, value: Value) -> Outcome<Json> {
    if value.kind() != Kind::Port {
        return run.api.get(&format!("{IP_ADDRESSES}/{value}")).await;
    }
    match run.api.get(&format!("{NODE_PORTS}/{value}")).await? {
        // A lab with `--node-port-sharing protocol` has a record for each protocol.
        Json::Null if run.installed.is_lab => run.api.get(&format!("{NODE_PORTS}/{value}-tcp")).await,
        record => Ok(record),
    }
}
