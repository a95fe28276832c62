#!/usr/bin/env bash
# Upgrades a real cluster (hack/cluster) from the previous release to the working tree and rolls it back, under traffic.
# Fails if a request fails, if the webhook misses a Service, or if a pool, range, allocation or slice is lost or recreated.
# It follows "Before you upgrade" in the changelog. Helm must first reject each upgrade that omits one of those steps.
#
#   hack/test-upgrade.sh [COMMIT]                    with kustomize
#   hack/test-upgrade.sh --helm [COMMIT]             with the chart and all of its components
#   hack/test-upgrade.sh --helm-defaults [COMMIT]    with the chart's default values and kube-proxy, and again with --reuse-values
#
# COMMIT must be that of the previous release, which is the default. An upgrade from an earlier one is not supported.
# SCM_OLD_BINARY and SCM_BINARY name prebuilt binaries, and RESULTS the directory for logs.
# shellcheck disable=SC1091,SC2154 # The variables come from scenario.sh.
set -euo pipefail
installer=kustomize
commit=$(sed -n 's/^release=//p' "$(dirname "$0")/release-checks.sh")
case ${1:-} in
--helm) installer=helm; shift ;;
--helm-defaults) installer=helm_defaults; shift ;;
esac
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

# verify STAGE TAG: every component works, and every object from the previous stage is intact.
verify() {
    local allocated lost
    retry create_service "$1" --dry-run=server
    allocated=$(create_service "$1") || die "$1: the new Service is outside the pool"
    retry kubectl get nodeport "${allocated#* }"
    roll_web "$1"
    retry web_is_settled
    retry webhooks_run "$2"
    expect_failing_closed
    snapshot >"$results/$1.jsonl"
    lost=$(comm -23 "$results/${previous:-$1}.jsonl" "$results/$1.jsonl")
    [ -z "$lost" ] || die "$1: these objects were changed or deleted: $lost"
    echo "$1: $(wc -l <"$results/${previous:-$1}.jsonl") objects intact; allocated $allocated"
    previous=$1
}

request() { nsenter --net="/run/netns/$CLUSTER_NAME-net" curl -fsS --noproxy '*' --max-time 5 "$@"; }

# Succeeds if the webhook handles a dry run. kubectl would take too much CPU for a loop.
call_webhook() {
    request --cacert "$work/ca.pem" --cert "$work/client.pem" --max-time 30 -H 'Content-Type: application/json' \
        -d '{"metadata": {"name": "dry-run"}, "spec": {"ports": [{"port": 80}]}}' \
        'https://198.51.100.11:6443/api/v1/namespaces/default/services?dryRun=All' | grep -F '"10.96.16.'
}

# start_client NAME COMMAND...: once COMMAND succeeds, repeats it for as long as the file `sending` exists, and logs each result.
clients=()
start_client() {
    local name=$1 error
    shift
    retry "$@"
    clients+=("$name")
    touch "$work/sending"
    while [ -e "$work/sending" ]; do
        if error=$("$@" 2>&1); then echo "$EPOCHREALTIME ok"; else echo "$EPOCHREALTIME failed $error"; fi
        sleep 0.2
    done >"$results/$name-traffic.log" &
}

start_workload() {
    kubectl apply -f tests/fixtures/crds-0.1.0/objects.yaml -f hack/cluster/web.yaml >/dev/null
    await_web
    start_traffic
    kubectl config view --raw -o json >"$work/kubeconfig"
    jq -r '.clusters[0].cluster["certificate-authority-data"] | @base64d' "$work/kubeconfig" >"$work/ca.pem"
    jq -r '.users[0].user[] | @base64d' "$work/kubeconfig" >"$work/client.pem"
    start_client webhook call_webhook
}

# webhooks_run TAG: succeeds if no pod of the webhook has another image.
webhooks_run() {
    [ "$(kubectl -n kube-system get pods -l app=service-webhook -o json | jq -r '.items[].spec.containers[0].image' | sort -u)" = "service-controller-manager:$1" ]
}

