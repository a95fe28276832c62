#!/usr/bin/env bash
# A real Kubernetes cluster (kubeadm, kubelet, containerd, runc) that needs neither Docker nor a registry.
#
#   cluster.sh up                    create the cluster and wait until its nodes are Ready
#   cluster.sh run CMD...            run CMD on the nodes' network, with kubectl and helm set up as administrator
#   cluster.sh exec CMD...           run CMD on the node $NODE (default: n1)
#   cluster.sh load ARCHIVE          import an image from hack/image/build.sh on all nodes
#   cluster.sh kube-proxy MODE       install kube-proxy in iptables or nftables mode
#   cluster.sh stop|start [NODE...]  cut or restore power: files stay; processes, nftables rules and connections are lost
#   cluster.sh logs DIRECTORY        copy the logs of all nodes and pods
#   cluster.sh down                  stop the cluster and delete its state
#
#   KUBE_BIN       directory with etcd and Kubernetes 1.31 or later (default: from hack/install-tools.sh)
#   CLUSTER_NAME   name of the cluster, its network namespaces and its cgroups (default: scm)
#   CLUSTER_STATE  parent of the state directory (default: ~/.cache/service-controller-manager/clusters);
#                  not on overlayfs, and not below /etc, /run, /var/lib or /var/log
# For `up`:
#   NODES          number of nodes, 1 to 9 (default: 2); n1 runs the control plane and has no taint
#   CONTROLLERS    --controllers of kube-controller-manager (default: kubeadm's, without the three endpoint controllers)
#
# Node nN is 198.51.100.1N with pods in 10.244.N.0/24; Services are in 10.96.0.0/16. The nodes share a bridge that has no
# route to the host's network, and each has its own network, mount, PID, IPC, UTS and cgroup namespaces. There is no cluster
# DNS, and NetworkPolicies are not enforced. The image busybox:local is available for workloads.
#
# Needs root, cgroup v1, iproute2, util-linux and jq. With cgroup v2, use hack/kind-up.sh.
# shellcheck source-path=SCRIPTDIR disable=SC1091,SC2154 # The variables come from common.sh.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
usage() { sed -n '2,/^# Needs/s/^# \?//p' "$0" >&2; exit 2; }
[[ $# -gt 0 && $1 != -* ]] || usage

exports=$("$here/../install-tools.sh" kubernetes runtime)
eval "$exports"
source "$here/common.sh"
source "$here/cgroups.sh"
source "$here/runtime.sh"
source "$here/node.sh"
source "$here/images.sh"
source "$here/kubeadm.sh"

up() {
    local version node number image
    [ ! -e "$state" ] || die "$state already exists; run '$0 down' first"
    [ -d /sys/fs/cgroup/memory ] || die "cgroup v1 is required; with cgroup v2, use hack/kind-up.sh"
    [[ ${NODES:-2} =~ ^[1-9]$ ]] || die "NODES must be between 1 and 9"
    version=$(kubernetes_version)

    ip netns add "$CLUSTER_NAME-net"
    for number in $(seq "${NODES:-2}"); do write_node_files "n$number"; done
    ip -n "$CLUSTER_NAME-net" link set lo up
    ip -n "$CLUSTER_NAME-net" link add br0 address 02:00:00:00:00:fe up type bridge
    ip -n "$CLUSTER_NAME-net" address add 198.51.100.1/24 dev br0
    for node in $(nodes); do start_node "$node"; done
    for image in pause busybox; do import_image "$image"; done
    for image in kube-{apiserver,controller-manager,scheduler}; do import_image "$image" n1; done
    say "images are imported"
    start_kubernetes "$version"
}

down() {
    local node
    [ -d "$state/nodes" ] || return 0
    for node in $(nodes); do stop_node "$node"; done
    ip netns delete "$CLUSTER_NAME-net" 2>/dev/null || true
    rm -rf --one-file-system "$state"
}

command=$1
shift
[[ $command =~ ^(up|down)$ || -d $state/nodes ]] || die "cluster '$CLUSTER_NAME' does not exist; run '$0 up' first"
case $command:$# in
    up:0) up ;;
    down:0) down ;;
    run:[1-9]*)
        exec nsenter --net="/run/netns/$CLUSTER_NAME-net" \
            env KUBECONFIG="$kubeconfig" KUBECACHEDIR="$state/kubectl-cache" NO_PROXY='*' no_proxy='*' "$@"
        ;;
    exec:[1-9]*) on "${NODE:-n1}" "$@" ;;
    load:1) load_archive "$1" ;;
    kube-proxy:1) install_kube_proxy "$1" ;;
    start:* | stop:*)
        chosen=${*:-$(nodes)}
        for node in $chosen; do
            nodes | grep -qxF -- "$node" || die "unknown node '$node'"
            "${command}_node" "$node"
        done
        ;;
    logs:1)
        mkdir -p "$1"
        for node in $(nodes); do cp -rT "$state/nodes/$node/var/log" "$1/$node"; done
        ;;
    *) usage ;;
esac
