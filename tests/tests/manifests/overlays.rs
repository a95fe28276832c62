//! Checks that the rendered overlays match the program in their flags, ports, selectors and RBAC roles.

use std::collections::BTreeSet;
use std::path::Path;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{PodTemplateSpec, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service_controller_manager::args::{Command, RunArgs};
use service_tests::{
    cli::kubectl::program,
    servers::{
        account::Account,
        api_server::ApiServer,
        external_controllers::{ExternalControllers, SERVICES},
        lab::service,
        permissions::{RequestAttributes, Rules, format_permission},
    },
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

fn manifests() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../manifests")
}

fn read(text: &str) -> Vec<Value> {
    text.split("\n---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect()
}

fn objects_in_file(path: &str) -> Vec<Value> {
    read(&std::fs::read_to_string(manifests().join(path)).unwrap())
}

/// Renders a folder with kustomize.
async fn rendered(folder: &str) -> Vec<Value> {
    let program = program().await;
    let output =
        tokio::process::Command::new(program).arg("kustomize").arg(manifests().join(folder)).output();
    let output = output.await.unwrap();
    assert!(output.status.success(), "{folder}: {}", String::from_utf8_lossy(&output.stderr));
    read(&String::from_utf8(output.stdout).unwrap())
}

fn decode_all<T: DeserializeOwned>(objects: &[Value], kind: &str) -> Vec<T> {
    let of_kind = objects.iter().filter(|object| object["kind"] == kind);
    of_kind.map(|object| serde_json::from_value(object.clone()).unwrap()).collect()
}

/// The pod template of the Deployment or DaemonSet among these objects.
fn pod_template(objects: &[Value]) -> PodTemplateSpec {
    let deployments =
        decode_all::<Deployment>(objects, "Deployment").into_iter().map(|workload| workload.spec.template);
    let daemons =
        decode_all::<DaemonSet>(objects, "DaemonSet").into_iter().map(|workload| workload.spec.template);
    deployments.chain(daemons).next().unwrap()
}

fn arguments(objects: &[Value]) -> Vec<String> {
    pod_template(objects).spec.unwrap().containers.remove(0).args.unwrap()
}

fn run_args(objects: &[Value]) -> RunArgs {
    match crate::files::parse(arguments(objects)) {
        Command::Run(args) => args,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "needs kubectl"]
async fn every_folder_renders_unique_objects_and_its_service_account() {
    for folder in [".", "crds", "ledger", "allocation", "shadow", "webhook", "proxy", "endpoint-health"] {
        let objects = rendered(folder).await;
        let names: BTreeSet<(String, String)> = objects
            .iter()
            .map(|object| (object["kind"].to_string(), object["metadata"]["name"].to_string()))
            .collect();
        assert_eq!(names.len(), objects.len(), "{folder}: duplicate object");
        let accounts: Vec<&Value> =
            objects.iter().filter(|object| object["kind"] == "ServiceAccount").collect();
        if folder != "crds" {
            let pod_template = pod_template(&objects).spec.unwrap();
            assert_eq!(
                accounts[0]["metadata"]["name"].as_str(),
                pod_template.service_account_name.as_deref()
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs kubectl"]
async fn the_allocation_overlay_adds_one_controller_to_the_ledger() {
    let objects = rendered("allocation").await;
    let enabled = |objects: &[Value]| -> BTreeSet<String> {
        run_args(objects)
            .controllers
            .selection
            .enabled()
            .map(|controller| controller.name().to_owned())
            .collect()
    };
    let added_controllers: Vec<String> =
        enabled(&objects).difference(&enabled(&objects_in_file("ledger/deployment.yaml"))).cloned().collect();
    assert_eq!(added_controllers, ["service-allocation-controller"]);
}

#[test]
fn policies_select_the_pods_and_open_the_served_ports() {
    for (policies, workload) in [
        ("policies.yaml disruption-budget.yaml", "deployment.yaml"),
        ("ledger/deployment.yaml", "ledger/deployment.yaml"),
        ("shadow/deployment.yaml", "shadow/deployment.yaml"),
        ("webhook/deployment.yaml", "webhook/deployment.yaml"),
        ("load-balancer/deployment.yaml", "load-balancer/deployment.yaml"),
        ("endpoint-health/deployment.yaml", "endpoint-health/deployment.yaml"),
    ] {
        let (policies, workload) =
            (policies.split(' ').flat_map(objects_in_file).collect::<Vec<_>>(), objects_in_file(workload));
        let pod_template = pod_template(&workload);
        let labels = pod_template.metadata.unwrap().labels.unwrap();
        let policy = decode_all::<NetworkPolicy>(&policies, "NetworkPolicy").remove(0).spec.unwrap();
        assert_eq!(policy.policy_types.unwrap(), ["Ingress"], "the policy should restrict only ingress");
        let budgets = decode_all::<PodDisruptionBudget>(&policies, "PodDisruptionBudget");
        let budget_specs = budgets.into_iter().map(|budget| budget.spec.unwrap());
        let mut selectors = vec![policy.pod_selector.unwrap()];
        for budget in budget_specs {
            assert_eq!(budget.min_available, Some(IntOrString::Int(1)));
            selectors.push(budget.selector.unwrap());
        }
        for selector in selectors {
            let wanted = selector.match_labels.unwrap();
            assert!(!wanted.is_empty() && wanted.iter().all(|(key, value)| labels.get(key) == Some(value)));
        }
        let open: BTreeSet<i32> = policy
            .ingress
            .unwrap()
            .into_iter()
            .flat_map(|rule| rule.ports.unwrap())
            .map(|port| match port.port {
                Some(IntOrString::Int(number)) => number,
                other => panic!("{other:?}"),
            })
            .collect();
        let served = pod_template.spec.unwrap().containers.remove(0).ports.unwrap();
        assert_eq!(open, served.into_iter().map(|port| port.container_port).collect());
    }
}

#[test]
fn service_monitors_select_the_metrics_port_of_their_pods() {
    for (folder, workload) in [
        ("ledger", "ledger/deployment.yaml"),
        ("shadow", "shadow/deployment.yaml"),
        ("webhook", "webhook/deployment.yaml"),
        ("proxy", "proxy/daemonset.yaml"),
        ("load-balancer", "load-balancer/deployment.yaml"),
        ("endpoint-health", "endpoint-health/deployment.yaml"),
    ] {
        let objects = objects_in_file(&format!("{folder}/monitoring.yaml"));
        let service: Service = decode_all(&objects, "Service").remove(0);
        let pod_template = pod_template(&objects_in_file(workload));
        let (labels, spec) = (pod_template.metadata.unwrap().labels.unwrap(), service.spec.unwrap());
        assert!(spec.selector.unwrap().iter().all(|(key, value)| labels.get(key) == Some(value)));
        let port = spec.ports.unwrap().remove(0);
        let served = pod_template.spec.unwrap().containers.remove(0).ports.unwrap();
        let target = served.into_iter().find(|served| served.name.as_deref() == Some("metrics")).unwrap();
        assert_eq!(port.target_port, Some(IntOrString::String("metrics".into())));
        assert_eq!(port.port, target.container_port);
        let monitor = &objects.iter().find(|object| object["kind"] == "ServiceMonitor").unwrap()["spec"];
        let service_labels = service.metadata.labels.unwrap();
        let wanted = monitor["selector"]["matchLabels"].as_object().unwrap();
        assert!(
            wanted.iter().all(|(key, value)| service_labels.get(key).map(String::as_str) == value.as_str())
        );
        assert_eq!(
            (monitor["endpoints"][0]["port"].as_str(), monitor["endpoints"][0]["scheme"].as_str()),
            (port.name.as_deref(), Some(if folder == "proxy" { "http" } else { "https" }))
        );
    }
}

/// Returns the requests that the rules do not allow, and the permissions that no request used.
fn compare(rules: &Rules, requests: &BTreeSet<RequestAttributes>) -> (Vec<RequestAttributes>, Vec<String>) {
    let rejected = requests.iter().filter(|request| !rules.allow(request)).cloned().collect();
    let used: BTreeSet<String> = requests
        .iter()
        .map(|request| format_permission(request.verb, &request.group, &request.resource))
        .collect();
    (rejected, rules.all().into_iter().filter(|rule| !used.contains(rule)).collect())
}

#[tokio::test]
async fn the_shadow_role_is_read_only_and_allows_its_requests() {
    let objects = [objects_in_file("shadow/rbac.yaml"), objects_in_file("shadow/deployment.yaml")].concat();
    let args = run_args(&objects);
    assert!(args.shadow);
    let controllers =
        arguments(&objects).into_iter().find(|argument| argument.starts_with("--controllers")).unwrap();
    let cluster = ExternalControllers::start(
        BINARY,
        Account::Shadow,
        &[],
        &[&controllers, "--shadow", "--shadow-grace=1s"],
    )
    .await
    .unwrap();
    let web = service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    cluster
        .until_logged(&["would create", &format!("{}/endpointslices", cluster.server.namespace)])
        .await
        .unwrap();
    for token in [None, Some("a token")] {
        cluster.get_from_controllers("/metrics", token).await.unwrap();
    }
    let requests = cluster.proxy.requests();
    cluster.stop().await.unwrap();
    let rules = Rules::read(objects).unwrap();
    let (rejected, unused) = compare(&rules, &requests);
    assert!(rejected.is_empty(), "the role does not allow {rejected:#?}");
    // `get` permissions may stay unused, because `run --shadow` sends a `get` request only when it reports a difference in an object.
    let unused_except_get: Vec<&String> = unused.iter().filter(|rule| !rule.starts_with("get ")).collect();
    assert!(unused_except_get.is_empty(), "permissions that no request used: {unused_except_get:?}");
    let verbs = ["create", "update", "patch", "delete", "deletecollection"];
    let writes = rules.all().into_iter().filter(|rule| verbs.iter().any(|verb| rule.starts_with(verb)));
    let harmless = ["tokenreviews", "subjectaccessreviews"];
    assert_eq!(writes.filter(|rule| !harmless.iter().any(|name| rule.ends_with(name))).count(), 0);
}

#[tokio::test]
#[ignore = "needs kubectl"]
async fn the_allocation_role_allows_writing_services() {
    let objects = rendered("allocation").await;
    let controllers =
        arguments(&objects).into_iter().find(|argument| argument.starts_with("--controllers")).unwrap();
    let server = ApiServer::lab(BINARY, &["--controllers=none", "--allocation=reconcile"]).await.unwrap();
    let lease = "--leader-elect-resource-name=service-ledger";
    let cluster =
        ExternalControllers::on(server, BINARY, Account::Admin, &[&controllers, lease]).await.unwrap();
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    cluster.send("POST", SERVICES, &service("web", &spec)).await.unwrap();
    let path = format!("{SERVICES}/web");
    cluster
        .until("the node port", &path, |service| service["spec"]["ports"][0]["nodePort"].is_number())
        .await
        .unwrap();
    cluster.send("PATCH", &path, &json!({"spec": {"type": "ClusterIP"}})).await.unwrap();
    cluster.until_requested("delete", "nodeports").await.unwrap();
    let requests = cluster.proxy.requests();
    cluster.stop().await.unwrap();
    let (rejected, _) = compare(&Rules::read(objects).unwrap(), &requests);
    assert!(rejected.is_empty(), "the roles do not allow {rejected:#?}");
    assert!(requests.iter().any(|request| request.verb == "patch" && request.resource == "services"));
}
