#!/usr/bin/env bash
# Builds the image and installs it in a kind cluster: hack/kind-up.sh [endpoints|ledger|webhook|proxy|shadow|all]
#   endpoints  replaces upstream's endpoint controllers
#   ledger     records and audits cluster IPs and node ports
#   webhook    allocates from ServicePools
#   proxy      replaces kube-proxy
#   shadow     runs read-only alongside the active controllers
#   all        proxy, endpoints, ledger and webhook (default)
# Needs docker, kind and kubectl. KIND_NODE_IMAGE selects another Kubernetes version. See docs/kind.md for what to try.
set -euo pipefail
mode=${1:-all}
case $mode in
    all) components=(proxy endpoints ledger webhook) ;;
    endpoints | ledger | webhook | proxy | shadow) components=("$mode") ;;
    *) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
cd "$(dirname "$0")/.."
name=service-controllers
image=service-controller-manager:0.2.0
node_image=${KIND_NODE_IMAGE:-kindest/node:v1.34.0}

kube() { kubectl --context "kind-$name" "$@"; }
wants() { [[ " ${components[*]} " == *" $1 "* ]]; }
unsuitable() { echo "error: cluster $name $1; run 'kind delete cluster --name $name' and try again" >&2; exit 1; }

# Disables only the upstream components that this mode replaces.
cluster_config() {
    if wants endpoints; then cat manifests/kind.yaml; else sed '/^kubeadmConfigPatches:/,$d' manifests/kind.yaml; fi
    if wants proxy; then echo 'networking: {kubeProxyMode: none}'; fi
}

check_cluster() {
    local minor manager
    minor=$(kube get --raw /version | sed -n 's/.*"minor": *"\([0-9]*\).*/\1/p')
    [ "$minor" -ge 30 ] || unsuitable "runs Kubernetes 1.$minor, but 1.30 or later is required"
    [ "$minor" -ge 33 ] || echo "warning: the examples in docs/kind.md need Kubernetes 1.33 or later, not 1.$minor" >&2
    manager=$(docker exec "$name-control-plane" cat /etc/kubernetes/manifests/kube-controller-manager.yaml)
    if wants endpoints && [[ $manager != *-endpointslice-controller* ]]; then
        unsuitable "still runs upstream's endpoint controllers"
    fi
    if wants proxy && [ -n "$(kube -n kube-system get daemonset/kube-proxy --ignore-not-found -o name)" ]; then
        unsuitable "still runs kube-proxy"
    fi
}

# deploy FOLDER WORKLOAD
deploy() {
    local existing
    existing=$(kube -n kube-system get "$2" --ignore-not-found -o name)
    kube kustomize "$1" | sed "s/REPLACE-WITH-API-SERVER-ADDRESS.invalid/$name-control-plane/" | kube apply -f -
    # The tag stays the same, so only a restart picks up a rebuilt image.
    [ -z "$existing" ] || kube -n kube-system rollout restart "$2"
    kube -n kube-system rollout status "$2" --timeout 300s
}

for program in docker kind kubectl; do
    command -v $program >/dev/null || { echo "error: $program is required but is not on PATH" >&2; exit 1; }
done
kind get clusters | grep -x "$name" >/dev/null || cluster_config | kind create cluster --image "$node_image" --config -
check_cluster
docker build -t "$image" .
kind load docker-image "$image" --name "$name"
for component in "${components[@]}"; do
    case $component in
        proxy) deploy manifests/proxy daemonset/service-node-proxy ;;
        endpoints) deploy manifests deployment/service-controller-manager ;;
        webhook) deploy manifests/webhook statefulset/service-webhook ;;
        ledger | shadow) deploy "manifests/$component" "deployment/service-$component" ;;
    esac
done
kube get nodes
