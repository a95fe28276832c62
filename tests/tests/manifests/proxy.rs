//! Checks that `manifests/proxy` matches the program: the manifest's flags parse, its ports are the ports that the proxy serves, and its
//! role allows the proxy's requests.

use std::collections::BTreeSet;

use clap::Parser as _;
use k8s_openapi::api::{apps::v1::DaemonSet, core::v1::Container};
use serde_json::Value;
use service_controller_manager::args::{Cli, Command, ProxyArgs};
use service_tests::servers::permissions::{Rules, format_permission};

const DAEMON_SET: &str = include_str!("../../../manifests/proxy/daemonset.yaml");
const RBAC: &str = include_str!("../../../manifests/proxy/rbac.yaml");
const KUSTOMIZATION: &str = include_str!("../../../manifests/proxy/kustomization.yaml");

fn daemon_set() -> DaemonSet {
    let value: Value = serde_saphyr::from_str(DAEMON_SET).unwrap();
    let typed: DaemonSet = serde_json::from_value(value.clone()).unwrap();
    assert_eq!(serde_json::to_value(&typed).unwrap(), value, "a field is unknown or not in canonical form");
    typed
}

fn container() -> Container {
    let pod = daemon_set().spec.template.spec.unwrap();
    let [container] = <[Container; 1]>::try_from(pod.containers).unwrap();
    container
}

fn arguments() -> ProxyArgs {
    let words = container().args.unwrap();
    let words = words.into_iter().map(|word| word.replace("$(NODE_NAME)", "node-1"));
    match crate::files::parse(words) {
        Command::Proxy(args) => args,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_arguments_of_the_daemon_set_parse() {
    let args = arguments();
    assert_eq!(args.hostname_override.as_deref(), Some("node-1"));
    assert!(!args.one_off.cleanup && !args.one_off.dry_run);
    let variables = container().env.unwrap();
    let node = variables.iter().find(|entry| entry.name == "NODE_NAME").unwrap();
    let field = node.value_from.as_ref().unwrap().field_ref.as_ref().unwrap();
    assert_eq!(field.field_path, "spec.nodeName");
}

#[test]
fn the_proxy_rejects_the_placeholder_for_the_pod_ranges() {
    let flag = KUSTOMIZATION.split_whitespace().find(|word| word.starts_with("--cluster-cidr=")).unwrap();
    let error = Cli::try_parse_from(["scm", "proxy", flag]).unwrap_err().to_string();
    assert!(error.contains("invalid value 'REPLACE-WITH-POD-CIDRS' for '--cluster-cidr"), "{error}");
}

#[test]
fn the_proxy_runs_on_every_node_with_what_nftables_and_legacy_iptables_need() {
    let pod = daemon_set().spec.template.spec.unwrap();
    assert_eq!(pod.host_network, Some(true));
    let tolerated = pod.tolerations.unwrap();
    assert!(tolerated.iter().any(|entry| entry.operator.as_deref() == Some("Exists") && entry.key.is_none()));
    let context = container().security_context.unwrap();
    assert_eq!(context.capabilities.unwrap().add.unwrap(), ["NET_ADMIN", "NET_RAW"]);
    let (lock, mount) = (pod.volumes.unwrap().remove(0), container().volume_mounts.unwrap().remove(0));
    assert_eq!((lock.name, lock.host_path.unwrap().path), (mount.name, mount.mount_path.clone()));
    assert_eq!(mount.mount_path, "/run/xtables.lock");
}

/// The probes do not use `/healthz` on port 10256. That path fails on a node that is being drained. Also, kube-proxy or its configuration
/// may control that port.
#[test]
fn the_probes_use_the_proxys_own_port() {
    let container = container();
    let port = container.ports.unwrap().remove(0);
    assert!(
        container.args.unwrap().contains(&format!("--probe-bind-address=127.0.0.1:{}", port.container_port))
    );
    for (probe, path) in [
        (container.startup_probe, "/startupz"),
        (container.readiness_probe, "/readyz"),
        (container.liveness_probe, "/livez"),
    ] {
        let get = serde_json::to_value(probe.unwrap().http_get).unwrap();
        assert_eq!(get, serde_json::json!({"host": "127.0.0.1", "path": path, "port": port.name}));
    }
}

#[test]
fn the_role_matches_the_requests_of_the_proxy() {
    let objects: Vec<Value> =
        RBAC.split("\n---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect();
    let name = |kind: &str, pointer: &str| {
        let object = objects.iter().find(|object| object["kind"] == kind).unwrap();
        object.pointer(pointer).unwrap().as_str().unwrap().to_owned()
    };
    let account = name("ServiceAccount", "/metadata/name");
    assert_eq!(name("ClusterRoleBinding", "/subjects/0/name"), account);
    assert_eq!(name("ClusterRoleBinding", "/roleRef/name"), name("ClusterRole", "/metadata/name"));
    let pod = daemon_set().spec.template.spec.unwrap();
    assert_eq!(pod.service_account_name.as_deref(), Some(account.as_str()));
    let watched = [
        ("", "services"),
        ("", "nodes"),
        ("discovery.k8s.io", "endpointslices"),
        ("networking.k8s.io", "servicecidrs"),
    ];
    let mut wanted: BTreeSet<String> = watched
        .iter()
        .flat_map(|(group, resource)| ["list", "watch"].map(|verb| format_permission(verb, group, resource)))
        .collect();
    wanted
        .extend(["create", "patch", "update"].map(|verb| format_permission(verb, "events.k8s.io", "events")));
    assert_eq!(Rules::read(objects).unwrap().all(), wanted);
    let kustomization: Value = serde_saphyr::from_str(KUSTOMIZATION).unwrap();
    assert_eq!(kustomization["images"][0]["name"], Value::from(container().image.unwrap()));
}
