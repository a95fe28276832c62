//! Test steps for the load balancer. The client is in the same network as the nodes, but is not itself a node.

use crate::harness::Cluster;

const CREATE_POOL: &str = r"node=$(kubectl get nodes -o jsonpath='{.items[0].status.addresses[0].address}')
kubectl apply -f - <<END
apiVersion: service-control-plane.io/v1alpha1
kind: LoadBalancerPool
metadata: {name: lan}
spec: {addresses: [${node%.*}.240/30]}
END";
pub(crate) const ADDRESS: &str =
    "kubectl get service public -o jsonpath='{.status.loadBalancer.ingress[0].ip}'";
const ANNOUNCED: &str =
    r#"kubectl get service public -o jsonpath='{.status.conditions[?(@.reason=="Announced")].message}'"#;
const NEVER_CONNECTED: &str = "time_connect=0.000000";
const WAIT_FOR_ANNOUNCERS: &str = "kubectl -n kube-system rollout status daemonset/service-announcer";

/// Creates the pool `lan` and the Service `public` for the Deployment `web`, and waits until the Service responds.
pub(crate) fn expose(cluster: &Cluster) {
    // The controller's init container installs the CRD.
    cluster.until(CREATE_POOL, "loadbalancerpool");
    cluster
        .sh("kubectl expose deployment web --name=public --type=LoadBalancer --port=80 --target-port=8080");
    await_response(cluster);
}

pub(crate) fn await_response(cluster: &Cluster) {
    cluster.until(&format!(r#"ip=$({ADDRESS}); curl -fsS --max-time 2 "http://${{ip:?}}/hostname""#), "web-");
}

/// Returns the node that announces the address of the Service `public`, according to the Service's `Announced` condition.
pub(crate) fn announcing_node(cluster: &Cluster) -> String {
    let names = "kubectl get nodes --no-headers -o custom-columns=:.metadata.name";
    cluster.until(&format!("{ANNOUNCED} | grep -owFf <({names})"), "").trim().to_owned()
}

/// Tests the load balancer without the other components. Leaves `manifests/load-balancer` installed.
///
/// Needs the Deployment `web`. This step drains a node, so every pod must be managed by a controller.
pub(crate) fn works_alone(cluster: &Cluster) {
    let values = include_str!("../../../charts/service-controller-manager/load-balancer-only.yaml");
    cluster.sh("kubectl label nodes --all node.kubernetes.io/exclude-from-external-load-balancers-");
    cluster.sh(values[values.find("helm install").unwrap()..].lines().next().unwrap());
    expose(cluster);

    let node = announcing_node(cluster);
    let lost = failed_requests_during(
        cluster,
        &format!("kubectl drain {node} --ignore-daemonsets; kubectl uncordon {node}"),
    );
    // Moving the address to another node resets established connections. The client has one connection at a time, so at most one request
    // may fail.
    assert!(lost.len() <= 1 && !lost.concat().starts_with(NEVER_CONNECTED), "{lost:#?}");
    let restart = "kubectl -n kube-system rollout restart daemonset/service-announcer";
    assert_eq!(
        failed_requests_during(cluster, &format!("{WAIT_FOR_ANNOUNCERS}; {restart}; {WAIT_FOR_ANNOUNCERS}")),
        [""; 0]
    );

    let data = "kubectl get loadbalancerpool/lan service/public -o jsonpath='{..metadata.uid} {..ingress}'";
    let before = cluster.sh(data);
    cluster.sh("helm uninstall load-balancer --wait --cascade=foreground");
    cluster.sh("kubectl apply -k manifests/load-balancer; ip neighbour flush all");
    await_response(cluster);
    assert_eq!(cluster.sh(data), before);
}

/// Returns the requests that fail while `script` runs. The client clears its ARP cache before each request, so a request also fails
/// if no node responds to ARP.
fn failed_requests_during(cluster: &Cluster, script: &str) -> Vec<String> {
    let log = cluster.sh(&format!(
        r#"ip=$({ADDRESS}); rm -f finished
        until [ -e finished ]; do
            ip neighbour flush to "$ip"
            curl -fs --max-time 5 -w '%{{onerror}}time_connect=%{{time_connect}} %{{errormsg}}\n' "http://$ip/hostname" || true
            sleep 0.1
        done >requests.log &
        {{ {script}; }} >&2
        touch finished; wait; cat requests.log"#
    ));
    let failed: Vec<String> = log.lines().filter(|line| !line.starts_with("web-")).map(Into::into).collect();
    eprintln!("{} of {} requests failed", failed.len(), log.lines().count());
    assert!(failed.len() < log.lines().count(), "{log}");
    failed
}
