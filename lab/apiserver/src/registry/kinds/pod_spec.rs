//! Applies the defaults of a pod spec, both in pods and in the templates of workloads such as Deployments and ReplicaSets.
//!
//! Source: the API reference of Pod v1 and `kubectl explain pod.spec`.

use serde_json::{Value, json};

use crate::registry::fields::{default_fields, default_texts, each_mut, is_unset, list, text};

/// Applies the defaults of a pod spec.
pub(super) fn default_pod_spec(spec: &mut Value) {
    if !spec.is_object() {
        return;
    }
    default_texts(
        spec,
        [("dnsPolicy", "ClusterFirst"), ("restartPolicy", "Always"), ("schedulerName", "default-scheduler")],
    );
    default_fields(spec, [("securityContext", json!({})), ("terminationGracePeriodSeconds", json!(30))]);
    sync_service_account(spec);
    let host_network = spec.get("hostNetwork").and_then(Value::as_bool).unwrap_or_default();
    for containers in ["/containers", "/initContainers", "/ephemeralContainers"] {
        for container in each_mut(spec, containers) {
            default_container(container, host_network);
        }
    }
    for volume in each_mut(spec, "/volumes") {
        default_volume(volume);
    }
}

/// Keeps `serviceAccountName` and its deprecated alias `serviceAccount` equal.
fn sync_service_account(spec: &mut Value) {
    let name = match text(spec, "/serviceAccountName") {
        "" => text(spec, "/serviceAccount"),
        name => name,
    };
    if !name.is_empty() {
        let name = json!(name);
        spec["serviceAccount"] = name.clone();
        spec["serviceAccountName"] = name;
    }
}

fn default_container(container: &mut Value, host_network: bool) {
    if !container.is_object() {
        return;
    }
    let pull = if has_pinned_version(text(container, "/image")) { "IfNotPresent" } else { "Always" };
    default_texts(
        container,
        [
            ("imagePullPolicy", pull),
            ("terminationMessagePath", "/dev/termination-log"),
            ("terminationMessagePolicy", "File"),
        ],
    );
    default_fields(container, [("resources", json!({}))]);
    default_requests(container);
    for port in each_mut(container, "/ports") {
        default_texts(port, [("protocol", "TCP")]);
        if host_network && port.get("hostPort").and_then(Value::as_i64).unwrap_or_default() == 0 {
            port["hostPort"] = port.get("containerPort").cloned().unwrap_or_default();
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(probe) {
            default_probe(probe);
        }
    }
    for variable in each_mut(container, "/env") {
        if let Some(field) = variable.pointer_mut("/valueFrom/fieldRef") {
            default_texts(field, [("apiVersion", "v1")]);
        }
    }
}

/// Whether the image has a digest, or has a tag other than `latest`.
fn has_pinned_version(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or_default();
    match (name.contains('@'), name.split_once(':')) {
        (true, _) => true,
        (false, Some((_, tag))) => tag != "latest",
        (false, None) => false,
    }
}

/// A missing resource request defaults to the limit of that resource.
fn default_requests(container: &mut Value) {
    let Some(limits) = container.pointer("/resources/limits").and_then(Value::as_object).cloned() else {
        return;
    };
    let requests = &mut container["resources"]["requests"];
    if requests.is_null() {
        *requests = json!({});
    }
    default_fields(requests, limits.iter().map(|(name, amount)| (name.as_str(), amount.clone())));
}

fn default_probe(probe: &mut Value) {
    if !probe.is_object() {
        return;
    }
    for (field, value) in
        [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)]
    {
        if probe.get(field).and_then(Value::as_i64).unwrap_or_default() == 0 {
            probe[field] = json!(value);
        }
    }
    if let Some(get) = probe.get_mut("httpGet") {
        default_texts(get, [("path", "/"), ("scheme", "HTTP")]);
    }
    if let Some(grpc) = probe.get_mut("grpc") {
        default_fields(grpc, [("service", json!(""))]);
    }
}

