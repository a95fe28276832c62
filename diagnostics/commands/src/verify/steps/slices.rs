//! The steps that check EndpointSlices and Endpoints.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use service_allocators::Family;
use service_api::keys::{HEADLESS, PROXY_NAME, SERVICE_NAME, UPSTREAM_MANAGER, ZONE};
use service_controller::controller::ControllerId;

use crate::verify::api::{NAMESPACES, items, name_of, text};
use crate::verify::backends::PORT_NAME;
use crate::verify::context::Context;
use crate::verify::installed::CONTROLLERS;
use crate::verify::outcome::{Outcome, Stop, comma_separated, ensure};
use crate::verify::services::{STEP_LABEL, headless_spec};

const PORT: u16 = 8080;
/// This many Services are created to detect whether two controllers write the same kind of object. For each Service, either controller may
/// write first, but it is unlikely that the same controller wins every time.
const WRITER_SAMPLES: usize = 32;
/// The number of Services that the step `slice-labels` creates if a controller allocates cluster IPs. The step tests what the EndpointSlice
/// controller does with a Service that has no cluster IP yet. The controller sees roughly half of all new Services in that state, or more.
const PENDING_SAMPLES: usize = 12;
/// Proxies do not watch slices that have one of these labels.
const IGNORED_LABELS: [&str; 2] = [HEADLESS, PROXY_NAME];

pub(super) async fn slice_writer(run: &Context<'_>) -> Outcome {
    let read = async |service: &Json| slices_of(run, service).await;
    let seen = find_writers(run, ControllerId::Slices, "an EndpointSlice", read).await?;
    Ok(format!("EndpointSlices are written by {seen}"))
}

pub(super) async fn endpoints_writer(run: &Context<'_>) -> Outcome {
    let read = async |service: &Json| {
        let path = format!("{NAMESPACES}/{}/endpoints/{}", name_of(run.namespace), name_of(service));
        let endpoints = run.api.get(&path).await?;
        Ok(if endpoints.is_null() { Vec::new() } else { vec![endpoints] })
    };
    let seen = find_writers(run, ControllerId::Endpoints, "an Endpoints object", read).await?;
    Ok(format!("Endpoints are written by {seen}"))
}

/// Returns the field managers of the objects that `read` finds for a Service. Even a Service without pods gets an empty EndpointSlice and
/// Endpoints object, so this needs no node.
async fn find_writers(
    run: &Context<'_>,
    controller: ControllerId,
    noun: &str,
    read: impl AsyncFn(&Json) -> Outcome<Vec<Json>>,
) -> Outcome {
    let name = controller.name();
    let is_replaced = run.installed.replaces(controller);
    let samples = if is_replaced || run.installed.may_have_controllers() { WRITER_SAMPLES } else { 1 };
    let mut written = Vec::new();
    for index in 0..samples {
        let service = run.services.create(&format!("{name}-{index}"), headless_spec("none")).await?;
        let check = async || {
            let objects = read(&service).await?;
            ensure(!objects.is_empty(), format!("{noun} for a Service with a selector"), "none")?;
            Ok(objects)
        };
        written.extend(run.controllers.wait_for(controller, check).await?);
        let managers = managers(&written);
        let has_replacement = is_replaced || managers.contains(CONTROLLERS);
        // kube-controller-manager must no longer run this controller. Otherwise every step would pass, even with a broken replacement.
        ensure(
            !(has_replacement && managers.contains(UPSTREAM_MANAGER)),
            format!("only the installed {CONTROLLERS} to run {name}"),
            format!("{noun} written by kube-controller-manager; add -{name} to its --controllers"),
        )?;
        run.services.delete(name_of(&service)).await?;
    }
    Ok(writers(&written))
}

/// Checks that a new Service's slice has no label that hides it from proxies. The pod is made ready before the Service is created, because
/// a later change of the endpoints could repair a wrong label.
pub(super) async fn slice_labels(run: &Context<'_>) -> Outcome {
    let survey = run.survey_with_headroom().await?;
    let step = "slice-labels";
    let pods = run.backends.start(step, &[PORT], None).await?;
    run.backends.set_ready(&pods[0], true).await?;
    let samples = if survey.allocates_asynchronously { PENDING_SAMPLES } else { 1 };
    for index in 0..samples {
        let spec = json!({"ipFamilyPolicy": "PreferDualStack", "selector": {STEP_LABEL: step}});
        let service = run.services.create(&format!("{step}-{index}"), spec).await?;
        let describe = |slice: &Json, endpoint: &Json| match label_that_proxies_ignore(slice, &service) {
            Some(label) => format!("in a slice that proxies ignore, because it has the label {label}"),
            None => format!("ready={}", endpoint["conditions"]["ready"]),
        };
        expect_endpoints(run, &service, endpoints_of(&service, &pods[0], "ready=true"), describe).await?;
        run.services.delete(name_of(&service)).await?;
    }
    Ok("a new Service with a cluster IP has its ready pod in a slice that proxies watch".to_owned())
}

