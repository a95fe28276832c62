# shellcheck shell=bash
# Helpers for scripts that run a scenario on a cluster of their own. Source it from the repository's root.

export CLUSTER_NAME=scenario-$$
results=${RESULTS:-target/cluster/$CLUSTER_NAME}
mkdir -p "$results"
work=$(mktemp -d)
exports=$(hack/install-tools.sh kubernetes runtime)
eval "$exports"

cluster() { hack/cluster/cluster.sh "$@"; }
kubectl() { cluster run kubectl "$@"; }
die() { echo "error: $*" >&2; exit 1; }

# finish_cluster NAME: saves the logs and removes the cluster.
finish_cluster() {
    cluster logs "$results/$1" 2>/dev/null || true
    cluster down
}
trap 'finish_cluster logs; rm -rf "$work"; echo "Logs are in $results" >&2' EXIT

# retry COMMAND...: repeats COMMAND until it succeeds.
retry() {
    local end=$((SECONDS + 400))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || die "timed out waiting for: $*"
        sleep 0.3
    done
}

# load_image TAG: packages SCM_BINARY, or a fresh build.
load_image() {
    hack/image/build.sh "$work/image.tar" "service-controller-manager:$1"
    cluster load "$work/image.tar"
}

# deploy MANIFESTS TAG COMPONENT...: applies each component and waits for its rollout.
deploy() {
    local manifests=$1 tag=$2 component workload
    shift 2
    for component in "$@"; do
        workload=$(kubectl kustomize "$manifests/${component#controllers}" |
            sed "s/\(image: service-controller-manager\).*/\1:$tag/; /name: KUBERNETES_SERVICE_HOST/{n;s/value: .*/value: 198.51.100.11/}" |
            sed 's|REPLACE-WITH-POD-CIDRS|10.244.0.0/16|; s/REPLACE-WITH-MODE/iptables/' |
            kubectl apply -f - -o name | grep '\.apps/')
        kubectl -n kube-system rollout status "$workload" --timeout=300s >/dev/null
    done
}

await_web() { kubectl rollout status deployment/web --timeout=300s >/dev/null; }
roll_web() { kubectl set env deployment/web "REVISION=$1" >/dev/null; await_web; }
traffic_flows() { [[ $(kubectl logs traffic --tail=1) == ok* ]]; }
start_traffic() { kubectl apply -f hack/cluster/traffic.yaml >/dev/null; retry traffic_flows; }
web_is_settled() { [ "$(kubectl get pods -l app=web -o name | wc -l)" = 3 ]; }

# count_failures NAME: prints "FAILED of TOTAL" for a client's saved log.
count_failures() { awk '$2 == "failed" { failed++ } END { print failed + 0, "of", NR }' "$results/$1-traffic.log"; }

# stop_traffic NAME: saves the client's log and counts its failures.
stop_traffic() {
    retry web_is_settled
    kubectl logs traffic --timestamps >"$results/$1-traffic.log"
    kubectl delete pod traffic >/dev/null
    count_failures "$1"
}
