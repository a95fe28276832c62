//! Checks that the Helm chart renders the same objects as the kustomize folders, applies its values, and rejects invalid values.

use std::collections::BTreeMap;

use rstest::rstest;
use serde_json::{Value, json};

use crate::files::{kustomize, objects, read, sh};

pub(crate) const CHART: &str = "charts/service-controller-manager";
pub(crate) const DISABLE_ALL: &str =
    "--set controllers.enabled=false,ledger.enabled=false,webhook.enabled=false";
const ENABLE_ALL: &str = "--set proxy.enabled=true,proxy.configMap=kube-proxy,shadow.enabled=true,monitoring.enabled=true \
    --set controllers.networkPolicy=true,webhook.strict=true,loadBalancer.enabled=true,endpointHealth.enabled=true";
const LAST_RELEASE: &str = "tests/fixtures/chart-0.12.0";
const WITHOUT_CONFIG_MAP: &str =
    "proxy.apiServer.host=api,proxy.clusterCIDRs={10.9.0.0/16},proxy.mode=nftables";

/// Renders the chart with the controllers and the webhook, unless a `--set` in `flags` disables them.
pub(crate) fn template(flags: &str) -> Result<Vec<Value>, String> {
    template_exactly(&format!("--set controllers.enabled=true,webhook.enabled=true {flags}"))
}

fn template_exactly(flags: &str) -> Result<Vec<Value>, String> {
    sh(&format!("helm template test {CHART} {flags}")).map(|yaml| objects(&yaml))
}

/// Indexes objects by kind and name, and removes the differences that do not matter: the standard labels, the checksums, and the default
/// settings that the chart specifies explicitly.
fn normalized(objects: Vec<Value>) -> BTreeMap<String, Value> {
    let normalize = |mut object: Value| {
        for metadata in ["/metadata", "/spec/template/metadata"] {
            if let Some(metadata) = object.pointer_mut(metadata) {
                let labels = metadata.as_object_mut().unwrap().entry("labels").or_insert(json!({}));
                labels.as_object_mut().unwrap().retain(|key, _| !key.contains('/'));
            }
        }
        let annotations = object["metadata"].as_object_mut().unwrap().entry("annotations");
        annotations
            .or_insert(json!({}))
            .as_object_mut()
            .unwrap()
            .remove("service-control-plane.io/pod-checksum");
        if let Some(container) = object.pointer_mut("/spec/template/spec/containers/0") {
            container.as_object_mut().unwrap().entry("imagePullPolicy").or_insert(json!("IfNotPresent"));
            let args = container["args"].as_array_mut().unwrap();
            args.retain(|arg| {
                arg != "--service-node-port-range=30000-32767" && arg != "--rule-layout=shared"
            });
            args[1..].sort_by_key(ToString::to_string);
        }
        let mut name = object["metadata"]["name"].as_str().unwrap();
        if object["kind"] == "Job" {
            name = name.rsplit_once('-').unwrap().0;
        }
        (format!("{}/{name}", object["kind"].as_str().unwrap()), object)
    };
    objects.into_iter().map(normalize).collect()
}

fn pod<'a>(objects: &'a BTreeMap<String, Value>, name: &str) -> &'a Value {
    &objects[name]["spec"]["template"]["spec"]
}

fn has_flags(container: &Value, flags: &str) -> bool {
    flags.split(' ').all(|flag| container["args"].as_array().unwrap().contains(&json!(flag)))
}

#[rstest]
#[case(".", "--set controllers.enabled=true")]
#[case("ledger", "--set ledger.enabled=true")]
#[case("webhook", "--set webhook.enabled=true")]
#[case("shadow", "--set shadow.enabled=true")]
#[case("load-balancer", "--set loadBalancer.enabled=true")]
#[case("endpoint-health", "--set endpointHealth.enabled=true")]
#[case(
    "proxy",
    "--set proxy.enabled=true,proxy.initSysctls=false,proxy.apiServer.host=REPLACE-WITH-API-SERVER-ADDRESS.invalid \
     --set proxy.extraArgs[0]=--cluster-cidr=REPLACE-WITH-POD-CIDRS,proxy.extraArgs[1]=--proxy-mode=REPLACE-WITH-MODE"
)]
#[ignore = "needs helm and kubectl"]
fn each_component_renders_the_same_objects_as_its_kustomize_folder(
    #[case] folder: &str,
    #[case] flags: &str,
) {
    let chart = normalized(template(&format!("{DISABLE_ALL} --no-hooks {flags}")).unwrap());
    let folder = normalized(kustomize(folder));
    assert_eq!(chart.keys().collect::<Vec<_>>(), folder.keys().collect::<Vec<_>>());
    for (name, object) in chart {
        assert_eq!(object, folder[&name], "{name}");
    }
}

#[rstest]
#[ignore = "needs helm"]
fn the_controllers_are_neither_installed_nor_removed_unasked(
    #[values("", "--is-upgrade", "--set controllers.staticPod=false")] flags: &str,
    #[values("", "--set webhook.enabled=false", "--set proxy.enabled=true")] others: &str,
) {
    let error = template_exactly(&format!("{flags} {others}")).unwrap_err();
    assert!(error.contains("controllers.enabled is required"), "{error}");
}

