//! The Services of the scratch namespace. Their pods listen on no port, so these Services serve no traffic.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use service_allocators::pools::{Kind, Value, values_of};
use service_controller::controller::ControllerId;

use super::api::{Api, NAMESPACES, Response, items, name_of, text};
use super::controllers::Controllers;
use super::outcome::{Outcome, Stop, ensure};
use super::scratch::RUN_LABEL;
use crate::input::Query;

/// The label that selects the pods of one step. The usual label `app` is not used, because a policy may dictate the value of `app`.
pub(super) const STEP_LABEL: &str = "service-control-plane.io/verify-step";

pub(super) struct Services<'a> {
    api: &'a Api,
    controllers: &'a Controllers<'a>,
    path: String,
    pub(super) labels: BTreeMap<String, String>,
    /// The addresses and ports that the run's Services have held. The API server may be slow to free them, so later steps do not request them.
    used: Mutex<BTreeSet<Value>>,
}

impl<'a> Services<'a> {
    pub(super) fn new(
        api: &'a Api,
        controllers: &'a Controllers<'a>,
        namespace: &str,
        labels: BTreeMap<String, String>,
    ) -> Self {
        Self {
            api,
            controllers,
            path: format!("{NAMESPACES}/{namespace}/services"),
            labels,
            used: Mutex::default(),
        }
    }

    /// Builds the manifest of a Service. If `spec` has no ports, the Service gets port 80.
    pub(super) fn manifest(&self, name: &str, mut spec: Json) -> Json {
        if spec["ports"].is_null() {
            spec["ports"] = json!([{"port": 80}]);
        }
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "labels": self.labels}, "spec": spec})
    }

    /// Sends a write for a Service, and handles a denial by a policy.
    ///
    /// Shared clusters often allow only ClusterIP Services, so the denial of another type only skips the step. A policy that denies a
    /// ClusterIP Service would stop nearly every step, so that denial ends the run.
    async fn write(&self, method: Method, suffix: &str, service: &Json) -> Outcome<Response> {
        let response = self.api.send(method, &format!("{}{suffix}", self.path), service).await?;
        if let Err(rejection) = &response
            && let Some(denial) = rejection.policy_denial()
        {
            return Err(match service["spec"]["type"].as_str() {
                None | Some("ClusterIP") => Stop::Abort(denial),
                Some(kind) => Stop::skip(format!("the cluster forbids this {kind} Service with {rejection}")),
            });
        }
        Ok(response)
    }

    pub(super) fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    pub(super) async fn try_dry_run_patch(&self, name: &str, patch: &Json) -> Outcome<Response> {
        self.write(Method::PATCH, &format!("/{name}?dryRun=All"), patch).await
    }

    pub(super) async fn try_dry_run(&self, service: &Json) -> Outcome<Response> {
        self.write(Method::POST, "?dryRun=All", service).await
    }

    pub(super) async fn dry_run(&self, service: &Json) -> Outcome<Json> {
        Ok(self.try_dry_run(service).await??)
    }

    pub(super) async fn try_create(&self, name: &str, spec: Json) -> Outcome<Response> {
        self.write(Method::POST, "", &self.manifest(name, spec)).await
    }

    /// Creates a Service, and returns it once it has its cluster IPs and node ports.
    pub(super) async fn create(&self, name: &str, spec: Json) -> Outcome<Json> {
        self.allocated(&self.try_create(name, spec).await??).await
    }

    /// Patches a Service's spec, and returns the Service once it has its cluster IPs and node ports.
    pub(super) async fn patch(&self, name: &str, spec: Json) -> Outcome<Json> {
        let patched = self.write(Method::PATCH, &format!("/{name}"), &json!({"spec": spec})).await??;
        self.allocated(&patched).await
    }

    pub(super) async fn delete(&self, name: &str) -> Outcome<()> {
        self.api.delete(&self.path_of(name)).await
    }

    /// Waits until a Service has its cluster IPs and node ports. The allocation controller adds them only after the Service is stored.
    pub(super) async fn allocated(&self, service: &Json) -> Outcome<Json> {
        let reread = async || {
            let current = self.api.get(&self.path_of(name_of(service))).await?;
            check_allocated(&current).map(|()| current)
        };
        let service = if check_allocated(service).is_ok() {
            service.clone()
        } else {
            self.controllers.wait_for(ControllerId::Allocation, reread).await?
        };
        self.used.lock().extend(values(&service));
        Ok(service)
    }

    /// Whether a Service in another namespace has this value.
    pub(super) async fn is_held_elsewhere(&self, value: Value) -> Outcome<bool> {
        let all: Vec<Service> = self.api.list(Query::all::<Service>()).await?;
        let others =
            all.iter().filter(|service| service.metadata.namespace.as_ref() != self.labels.get(RUN_LABEL));
        Ok(others.flat_map(values_of).any(|held| held == value))
    }

    pub(super) fn has_used(&self, value: Value) -> bool {
        self.used.lock().contains(&value)
    }
}

