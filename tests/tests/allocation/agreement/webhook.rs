//! Admits a request as kube-apiserver with our webhook does: the mutating stage, the server's own allocation and validation, and the
//! validating stage. Each request gets a new replica and a new Lease, because the values that it claims are never stored.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Service;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use service_allocation::ledger::watch_cluster;
use service_allocation::webhook::{Replica, Settings, Stage, Webhook, WebhookMetrics};
use service_allocators::{Allocations, ClusterFamilies, Family, PlanOptions, PortLedger, PortSharing};
use service_api::service;
use service_controller::report::metrics::WatchMetrics;
use tokio_util::sync::CancellationToken;

use super::lab::Lab;
use super::outcome::{Response, decode};
use super::script::Request;

pub(super) async fn admit(lab: &Lab, request: &Request, own_namespace: &str, lease: &str) -> Response {
    let settings = Settings { node_ports: lab.ports.parse().unwrap(), random: lab.random.clone() };
    let webhook = Webhook::new(&settings, WebhookMetrics::register(&mut Registry::default()));
    let (client, shutdown) = (lab.client(), CancellationToken::new());
    let (listed, watches) = watch_cluster(
        &client,
        webhook.ledger(),
        None,
        WatchMetrics::default(),
        Arc::default(),
        shutdown.clone(),
    );
    let _watches = (tokio::spawn(watches), shutdown.drop_guard());
    listed.cancelled().await;
    let (replica, decisions) = Replica::new(webhook, client, own_namespace, lease);
    tokio::spawn(decisions);

    let mut warnings = Vec::new();
    let result = async {
        let mut new = decode(&request.new);
        service::default(&mut new);
        let mutated = review(&replica, Stage::Mutate, &new, request, &mut warnings).await?;
        let stored = allocate_and_validate(lab, mutated, request.old.as_ref().map(decode)).await?;
        if !["kube-system", own_namespace].contains(&request.namespace()) {
            review(&replica, Stage::Validate, &stored, request, &mut warnings).await?;
        }
        Ok(json!(stored))
    };
    Response { result: result.await, warnings }
}

/// Returns the Service after the response's patch.
async fn review(
    replica: &Replica,
    stage: Stage,
    new: &Service,
    request: &Request,
    warnings: &mut Vec<String>,
) -> Result<Service, String> {
    let mut object = json!(new);
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": "1", "resource": {"group": "", "version": "v1", "resource": "services"},
        "namespace": request.namespace(), "name": request.name(), "object": object, "oldObject": request.old,
        "operation": if request.old.is_some() { "UPDATE" } else { "CREATE" },
    }});
    let body = replica.review(stage, review.to_string().as_bytes(), Duration::from_secs(10)).await.unwrap();
    let mut response = serde_json::from_slice::<Value>(&body).unwrap()["response"].take();
    warnings.extend(
        serde_json::from_value::<Option<Vec<String>>>(response["warnings"].take())
            .unwrap()
            .unwrap_or_default(),
    );
    if response["allowed"] == false {
        return Err(response["status"]["message"].as_str().unwrap().to_owned());
    }
    if let Some(patch) = response["patch"].as_str() {
        let patch: json_patch::Patch = serde_json::from_slice(&STANDARD.decode(patch).unwrap()).unwrap();
        json_patch::patch(&mut object, &patch).unwrap();
    }
    Ok(decode(&object))
}

/// What kube-apiserver does between the two stages. It knows no pools, NodePortRanges or NodePorts.
async fn allocate_and_validate(lab: &Lab, mut new: Service, old: Option<Service>) -> Result<Service, String> {
    let ports = PortLedger::new(lab.ports.parse().unwrap(), PortSharing::WithinService);
    let mut server = Allocations::new(ClusterFamilies::dual(Family::V4), ports);
    for cidr in lab.list("servicecidrs").await {
        server.addresses.set_service_cidr(&serde_json::from_value(cidr).unwrap()).unwrap();
    }
    for stored in lab.list("services").await {
        server.insert_existing(&decode(&stored));
    }
    let (rng, options) = (&mut lab.random.clone(), PlanOptions::default());
    let errors = if let Some(old) = &old {
        new.metadata.uid.clone_from(&old.metadata.uid);
        new.metadata.resource_version.clone_from(&old.metadata.resource_version);
        service::prepare_update(&mut new, old);
        server.plan_update(old, &mut new, rng, options).map(|_| service::validate_update(&new, old))
    } else {
        service::prepare_create(&mut new);
        server.plan_create(&mut new, rng, options).map(|_| service::validate_create(&new))
    };
    let errors = errors.map_err(|error| error.to_string())?;
    if errors.is_empty() { Ok(new) } else { Err(service_api::errors::aggregate(&errors)) }
}
