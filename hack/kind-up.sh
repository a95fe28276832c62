#!/usr/bin/env bash
# Builds the image and installs it in a kind cluster: hack/kind-up.sh [endpoints|ledger|webhook|proxy|load-balancer|shadow|all]
#   endpoints      replaces upstream's endpoint controllers
#   ledger         records and audits cluster IPs and node ports
#   webhook        allocates from ServicePools
#   proxy          replaces kube-proxy
#   load-balancer  assigns and announces the addresses of LoadBalancer Services
#   shadow         runs read-only alongside the active controllers
#   all            everything but shadow (default)
# Needs Docker or Podman, kind and kubectl, and makes the cluster kubectl's current context. KIND_NODE_IMAGE selects another
# Kubernetes version, and KIND_EXPERIMENTAL_PROVIDER the container engine. See docs/kind.md for what to try.
set -euo pipefail
mode=${1:-all}
case $mode in
    all) components=(proxy endpoints ledger webhook load-balancer) ;;
    endpoints | ledger | webhook | proxy | load-balancer | shadow) components=("$mode") ;;
    *) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
cd "$(dirname "$0")/.."
name=service-controllers
image=service-controller-manager:0.4.0
node_image=${KIND_NODE_IMAGE:-kindest/node:v1.34.0}

kube() { kubectl --context "kind-$name" "$@"; }
wants() { [[ " ${components[*]} " == *" $1 "* ]]; }
installed() { [ -n "$(kube -n kube-system get "$1" --ignore-not-found -o name)" ]; }
die() { echo "error: $*" >&2; exit 1; }
unsuitable() { die "cluster $name $1; run 'kind delete cluster --name $name' and try again"; }

# As kind does, prefers Docker unless `docker` is Podman's wrapper.
find_engine() {
    if command -v podman >/dev/null && [[ $(docker -v 2>/dev/null) != Docker* ]]; then echo podman; else echo docker; fi
}

upstream_endpoints_disabled() {
    local manager
    manager=$("$engine" exec "$name-control-plane" cat /etc/kubernetes/manifests/kube-controller-manager.yaml) ||
        die "cannot read the control plane's manifest; is the container $name-control-plane running?"
    [[ $manager == *-endpointslice-controller* ]]
}

# Disables only the upstream components that this mode replaces.
cluster_config() {
    if wants endpoints; then cat manifests/kind.yaml; else sed '/^kubeadmConfigPatches:/,$d' manifests/kind.yaml; fi
    if wants proxy; then echo 'networking: {kubeProxyMode: none}'; fi
}

check_cluster() {
    local minor
    minor=$(kube get --raw /version | sed -n 's/.*"minor": *"\([0-9]*\).*/\1/p')
    [ "$minor" -ge 30 ] || unsuitable "runs Kubernetes 1.$minor, but 1.30 or later is required"
    [ "$minor" -ge 33 ] || echo "warning: the examples in docs/kind.md need Kubernetes 1.33 or later, not 1.$minor" >&2
    if wants endpoints && ! upstream_endpoints_disabled; then unsuitable "still runs upstream's endpoint controllers"; fi
    if wants proxy && installed daemonset/kube-proxy; then unsuitable "still runs kube-proxy"; fi
}

# An existing cluster may lack an upstream component that nothing replaces yet. The proxy needs no other component.
check_prerequisites() {
    ! wants proxy || return 0
    installed daemonset/kube-proxy || installed daemonset/service-node-proxy ||
        die "cluster $name has no Service proxy; run '$0 proxy' first"
    wants endpoints || ! upstream_endpoints_disabled || installed deployment/service-controller-manager ||
        die "cluster $name has no endpoint controllers; run '$0 endpoints' first"
}

load_image() {
    if [ "$engine" = docker ]; then
        docker build -t "$image" .
        kind load docker-image "$image" --name "$name"
    else
        # Podman would put a short name under localhost/, where the kubelet does not look for it.
        "$engine" build -t "docker.io/library/$image" .
        archive=$(mktemp -d)
        trap 'rm -rf "$archive"' EXIT
        "$engine" save -o "$archive/image.tar" "docker.io/library/$image"
        kind load image-archive "$archive/image.tar" --name "$name"
    fi
}

# deploy FOLDER WORKLOAD...
deploy() {
    local workload existing=
    ! installed "$2" || existing=yes
    kube kustomize "$1" | sed "s/REPLACE-WITH-API-SERVER-ADDRESS.invalid/$name-control-plane/" | kube apply -f -
    for workload in "${@:2}"; do
        # The tag stays the same, so only a restart picks up a rebuilt image.
        [ -z "$existing" ] || kube -n kube-system rollout restart "$workload"
        kube -n kube-system rollout status "$workload" --timeout 300s
    done
}

engine=${KIND_EXPERIMENTAL_PROVIDER:-$(find_engine)}
for program in "$engine" kind kubectl; do
    command -v "$program" >/dev/null || die "$program is required but is not on PATH"
done
if kind get clusters | grep -x "$name" >/dev/null; then
    kind export kubeconfig --name "$name"
    check_cluster
    check_prerequisites
else
    cluster_config | kind create cluster --image "$node_image" --config -
    check_cluster
fi
load_image
for component in "${components[@]}"; do
    case $component in
        proxy) deploy manifests/proxy daemonset/service-node-proxy ;;
        endpoints) deploy manifests deployment/service-controller-manager ;;
        webhook) deploy manifests/webhook statefulset/service-webhook ;;
        load-balancer) deploy manifests/load-balancer deployment/service-load-balancer daemonset/service-announcer ;;
        ledger | shadow) deploy "manifests/$component" "deployment/service-$component" ;;
    esac
done
kube get nodes
