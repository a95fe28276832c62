//! Reads the objects that refer to Services, and the policies that restrict pod traffic.

use k8s_openapi::api::networking::v1::{NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde_json::{Error, Value};
use service_api::labels::Selector;
use service_client::objects::IntOrText;

use super::strict::field;
use crate::explain::profile::items;
use crate::explain::related::{Monitor, ObjectId, Peer, Policy, Reference, Related, Rule};

/// Whether [`read`] understands the kind.
pub(super) fn can_read(group: &str, kind: &str) -> bool {
    match group {
        "networking.k8s.io" | "extensions" => matches!(kind, "Ingress" | "NetworkPolicy"),
        "gateway.networking.k8s.io" | "route.openshift.io" => kind.ends_with("Route"),
        "monitoring.coreos.com" => kind == "ServiceMonitor",
        "networking.istio.io" => kind == "VirtualService",
        "traefik.io" | "traefik.containo.us" => kind.starts_with("IngressRoute"),
        "admissionregistration.k8s.io" | "apiregistration.k8s.io" => is_cluster_scoped(kind),
        _ => false,
    }
}

pub(super) fn is_cluster_scoped(kind: &str) -> bool {
    matches!(
        kind,
        "APIService"
            | "LoadBalancerPool"
            | "Node"
            | "NodePort"
            | "NodePortRange"
            | "ServiceCIDR"
            | "ServicePool"
    ) || kind.ends_with("WebhookConfiguration")
}

pub(super) fn read(related: &mut Related, id: ObjectId, object: &Value) -> Result<(), Error> {
    match id.kind.as_str() {
        "NetworkPolicy" => read_policy(related, id, object),
        "ServiceMonitor" => read_monitor(related, id, object),
        _ => {
            related.references.insert(id.clone(), backends(&id, object));
            Ok(())
        }
    }
}

/// The Services to which a route, a webhook configuration or an APIService sends requests.
pub(super) fn backends(id: &ObjectId, object: &Value) -> Vec<Reference> {
    let (spec, default_namespace) = (&object["spec"], id.key.0.as_str());
    let with_default_https_port =
        |service: &Value| backend(service, service.get("port").unwrap_or(&443.into()), default_namespace);
    let with_port = |service: &Value| backend(service, &service["port"], default_namespace);
    match id.kind.as_str() {
        "Ingress" => ingress_backends(object, default_namespace),
        "Route" => {
            let backends = items(&spec["alternateBackends"]).iter().chain([&spec["to"]]);
            backends.filter_map(|to| backend(to, &spec["port"]["targetPort"], default_namespace)).collect()
        }
        "VirtualService" => {
            let routes =
                ["http", "tcp", "tls"].into_iter().flat_map(|protocol| nested(&spec[protocol], "route"));
            routes.filter_map(|route| destination(&route["destination"], default_namespace)).collect()
        }
        "APIService" => with_default_https_port(&spec["service"]).into_iter().collect(),
        kind if is_cluster_scoped(kind) => items(&object["webhooks"])
            .iter()
            .filter_map(|hook| with_default_https_port(&hook["clientConfig"]["service"]))
            .collect(),
        kind if kind.starts_with("IngressRoute") => {
            nested(&spec["routes"], "services").filter_map(with_port).collect()
        }
        _ => nested(&spec["rules"], "backendRefs").filter_map(with_port).collect(),
    }
}

/// Records the pod selector of an existing NetworkPolicy that is replaced by a manifest.
pub(super) fn record_replaced_policy(
    related: &mut Related,
    id: ObjectId,
    object: &Value,
) -> Result<(), Error> {
    let selector = Selector::from_label_selector(&field(object, &["spec", "podSelector"])?);
    related.replaced_policies.extend(selector.ok().map(|selector| (id.key.0, selector)));
    Ok(())
}

/// Remembers that a network plugin's own kind of policy, such as a CiliumNetworkPolicy, is in use.
pub(super) fn record_plugin_policy(related: &mut Related, id: ObjectId) {
    let (namespace, name) = id.key;
    let is_cluster_wide = ["Admin", "Cluster", "Global"].iter().any(|word| id.kind.contains(word));
    let namespace = if is_cluster_wide { String::new() } else { namespace };
    related.other_policies.entry(namespace).or_insert_with(|| format!("{} {name}", id.kind));
}

pub(super) fn record_stateful_set(related: &mut Related, id: ObjectId, service: &str) {
    let reference = reference(&id.key.0, service, &Value::Null);
    related.references.insert(id, vec![reference]);
}

fn nested<'a>(list: &'a Value, field: &'a str) -> impl Iterator<Item = &'a Value> {
    items(list).iter().flat_map(move |item| items(&item[field]))
}

fn reference(namespace: &str, name: &str, port: &Value) -> Reference {
    Reference {
        service: (namespace.to_owned(), name.to_owned()),
        port: IntOrText::deserialize(port).ok(),
        tls: None,
    }
}

/// Reads a reference that has a `name` and an optional `namespace`. Returns `None` if it refers to a kind other than Service.
fn backend(to: &Value, port: &Value, default_namespace: &str) -> Option<Reference> {
    let name = to["name"].as_str().filter(|name| !name.contains('@'))?;
    let is_service =
        matches!((to["group"].as_str(), to["kind"].as_str()), (None | Some(""), None | Some("" | "Service")));
    is_service.then(|| reference(to["namespace"].as_str().unwrap_or(default_namespace), name, port))
}

fn destination(to: &Value, default_namespace: &str) -> Option<Reference> {
    match to["host"].as_str()?.split('.').collect::<Vec<_>>()[..] {
        [name] => Some(reference(default_namespace, name, &to["port"]["number"])),
        [name, namespace, "svc", ..] => Some(reference(namespace, name, &to["port"]["number"])),
        _ => None,
    }
}

/// The backends of an Ingress, in `v1` or `v1beta1`.
fn ingress_backends(object: &Value, default_namespace: &str) -> Vec<Reference> {
    let (spec, tls) = (&object["spec"], uses_tls(object));
    let paths = items(&spec["rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"]));
    let backends = paths.map(|path| &path["backend"]).chain([&spec["defaultBackend"], &spec["backend"]]);
    backends
        .filter_map(|backend| {
            let service = backend["service"]["name"].as_str().or(backend["serviceName"].as_str())?;
            let port = &backend["service"]["port"];
            let port = port.get("number").or(port.get("name")).unwrap_or(&backend["servicePort"]);
            // The AWS load balancer controller uses this name for a backend that is an action, not a Service.
            (port != "use-annotation")
                .then(|| Reference { tls, ..reference(default_namespace, service, port) })
        })
        .collect()
}