#[rstest]
#[ignore = "needs helm"]
fn the_webhook_is_neither_installed_nor_removed_unasked(
    #[values("", "--is-upgrade", "--set webhook.strict=true")] flags: &str,
) {
    let error = template_exactly(&format!("--set controllers.enabled=false {flags}")).unwrap_err();
    assert!(error.contains("webhook.enabled is required"), "{error}");
}

#[rstest]
#[ignore = "needs helm"]
fn without_a_configuration_the_proxy_needs_a_mode(
    #[values(
        "",
        "--is-upgrade",
        "--set proxy.mode=",
        "--set proxy.mode=null",
        "--set proxy.extraArgs[0]=--proxy-mode="
    )]
    flags: &str,
) {
    let values = "--set proxy.enabled=true,proxy.apiServer.host=api,proxy.clusterCIDRs[0]=10.9.0.0/16";
    let error = template(&format!("{values} {flags}")).unwrap_err();
    assert!(error.contains("proxy.mode is required") && error.contains("primary addresses"), "{error}");
    for remedy in ["mode=iptables", "configMap=mine", "extraArgs[0]=--config=/mine.yaml"] {
        template(&format!("{values} {flags} --set proxy.{remedy}")).unwrap();
    }
}

#[test]
#[ignore = "needs helm"]
fn a_values_file_installs_only_the_load_balancer() {
    assert_eq!(
        template_exactly(&format!("-f {CHART}/load-balancer-only.yaml")).unwrap(),
        template(&format!("{DISABLE_ALL} --set loadBalancer.enabled=true")).unwrap()
    );
}

/// `helm upgrade --reuse-values` replaces the chart's defaults with the defaults of the installed release. The chart must therefore also
/// render with the defaults of the last release.
#[rstest]
#[ignore = "needs helm"]
fn the_chart_renders_with_the_defaults_of_the_last_release(
    #[values("", ENABLE_ALL, "--set webhook.strict=false", "--set webhook.exemptNamespaces[0]=shop")]
    flags: &str,
) {
    let copy = tempfile::tempdir().unwrap();
    let yaml = sh(&format!(
        "cp -RL {CHART}/. '{0}'; cp {LAST_RELEASE}/defaults.yaml '{0}/values.yaml'
        helm template test '{0}' --set controllers.enabled=true,webhook.enabled=true {flags}",
        copy.path().display()
    ));
    assert_eq!(objects(&yaml.unwrap()), template(flags).unwrap());
}

#[test]
#[ignore = "needs helm"]
fn the_chart_ships_the_current_crds() {
    let shipped = template(&format!("{DISABLE_ALL} --include-crds")).unwrap();
    assert_eq!(json!(shipped), json!(service_api::crds::definitions()));
}

#[test]
#[ignore = "needs helm and kubectl"]
fn monitoring_renders_the_same_objects_as_its_kustomize_folder() {
    let chart = normalized(template("--set monitoring.enabled=true").unwrap());
    for (name, object) in normalized(kustomize("monitoring")) {
        assert_eq!(chart[&name], object, "{name}");
    }
}

#[test]
#[ignore = "needs helm"]
fn static_pods_are_monitored_in_place_of_the_deployment() {
    let flags =
        "--namespace other --set controllers.staticPod=true,webhook.enabled=false,monitoring.enabled=true";
    let chart = normalized(template_exactly(flags).unwrap());
    for kind in ["Deployment", "Service", "ServiceMonitor"] {
        assert!(!chart.contains_key(&format!("{kind}/service-controller-manager")), "{kind}");
    }
    assert!(
        chart["PrometheusRule/service-controller-manager"].to_string().contains("ServiceControllersGone")
    );

    let static_pod = &objects(&read("manifests/control-plane/static-pod-kubeadm.yaml"))[0];
    let service = &chart["Service/service-controller-manager-static"];
    assert_eq!(service["metadata"]["namespace"], static_pod["metadata"]["namespace"]);
    assert_eq!(
        service["spec"]["selector"],
        json!({"component": static_pod["metadata"]["labels"]["component"]})
    );
    let port = &service["spec"]["ports"][0]["port"];
    assert!(has_flags(&static_pod["spec"]["containers"][0], &format!("--secure-port={port}")));
    let job_label =
        chart["ServiceMonitor/service-controller-manager-static"]["spec"]["jobLabel"].as_str().unwrap();
    assert_eq!(service["metadata"]["labels"][job_label], "service-controller-manager");
}

#[test]
#[ignore = "needs helm"]
fn the_controllers_and_their_shadow_both_get_the_flags_for_node_disruptions() {
    let values =
        "controllers.keepEndpointsDuringNodeDisruption=true,controllers.withdrawUnreachableNodes=true";
    let chart = normalized(template(&format!("--set {values},shadow.enabled=true")).unwrap());
    for (name, may_watch_leases) in [("service-controller-manager", true), ("service-shadow", false)] {
        let container = &pod(&chart, &format!("Deployment/{name}"))["containers"][0];
        for flag in ["--keep-endpoints-during-node-disruption", "--withdraw-unreachable-nodes"] {
            assert!(has_flags(container, flag), "{name}");
        }
        assert_eq!(chart[&format!("ClusterRole/{name}")].to_string().contains("leases"), may_watch_leases);
    }
}

