#!/usr/bin/env bash
# Upgrades a real cluster (hack/cluster) from an earlier commit to the working tree and rolls it back, under traffic.
# Fails if a request fails, or if a pool, range, allocation or slice is lost or recreated.
#
#   hack/test-upgrade.sh [COMMIT]    (default: 1cebba0, the first release)
#
# SCM_OLD_BINARY and SCM_BINARY name prebuilt binaries, and RESULTS the directory for logs.
# shellcheck disable=SC1091,SC2154 # The variables come from scenario.sh.
set -euo pipefail
[[ ${1:-} != -* ]] || { sed -n '2,/^# SCM/s/^# \?//p' "$0" >&2; exit 2; }
cd "$(dirname "$0")/.."
source hack/cluster/scenario.sh

mkdir "$work/old"
git archive "${1:-1cebba0}" | tar -x -C "$work/old"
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

cluster up
SCM_BINARY=$SCM_OLD_BINARY load_image old
load_image new
deploy "$work/old/manifests" old proxy controllers ledger webhook
kubectl apply -f tests/fixtures/crds-0.1.0/objects.yaml -f hack/cluster/web.yaml >/dev/null
await_web
start_traffic
verify installed

deploy manifests new proxy controllers ledger webhook
verify upgraded

deploy "$work/old/manifests" old webhook ledger controllers proxy
verify rolled-back

failed=$(stop_traffic upgrade)
echo "failed requests: $failed"
[[ $failed == "0 of "* ]]
