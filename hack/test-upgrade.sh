#!/usr/bin/env bash
# Upgrades a real cluster (hack/cluster) from an earlier commit to the working tree and rolls it back, under traffic.
# Fails if a request fails, or if a pool, range, allocation or slice is lost or recreated.
#
#   hack/test-upgrade.sh [COMMIT]           with kustomize (default: 1cebba0, the first release)
#   hack/test-upgrade.sh --helm [COMMIT]    with the chart and all of its components (default: 8bd1481, the first that has them all)
#
# SCM_OLD_BINARY and SCM_BINARY name prebuilt binaries, and RESULTS the directory for logs.
# shellcheck disable=SC1091,SC2154 # The variables come from scenario.sh.
set -euo pipefail
installer=kustomize
commit=1cebba0
if [[ ${1:-} == --helm ]]; then
    installer=helm
    commit=8bd1481
    shift
fi
[[ ${1:-} != -* ]] || { sed -n '2,/^# SCM/s/^# \?//p' "$0" >&2; exit 2; }
cd "$(dirname "$0")/.."
source hack/cluster/scenario.sh

mkdir "$work/old"
git archive "${1:-$commit}" | tar -x -C "$work/old"
if [ -z "${SCM_OLD_BINARY:-}" ]; then
    cargo build --locked --manifest-path "$work/old/Cargo.toml" --target-dir target/upgrade -p service-controller-manager
    SCM_OLD_BINARY=target/upgrade/debug/service-controller-manager
fi

snapshot() {
    kubectl get servicepools,nodeportranges,nodeports,ipaddresses,services,endpointslices -A -o json |
        jq -cS '.items[] | {kind, name: .metadata.name, uid: .metadata.uid, spec}' | sort
}

# create_service NAME [FLAG]: succeeds if the Service gets its address and port from the pool.
create_service() {
    kubectl create service nodeport "$@" --tcp=80 -o 'jsonpath={.spec.clusterIP} {.spec.ports[0].nodePort}' |
        grep -Ex '10\.96\.16\.[0-9]+ 310[0-9]{2}'
}

# verify STAGE: every component works, and every object from the previous stage is intact.
verify() {
    local allocated lost
    retry create_service "$1" --dry-run=server
    allocated=$(create_service "$1") || die "$1: the new Service is outside the pool"
    retry kubectl get nodeport "${allocated#* }"
    roll_web "$1"
    retry web_is_settled
    snapshot >"$results/$1.jsonl"
    lost=$(comm -23 "$results/${previous:-$1}.jsonl" "$results/$1.jsonl")
    [ -z "$lost" ] || die "$1: these objects were changed or deleted: $lost"
    echo "$1: $(wc -l <"$results/${previous:-$1}.jsonl") objects intact; allocated $allocated"
    previous=$1
}

start_workload() {
    kubectl apply -f tests/fixtures/crds-0.1.0/objects.yaml -f hack/cluster/web.yaml >/dev/null
    await_web
    start_traffic
}

with_kustomize() {
    deploy "$work/old/manifests" old proxy controllers ledger webhook
    start_workload
    verify installed

    deploy manifests new proxy controllers ledger webhook
    verify upgraded

    deploy "$work/old/manifests" old webhook ledger controllers proxy
    verify rolled-back
}

helm() { cluster run helm "$@" --namespace kube-system --wait --timeout=5m >/dev/null; }
request() { nsenter --net="/run/netns/$CLUSTER_NAME-net" curl -fsS --noproxy '*' --max-time 5 -o /dev/null "http://$1/hostname" 2>&1; }
dead_endpoint_is_unready() { [ "$(kubectl get endpointslice checked -o 'jsonpath={.endpoints[1].conditions.ready}')" = false ]; }

# outside_traffic ADDRESS: sends requests from outside the nodes for as long as the file `sending` exists, and prints each result.
outside_traffic() {
    local error
    while [ -e "$work/sending" ]; do
        if error=$(request "$1"); then echo "$EPOCHREALTIME ok"; else echo "$EPOCHREALTIME failed $error"; fi
        sleep 0.1
    done
}

with_helm() {
    local chart=charts/service-controller-manager files=hack/cluster/upgrade port address addresses failed status=0
    kubectl apply -f $files/monitoring-crds.yaml >/dev/null
    helm install test "$work/old/$chart" -f $files/values.yaml --set image.tag=old
    start_workload
    # The server of the checked endpoint has an address that Kubernetes does not know, and ends with its node.
    cluster exec ip address add 198.51.100.101/24 dev eth0
    cluster exec "$CONTAINER_RUNTIME_ROOT/bin/busybox" httpd -p 198.51.100.101:8080 -h /etc
    kubectl apply -f $files/services.yaml >/dev/null
    retry dead_endpoint_is_unready

    port=$(kubectl get service web -o 'jsonpath={.spec.ports[0].nodePort}')
    addresses=(198.51.100.{11,12}:"$port" 198.51.100.{240,241,242})
    touch "$work/sending"
    for address in "${addresses[@]}"; do
        retry request "$address"
        outside_traffic "$address" >"$results/$address-traffic.log" &
    done
    verify installed

    helm upgrade test $chart -f $files/values.yaml --set image.tag=new
    verify upgraded

    helm rollback test 1
    verify rolled-back

    rm "$work/sending"
    wait
    for address in "${addresses[@]}"; do
        failed=$(count_failures "$address")
        echo "failed requests to $address: $failed"
        [[ $failed == "0 of "* ]] || status=1
    done
    return $status
}

cluster up
SCM_BINARY=$SCM_OLD_BINARY load_image old
load_image new
"with_$installer"

failed=$(stop_traffic upgrade)
echo "failed requests to the cluster IP: $failed"
[[ $failed == "0 of "* ]]