#[test]
#[ignore = "needs helm and kubectl"]
fn the_config_map_value_renders_the_pod_of_the_proxy_kubeadm_folder() {
    let name = "DaemonSet/service-node-proxy";
    let (chart, folder) = (normalized(template(ENABLE_ALL).unwrap()), normalized(kustomize("proxy-kubeadm")));
    let (chart, folder) = (pod(&chart, name), pod(&folder, name));
    for field in
        ["/volumes", "/containers/0/env", "/containers/0/volumeMounts", "/initContainers/0/volumeMounts/0"]
    {
        assert_eq!(chart.pointer(field).unwrap(), folder.pointer(field).unwrap(), "{field}");
    }
    assert!(has_flags(&chart["containers"][0], "--config=/var/lib/kube-proxy/config.conf"));
    assert!(!chart.to_string().contains("--cluster-cidr"), "{chart}");
}

#[rstest]
#[case("proxy.configMap=kube-proxy", "--config=/var/lib/kube-proxy/config.conf")]
#[case(
    "proxy.extraArgs[0]=--detect-local-mode=NodeCIDR,proxy.apiServer.host=api,proxy.mode=ipvs",
    "--detect-local-mode=NodeCIDR"
)]
#[case(&format!("{WITHOUT_CONFIG_MAP},proxy.mode=iptables"), "--proxy-mode=iptables")]
#[case(&format!("{WITHOUT_CONFIG_MAP},proxy.extraArgs[0]=--conntrack-min=5"), "--conntrack-min=5")]
#[ignore = "needs helm"]
fn the_init_container_has_the_proxys_settings(#[case] values: &str, #[case] flag: &str) {
    let chart = normalized(template(&format!("--set 'proxy.enabled=true,{values}'")).unwrap());
    let init = &pod(&chart, "DaemonSet/service-node-proxy")["initContainers"][0];
    assert!(has_flags(init, &format!("--init-only {flag}")), "{init}");
    assert_eq!(init["securityContext"]["privileged"], true);
}

#[test]
#[ignore = "needs helm"]
fn the_values_of_the_last_release_keep_their_meaning() {
    let values = format!("-f {LAST_RELEASE}/defaults.yaml -f {LAST_RELEASE}/values.yaml");
    let chart = normalized(template(&values).unwrap());
    for (name, flags, replicas) in [
        ("Deployment/service-controller-manager", "--leader-elect=true", json!(2)),
        ("Deployment/service-ledger", "--repair=report --service-node-port-range=20000-20999", json!(1)),
        ("Deployment/service-webhook", "--service-node-port-range=20000-20999", json!(3)),
        ("Deployment/service-shadow", "--service-node-port-range=20000-20999", json!(1)),
        (
            "DaemonSet/service-node-proxy",
            "--cluster-cidr=192.168.0.0/16,fd00::/48 --rule-layout=kube-proxy",
            Value::Null,
        ),
    ] {
        let (workload, pod) = (&chart[name], pod(&chart, name));
        let container = &pod["containers"][0];
        assert!(
            has_flags(container, &format!("--v=4 {flags}")) && !has_flags(container, "--repair=safe"),
            "{container}"
        );
        assert_eq!([&container["image"], &container["imagePullPolicy"]], ["example.com/scm:v2", "Always"]);
        assert_eq!(container["resources"]["limits"]["memory"], "1Gi");
        assert!(container["resources"]["requests"].is_object());
        assert_eq!(pod["nodeSelector"], json!({"kubernetes.io/os": "linux", "pool": "system"}));
        assert_eq!(pod["tolerations"].as_array().unwrap().last().unwrap()["key"], "pool");
        assert_eq!(pod["imagePullSecrets"][0]["name"], "registry");
        assert_eq!(workload["spec"]["template"]["metadata"]["annotations"]["team"], "network");
        assert_eq!(workload["spec"]["replicas"], replicas);
        assert_eq!(workload["metadata"]["namespace"], "kube-system");
    }
    let env = &pod(&chart, "DaemonSet/service-node-proxy")["containers"][0]["env"];
    assert_eq!([&env[1]["value"], &env[2]["value"]], ["api.example.com", "443"]);
    assert_eq!(
        chart["ClusterRoleBinding/service-controller-manager-metrics"]["subjects"][0]["name"],
        "scraper"
    );
    assert_eq!(
        chart["MutatingWebhookConfiguration/service-control-plane"]["webhooks"][0]["failurePolicy"],
        "Fail"
    );
    assert!(!chart.contains_key("PodDisruptionBudget/service-ledger"));
}

