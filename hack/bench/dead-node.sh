#!/usr/bin/env bash
# Cuts the power of one of three Nodes on a real cluster (hack/cluster) with kube-proxy, and counts the connections that fail in the next
# minute. Three settings take turns: upstream's default, upstream with a shorter grace period, and our --withdraw-unreachable-nodes.
#
# Usage: SCM_BINARY=path hack/bench/dead-node.sh
#
# Each of the four rounds cuts the power at another point between two renewals of the Node's Lease. It takes about 25 minutes.
# shellcheck disable=SC1091,SC2154 # The variables come from scenario.sh.
set -euo pipefail
binary=$(realpath "${SCM_BINARY:?set it to the program to measure}")
cd "$(dirname "$0")/../.."
source hack/cluster/scenario.sh
hack/install-tools.sh network >/dev/null

usual='*,bootstrapsigner,tokencleaner'
settings=(default grace-period withdraw)

manager_runs_with() { cluster exec sh -c 'cat /proc/[0-9]*/cmdline' | tr '\0' ' ' | grep -F -- "$1 "; }

# configure_manager CONTROLLERS GRACE_PERIOD
configure_manager() {
    local manifest=/etc/kubernetes/manifests/kube-controller-manager.yaml
    cluster exec sh -c "sed '/--node-monitor-grace-period/d; s/\(.*\)--controllers=.*/\1--controllers=$1\n\1--node-monitor-grace-period=$2/' \
        $manifest >/etc/edited && mv /etc/edited $manifest"
    retry manager_runs_with "--controllers=$1 --node-monitor-grace-period=$2"
}

# apply SETTING: sets `ours` to the PID of our controllers, if they run.
apply() {
    ours=
    case $1 in
    default) configure_manager "$usual" 50s ;;
    grace-period) configure_manager "$usual" 20s ;;
    withdraw)
        configure_manager "$usual,-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller" 50s
        hack/cluster/cluster.sh run "$binary" run --secure-port=0 --leader-elect=false --withdraw-unreachable-nodes 2>>"$results/ours.log" &
        ours=$!
        ;;
    esac
    # Both programs must have seen the Node alive.
    sleep 20
}

has_an_endpoint_on_each_node() {
    kubectl get endpointslices -l kubernetes.io/service-name=web -o json |
        jq -e '[.items[].endpoints[] | select(.conditions.ready).nodeName] | sort == ["n1", "n2", "n3"]'
}

await_renewal() {
    local version leases=/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases
    version=$(kubectl -n kube-node-lease get lease n3 -o 'jsonpath={.metadata.resourceVersion}')
    read -r _ < <(kubectl get --raw "$leases?watch=1&timeoutSeconds=15&fieldSelector=metadata.name=n3&resourceVersion=$version")
}

request() { nsenter --net="/run/netns/$CLUSTER_NAME-n1" curl -fsS --noproxy '*' --connect-timeout 1 --max-time 3 "http://$address/hostname"; }

# Opens ten connections a second for a minute, and prints the time and the result of each.
send() (
    start=${EPOCHREALTIME/[.,]/}
    for ((tenth = 0; tenth < 600; tenth++)); do
        pause=$((start + tenth * 100000 - ${EPOCHREALTIME/[.,]/}))
        ((pause <= 0)) || sleep "${pause}e-6"
        if request >/dev/null 2>&1; then echo "$tenth ok"; else echo "$tenth failed"; fi &
    done
    wait
)

NODES=3 CONTROLLERS=$usual cluster up
cluster kube-proxy iptables
kubectl apply -f hack/cluster/web.yaml >/dev/null
address=$(kubectl get service web -o 'jsonpath={.spec.clusterIP}')
rm -f "$results"/*-traffic.log
for offset in 1.25 3.75 6.25 8.75; do
    for setting in "${settings[@]}"; do
        retry has_an_endpoint_on_each_node
        apply "$setting"
        # A client that reuses the source port of a failed connection would fail again.
        cluster exec conntrack -F 2>/dev/null
        retry request
        await_renewal
        sleep "$offset"
        send >>"$results/$setting-traffic.log" &
        client=$!
        cluster stop n3
        wait "$client"
        [ -z "$ours" ] || { kill "$ours"; configure_manager "$usual" 50s; }
        cluster start n3
        echo "$setting, $offset s after a renewal: $(count_failures "$setting") have failed so far" >&2
    done
done

printf '| Setting | Failed connections | The last after, s |\n| --- | --- | --- |\n'
for setting in "${settings[@]}"; do
    last=$(awk '$2 == "failed" && $1 > last { last = $1 } END { print last / 10 }' "$results/$setting-traffic.log")
    echo "| $setting | $(count_failures "$setting") | $last |"
done
