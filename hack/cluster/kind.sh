#!/usr/bin/env bash
# The commands of cluster.sh for the existing kind cluster named in SCM_TEST_KIND_CLUSTER; n1 is its control plane node and
# n2 its first worker. Use a disposable cluster from `hack/kind-up.sh all`: `up` deletes its workloads, and `down` keeps it.
set -euo pipefail
name=${SCM_TEST_KIND_CLUSTER:?set it to the name of a disposable kind cluster}
manifests=$(dirname "$0")/../../manifests

container() {
    case $1 in
        n1) echo "$name-control-plane" ;;
        n2) echo "$name-worker" ;;
        *) echo "$1" ;;
    esac
}

connect() {
    KUBECONFIG=$(mktemp)
    export KUBECONFIG
    trap 'rm -f "$KUBECONFIG"' EXIT
    kind get kubeconfig --name "$name" >"$KUBECONFIG"
}

# set_controllers VALUE: returns when kube-controller-manager is Ready with this --controllers value.
set_controllers() {
    local manifest=/etc/kubernetes/manifests/kube-controller-manager.yaml end=$((SECONDS + 300))
    local state='{range .items[*]}{.spec.containers[0].command} {.status.conditions[?(@.type=="Ready")].status}{end}'
    # The kubelet would read a temporary file in the manifest's directory as another pod.
    docker exec "$(container n1)" sh -ec "sed 's/--controllers=.*/--controllers=$1/' $manifest >/etc/edited; mv /etc/edited $manifest"
    until [[ $(kubectl -n kube-system get pods -l component=kube-controller-manager -o jsonpath="$state") == *"\"--controllers=$1\""*" True" ]]; do
        [ $SECONDS -lt $end ] || { echo "error: kube-controller-manager is not Ready with --controllers=$1" >&2; exit 1; }
        sleep 0.5
    done
}

reset() {
    local folder range
    helm uninstall service-controller-manager --namespace kube-system --ignore-not-found
    for folder in load-balancer endpoint-health webhook ledger shadow . proxy; do
        kubectl delete -k "$manifests/$folder" --ignore-not-found --cascade=foreground
    done
    kubectl -n kube-system delete daemonset kube-proxy --ignore-not-found
    kubectl delete namespaces -l 'kubernetes.io/metadata.name notin (default,kube-system,kube-public,kube-node-lease,local-path-storage)'
    kubectl -n default delete deployments,pods,services --field-selector metadata.name!=kubernetes
    for range in $(kubectl get nodeportranges -o name 2>/dev/null); do
        kubectl patch "$range" --type merge -p '{"metadata":{"finalizers":null}}'
    done
    kubectl delete -k "$manifests/crds" --ignore-not-found
    kubectl delete -f "$manifests/load-balancer/crd.yaml" --ignore-not-found
    kubectl label nodes --all topology.kubernetes.io/zone-
    set_controllers "${CONTROLLERS:-*,bootstrapsigner,tokencleaner,-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller}"
    echo 'FROM busybox:1.37' | docker build -t busybox:local -
    kind load docker-image busybox:local --name "$name"
}

command=${1:-}
shift || true
case $command in
    up) connect; reset ;;
    down) ;;
    run) connect; "$@" ;;
    exec) docker exec "$(container "${NODE:-n1}")" "$@" ;;
    load) kind load image-archive "$1" --name "$name" ;;
    stop) docker kill "$(container "$1")" ;;
    start) docker start "$(container "$1")" ;;
    logs) kind export logs "$1" --name "$name" ;;
    *) echo "error: '$command' is not supported on kind; use cluster.sh" >&2; exit 2 ;;
esac