#[test]
#[ignore = "needs helm"]
fn every_object_is_labelled_and_no_pod_matches_another_workloads_selector() {
    for object in template(&format!("{ENABLE_ALL} --set commonLabels.team=network")).unwrap() {
        let (name, labels) = (&object["metadata"]["name"], &object["metadata"]["labels"]);
        let standard =
            ["name", "instance", "managed-by"].map(|key| &labels[format!("app.kubernetes.io/{key}")]);
        assert_eq!(standard, ["service-controller-manager", "test", "Helm"], "{name}");
        assert_eq!(labels["team"], "network");
        if let Some(template) = object.pointer("/spec/template") {
            let pod = &template["metadata"]["labels"];
            assert_eq!(pod["team"], "network");
            for selected in ["service-controller-manager", "service-node-proxy"] {
                assert_eq!(pod["app.kubernetes.io/name"] == selected, name == selected);
            }
        }
    }
}

/// Returns the objects that mention kube-system. Two kinds of mention are ignored: the conditions that exempt the Services in kube-system,
/// and the reference to the kube-system Namespace, whose UID identifies the cluster.
fn mentioning_kube_system(objects: &[Value]) -> Vec<String> {
    let all = objects.iter().map(Value::to_string);
    all.filter(|object| {
        object.replace("'kube-system'", "").replace(r#"["kube-system""#, "").contains("kube-system")
    })
    .collect()
}

/// Asserts that every webhook treats the Services of `namespace` like those of kube-system.
fn assert_exempt(objects: &[Value], namespace: &str) {
    for webhook in objects.iter().filter_map(|object| object["webhooks"].as_array()).flatten() {
        assert_eq!(
            webhook["namespaceSelector"]["matchExpressions"][0]["values"],
            json!(["kube-system", namespace])
        );
    }
}

#[rstest]
#[case("", "Fail", [20, 20])]
#[case("--set webhook.strict=false", "Ignore", [8, 2])]
#[case("--set webhook.strict=false,webhook.exemptNamespaces[0]=shop", "Ignore", [8, 2])]
#[ignore = "needs helm"]
fn the_webhook_fails_closed_unless_it_is_told_not_to(
    #[case] flags: &str,
    #[case] policy: &str,
    #[case] timeouts: [u8; 2],
) {
    let chart = normalized(template(flags).unwrap());
    for (kind, timeout) in ["Mutating", "Validating"].into_iter().zip(timeouts) {
        let webhooks = &chart[&format!("{kind}WebhookConfiguration/service-control-plane")]["webhooks"];
        assert_eq!([&webhooks[0]["failurePolicy"], &webhooks[1]["failurePolicy"]], [policy, "Ignore"]);
        assert_eq!(webhooks[0]["timeoutSeconds"], timeout);
        assert_eq!(webhooks[2], Value::Null);
    }
    assert_eq!(chart.contains_key(WEBHOOK_JOB), policy == "Fail");
}

#[test]
#[ignore = "needs helm"]
fn the_webhooks_check_runs_where_a_replica_would_and_contacts_nothing() {
    let values = "--set webhook.nodeSelector.role=system,webhook.tolerations[0].key=system,webhook.extraVolumes[0].name=tls \
        --set webhook.hostNetwork=true,webhook.securePort=9,webhook.extraArgs[0]=--v=2,imagePullSecrets[0].name=registry \
        --set webhook.affinity.nodeAffinity.x=y,webhook.affinity.podAntiAffinity.x=y";
    let chart = normalized(template(values).unwrap());
    let (check, replica) = (pod(&chart, WEBHOOK_JOB), pod(&chart, WEBHOOK));
    for field in
        "nodeSelector tolerations volumes hostNetwork imagePullSecrets priorityClassName securityContext \
        affinity/nodeAffinity containers/0/image containers/0/resources containers/0/securityContext"
            .split(' ')
    {
        assert_eq!(
            check.pointer(&format!("/{field}")).unwrap(),
            replica.pointer(&format!("/{field}")).unwrap()
        );
    }
    for field in ["/initContainers", "/affinity/podAntiAffinity", "/containers/0/ports"] {
        assert!(check.pointer(field).is_none() && replica.pointer(field).is_some(), "{field}");
    }
    assert_eq!(check["automountServiceAccountToken"], false);
    let metadata = &chart[WEBHOOK_JOB]["spec"]["template"]["metadata"];
    assert_ne!(metadata["labels"]["app"], chart["Service/service-webhook"]["spec"]["selector"]["app"]);
    assert_eq!(metadata["annotations"]["linkerd.io/inject"], "disabled");
}

/// Runs the command of the webhook's check with its variables, for a release in the namespace `platform`. `$DIR` has certificates.
#[rstest]
#[case("", "", 0, "the webhook can start")]
#[case("--tls-cert-file=$DIR/own.crt,--tls-private-key-file=$DIR/own.key", "", 0, "the webhook can start")]
#[case("--webhook-port=$TAKEN", "", 0, "the webhook can start")]
#[case("--tls-cert-file=$DIR/own.crt", "", 2, "--tls-private-key-file")]
#[case("--tls-cert-file=$DIR/absent,--tls-private-key-file=$DIR/own.key", "", 1, "absent")]
#[case("--tls-cert-file=$DIR/own.key,--tls-private-key-file=$DIR/own.crt", "", 1, "contains no certificate")]
#[case("--tls-cert-file=$DIR/own.crt,--tls-private-key-file=$DIR/other.key", "", 1, "--tls-private-key-file")]
#[case(
    "--tls-cert-file=$DIR/other.crt,--tls-private-key-file=$DIR/other.key",
    "",
    1,
    "not valid for service-webhook.platform.svc"
)]
#[case(
    "--tls-cert-file=$DIR/other.crt,--tls-private-key-file=$DIR/other.key",
    "SCM_WEBHOOK_SERVICE=a/other",
    0,
    "the webhook can start"
)]
#[case("", "SCM_WEBHOOK_PORT=10257", 1, "are both 10257")]
#[case("", "SCM_LOG_FORMAT=jsn", 2, "jsn")]
#[case("", "SCM_SHUTDOWN_DELAY_DURATION=30", 2, "30")]
#[case("", "SCM_LOG=a=b=c", 1, "SCM_LOG")]
#[case("--nonsense", "", 2, "--nonsense")]
#[case("--log-format=jsn", "", 2, "jsn")]
#[ignore = "needs helm"]
fn the_webhooks_check_fails_if_a_replica_could_not_work(
    #[case] flags: &str,
    #[case] variable: &str,
    #[case] status: i32,
    #[case] printed: &str,
) {
    let dir = tempfile::tempdir().unwrap();
    for (file, name) in [("own", "service-webhook.platform.svc"), ("other", "other.a.svc")] {
        let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        std::fs::write(dir.path().join(format!("{file}.crt")), issued.cert.pem()).unwrap();
        std::fs::write(dir.path().join(format!("{file}.key")), issued.signing_key.serialize_pem()).unwrap();
    }
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let flags = flags
        .replace("$DIR", dir.path().to_str().unwrap())
        .replace("$TAKEN", &taken.local_addr().unwrap().port().to_string());
    let values = json!({"webhook": {
        "extraArgs": flags.split_terminator(',').collect::<Vec<_>>(),
        "extraEnv": Vec::from_iter(variable.split_once('=').map(|(name, value)| json!({"name": name, "value": value}))),
    }});
    let file = dir.path().join("values.json");
    std::fs::write(&file, values.to_string()).unwrap();
    let objects = template(&format!("--namespace platform -f {}", file.display())).unwrap();
    let job = objects.iter().find(|object| object["kind"] == "Job").unwrap();
    assert_eq!(job["spec"]["template"]["metadata"]["labels"]["sidecar.istio.io/inject"], "false");
    let container = &job["spec"]["template"]["spec"]["containers"][0];
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_control-plane-under-test"))
        .args(container["args"].as_array().unwrap().iter().map(text))
        .env_clear()
        .envs(
            container["env"]
                .as_array()
                .unwrap()
                .iter()
                .map(|entry| (text(&entry["name"]), text(&entry["value"]))),
        )
        .output()
        .unwrap();
    let log = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(status) && log.contains(printed), "{}: {log}", output.status);
}

