#!/usr/bin/env bash
# Measures recovery from failures on a real two-node cluster (hack/cluster), with our components and then with upstream's.
#
#   hack/bench/cluster.sh [SCENARIO...]    (default: all)
#
#   rollouts   failed requests in ROLLOUTS rolling updates (default: 200) of pods that serve for 3 s after SIGTERM
#   blackhole  seconds until a change takes effect after the established API connections start to drop packets
#   power-cut  seconds until a change takes effect after the control plane returns from a 20 s power cut
#   node-loss  seconds until slices follow pod status after n2, which runs our leader, loses power
#
# The proxy is measured on n2, and so are our controllers; upstream's always run on n1.
# SCM_BINARY names a prebuilt binary, STACKS the components (default: "ours upstream"), and RESULTS the directory for logs.
# shellcheck disable=SC1091,SC2154 # The variables come from scenario.sh.
set -euo pipefail
[ $# -gt 0 ] || set -- rollouts blackhole power-cut node-loss
for scenario in "$@"; do
    [[ $scenario =~ ^(rollouts|blackhole|power-cut|node-loss)$ ]] || { sed -n '2,/^# SCM/s/^# \?//p' "$0" >&2; exit 2; }
done
cd "$(dirname "$0")/../.."
source hack/cluster/scenario.sh

report() { printf '%-9s %-10s %-16s %s\n' "$stack" "$scenario" "$1" "$2" | tee -a "$results/results.txt"; }
on_n2() { NODE=n2 cluster exec "$@"; }

# measure LABEL COMMAND...: reports the time from $start until COMMAND succeeds.
measure() {
    retry "${@:2}"
    report "$1" "$(awk "BEGIN { printf \"%.1f s\", $EPOCHREALTIME - $start }")"
}

set_up() {
    if [ "$stack" = ours ]; then
        cluster up
        load_image bench
        deploy manifests bench proxy controllers
        kubectl -n kube-system set env daemonset/service-node-proxy deployment/service-controller-manager SCM_V=2 >/dev/null
        kubectl -n kube-system rollout status daemonset/service-node-proxy deployment/service-controller-manager >/dev/null
    else
        CONTROLLERS='*,bootstrapsigner,tokencleaner' cluster up
        cluster kube-proxy nftables
    fi
    sed '/name: DRAIN_SECONDS/s/"[0-9]*"/"3"/' hack/cluster/web.yaml | kubectl apply -f - >/dev/null
    await_web
}

# Deletes the leader unless it runs on n2.
leads_on_n2() {
    local holder node
    kubectl -n kube-system rollout status deployment/service-controller-manager --timeout=60s || return
    holder=$(kubectl -n kube-system get lease service-controller-manager -o 'jsonpath={.spec.holderIdentity}')
    node=$(kubectl -n kube-system get pod "${holder%_*}" -o 'jsonpath={.spec.nodeName}') || return
    [ "$node" = n2 ] || { kubectl -n kube-system delete pod "${holder%_*}"; false; }
}

has_slice() { [ -n "$(kubectl get endpointslices -l "kubernetes.io/service-name=$1" -o name)" ]; }
has_rule() { on_n2 nft list table ip kube-proxy | grep -wF "$1"; }
excludes() {
    kubectl get endpointslices -l kubernetes.io/service-name=web -o json |
        jq -e --arg pod "$1" 'all(.items[].endpoints[]; .targetRef.name != $pod or (.conditions.ready | not))'
}

# A proxy writes a rule for a new Service even if it has no slice, so the two times are independent.
measure_new_service() {
    local address proxy
    retry kubectl create service clusterip "$scenario" --tcp=80
    address=$(kubectl get service "$scenario" -o 'jsonpath={.spec.clusterIP}')
    measure proxy has_rule "$address" &
    proxy=$!
    measure controllers has_slice "$scenario"
    wait $proxy
    kubectl delete service "$scenario" >/dev/null
}

rollouts() {
    local round
    start_traffic
    for round in $(seq "${ROLLOUTS:-200}"); do
        echo "$(date -u +%FT%T.%3NZ) rollout $round load $(cut -d' ' -f1 /proc/loadavg)" >>"$results/$stack-rollouts.log"
        roll_web "$round"
    done
    report "failed requests" "$(stop_traffic "$stack") in $round rollouts"
    cluster logs "$results/$stack-rollouts"
}

# Drops the API server's side of every connection that does not belong to the kubelet, the scheduler or itself.
blackhole() {
    local peers
    peers=$({
        for node in n1 n2; do
            NODE=$node cluster exec ss -Htnp state established dport 6443 | awk '/kube-proxy|kube-controller|service-control/ { print $3 }'
        done
        cluster exec ss -Htn state established sport 6443 | awk '$4 ~ /10\.244\./ { print $4 }'
    } | sed 's/\[::ffff:\(.*\)\]/\1/; s/:/ . /' | paste -sd,)
    cluster exec nft "table ip blackhole {
        chain in { type filter hook input priority 0; tcp dport 6443 ip saddr . tcp sport { $peers } drop; }
        chain out { type filter hook output priority 0; tcp sport 6443 ip daddr . tcp dport { $peers } drop; }
    }"
    start=$EPOCHREALTIME
    measure_new_service
    cluster exec nft delete table ip blackhole
}

power_cut() {
    cluster stop n1
    sleep 20
    cluster start n1
    retry kubectl get --raw /readyz --request-timeout=2s
    start=$EPOCHREALTIME
    measure_new_service
}

# Marks a pod on the lost node as not ready, as the node lifecycle controller would after its grace period.
node_loss() {
    local pod
    pod=$(kubectl get pods -l app=web --field-selector spec.nodeName=n2 -o 'jsonpath={.items[0].metadata.name}')
    start=$EPOCHREALTIME
    cluster stop n2
    kubectl patch pod "$pod" --subresource=status -p '{"status":{"conditions":[{"type":"Ready","status":"False"}]}}' >/dev/null
    measure controllers excludes "$pod"
    cluster start n2
}

for stack in ${STACKS:-ours upstream}; do
    set_up
    for scenario in "$@"; do
        [ "$stack" != ours ] || retry leads_on_n2
        "${scenario/-/_}"
        # Pod status lags behind a failure, so let it catch up before the next one.
        sleep 15
        retry kubectl -n kube-system wait pods --all --for=condition=Ready
    done
    finish_cluster "$stack"
done