/// Returns a label that makes proxies ignore the slice. A slice is meant to inherit the labels of its Service, so a label that the
/// Service also has is not returned.
fn label_that_proxies_ignore(slice: &Json, service: &Json) -> Option<&'static str> {
    let has = |object: &Json, label: &str| !object["metadata"]["labels"][label].is_null();
    IGNORED_LABELS.into_iter().find(|label| has(slice, label) && !has(service, label))
}

pub(super) async fn conditions(run: &Context<'_>) -> Outcome {
    let pods = run.backends.start("conditions", &[PORT], None).await?;
    let service = run.services.create("conditions", headless_spec("conditions")).await?;
    let pod = &pods[0];
    let describe = |_: &Json, endpoint: &Json| {
        let condition = |name| format!("{name}={}", endpoint["conditions"][name]);
        ["ready", "serving", "terminating"].map(condition).join(" ")
    };
    let expect = async |state: &str| {
        expect_endpoints(run, &service, endpoints_of(&service, pod, state), describe).await
    };
    for is_ready in [true, false, true] {
        run.backends.set_ready(pod, is_ready).await?;
        expect(&format!("ready={is_ready} serving={is_ready} terminating=false")).await?;
    }
    let path = run.backends.path(name_of(pod));
    run.api.delete(&format!("{path}?gracePeriodSeconds={}", run.api.timeout.as_secs() + 1)).await?;
    let terminating = expect("ready=false serving=true terminating=true").await;
    run.api.delete(&format!("{path}?gracePeriodSeconds=0")).await?;
    let slices = terminating?;
    expect_endpoints(run, &service, Vec::new(), describe).await?;
    Ok(format!(
        "{} updated the slice as a pod became ready, unready, terminating and deleted",
        writers(&slices)
    ))
}

pub(super) async fn named_ports(run: &Context<'_>) -> Outcome {
    let ports = [PORT, PORT + 1];
    let pods = run.backends.start("named-ports", &ports, None).await?;
    let mut spec = headless_spec("named-ports");
    spec["ports"] = json!([{"port": 80, "targetPort": PORT_NAME}]);
    let service = run.services.create("named-ports", spec).await?;
    let expected =
        pods.iter().zip(ports).flat_map(|(pod, port)| endpoints_of(&service, pod, &format!("port {port}")));
    expect_endpoints(run, &service, expected.collect(), describe_ports).await?;
    Ok(format!("one port name resolved to each pod's own number: {}", comma_separated(ports)))
}

pub(super) async fn mirroring(run: &Context<'_>) -> Outcome {
    let name = "mirroring";
    let service = run.services.create(name, json!({"clusterIP": "None"})).await?;
    let collection = format!("{NAMESPACES}/{}/endpoints", name_of(run.namespace));
    let path = format!("{collection}/{name}");
    run.api
        .create(&collection, &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name, "labels": run.services.labels}}))
        .await?;
    let mut slices = Vec::new();
    // These addresses are reserved for documentation, and nothing connects to them.
    for address in ["192.0.2.1", "192.0.2.2"] {
        run.api
            .patch(&path, &json!({"subsets": [{"addresses": [{"ip": address}], "ports": [{"port": PORT}]}]}))
            .await?;
        slices =
            expect_endpoints(run, &service, vec![format!("{address} port {PORT}")], describe_ports).await?;
    }
    run.api.delete(&path).await?;
    expect_endpoints(run, &service, Vec::new(), describe_ports).await?;
    Ok(format!("{} mirrored a new, changed and deleted Endpoints object", writers(&slices)))
}

pub(super) async fn zone_hints(run: &Context<'_>) -> Outcome {
    let nodes = run.backends.usable_nodes().await?;
    let zone = nodes.iter().map(|node| text(&node["metadata"]["labels"][ZONE])).find(|zone| !zone.is_empty());
    let zone = zone.ok_or_else(|| Stop::skip(format!("no usable node has the label {ZONE}")))?;
    let mut spec = headless_spec("zone-hints");
    spec["trafficDistribution"] = "PreferClose".into();
    let service = run.services.create("zone-hints", spec).await?;
    if service["spec"]["trafficDistribution"].is_null() {
        return Err(Stop::skip("trafficDistribution needs Kubernetes 1.31 or later"));
    }
    let pods = run.backends.start("zone-hints", &[PORT], Some(zone)).await?;
    run.backends.set_ready(&pods[0], true).await?;
    let expected = endpoints_of(&service, &pods[0], &format!("in zone {zone} with hints for {zone}"));
    let describe = |_: &Json, endpoint: &Json| {
        let hints = items(&endpoint["hints"]["forZones"]).map(|hint| text(&hint["name"]));
        format!(
            "in zone {} with hints for {}",
            comma_separated(endpoint["zone"].as_str()),
            comma_separated(hints)
        )
    };
    expect_endpoints(run, &service, expected, describe).await?;
    Ok(format!("an endpoint in zone {zone} has a hint for that zone"))
}