/// Builds a kustomization that lies next to a copy of `manifests`.
fn build_overlay(kustomization: &str) -> Result<Vec<Value>, String> {
    let overlay = tempfile::tempdir().unwrap();
    std::fs::write(overlay.path().join("kustomization.yaml"), kustomization).unwrap();
    sh(&format!("cp -R manifests '{0}'; kubectl kustomize '{0}'", overlay.path().display()))
        .map(|yaml| objects(&yaml))
}

#[rstest]
#[ignore = "needs helm and kubectl"]
fn the_manuals_overlay_exempts_a_namespace_as_the_chart_does(
    #[values("kube-system", "netplane")] namespace: &str,
) {
    let manual = read("docs/reference/webhook.md");
    let overlay = manual.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    let moved = if namespace == "kube-system" { String::new() } else { format!("namespace: {namespace}") };
    let folder = normalized(build_overlay(&format!("{overlay}{moved}")).unwrap());
    let chart = normalized(
        template(&format!("-n {namespace} --set webhook.exemptNamespaces[0]=calico-system")).unwrap(),
    );
    for kind in ["Mutating", "Validating"] {
        let name = format!("{kind}WebhookConfiguration/service-control-plane");
        assert_eq!(chart[&name], folder[&name]);
        assert_eq!(chart[&name]["webhooks"][2]["failurePolicy"], "Ignore");
    }
}

#[rstest]
#[ignore = "needs kubectl"]
fn an_overlay_that_renames_the_webhook_fails_to_build(#[values("namePrefix", "nameSuffix")] field: &str) {
    let error = build_overlay(&format!("{field}: prod\nresources: [manifests/webhook]")).unwrap_err();
    assert!(error.contains("theWebhookCannotBeRenamed"), "{error}");
}

#[rstest]
#[ignore = "needs helm"]
fn the_chart_can_be_installed_in_another_namespace(
    #[values("--namespace 42", "--set-string namespaceOverride=42")] flag: &str,
) {
    let objects = template(&format!("{ENABLE_ALL} {flag}")).unwrap();
    assert_eq!(mentioning_kube_system(&objects), [""; 0]);
    assert_exempt(&objects, "42");
    let chart = normalized(objects);
    assert_eq!(chart["Deployment/service-ledger"]["metadata"]["namespace"], "42");
}