fn default_volume(volume: &mut Value) {
    let Some(fields) = volume.as_object_mut() else { return };
    if fields.iter().all(|(name, value)| name == "name" || value.is_null()) {
        fields.insert("emptyDir".to_owned(), json!({}));
    }
    for source in ["configMap", "secret", "projected", "downwardAPI"] {
        if let Some(source) = volume.get_mut(source) {
            default_fields(source, [("defaultMode", json!(0o644))]);
        }
    }
    if let Some(path) = volume.get_mut("hostPath") {
        default_fields(path, [("type", json!(""))]);
    }
    for source in each_mut(volume, "/projected/sources") {
        if let Some(token) = source.get_mut("serviceAccountToken") {
            default_fields(token, [("expirationSeconds", json!(3600))]);
        }
    }
}

/// The quality of service class: `Guaranteed`, `Burstable` or `BestEffort`. It is computed from the CPU and memory requests and
/// limits of all containers.
pub(super) fn qos_class(pod: &Value) -> &'static str {
    let mut has_resources = false;
    let mut guaranteed = true;
    let containers = list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers"));
    for container in containers {
        for resource in ["cpu", "memory"] {
            let amount = |of: &str| {
                container.pointer(&format!("/resources/{of}/{resource}")).filter(|amount| !is_zero(amount))
            };
            let (limit, request) = (amount("limits"), amount("requests"));
            has_resources |= limit.is_some() || request.is_some();
            guaranteed &= limit.is_some() && (request.is_none() || request == limit);
        }
    }
    match (has_resources, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

fn is_zero(amount: &Value) -> bool {
    is_unset(Some(amount)) || amount.as_str() == Some("0") || amount.as_i64() == Some(0)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[test]
    fn a_minimal_pod_gets_the_defaults() {
        let mut spec = json!({"containers": [{"name": "c", "image": "registry.test/app:1", "ports": [{"containerPort": 80}],
            "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 5}}]});
        default_pod_spec(&mut spec);
        let container = &spec["containers"][0];
        assert_eq!(spec["terminationGracePeriodSeconds"], json!(30));
        assert_eq!(spec["schedulerName"], json!("default-scheduler"));
        assert_eq!(container["imagePullPolicy"], json!("IfNotPresent"));
        assert_eq!(container["ports"][0]["protocol"], json!("TCP"));
        assert_eq!(
            container["readinessProbe"],
            json!({"httpGet": {"port": 80, "path": "/", "scheme": "HTTP"}, "periodSeconds": 5, "timeoutSeconds": 1,
                "successThreshold": 1, "failureThreshold": 3})
        );
    }

    #[rstest]
    #[case("app", false)]
    #[case("app:latest", false)]
    #[case("host:5000/app", false)]
    #[case("host:5000/app:1.2", true)]
    #[case("app@sha256:00", true)]
    fn an_image_is_pinned_by_a_digest_or_a_tag_other_than_latest(
        #[case] image: &str,
        #[case] versioned: bool,
    ) {
        assert_eq!(has_pinned_version(image), versioned);
    }

    #[rstest]
    #[case(json!({}), "BestEffort")]
    #[case(json!({"requests": {"cpu": "1"}}), "Burstable")]
    #[case(json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed")]
    #[case(json!({"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "1"}}), "Burstable")]
    fn the_qos_class_depends_on_requests_and_limits(#[case] resources: Value, #[case] class: &str) {
        assert_eq!(qos_class(&json!({"spec": {"containers": [{"resources": resources}]}})), class);
    }

    #[test]
    fn requests_default_to_limits() {
        let mut spec = json!({"containers": [{"resources": {"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "1"}}}]});
        default_pod_spec(&mut spec);
        assert_eq!(spec["containers"][0]["resources"]["requests"], json!({"cpu": "1", "memory": "1Gi"}));
    }
}
