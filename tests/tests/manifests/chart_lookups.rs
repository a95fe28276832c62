//! Tests how the chart looks up existing objects in the cluster. The tests run against kube-apiserver, which also validates every object.

use service_tests::{
    eventually::eventually,
    require,
    servers::api_server::{ApiServer, ranges},
};

use crate::{chart::CHART, files::sh};

/// Shell functions that every script can call:
///
/// - `upgrade NAMESPACE FLAG...` installs or upgrades the chart with the proxy enabled. The webhook fails open, because its hook would
///   never complete on this server.
/// - `pod NAMESPACE` prints the proxy's pod spec as JSON.
/// - `kube_proxy MODE [CIDRS]` writes kube-proxy's ConfigMap with that proxy mode and those pod ranges.
const HELPERS: &str = r#"
upgrade() {
    helm upgrade --install test "$CHART" --skip-crds --create-namespace \
        --set controllers.enabled=true,webhook.enabled=true,webhook.strict=false,proxy.enabled=true,proxy.initSysctls=false --namespace "$@"
}
pod() { kubectl get daemonset service-node-proxy -o jsonpath='{.spec.template.spec}' --namespace "$1"; }
kube_proxy() {
    kubectl -n kube-system create configmap kube-proxy --from-literal="config.conf={mode: $1, clusterCIDR: '${2-}'}" --dry-run=client -o yaml |
        kubectl apply -f -
}
"#;

/// A shell in which kubectl and Helm are configured for the same API server.
pub(crate) struct Shell(tempfile::NamedTempFile);

impl Shell {
    pub(crate) fn new(server: &ApiServer) -> Self {
        let shell = Self(tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&shell.0, server.kubeconfig()).unwrap();
        shell
    }

    pub(crate) fn run(&self, script: &str) -> Result<String, String> {
        sh(&format!("export KUBECONFIG='{}' CHART={CHART}\n{HELPERS}\n{script}", self.0.path().display()))
    }

    /// Asserts that the script succeeds, and that it prints every string in `present` and no string in `absent`.
    #[track_caller]
    fn assert_prints(&self, script: &str, present: &[&str], absent: &[&str]) {
        let output = self.run(script).unwrap();
        assert!(present.iter().all(|text| output.contains(text)), "{script}\n{output}");
        assert!(!absent.iter().any(|text| output.contains(text)), "{script}\n{output}");
    }

