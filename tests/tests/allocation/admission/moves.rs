//! Tests what `hack/move-service.py` refuses, and how it resumes. `hack/test-move-range.sh` follows its guide with real traffic.

use service_tests::cli::guide;
use service_tests::cli::user::has;

use super::shell::Shell;
use super::*;

const MOVE: &str = "hack/move-service.py 10.96.0.0/16";

/// Runs the script with a kubectl that fails to create the temporary Service, which leaves the Service an ExternalName.
fn interrupt_move(shell: &Shell, name: &str) {
    let wrapper = r#"mkdir -p broken; printf '#!/bin/sh\n[ "$1 $2" = "create --output=json" ] && exit 1\nexec %s "$@"\n' "$(command -v kubectl)" > broken/kubectl"#;
    shell.fails(&format!("{wrapper}; chmod +x broken/kubectl; PATH=$PWD/broken:$PATH {MOVE} default/{name}"));
    has(&shell.ok(&format!("kubectl get service {name}")), &["ExternalName"]);
}

async fn steer_to_new_range(cluster: &Cluster) {
    let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "new"}, "spec": {"cidrs": ["10.112.0.0/16"]}});
    cluster.server.apply(&range).await.unwrap();
    create_object(&cluster.server.client, "ServicePool", "cluster", json!({"addresses": ["10.112.0.0/16"]}))
        .await;
    cluster.wait_until_synced().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS, kubectl and Python"]
async fn a_move_is_refused_or_fails_rather_than_lose_a_value() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let _controller = cluster.start_load_balancer(&["198.51.100.240-198.51.100.249"]).await;
    let shell = Shell::new(&[("only", &cluster)]);
    for (name, spec) in [("gate", json!({})), ("repaired", node_port(30006)), ("robbed", node_port(30007))] {
        cluster.create("default", name, &with(spec, &json!({"selector": {"app": name}}))).await;
    }
    for name in ["first", "till"] {
        cluster.create("default", name, &json!({"type": "LoadBalancer", "selector": {"app": name}})).await;
        shell.ok(&format!("kubectl wait service/{name} '--for=jsonpath={{.status.loadBalancer.ingress}}'"));
    }
    cluster.delete("default", "first").await;
    steer_to_new_range(&cluster).await;

    // No request matches the condition, so the webhook is never called.
    let gate = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "policy"},
        "webhooks": [{"name": "gate.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"namespace": "default", "name": "gate"}}, "matchConditions": [{"name": "never", "expression": "false"}],
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["services"]}]}]});
    cluster.server.apply(&gate).await.unwrap();
    let before = shell.ok("kubectl get services -o json");
    let pin =
        "kubectl annotate service till -n default service-control-plane.io/load-balancer-ips=198.51.100.241";
    let listed = shell.fails(&format!("{MOVE} --dry-run default/gate default/repaired default/till"));
    has(
        &listed,
        &["default/gate would be refused", "failurePolicy to Ignore", "default/repaired would move", pin],
    );
    has(
        &shell.fails(&format!("{MOVE} default/gate default/till")),
        &["default/gate was not changed", "default/till was not changed"],
    );
    shell.ok("service-controller-manager ranges --export | kubectl apply -f -");
    has(
        &shell.fails(&format!("{MOVE} default/repaired")),
        &["the exported ServicePool export-1 holds its values"],
    );
    shell.ok("kubectl delete servicepools,loadbalancerpools -l service-control-plane.io/export=All");
    cluster.wait_until_synced().await;
    assert_eq!(shell.ok("kubectl get services -o json"), before);

    shell.ok(r#"kubectl patch validatingwebhookconfiguration policy -p '{"webhooks": [{"name": "gate.example.com", "failurePolicy": "Ignore"}]}'"#);
    shell.ok(pin);
    has(
        &shell.ok(&format!("{MOVE} default/gate default/till")),
        &["default/gate moved to 10.112.", ", and kept 198.51.100.241"],
    );

    let repair = r#"-p '{"spec": {"type": "NodePort"}}'"#;
    shell.ok("service-controller-manager ranges --export > export.yaml");
    interrupt_move(&shell, "repaired");
    has(
        &shell.fails(&format!("kubectl apply -f export.yaml && {MOVE} default/repaired")),
        &["holds its values"],
    );
    shell.ok("kubectl delete -f export.yaml");
    cluster.wait_until_synced().await;
    has(
        &shell.run("service-controller-manager check --from-server").1,
        &["Problem MoveInterrupted: Service default/repaired"],
    );
    has(&shell.ok("service-controller-manager explain service repaired"), &["MoveInterrupted"]);
    shell.ok(&format!("kubectl patch service repaired {repair}; {MOVE} default/repaired"));
    let repaired = shell.ok("kubectl get service repaired -o json");
    assert!(
        repaired.contains("30006") && !repaired.contains("externalName") && !repaired.contains("before-move"),
        "{repaired}"
    );
    has(&shell.ok("kubectl get services -l service-control-plane.io/old-address-of=repaired"), &["10.96."]);

    interrupt_move(&shell, "robbed");
    guide::retry("the port's release", || {
        shell.run("kubectl create service nodeport robber --tcp=80 --node-port=30007")
    });
    has(
        &shell.fails(&format!("kubectl patch service robbed {repair}; {MOVE} default/robbed")),
        &["already allocated"],
    );
    has(&shell.ok("kubectl get service robbed -o json"), &["before-move"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs KUBEBUILDER_ASSETS, kubectl and Python"]
async fn a_load_balancer_moves_only_if_its_address_would_come_back() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let _controller = cluster.start_load_balancer(&["198.51.100.240-198.51.100.249", "2001:db8::/120"]).await;
    let (shell, client) = (Shell::new(&[("only", &cluster)]), &cluster.server.client);
    let gone = json!({"addresses": ["203.0.113.0/24"], "autoAssign": false});
    let gone = create_object(client, "LoadBalancerPool", "gone", gone).await;
    for (name, spec) in [
        ("expired", json!({})),
        ("dual", json!({"ipFamilyPolicy": "RequireDualStack", "loadBalancerIP": "198.51.100.245"})),
        ("orphan", json!({"loadBalancerIP": "203.0.113.5"})),
    ] {
        let spec = with(spec, &json!({"type": "LoadBalancer", "selector": {"app": name}}));
        cluster.create("default", name, &spec).await;
        shell.ok(&format!("kubectl wait service/{name} '--for=jsonpath={{.status.loadBalancer.ingress}}'"));
    }
    let reservation = json!({"namespace": "default", "name": "expired", "address": "198.51.100.240", "until": "2020-01-01T00:00:00Z"});
    let lan = format!("{OWN}/loadbalancerpools/lan");
    call_ok(client, "PATCH", &lan, &json!({"spec": {"reservations": [reservation]}})).await;
    remove(client, &gone).await;
    shell.ok("kubectl wait service/orphan '--for=jsonpath={.status.conditions[0].reason}=OutsideOfPools'");
    steer_to_new_range(&cluster).await;

    has(&shell.fails(&format!("{MOVE} default/expired")), &["was not changed: it could lose"]);
    has(&shell.fails(&format!("{MOVE} default/orphan")), &["was not changed: it would lose", "in no pool"]);
    let refusal = shell.fails(&format!("{MOVE} default/dual"));
    shell.ok(refusal.split('`').nth(1).unwrap());
    has(&shell.ok(&format!("{MOVE} default/dual")), &[", and kept 198.51.100.245, 2001:db8::"]);
}
