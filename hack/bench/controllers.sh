#!/usr/bin/env bash
# Measures the EndpointSlice and Endpoints controllers.
#
# Usage: hack/bench/controllers.sh                                   against kube-controller-manager, on one kube-apiserver
#        hack/bench/controllers.sh large-takeover                    a change of leader and a cold start, with a Service of PODS pods (default 5000)
#        hack/bench/controllers.sh backlog                           only one of its figures: an unready pod behind 600 Services
#        hack/bench/controllers.sh takeover                          only those of a change of leader, with 200 changed Services
#        hack/bench/controllers.sh cost                              only the CPU, memory and bytes with 10,000 pods
#        hack/bench/controllers.sh total                             only the cost of kube-controller-manager with its usual controllers, alone and next to ours
#        hack/bench/controllers.sh rollout                           only the bytes and delays of a large Service's rollout
#        hack/bench/controllers.sh complete-rollout                  the same, when a new revision replaces all of 1,000 pods
#        hack/bench/controllers.sh [--controllers=NAMES] SIZE...     alone, on the lab: medium medium1ns large huge limit
#
#   ROUNDS          turns for each program, of which the median counts (default 3)
#   PODS, REPLACED  the rollout's Service, and how many of its pods each turn replaces (defaults 5000 and 300)
#   RATE, GRACEFUL  how many it replaces in a second (default 14), and whether they terminate first (default true)
#   SCM_BINARY      the binary to measure (default: a new dist build)
#   BENCH_EXAMPLES  a directory with the example program "tools" (default: a new release build)
set -euo pipefail
cd "$(dirname "$0")/../.."

target=${CARGO_TARGET_DIR:-target}
if [[ -z ${SCM_BINARY:-} ]]; then
    cargo build --profile dist --quiet -p service-controller-manager
    SCM_BINARY=$target/dist/service-controller-manager
fi
if [[ -z ${BENCH_EXAMPLES:-} ]]; then
    cargo build --release --quiet -p service-tests --features tools --example tools
    BENCH_EXAMPLES=$target/release/examples
fi
if (($#)) && [[ ! $1 =~ ^(backlog|takeover|large-takeover|cost|total|rollout|complete-rollout)$ ]]; then exec "$BENCH_EXAMPLES/tools" bench_controllers "$SCM_BINARY" "$@"; fi

exports=$(hack/install-tools.sh kubernetes)
eval "$exports"
# Prints one line for each turn. With an argument, it adds the JSON encoding and a client that only transfers the bytes.
turns() {
    for ((round = 0; round < ${ROUNDS:-3}; round++)); do
        printf 'upstream: env -u GOGC -u GOMEMLIMIT %q --kube-api-qps=-1\n' "$KUBE_BIN/kube-controller-manager"
        printf 'ours: %q run\n' "$SCM_BINARY"
        (($#)) || continue
        printf 'JSON: %q run --kube-api-content-type=application/json\n' "$SCM_BINARY"
        printf 'floor: %q %q\n' "$BENCH_EXAMPLES/tools" bench_wire
    done
}
if [[ ${1:-} == large-takeover ]]; then
    turns | GOGC=off GOMEMLIMIT=4GiB "$BENCH_EXAMPLES/tools" bench_upstream large-takeover
    exit
fi
# Upstream keeps its default rate limit, which batches a fast rollout by delaying it. An argument adds two of our other settings.
rollout_turns() {
    for ((round = 0; round < ${ROUNDS:-3}; round++)); do
        printf 'upstream, default limit: %q\n' "$KUBE_BIN/kube-controller-manager"
        printf 'ours: %q run\n' "$SCM_BINARY"
        (($#)) || continue
        printf 'ours, slices of 10: %q run --max-endpoints-per-slice=10\n' "$SCM_BINARY"
        printf 'ours, 20 requests a second: %q run --kube-api-qps=20 --kube-api-burst=30\n' "$SCM_BINARY"
    done
}
# Nothing renews the Nodes' Leases, so upstream gets a grace period that never ends.
total_turns() {
    local usual three=-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller
    usual=$(printf 'env -u GOGC -u GOMEMLIMIT %q' "$KUBE_BIN/kube-controller-manager")
    usual+=" --kube-api-qps=-1 --leader-elect=false --node-monitor-grace-period=24h --node-startup-grace-period=24h --controllers='*',bootstrapsigner,tokencleaner"
    for ((round = 0; round < ${ROUNDS:-3}; round++)); do
        printf 'upstream: %s\n' "$usual"
        printf 'upstream without the three, and ours: %s,%s & %q run --leader-elect=false\n' "$usual" "$three" "$SCM_BINARY"
    done
}
# The server collects garbage only between phases. One cycle costs more than a restart, and falls into a phase by chance.
(($#)) || turns all | GOGC=off GOMEMLIMIT=4GiB "$BENCH_EXAMPLES/tools" bench_upstream
[[ ${1:-} != cost ]] || turns | GOGC=off GOMEMLIMIT=4GiB "$BENCH_EXAMPLES/tools" bench_upstream
[[ ${1:-total} != total ]] || total_turns | GOGC=off GOMEMLIMIT=4GiB "$BENCH_EXAMPLES/tools" bench_upstream total
[[ ${1:-backlog} != backlog ]] || turns | "$BENCH_EXAMPLES/tools" bench_upstream backlog
[[ ${1:-takeover} != takeover ]] || turns | GOGC=off GOMEMLIMIT=4GiB "$BENCH_EXAMPLES/tools" bench_upstream takeover
[[ ${1:-rollout} != rollout ]] || rollout_turns all | "$BENCH_EXAMPLES/tools" bench_upstream rollout
# The ReplicaSet controller sends at most 20 requests a second, and needs two for each pod that it replaces.
[[ ${1:-complete-rollout} != complete-rollout ]] || rollout_turns | PODS=1000 REPLACED=1000 RATE=10 "$BENCH_EXAMPLES/tools" bench_upstream rollout