#[rstest]
#[ignore = "needs kubectl"]
fn a_kustomize_folder_can_be_installed_in_another_namespace(
    #[values(
        ".",
        "ledger",
        "allocation",
        "webhook",
        "shadow",
        "proxy",
        "monitoring",
        "load-balancer",
        "endpoint-health"
    )]
    folder: &str,
) {
    let objects = build_overlay(&format!("namespace: netplane\nresources: [manifests/{folder}]")).unwrap();
    assert_eq!(mentioning_kube_system(&objects), [""; 0]);
    assert_exempt(&objects, "netplane");
}

const CONTROLLERS: &str = "Deployment/service-controller-manager";
const PROXY: &str = "DaemonSet/service-node-proxy";
const PREFLIGHT_JOB: &str = "Job/service-node-proxy-check-image-and-flags";
const WEBHOOK: &str = "Deployment/service-webhook";
const WEBHOOK_JOB: &str = "Job/service-webhook-check-image-pull-and-scheduling";
const LOAD_BALANCER: &str = "Deployment/service-load-balancer";
const ANNOUNCER: &str = "DaemonSet/service-announcer";

/// `field` is a JSON pointer, in which a leading `~` stands for `/spec/template/spec`.
#[rstest]
#[case("controllers.replicas=1", CONTROLLERS, "/spec/strategy/rollingUpdate/maxUnavailable", json!("50%"))]
#[case("controllers.hostNetwork=true,controllers.securePort=9", CONTROLLERS, "/spec/strategy/rollingUpdate/maxUnavailable", json!(1))]
#[case("shadow.hostNetwork=true,shadow.securePort=9", "Deployment/service-shadow", "/spec/strategy/rollingUpdate/maxUnavailable", json!(1))]
#[case("controllers.hostNetwork=true,controllers.securePort=9", CONTROLLERS, "~/hostNetwork", json!(true))]
#[case("controllers.securePort=9", "NetworkPolicy/service-controller-manager", "/spec/ingress/0/ports/0/port", json!(9))]
#[case("controllers.extraArgs[0]=--secure-port=9", CONTROLLERS, "~/containers/0/ports/0/containerPort", json!(9))]
#[case("webhook.port=10250", WEBHOOK, "~/containers/0/ports/0/containerPort", json!(10250))]
#[case("proxy.probePort=9", PROXY, "~/containers/0/ports/0/containerPort", json!(9))]
#[case("proxy.probePort=9", PROXY, "~/initContainers/0/args/2", json!("--probe-bind-address=0.0.0.0:9"))]
#[case("monitoring.enabled=false", PROXY, "~/initContainers/0/args/2", json!("--probe-bind-address=127.0.0.1:10266"))]
#[case("proxy.apiServer.host=fd00::1", PROXY, "~/initContainers/0/args/5", json!("--master=https://[fd00::1]:6443"))]
#[case("proxy.updateStrategy.type=OnDelete", PROXY, "/spec/updateStrategy", json!({"type": "OnDelete"}))]
#[case("proxy.extraVolumes[0].name=more", PROXY, "~/volumes/2/name", json!("more"))]
#[case("proxy.extraVolumeMounts[0].name=more", PROXY, "~/containers/0/volumeMounts/2/name", json!("more"))]
#[case("proxy.extraEnv[0].name=MORE", PROXY, "~/initContainers/0/env/1/name", json!("MORE"))]
#[case("proxy.extraArgs[0]=--v=2", PREFLIGHT_JOB, "~/containers/0/args/3", json!("--preflight"))]
#[case("proxy.ignoreTakeoverChecks={a,b}", PROXY, "~/containers/0/args/3", json!("--ignore-takeover-checks=a,b"))]
#[case("proxy.ignoreTakeoverChecks={a,b}", PREFLIGHT_JOB, "~/containers/0/args/3", json!("--ignore-takeover-checks=a,b"))]
#[case("proxy.preflight=true", PREFLIGHT_JOB, "/metadata/annotations/helm.sh~1hook", json!("pre-upgrade"))]
#[case("proxy.podLabels.team=network", PREFLIGHT_JOB, "/spec/template/metadata/labels/team", json!("network"))]
#[case("proxy.podAnnotations.team=network", PREFLIGHT_JOB, "/spec/template/metadata/annotations/team", json!("network"))]
#[case("proxy.tolerations[0].key=pool", PREFLIGHT_JOB, "~/tolerations/3/key", json!("pool"))]
#[case("proxy.tolerations[0].operator=Exists,proxy.tolerations[1].key=node.kubernetes.io/not-ready", PREFLIGHT_JOB, "~/tolerations", json!([
    {"effect": "NoSchedule", "operator": "Exists"},
    {"effect": "NoExecute", "key": "node.kubernetes.io/not-ready", "value": "never"},
    {"effect": "NoExecute", "key": "node.kubernetes.io/unreachable", "value": "never"},
]))]
#[case("installCRDs=false", WEBHOOK, "~/initContainers", json!([]))]
#[case("installCRDs=false", LOAD_BALANCER, "~/initContainers", json!([]))]
#[case("controllers.extraArgs[0]=--controllers=*", "ClusterRole/service-controller-manager", "/rules/4/resources/0", json!("servicecidrs"))]
#[case("proxy.mode=ipvs", PROXY, "~/initContainers/0/args/4", json!("--proxy-mode=ipvs"))]
#[case("loadBalancer.class=example.com/a", LOAD_BALANCER, "~/containers/0/args/4", json!("--load-balancer-class=example.com/a"))]
#[case("loadBalancer.class=example.com/a", ANNOUNCER, "~/containers/0/args/2", json!("--load-balancer-class=example.com/a"))]
#[case("loadBalancer.metallbNamespace=", LOAD_BALANCER, "~/containers/0/args/4", json!("--metallb-namespace="))]
#[case("loadBalancer.metallbNamespace=lb", ANNOUNCER, "~/containers/0/args/2", json!("--metallb-namespace=lb"))]
#[case("loadBalancer.controller.replicas=1", LOAD_BALANCER, "/spec/replicas", json!(1))]
#[case("monitoring.enabled=true", ANNOUNCER, "~/containers/0/args/1", json!("--bind-address=0.0.0.0"))]
#[case("loadBalancer.announcer.keepConnections=false", ANNOUNCER, "~/containers/0/securityContext/capabilities/add", json!(["NET_RAW"]))]
#[case("loadBalancer.announcer.proxyHealthzAddress=[::1]:9", ANNOUNCER, "~/containers/0/args/4", json!("--proxy-healthz-address=[::1]:9"))]
#[case("loadBalancer.announcer.securePort=9", ANNOUNCER, "~/containers/0/readinessProbe/httpGet/port", json!(9))]
#[case("loadBalancer.announcer.extraArgs[0]=--secure-port=9", ANNOUNCER, "~/containers/0/livenessProbe/httpGet/port", json!(9))]
#[case("loadBalancer.announcer.securePort=9", "Service/service-announcer-metrics", "/spec/ports/0/targetPort", json!(9))]
#[case("endpointHealth.cidrs={0.0.0.0/0,::/0,2001:db8::1/128,1:2:3:4:5:6:7:8/64,1::3:4:5:6:7:8/9}", "Deployment/service-endpoint-health", "~/containers/0/args/3", json!("--health-check-cidrs=0.0.0.0/0,::/0,2001:db8::1/128,1:2:3:4:5:6:7:8/64,1::3:4:5:6:7:8/9"))]
#[case("webhook.affinity.podAffinity.x=y", WEBHOOK, "~/affinity", json!({"podAffinity": {"x": "y"}}))]
#[case("webhook.podLabels.team=network", WEBHOOK, "/spec/template/metadata/labels/team", json!("network"))]
#[case("image.tag=20261226", WEBHOOK, "~/initContainers/0/image", json!("service-controller-manager:20261226"))]
#[case(&format!("image.tag=v2,image.digest=sha256:{:064}", 0), PROXY, "~/containers/0/image", json!(format!("service-controller-manager:v2@sha256:{:064}", 0)))]
#[case("webhook.resources.requests.memory=0.5Gi", WEBHOOK, "~/containers/0/resources/limits/memory", json!("0.5Gi"))]
#[case("webhook.resources.requests.memory=260M", WEBHOOK, "~/containers/0/resources/limits/memory", json!("256Mi"))]
#[case(
    "controllers.resources.requests.memory=0.5Gi",
    CONTROLLERS,
    "~/containers/0/resources/limits",
    Value::Null
)]
#[case("controllers.resources.limits.cpu=20m", CONTROLLERS, "~/containers/0/resources/requests/cpu", json!("20m"))]
#[case("monitoring.labels.release=mine", "PrometheusRule/service-node-proxy", "/metadata/labels/release", json!("mine"))]
#[case("monitoring.labels.release=mine", "ServiceMonitor/service-ledger", "/metadata/labels/release", json!("mine"))]
#[case(
    "monitoring.authorization.type=Bearer",
    "ServiceMonitor/service-ledger",
    "/spec/endpoints/0/bearerTokenFile",
    Value::Null
)]
#[case("monitoring.authorization.type=Bearer", "ServiceMonitor/service-ledger", "/spec/endpoints/0/authorization/type", json!("Bearer"))]
#[case(
    "monitoring.authorization.type=Bearer",
    "ServiceMonitor/service-node-proxy",
    "/spec/endpoints/0/authorization",
    Value::Null
)]
#[ignore = "needs helm"]
fn a_value_sets_the_expected_field(
    #[case] value: &str,
    #[case] name: &str,
    #[case] field: &str,
    #[case] expected: Value,
) {
    let chart = normalized(template(&format!("{ENABLE_ALL} --set '{value}'")).unwrap());
    let found = chart[name].pointer(&field.replace("~/", "/spec/template/spec/"));
    assert_eq!(found.unwrap_or(&Value::Null), &expected);
}