expect_failing_closed() {
    local policies
    policies=$(kubectl get mutatingwebhookconfiguration,validatingwebhookconfiguration service-control-plane \
        -o 'jsonpath={.items[*].webhooks[0].failurePolicy}')
    [ "$policies" = "Fail Fail" ] || die "expected the webhook to fail closed, found: $policies"
}

with_kustomize() {
    deploy "$work/old/manifests" old proxy controllers ledger webhook
    start_workload
    verify installed old

    deploy manifests new proxy controllers ledger webhook
    verify upgraded new

    deploy "$work/old/manifests" old webhook ledger controllers proxy
    verify rolled-back old
}

chart=charts/service-controller-manager
helm() { cluster run helm "$@" --namespace kube-system --wait --timeout=5m >/dev/null; }

describe_release() {
    cluster run helm history test --namespace kube-system
    kubectl -n kube-system get deployments,daemonsets,jobs -o 'custom-columns=NAME:.metadata.name,GENERATION:.metadata.generation'
}

# upgrade_stops MESSAGE FLAG...: the upgrade fails with MESSAGE, and changes nothing.
upgrade_stops() {
    local message=$1 before error
    shift
    before=$(describe_release)
    if error=$(helm upgrade test $chart --set image.tag=new "$@" 2>&1); then die "the upgrade did not stop with: $message"; fi
    [[ $error == *"$message"* ]] || die "expected '$message', found: $error"
    [ "$(describe_release)" = "$before" ] || die "the upgrade changed the release before it stopped with: $message"
    echo "stopped without a change: $message"
}

# upgrade_and_roll_back STAGE FLAG...
upgrade_and_roll_back() {
    local stage=$1
    shift
    helm upgrade test $chart --set image.tag=new "$@"
    verify "$stage-upgraded" new

    helm rollback test 1 --no-hooks
    verify "$stage-rolled-back" old
}

with_helm_defaults() {
    local required=controllers.enabled=true,webhook.enabled=true
    cluster kube-proxy iptables
    helm install test "$work/old/$chart" --set image.tag=old,$required
    start_workload
    verify installed old

    upgrade_and_roll_back defaults --set $required
    upgrade_and_roll_back reused --reuse-values
}

dead_endpoint_is_unready() { [ "$(kubectl get endpointslice checked -o 'jsonpath={.endpoints[1].conditions.ready}')" = false ]; }

with_helm() {
    local files=hack/cluster/upgrade port address
    kubectl apply -f $files/monitoring-crds.yaml >/dev/null
    # A release that has reused its values since 0.11.0 has strictByDefault.
    helm install test "$work/old/$chart" -f $files/values.yaml --set image.tag=old,webhook.strictByDefault=true
    start_workload
    # The server of the checked endpoint has an address that Kubernetes does not know, and ends with its node.
    cluster exec ip address add 198.51.100.101/24 dev eth0
    cluster exec "$CONTAINER_RUNTIME_ROOT/bin/busybox" httpd -p 198.51.100.101:8080 -h /etc
    kubectl apply -f $files/services.yaml >/dev/null
    retry dead_endpoint_is_unready

    port=$(kubectl get service web -o 'jsonpath={.spec.ports[0].nodePort}')
    for address in 198.51.100.{11,12}:"$port" 198.51.100.{240,241,242}; do
        start_client "$address" request "http://$address/hostname"
    done
    verify installed old

    upgrade_stops strictByDefault --reuse-values
    helm upgrade test $chart --reset-then-reuse-values --set image.tag=new,webhook.strictByDefault=null
    verify upgraded new

    helm rollback test 1 --no-hooks
    verify rolled-back old
}

cluster up
SCM_BINARY=$SCM_OLD_BINARY load_image old
load_image new
"with_$installer"

rm "$work/sending"
wait
stop_traffic cluster-ip >/dev/null
status=0
for client in cluster-ip "${clients[@]}"; do
    failed=$(count_failures "$client")
    echo "failed requests to $client: $failed"
    [[ $failed == "0 of "* ]] || status=1
done
((status == 0))
