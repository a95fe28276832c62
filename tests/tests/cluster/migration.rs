//! A stock kubeadm cluster under traffic: the load balancer alone, a failed installation, then
//! the guide's three steps there, upgrades and a rollback, and the three steps back.

use crate::{
    harness::{Cluster, Traffic, commands},
    load_balancer, verify,
};

const GUIDE: &str = "on-a-cluster.md";
const NODES: [&str; 2] = ["n1", "n2"];
const SECOND_ADDRESS: &str = "198.51.100.112";
const DISABLED: &str = "-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller";
const PROXIES: &str = "-l app.kubernetes.io/name=service-node-proxy";
const CHECK: &str = "service-node-proxy-check-image-and-flags";
const UPGRADE: &str = "helm upgrade --install service-controller-manager charts/service-controller-manager";

#[test]
#[ignore = "needs root and the tools of hack/install-tools.sh"]
fn traffic_survives_a_failed_installation_the_move_and_the_way_back() {
    let cluster = Cluster::start_with_controllers("*,bootstrapsigner,tokencleaner");
    verify::passes_without_flags(&cluster, || {
        cluster.driver(&["kube-proxy", "iptables"]);
        cluster.on_node("n2", &format!("ip address add {SECOND_ADDRESS}/24 dev eth0"));
        cluster.deploy_web();
        await_every_address(&cluster, "web");
    });
    load_balancer::works_alone(&cluster);
    let traffic = cluster.start_traffic();

    shadows_upstream(&cluster);
    fails_and_rolls_back_in_another_namespace(&cluster);
    moves(&cluster);
    load_balancer::await_answer(&cluster);
    cluster.sh("kubectl delete -k manifests/load-balancer; kubectl get loadbalancerpool lan");
    upgrades_and_rolls_back(&cluster);
    moves_back(&cluster, &traffic);

    runs_from_kustomize_and_cleans_up(&cluster);
}

fn everywhere(cluster: &Cluster, script: &str) -> String {
    NODES.map(|node| cluster.on_node(node, script)).join("\n")
}

/// Waits for the node port on every address that kube-proxy's default mode serves.
fn await_every_address(cluster: &Cluster, service: &str) {
    cluster.await_node_port(service);
    let port = cluster.sh(&format!("kubectl get service {service} -o jsonpath='{{..nodePort}}'"));
    cluster.until(&format!("curl -fsS --max-time 2 http://{SECOND_ADDRESS}:{port}/hostname"), "web-");
    assert!(
        cluster.on_node("n2", &format!("curl -fsS --max-time 20 127.0.0.1:{port}/hostname")).contains("web-")
    );
}

/// Stale rules work until the endpoints change, so this replaces them.
fn assert_kube_proxy_serves(cluster: &Cluster) {
    let tables = everywhere(cluster, "nft list tables");
    assert!(tables.contains("ip nat") && !tables.contains("proxy"), "{tables}");
    cluster.roll_web();
    await_every_address(cluster, "web");
    everywhere(cluster, "curl -fsS --retry 20 --retry-all-errors --retry-delay 1 127.0.0.1:10256/healthz");
}

fn await_waiting_proxies(cluster: &Cluster, namespace: &str) {
    let script =
        format!("kubectl -n {namespace} logs {PROXIES} --tail=-1 | grep -c 'another proxy serves this node'");
    cluster.until(&script, "2");
    let ready = cluster.sh(&format!(
        "kubectl -n {namespace} get pods {PROXIES} -o jsonpath='{{..containerStatuses[0].ready}}'"
    ));
    assert_eq!(ready, "false false");
}

fn await_controller_manager(cluster: &Cluster, controllers: &str) {
    let script = "kubectl -n kube-system get pods -l component=kube-controller-manager \
        -o jsonpath='{..containers[0].command} {..containerStatuses[0].ready}' | grep 'true$'";
    cluster.until(script, &format!("\"--controllers=*,bootstrapsigner,tokencleaner{controllers}\""));
}