pub(super) async fn split(run: &Context<'_>) -> Outcome {
    let limit = usize::from(run.args.max_endpoints_per_slice);
    let pods = run.backends.start("slice-split", &vec![PORT; limit + 1], None).await?;
    let mut spec = headless_spec("slice-split");
    spec["ipFamilyPolicy"] = "SingleStack".into();
    let service = run.services.create("slice-split", spec).await?;
    let expected = pods.iter().flat_map(|pod| endpoints_of(&service, pod, "port 80"));
    let slices = expect_endpoints(run, &service, expected.collect(), describe_ports).await?;
    let mut sizes: Vec<usize> = slices.iter().map(|slice| items(&slice["endpoints"]).count()).collect();
    sizes.sort_unstable();
    let seen = format!("slices of {} endpoints", comma_separated(sizes.iter().rev()));
    ensure(
        sizes.last() == Some(&limit),
        format!("a split at {limit} endpoints (--max-endpoints-per-slice)"),
        &seen,
    )?;
    Ok(format!("{} pods are in {seen}", pods.len()))
}

async fn slices_of(run: &Context<'_>, service: &Json) -> Outcome<Vec<Json>> {
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", name_of(run.namespace));
    let list = run.api.get(&format!("{path}?labelSelector={SERVICE_NAME}%3D{}", name_of(service))).await?;
    Ok(items(&list["items"]).cloned().collect())
}

async fn wait_for_a_slice(run: &Context<'_>, service: &Json) -> Outcome<()> {
    let is_mirrored = service["spec"]["selector"].is_null();
    let controller = if is_mirrored { ControllerId::Mirrors } else { ControllerId::Slices };
    let check =
        async || ensure(!slices_of(run, service).await?.is_empty(), "an EndpointSlice for a Service", "none");
    run.controllers.wait_for(controller, check).await
}

/// Waits until the Service has exactly these endpoints, and returns its slices. Each string in `expected` is an endpoint's address,
/// followed by the result of `describe(slice, endpoint)`.
async fn expect_endpoints(
    run: &Context<'_>,
    service: &Json,
    mut expected: Vec<String>,
    describe: impl Fn(&Json, &Json) -> String,
) -> Outcome<Vec<Json>> {
    if !expected.is_empty() {
        wait_for_a_slice(run, service).await?;
    }
    expected.sort();
    let check = async || {
        let slices = slices_of(run, service).await?;
        let mut seen = Vec::new();
        for slice in &slices {
            for endpoint in items(&slice["endpoints"]) {
                seen.push(format!("{} {}", text(&endpoint["addresses"][0]), describe(slice, endpoint)));
            }
        }
        seen.sort();
        ensure(
            seen == expected,
            format!("these endpoints: {}", comma_separated(&expected)),
            comma_separated(&seen),
        )?;
        Ok(slices)
    };
    run.api.eventually(check).await
}

/// The endpoints that a pod should have: one for each of the Service's IP families.
fn endpoints_of(service: &Json, pod: &Json, description: &str) -> Vec<String> {
    let is_served =
        |family: Family| items(&service["spec"]["ipFamilies"]).any(|name| name == family.as_str());
    items(&pod["status"]["podIPs"])
        .filter_map(|entry| text(&entry["ip"]).parse().ok())
        .filter(|address| is_served(Family::of(*address)))
        .map(|address| format!("{address} {description}"))
        .collect()
}

fn describe_ports(slice: &Json, _endpoint: &Json) -> String {
    format!("port {}", comma_separated(items(&slice["ports"]).map(|port| &port["port"])))
}

/// The field managers of these objects. Our controllers use the same `managed-by` labels as kube-controller-manager, so only the field
/// managers show which program wrote an object.
fn managers(objects: &[Json]) -> BTreeSet<&str> {
    let entries = objects.iter().flat_map(|object| items(&object["metadata"]["managedFields"]));
    entries.map(|entry| text(&entry["manager"])).collect()
}

fn writers(objects: &[Json]) -> String {
    let managers = managers(objects);
    if managers.is_empty() { "an unnamed controller".to_owned() } else { comma_separated(managers) }
}