#[rstest]
#[case("proxy.enabled=true", "proxy.apiServer.host is required")]
#[case("proxy.enabled=true,proxy.apiServer.host=api", "proxy.clusterCIDRs is required")]
#[case("proxy.enabled=true,proxy.apiServer.host=api", "proxy.mode is required")]
#[case("proxy.ignoreTakeoverChecks={a b}", "ignoreTakeoverChecks")]
#[case("proxy.apiServer.host=https://example.com:6443", "host")]
#[case("controllers.enabled=null", "enabled")]
#[case("webhook.enable=true", "enable")]
// A switch that is missing, as in the reused defaults of an older chart, must not count as false.
#[case("installCRDs=null", "installCRDs")]
#[case("webhook.strict=null", "strict")]
#[case("proxy.configMap=null", "configMap")]
#[case("proxy.initSysctls=null", "initSysctls")]
#[case("proxy.preflight=null", "preflight")]
#[case("loadBalancer.metallbNamespace=null", "metallbNamespace")]
#[case("loadBalancer.announcer.keepConnections=null", "keepConnections")]
#[case("webhook.exemptNamespaces={shop,Calico_System}", "exemptNamespaces/1")]
#[case("webhook.exemptNamespaces={shop,}", "exemptNamespaces/1")]
#[case("webhook.exemptNamespaces=shop", "exemptNamespaces")]
#[case(&format!("webhook.exemptNamespaces[0]={}", "n".repeat(64)), "exemptNamespaces/0")]
#[case("proxy.enabled=true,proxy.configMap=kube-proxy,proxy.probePort=10256", "proxy.probePort must be free")]
#[case("proxy.clusterCIDRs[0]=10.244.0.0", "clusterCIDRs")]
#[case("proxy.clusterCIDRs[0]=10.244.0.0/99", "clusterCIDRs")]
#[case("proxy.mode=userspace", "mode")]
#[case(
    "proxy.enabled=true,proxy.configMap=a,proxy.updateStrategy.rollingUpdate.maxSurge=1",
    "must not set maxSurge"
)]
#[case("endpointHealth.cidrs[0]=192.0.256.0/24", "cidrs")]
#[case("endpointHealth.cidrs[0]=fd00::/129", "cidrs")]
#[case("endpointHealth.cidrs[0]=fd00::1::/64", "cidrs")]
#[case("endpointHealth.cidrs[0]=1:2:3:4::5:6:7:8/64", "cidrs")]
#[case("loadBalancer.class=a b", "class")]
#[case("loadBalancer.metallbNamespace=Metal_LB", "metallbNamespace")]
#[case("loadBalancer.enabled=true,loadBalancer.announcer.securePort=10258", "securePort must be free")]
#[case("loadBalancer.enabled=true,proxy.enabled=true,proxy.configMap=a,proxy.probePort=10267", "must differ")]
#[case("webhook.port=10257", "webhook.port and webhook.securePort must differ")]
#[case("serviceNodePortRange=32767-30000", "serviceNodePortRange must be")]
#[case("serviceNodePortRange=30000-70000", "serviceNodePortRange must be")]
#[case("controllers.hostNetwork=true", "needs another securePort")]
#[case("ledger.podLabels.app=mine", "podLabels must not set app")]
#[case("namespaceOverride=Net_plane", "namespaceOverride")]
#[case("controllers.staticPod=true,controllers.keepEndpointsDuringNodeDisruption=true", "the pod's manifest")]
#[case("image.digest=latest", "digest")]
#[case("ledger.replicas=0", "replicas")]
#[case("serviceNodePortRange=all", "serviceNodePortRange")]
#[ignore = "needs helm"]
fn an_invalid_value_is_rejected_with_an_explanation(#[case] value: &str, #[case] expected: &str) {
    let error = template(&format!("--set '{value}'")).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
#[ignore = "needs helm"]
fn a_parent_chart_can_switch_the_chart_on_and_off() {
    let parent = tempfile::tempdir().unwrap();
    let name = "service-controller-manager";
    let dependency = json!({"name": name, "version": "*", "condition": format!("{name}.enabled")});
    let chart =
        json!({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]});
    std::fs::write(parent.path().join("Chart.yaml"), chart.to_string()).unwrap();
    let parent = parent.path().display();
    sh(&format!("cp -RL charts '{parent}'")).unwrap();

    let render = |enabled| {
        sh(&format!(
            "helm template test '{parent}' --set {name}.controllers.enabled=true,{name}.webhook.enabled=true,{name}.enabled={enabled}"
        ))
        .unwrap()
    };
    assert_eq!(objects(&render(true)), template("").unwrap());
    assert_eq!(render(false).trim(), "");
}

#[test]
#[ignore = "needs helm"]
fn manifests_with_windows_line_endings_render_the_same_objects() {
    let copy = tempfile::tempdir().unwrap();
    let copy = copy.path().display();
    let rendered = sh(&format!(
        r"cp -RL {CHART}/. '{copy}'
        find '{copy}' -name '*.yaml' -exec sed -i 's/$/\r/' {{}} +
        helm template test '{copy}' --set controllers.enabled=true,webhook.enabled=true {ENABLE_ALL}"
    ));
    assert_eq!(objects(&rendered.unwrap().replace('\r', "")), template(ENABLE_ALL).unwrap());
}