/// Whether ingress-nginx would use TLS to the backends. Returns `None` for other Ingress controllers, which have their own conventions.
fn uses_tls(ingress: &Value) -> Option<bool> {
    const PREFIX: &str = "nginx.ingress.kubernetes.io/";
    let annotations = &ingress["metadata"]["annotations"];
    let has_annotation =
        |prefix: &str| annotations.as_object().into_iter().flatten().any(|(key, _)| key.starts_with(prefix));
    let class =
        ingress["spec"]["ingressClassName"].as_str().or(annotations["kubernetes.io/ingress.class"].as_str());
    let value =
        |name: &str| annotations[format!("{PREFIX}{name}")].as_str().unwrap_or_default().to_uppercase();
    (class.map_or_else(|| has_annotation(PREFIX), |class| class.contains("nginx"))
        && !has_annotation("nginx.org/"))
    .then(|| matches!(&*value("backend-protocol"), "HTTPS" | "GRPCS") || value("ssl-passthrough") == "TRUE")
}

fn describe(selector: &LabelSelector) -> String {
    let labels = selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}={value}"));
    let expressions = selector.match_expressions.iter().flatten().map(|term| {
        format!("{} {} ({})", term.key, term.operator, term.values.as_deref().unwrap_or_default().join(","))
    });
    labels.chain(expressions).collect::<Vec<_>>().join(",")
}

