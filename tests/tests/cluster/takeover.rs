//! Taking over from upstream's endpoint controllers on a running cluster.

use crate::harness::Cluster;

const DISABLED: &str = "-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller";

#[test]
#[ignore = "needs root and hack/install-tools.sh, or a kind cluster"]
fn shadows_upstream_warns_of_the_overlap_and_takes_over() {
    let cluster = Cluster::start_with_controllers("*,bootstrapsigner,tokencleaner");
    cluster.follow("Install the node proxy");
    cluster.sh("sed -i s/--shadow-grace=30s/--shadow-grace=8s/ manifests/shadow/deployment.yaml");
    cluster.follow("Try shadow mode first");
    cluster.deploy_web();
    let traffic = cluster.start_traffic();
    cluster.sh("while [ $SECONDS -lt 12 ]; do
        kubectl set env deployment/web REVISION=$SECONDS; kubectl rollout status deployment/web
    done");
    let log = cluster.sh("kubectl -n kube-system logs deployment/service-shadow");
    assert!(log.contains("shadow mode") && !log.contains("would "), "{log}");

    cluster.install_controllers();
    let log = cluster.until("kubectl -n kube-system logs deployment/service-controller-manager", DISABLED);
    assert_eq!(log.matches("kube-controller-manager still runs").count(), 1, "{log}");

    let manifest = "/etc/kubernetes/manifests/kube-controller-manager.yaml";
    // The kubelet would read a temporary file in that directory as another pod.
    cluster.on_node(
        "n1",
        &format!("sed 's/--controllers=.*/&,{DISABLED}/' {manifest} >/etc/edited; mv /etc/edited {manifest}"),
    );
    cluster.until("kubectl -n kube-system get pods -l component=kube-controller-manager -o yaml", DISABLED);
    cluster.roll_web();
    traffic.assert_no_failures();
}