    #[track_caller]
    fn assert_fails(&self, script: &str, expected: &str) {
        let error = self.run(script).unwrap_err();
        assert!(error.contains(expected), "{script}\n{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs helm, kubectl, jq and KUBEBUILDER_ASSETS"]
async fn the_chart_takes_its_settings_from_the_cluster() {
    let server = ApiServer::real(require::variable("KUBEBUILDER_ASSETS").into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    requires_values_it_cannot_look_up(&shell);
    leaves_an_existing_installation_as_it_is(&shell);
    copies_the_config_map_to_another_namespace(&shell);
    server.stop().await.unwrap();
}

/// If an upgrade sets any value, Helm forgets all the values that were set earlier. So an upgrade can omit a component by accident.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs helm, kubectl and KUBEBUILDER_ASSETS"]
async fn an_upgrade_that_omits_a_component_in_use_is_rejected() {
    const CREATE_DEPENDENT_OBJECTS: &str = r#"
    kubectl create service loadbalancer web --tcp=80
    kubectl patch service web --subresource=status -p '{"status": {"conditions": [{"type": "service-control-plane.io/AddressAssigned",
        "status": "True", "reason": "Assigned", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}'
    printf '%s\n' 'apiVersion: discovery.k8s.io/v1' 'kind: EndpointSlice' 'addressType: IPv4' \
        'metadata: {name: db, annotations: {service-control-plane.io/health-check: "tcpSocket: {port: 80}"}}' | kubectl create -f -"#;
    const CREATE_KUBE_PROXY: &str = "kubectl -n kube-system get daemonset service-node-proxy -o json |
        sed s/service-node-proxy/kube-proxy/g | kubectl create -f -";
    let server = ApiServer::real(require::variable("KUBEBUILDER_ASSETS").into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    let upgrade = |values: &str| {
        format!(
            "helm upgrade --install test $CHART --skip-crds --no-hooks --namespace kube-system \
             --set controllers.enabled=true,webhook.enabled=false,proxy.initSysctls=false,proxy.apiServer.host=api,proxy.mode=iptables,proxy.clusterCIDRs[0]=10.9.0.0/16{values}"
        )
    };
    let dry_run = |values: &str| format!("{} --dry-run=server", upgrade(values));
    let [proxy, load_balancer, health] =
        [",proxy.enabled=true", ",loadBalancer.enabled=true", ",endpointHealth.enabled=true"];
    shell.run(&upgrade(&[proxy, load_balancer, health].concat())).unwrap();
    shell.assert_prints(&dry_run(proxy), &["kind: DaemonSet"], &["service-announcer"]);
    shell.assert_fails(&dry_run(",controllers.staticPod=true --reuse-values"), "no static pod is Ready");

    shell.run(CREATE_DEPENDENT_OBJECTS).unwrap();
    shell.assert_fails(&upgrade(&[load_balancer, health].concat()), "start kube-proxy first");
    shell.assert_fails(&upgrade(&[proxy, health].concat()), "set loadBalancer.enabled=false");
    shell.assert_fails(&upgrade(&[proxy, load_balancer].concat()), "set endpointHealth.enabled=false");
    shell.assert_prints(&dry_run(" --reuse-values"), &["service-node-proxy", "service-announcer"], &[]);
    shell.assert_prints(
        &dry_run(",proxy.enabled=false,loadBalancer.enabled=false,endpointHealth.enabled=false"),
        &[],
        &["kind: DaemonSet"],
    );

    shell.run(CREATE_KUBE_PROXY).unwrap();
    let set_ready_pods = |ours: u8, upstream: u8| {
        for (name, ready) in [("service-node-proxy", ours), ("kube-proxy", upstream)] {
            let patch = serde_json::json!({"status": {"desiredNumberScheduled": 2, "numberReady": ready}});
            let command = format!("kubectl -n kube-system patch ds/{name} --subresource=status -p '{patch}'");
            shell.run(&command).unwrap();
        }
    };
    // Each pair has the number of ready pods of our proxy and of kube-proxy, on two nodes:
    // - (2, 0): kube-proxy cannot start.
    // - (1, 1): kube-proxy runs on only one node.
    // - (2, 2): kube-proxy runs but cannot sync.
    // - (0, 1): kube-proxy is missing from a node on which our proxy is restarting.
    for (ours, upstream) in [(2, 0), (1, 1), (2, 2), (0, 1)] {
        set_ready_pods(ours, upstream);
        shell.assert_fails(&dry_run(&[load_balancer, health].concat()), "set proxy.enabled=false");
    }
    set_ready_pods(0, 2);
    shell.assert_prints(
        &dry_run(&[load_balancer, health].concat()),
        &["service-announcer"],
        &["--rule-layout"],
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs helm, kubectl and KUBEBUILDER_ASSETS"]
async fn a_node_selector_that_would_stop_every_working_pod_is_rejected() {
    const UPGRADE: &str = "upgrade kube-system --set proxy.apiServer.host=api,proxy.mode=iptables,proxy.clusterCIDRs[0]=10.9.0.0/16,loadBalancer.enabled=true";
    const CREATE_NODE: &str = "printf '%s\\n' 'apiVersion: v1' 'kind: Node' \
        'metadata: {name: node-1, labels: {kubernetes.io/os: linux, role: worker}}' | kubectl create -f -";
    const READY_STATUS_PATCH: &str = r#"--subresource=status -p '{"status": {"numberReady": 1}}'"#;
    let server = ApiServer::real(require::variable("KUBEBUILDER_ASSETS").into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    shell.run(CREATE_NODE).unwrap();
    shell.run(UPGRADE).unwrap();
    for (key, name) in [("proxy", "service-node-proxy"), ("loadBalancer.announcer", "service-announcer")] {
        let select = |label: &str| format!("{UPGRADE},{key}.nodeSelector.{label} --dry-run=server");
        shell.assert_prints(&select("role=wroker"), &["role: wroker"], &[]);

        shell.run(&format!("kubectl -n kube-system patch daemonset {name} {READY_STATUS_PATCH}")).unwrap();
        shell.assert_fails(&select("role=wroker"), &format!("would stop every pod of {name}"));
        shell.assert_fails(&select("absent="), &format!("would stop every pod of {name}"));
        shell.assert_prints(&select("role=worker"), &["role: worker"], &[]);
    }
    server.stop().await.unwrap();
}

/// No pod starts on this server, so the webhook's hook never completes, and the webhook is always down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs helm, kubectl and KUBEBUILDER_ASSETS"]
async fn the_webhook_fails_closed_only_after_its_check_and_outside_exempt_namespaces() {
    const UPGRADE: &str = "helm upgrade --install test $CHART --skip-crds --namespace kube-system --timeout=2s \
        --set controllers.enabled=false,ledger.enabled=false,webhook.enabled=true";
    const CHECK: &str = "service-webhook-check-image-pull-and-scheduling";
    let server = ApiServer::real(require::variable("KUBEBUILDER_ASSETS").into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    let until_created = async |namespace: &str, expected: bool| {
        let create = format!("kubectl -n {namespace} create service clusterip web --tcp=80 --dry-run=server");
        let is_expected = |result: Result<String, String>| match result {
            Ok(_) => expected,
            Err(error) => !expected && error.contains("failed calling webhook"),
        };
        eventually(&create, async || is_expected(shell.run(&create)).then_some(())).await;
    };
    for _ in 0..2 {
        shell.assert_fails(UPGRADE, CHECK);
        shell.assert_prints("kubectl get -A -o name mutatingwebhookconfigurations,validatingwebhookconfigurations,deployments", &[], &["service-"]);
    }
    shell.run(&format!("{UPGRADE},webhook.strict=false")).unwrap();
    shell.assert_fails(UPGRADE, CHECK);
    until_created("default", true).await;

    shell.assert_prints(
        &format!("{UPGRADE} --no-hooks"),
        &["kubectl delete", "helm upgrade --install test"],
        &[],
    );
    shell.run(&format!("{UPGRADE},webhook.exemptNamespaces[0]=kube-public")).unwrap();
    until_created("default", false).await;
    until_created("kube-public", true).await;

    // A replica owns the CA bundle of each entry, which must not keep Helm from removing an entry.
    for kind in ["mutating", "validating"] {
        let patch = r#"[{"op": "add", "path": "/webhooks/2/clientConfig/caBundle", "value": "YQ=="}]"#;
        shell
            .run(&format!(
                "kubectl patch {kind}webhookconfiguration service-control-plane --type=json -p '{patch}'"
            ))
            .unwrap();
    }
    shell.assert_prints(
        &format!(
            "{UPGRADE}; kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations -o yaml"
        ),
        &["mutate."],
        &["exempt."],
    );
    until_created("kube-public", false).await;
    server.stop().await.unwrap();
}

/// The preflight hook is a Job that checks whether the new proxy can run. Argo CD applies the output of `helm template`, with the hook's
/// objects first. The chart's other RBAC objects may not exist at that point, so the hook must include its own.
#[tokio::test]
#[ignore = "needs root, helm, kubectl and KUBEBUILDER_ASSETS"]
async fn the_preflight_hook_includes_the_permissions_that_it_needs() {
    const PREFLIGHT: &str = concat!(
        "token=$(kubectl -n kube-system create token service-node-proxy-check)
        kubectl config view --raw >$KUBECONFIG.check; trap 'rm $KUBECONFIG.check' EXIT
        kubectl --kubeconfig $KUBECONFIG.check config set-credentials check --token=$token
        kubectl --kubeconfig $KUBECONFIG.check config set-context --current --user=check\n",
        env!("CARGO_BIN_EXE_control-plane-under-test"),
        " proxy --preflight --hostname-override=node-1 --kubeconfig=$KUBECONFIG.check"
    );
    require::private_namespaces();
    // kube-apiserver takes its advertised address from the default route.
    sh("ip link add v0 up type veth peer name v1; ip link set v1 up; ip addr add 192.0.2.1/24 dev v0
        ip route add default via 192.0.2.2")
    .unwrap();
    let server = ApiServer::real(require::variable("KUBEBUILDER_ASSETS").into(), &ranges()).await.unwrap();
    let shell = Shell::new(&server);
    shell.assert_prints(
        "printf '%s\\n' 'apiVersion: v1' 'kind: Node' 'metadata: {name: node-1}' | kubectl create -f -
        helm template test $CHART --namespace kube-system --set controllers.enabled=false,webhook.enabled=false,proxy.enabled=true,proxy.configMap=kube-proxy |
            kubectl apply -l app.kubernetes.io/component=proxy-check -f - \\
            -o go-template='{{range .items}}{{.kind}} {{index .metadata.annotations \"helm.sh/hook-weight\"}} \
            {{index .metadata.annotations \"helm.sh/hook\"}};{{end}}'",
        &["ServiceAccount -1 pre-upgrade", "ClusterRole -1 pre-upgrade", "Binding -1 pre-upgrade", "Job 0 pre-upgrade"],
        &["DaemonSet"],
    );
    // The first Job still exists and its pod template is immutable, so a changed template must create a new Job.
    shell.assert_prints(
        "helm template test $CHART --set controllers.enabled=false,webhook.enabled=false,proxy.enabled=true,proxy.configMap=kube-proxy,proxy.resources.limits.memory=99Mi |
            kubectl apply -l app.kubernetes.io/component=proxy-check -f - | grep ^job",
        &["created"],
        &[],
    );
    let until_preflight = async |text: &str, passes: bool| {
        eventually(text, async || {
            let result = shell.run(PREFLIGHT);
            let passed = result.is_ok();
            (passed == passes && result.unwrap_or_else(|error| error).contains(text)).then_some(())
        })
        .await;
    };
    until_preflight("the proxy can run on node node-1", true).await;
    for (verb, text) in [("list", "may not watch services; grant"), ("watch", "at the cluster scope; grant")]
    {
        let patch = format!(r#"[{{"op":"replace","path":"/rules/0/verbs","value":["{verb}"]}}]"#);
        shell
            .run(&format!("kubectl patch clusterrole service-node-proxy-check --type=json -p '{patch}'"))
            .unwrap();
        until_preflight(text, false).await;
    }
    server.stop().await.unwrap();
}

fn requires_values_it_cannot_look_up(shell: &Shell) {
    shell.assert_fails("upgrade netplane", "proxy.apiServer.host is required");
    shell.assert_fails("upgrade netplane --set proxy.apiServer.host=api", "proxy.clusterCIDRs is required");
}

/// Upgrades an installation that is in kube-system although its release is not, and that does not use kube-proxy's ConfigMap.
fn leaves_an_existing_installation_as_it_is(shell: &Shell) {
    let host = "--set proxy.apiServer.host=api";
    let values = format!("{host},proxy.clusterCIDRs={{10.9.0.0/16}}");
    let install = format!("upgrade old {values},namespaceOverride=kube-system");
    shell.assert_fails(&install, "proxy.mode is required");
    shell.assert_prints(
        &format!("{install},proxy.mode=nftables"),
        &["does not use kube-proxy's ConfigMap"],
        &[],
    );
    shell.assert_fails(&format!("kube_proxy iptables; upgrade old {values}"), "proxy.mode is required");
    shell.assert_prints(
        &format!("upgrade old {values},proxy.mode=nftables; pod kube-system"),
        &["in the namespace kube-system", "--cluster-cidr=10.9.0.0/16"],
        &["--config"],
    );

    // An upgrade that forgets the pod ranges must not change them.
    shell.assert_fails(&format!("upgrade old {host}"), "proxy.clusterCIDRs is required");
    for (ranges, flags) in
        [("", ""), ("10.8.0.0/16", ""), ("10.8.0.0/16", "--set proxy.configMap=kube-proxy")]
    {
        shell.assert_fails(
            &format!("kube_proxy iptables {ranges}; upgrade old {flags}"),
            &format!(r#"pod ranges from "10.9.0.0/16" to "{ranges}""#),
        );
    }

    // An upgrade that forgets the mode must not open node ports.
    shell.assert_fails("kube_proxy iptables 10.9.0.0/16; upgrade old", "mode from nftables to iptables");
    shell.assert_prints(
        "kube_proxy nftables 10.9.0.0/16; upgrade old --no-hooks; pod kube-system; helm uninstall test --namespace old",
        &["--config=", r#""configMap":{"defaultMode":420,"name":"kube-proxy"}"#],
        &["--cluster-cidr", "KUBERNETES_SERVICE_HOST"],
    );
}

fn copies_the_config_map_to_another_namespace(shell: &Shell) {
    shell.assert_prints("kube_proxy ipvs; upgrade netplane --dry-run=server", &["mode: ipvs"], &[]);
    shell.assert_fails(
        "kube_proxy nftables; kubectl label namespace old pod-security.kubernetes.io/enforce=baseline; upgrade old",
        "enforce=privileged",
    );
    shell.assert_fails(
        "upgrade old --set proxy.enabled=false,loadBalancer.enabled=true",
        "rejects service-announcer",
    );
    let values = "--set loadBalancer.enabled=true,endpointHealth.enabled=true \
        --set shadow.enabled=true,controllers.resources.requests.memory=512Mi \
        --set ledger.hostNetwork=true,ledger.securePort=10300,ledger.resources.limits.cpu=10m,proxy.apiServer.host=api";
    let copy = "kubectl -n netplane get configmap service-node-proxy -o yaml";
    shell.assert_prints(
        &format!("upgrade netplane {values}; pod netplane; {copy}"),
        &["--config=", "--master=https://api:6443", r#""name":"service-node-proxy""#, "mode: nftables"],
        &["--cluster-cidr"],
    );
    // This upgrade does not change the proxy's settings, so it runs no preflight hook.
    shell.assert_prints(
        &format!("kubectl -n kube-system delete configmap kube-proxy; upgrade netplane {values}; {copy}"),
        &["mode: nftables"],
        &[],
    );
    shell.assert_prints("helm get hooks test --namespace netplane", &[], &["helm.sh/hook"]);
    for change in [
        "proxy.extraEnv[0].name=A,proxy.extraEnv[0].value=b",
        "proxy.resources.limits.memory=128m",
        "proxy.nodeSelector.role=worker",
        "proxy.priorityClassName=absent",
        "proxy.podLabels.team=network",
        "image.pullPolicy=Always",
    ] {
        let upgrade = format!("upgrade netplane {values},{change} --dry-run=server");
        shell.assert_prints(
            &upgrade,
            &["helm.sh/hook: pre-upgrade", "name: service-node-proxy-check\n"],
            &["pre-rollback"],
        );
    }
    // A hook's Job would never complete on this server, so the rollback can succeed only if it runs no hook.
    shell.run("helm rollback test 1 --namespace netplane").unwrap();
}