fn read_monitor(related: &mut Related, id: ObjectId, object: &Value) -> Result<(), Error> {
    let (spec, labels): (_, LabelSelector) = (&object["spec"], field(object, &["spec", "selector"])?);
    let mut namespaces: Vec<String> = field(object, &["spec", "namespaceSelector", "matchNames"])?;
    if spec["namespaceSelector"]["any"] == true {
        namespaces = vec![String::new()];
    } else if namespaces.is_empty() {
        namespaces.push(id.key.0.clone());
    }
    let ports = items(&spec["endpoints"]).iter().filter_map(|endpoint| endpoint.get("port"));
    let ports = ports.map(|port| port.as_str().map_or_else(|| port.to_string(), ToOwned::to_owned)).collect();
    if let Ok(selector) = Selector::from_label_selector(&labels) {
        let target_ports = items(&spec["endpoints"])
            .iter()
            .filter(|endpoint| endpoint["port"].is_null())
            .filter_map(|endpoint| Some(endpoint["targetPort"].as_str()?.to_owned()))
            .collect();
        related.monitors.insert(
            id,
            Monitor { selector, description: describe(&labels), namespaces, ports, target_ports },
        );
    }
    Ok(())
}

fn read_policy(related: &mut Related, id: ObjectId, object: &Value) -> Result<(), Error> {
    let spec: NetworkPolicySpec = field(object, &["spec"])?;
    let (types, pods) = (spec.policy_types.unwrap_or_default(), spec.pod_selector.unwrap_or_default());
    let isolates = |direction: &str, default: bool| {
        if types.is_empty() { default } else { types.iter().any(|name| name == direction) }
    };
    let ingress = spec.ingress.into_iter().flatten().map(|entry| rule(entry.ports, entry.from)).collect();
    let egress: Vec<Rule> =
        spec.egress.into_iter().flatten().map(|entry| rule(entry.ports, entry.to)).collect();
    related.policies.remove(&id.key);
    if let Ok(selector) = Selector::from_label_selector(&pods) {
        let policy = Policy {
            selector,
            label: pods.match_labels.and_then(|mut labels| labels.pop_last()),
            ingress: isolates("Ingress", true).then_some(ingress),
            egress: isolates("Egress", !egress.is_empty()).then_some(egress),
        };
        related.policies.insert(id.key, policy);
    }
    Ok(())
}

fn rule(ports: Option<Vec<NetworkPolicyPort>>, peers: Option<Vec<NetworkPolicyPeer>>) -> Rule {
    let compile = |selector: &LabelSelector| Selector::from_label_selector(selector).unwrap_or_default();
    let describe_selection = |noun: &str, selector: Option<&LabelSelector>| match selector.map(describe) {
        Some(labels) if !labels.is_empty() => format!("{noun} with {labels}"),
        _ => format!("all {noun}"),
    };
    let peer = |peer: NetworkPolicyPeer| {
        let (pods, namespaces) = (peer.pod_selector.as_ref(), peer.namespace_selector.as_ref());
        let description = match (peer.ip_block, namespaces) {
            (Some(block), _) => block.cidr,
            (None, None) => format!("{} in the same namespace", describe_selection("pods", pods)),
            (None, Some(_)) => format!(
                "{} in {}",
                describe_selection("pods", pods),
                describe_selection("namespaces", namespaces)
            ),
        };
        Peer { pods: pods.map(compile), namespaces: namespaces.map(compile), description }
    };
    Rule { ports: ports.unwrap_or_default(), peers: peers.into_iter().flatten().map(peer).collect() }
}