/// Fails unless a Service has every value that its spec needs.
pub(super) fn check_allocated(service: &Json) -> Outcome<()> {
    let spec = &service["spec"];
    ensure(spec["type"] == "ExternalName" || !text(&spec["clusterIP"]).is_empty(), "a cluster IP", "none")?;
    let has_families = spec["clusterIP"] == "None"
        || items(&spec["clusterIPs"]).count() >= items(&spec["ipFamilies"]).count();
    ensure(has_families, "a cluster IP for each IP family", spec["clusterIPs"].to_string())?;
    let needs_ports = spec["type"] == "NodePort"
        || (spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != false);
    let has_ports = items(&spec["ports"]).all(|port| port["nodePort"].is_u64());
    ensure(!needs_ports || has_ports, "a node port for each port", spec["ports"].to_string())?;
    let needs_health_check = spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local";
    ensure(!needs_health_check || spec["healthCheckNodePort"].is_u64(), "a health check node port", "none")
}

/// A Service's cluster IPs, followed by its node ports. Duplicates are kept, and so are values that the Service's type does not allow.
pub(super) fn values(service: &Json) -> Vec<Value> {
    let spec = &service["spec"];
    let addresses = items(&spec["clusterIPs"]).filter_map(|address| Value::parse(text(address)));
    let ports = items(&spec["ports"]).map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    addresses.chain(ports.filter_map(|port| Value::parse(&port.to_string()))).collect()
}

pub(super) fn values_of_kind(service: &Json, kind: Kind) -> Vec<Value> {
    values(service).into_iter().filter(|value| value.kind() == kind).collect()
}

/// The spec of a Service that needs a value of this kind and lets the cluster choose it. The spec explicitly asks for one IP family,
/// because an admission policy may default to two.
pub(super) fn spec_needing(kind: Kind) -> Json {
    let mut spec = match kind {
        Kind::V4 => json!({"ipFamilies": ["IPv4"]}),
        Kind::V6 => json!({"ipFamilies": ["IPv6"]}),
        Kind::Port => json!({"type": "NodePort"}),
    };
    spec["ipFamilyPolicy"] = "SingleStack".into();
    spec
}

/// The spec of a Service that requests this value.
pub(super) fn spec_requesting(value: Value) -> Json {
    let mut spec = spec_needing(value.kind());
    match value {
        Value::Address(address) => spec["clusterIP"] = address.to_string().into(),
        Value::Port(port) => spec["ports"] = json!([{"port": 80, "nodePort": port}]),
    }
    spec
}

/// The spec of a headless Service that selects the pods of a step. The Service uses all of the cluster's IP families.
pub(super) fn headless_spec(step: &str) -> Json {
    json!({"clusterIP": "None", "ipFamilyPolicy": "PreferDualStack", "selector": {STEP_LABEL: step}})
}
