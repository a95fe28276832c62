//! Admits a request as `check --from-server` predicts it.

use jiff::Timestamp;
use serde_json::{Value, json};
use service_allocators::Random;
use service_allocators::admission::Enforcer;
use service_client::objects::ObjectKind;
use service_findings::check::{Scope, check};
use service_findings::explain::{self, Settings, Snapshot, Subject, range::USAGE_KINDS};
use service_findings::input::{Input, Object};

use super::outcome::Response;
use super::script::{PORTS, Request};

/// Calls `add` with the object as the commands read it.
fn with_object(object: &Value, add: impl FnOnce(Object<'_>) -> Result<(), serde_json::Error>) {
    let group = object["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
    add(Object::new(group, object["kind"].as_str().unwrap(), object.to_string().as_bytes())).unwrap();
}

/// The input of a command that has read `objects` from a cluster whose API server has the node ports `ports`.
pub(super) fn input(objects: &[Value], ports: &str) -> Input {
    let mut input = Input::new(Snapshot::of_server(Subject::All), "default");
    for object in objects {
        with_object(object, |object| input.add(object));
    }
    for kind in USAGE_KINDS.into_iter().chain([ObjectKind::Pods]) {
        input.snapshot().mark_known(kind);
    }
    input.set_node_port_range(Some(ports.parse().unwrap()));
    input
}

pub(super) fn admit(
    objects: &[Value],
    request: &Request,
    webhook_namespace: &str,
    random: &Random,
) -> Response {
    let mut input = input(objects, PORTS);
    input.snapshot().set_enforcer(Enforcer::Webhook { namespace: webhook_namespace.to_owned() });
    input.snapshot().set_random(random.clone());
    with_object(&request.new, |object| input.add_change(object.at("service.yaml", 1, &|_| 1)));
    let settings = Settings { now: Timestamp::now().as_second(), ..Settings::default() };
    let snapshot = input.finish(settings.now);

    let mut findings = check(&snapshot, &Scope::default(), &settings).findings;
    findings.retain(|found| (&*found.namespace, &*found.name) == (request.namespace(), request.name()));
    // This finding is about the annotation, whether or not its pool exists.
    findings.retain(|found| found.code != "RequiredPoolNotEnforced");
    let rejection = findings.extract_if(.., |found| found.code == "Rejected").next();
    let warnings = findings.iter().map(|found| format!("{}: {}", found.code, found.message)).collect();
    if let Some(rejection) = rejection {
        return Response { result: Err(rejection.message), warnings };
    }
    let explained = explain::service(&snapshot, request.namespace(), request.name(), &settings).unwrap();
    let (health_check, ports): (Vec<_>, Vec<_>) =
        explained.ports.iter().partition(|port| port.name == "healthCheckNodePort");
    let addresses = explained.addresses.iter().filter(|address| address.role == "ClusterIP");
    let mut service = request.new.clone();
    service["spec"]["clusterIPs"] = addresses.map(|address| address.address.clone()).collect();
    service["spec"]["healthCheckNodePort"] = json!(health_check.first().map(|port| port.node_port));
    service["spec"]["ports"] = ports
        .iter()
        .map(|port| json!({"name": port.name, "port": port.port, "nodePort": port.node_port}))
        .collect();
    Response { result: Ok(service), warnings }
}