fn shadows_upstream(cluster: &Cluster) {
    cluster.sh("sed -i s/--shadow-grace=30s/--shadow-grace=8s/ manifests/shadow/deployment.yaml");
    cluster.follow("Try shadow mode first");
    cluster.sh("while [ $SECONDS -lt 12 ]; do
        kubectl set env deployment/web REVISION=$SECONDS; kubectl rollout status deployment/web
    done");
    let log = cluster.sh("kubectl -n kube-system logs deployment/service-shadow");
    assert!(log.contains("shadow mode") && !log.contains("would "), "{log}");
    cluster.sh("kubectl delete -k manifests/shadow");
}

fn fails_and_rolls_back_in_another_namespace(cluster: &Cluster) {
    let upgrade = format!("{UPGRADE} --namespace netplane --wait");
    cluster.sh(&format!(
        "{upgrade} --create-namespace --set controllers.replicas=1,ledger.replicas=1,webhook.replicas=1"
    ));
    cluster.await_pool();
    cluster.sh("kubectl expose deployment web --name=early --type=NodePort --port=8080");
    cluster.assert_in_pool("early");

    // The proxy waits for kube-proxy, and the only controller's replacement cannot start.
    let failing =
        "--reuse-values --timeout=20s --set proxy.enabled=true,controllers.nodeSelector.node=absent";
    let (succeeded, output) = cluster.try_sh(&format!("{upgrade} {failing}"));
    assert!(!succeeded && output.contains("DaemonSet/netplane/service-node-proxy"), "{output}");
    await_waiting_proxies(cluster, "netplane");
    let notes = cluster.sh("helm get notes service-controller-manager --namespace netplane");
    assert!(notes.contains("kube-proxy STILL SERVES") && notes.contains("a copy of"), "{notes}");
    let ready =
        "kubectl -n netplane get deployment service-controller-manager -o jsonpath='{.status.readyReplicas}'";
    assert_eq!(cluster.sh(ready), "1");

    cluster.sh("helm rollback service-controller-manager --namespace netplane --wait");
    cluster.sh(&format!("kubectl -n netplane wait --for=delete pods {PROXIES} --timeout=2m"));
    cluster.sh("helm uninstall service-controller-manager --namespace netplane");
    assert_kube_proxy_serves(cluster);
    cluster.until("kubectl -n netplane get pods", "No resources");
}

fn moves(cluster: &Cluster) {
    // As on a node where kube-proxy never ran.
    cluster.on_node("n2", "echo 60 >/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait");
    cluster.follow("1. Install the chart");
    await_waiting_proxies(cluster, "kube-system");
    let log = cluster.until("kubectl -n kube-system logs deployment/service-controller-manager", DISABLED);
    assert_eq!(log.matches("kube-controller-manager still runs").count(), 1, "{log}");

    cluster.follow("2. Stop kube-proxy");
    cluster.on_node("n1", &commands(GUIDE, "3. Disable upstream's endpoint controllers"));
    await_controller_manager(cluster, &format!(",{DISABLED}"));

    cluster.assert_conntrack_timeouts("n2");
    assert!(!everywhere(cluster, "iptables-save").contains("KUBE-SVC"));
    assert!(
        cluster.on_node("n2", "nft list ruleset").contains("10.244.0.0/20"),
        "the pod range of kube-proxy"
    );
    cluster.await_pool();
    cluster.sh("kubectl expose deployment web --name=pooled --type=NodePort --port=8080");
    cluster.assert_in_pool("pooled");
    cluster.roll_web();
    await_every_address(cluster, "pooled");
    let slices = cluster.sh("kubectl get endpointslices -l kubernetes.io/service-name=pooled -o jsonpath='{..manager}' --show-managed-fields");
    assert_eq!(slices, "service-controller-manager");
}

/// Stale rules work until the endpoints change, so this replaces them.
fn assert_our_proxy_serves(cluster: &Cluster) {
    cluster.roll_web();
    await_every_address(cluster, "web");
}

/// Runs a Helm command that the proxy's check must stop before anything changes.
fn assert_rejected(cluster: &Cluster, command: &str, expected: &str) {
    let generations = "kubectl -n kube-system get daemonsets,deployments,statefulsets -o jsonpath='{..metadata.generation}'";
    let before = cluster.sh(generations);
    let (succeeded, output) = cluster.try_sh(command);
    assert!(!succeeded && output.contains(expected), "{output}");
    assert_eq!(cluster.sh(generations), before);
}

fn upgrades_and_rolls_back(cluster: &Cluster) {
    let upgrade = format!("{UPGRADE} --namespace kube-system --reuse-values --wait");
    for (wrong, expected) in [
        ("--set proxy.extraArgs={--cluster-cidr=10.244.0.0/99}", "10.244.0.0/99"),
        ("--set proxy.extraArgs={--backend=iptables}", "cannot run iptables-save"),
        ("--set proxy.apiServer.host=127.0.0.1,proxy.apiServer.port=1", "127.0.0.1:1"),
        ("--set image.tag=absent,image.pullPolicy=Never --timeout=6s", CHECK),
    ] {
        assert_rejected(cluster, &format!("{upgrade} {wrong}"), expected);
    }
    assert_our_proxy_serves(cluster);

    // The autoscaler's taint fails /healthz, which must not hold up the other nodes.
    cluster.sh("kubectl taint node n2 ToBeDeletedByClusterAutoscaler=1:NoSchedule");
    cluster.sh(&format!("{upgrade} --set proxy.extraArgs={{--sync-period=20s}}"));
    cluster.sh("kubectl taint node n2 ToBeDeletedByClusterAutoscaler-");
    let flags = format!("kubectl -n kube-system get pods {PROXIES} -o jsonpath='{{..containers[0].args}}'");
    assert_eq!(cluster.sh(&flags).matches("--sync-period=20s").count(), 2);
    assert_our_proxy_serves(cluster);

    // Without a revision, Helm chooses the one with the missing image.
    assert_rejected(
        cluster,
        "helm rollback service-controller-manager --namespace kube-system --timeout=6s",
        CHECK,
    );
    cluster.sh(&commands("upgrade.md", "Roll back"));
    assert!(!cluster.sh(&flags).contains("--sync-period"));
    assert_our_proxy_serves(cluster);
    let left = cluster
        .sh("kubectl -n kube-system get jobs,serviceaccounts,clusterroles,clusterrolebindings -o name");
    assert!(!left.contains("service-node-proxy-check"), "{left}");
}

fn moves_back(cluster: &Cluster, traffic: &Traffic<'_>) {
    cluster.on_node("n1", &commands(GUIDE, "1. Enable upstream's endpoint controllers"));
    await_controller_manager(cluster, "");
    assert_eq!(traffic.failures(), [""; 0]);

    // kube-proxy deletes our table when it starts. The client sends one request at a time, so only one can fall into that gap.
    cluster.follow("2. Start kube-proxy");
    let lost = traffic.failures();
    assert!(lost.len() <= 1, "{lost:#?}");

    cluster.follow("3. Uninstall the chart");
    cluster.sh("kubectl -n kube-system rollout status daemonset/kube-proxy");
    assert_eq!(cluster.sh(&format!("kubectl -n kube-system get pods {PROXIES} -o name")), "");
    assert_kube_proxy_serves(cluster);
    assert_eq!(traffic.failures(), lost);
}

fn runs_from_kustomize_and_cleans_up(cluster: &Cluster) {
    cluster.sh("kubectl -n kube-system get configmap kube-proxy -o yaml |
        sed 's/healthzBindAddress: .*/healthzBindAddress: 127.0.0.1:10256/' | kubectl replace -f -");
    cluster.sh("kubectl apply -k manifests/proxy-kubeadm");
    cluster.follow("2. Stop kube-proxy");
    await_every_address(cluster, "web");

    cluster.sh("kubectl delete -k manifests/proxy-kubeadm --cascade=foreground");
    let manual = include_str!("../../../docs/nodeproxy.md");
    let cleanup =
        manual.split("```").find_map(|block| block.strip_prefix("sh\nkubectl run cleanup")).unwrap();
    let image = concat!("service-controller-manager:", env!("CARGO_PKG_VERSION"));
    cluster.sh(&format!("kubectl run cleanup{}", cleanup.replace("IMAGE", image).replace("NODE", "n2")));
    assert!(!cluster.on_node("n2", "nft list tables").contains("proxy"));
}
