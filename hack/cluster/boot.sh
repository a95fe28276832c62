#!/usr/bin/env bash
# Boots one node in its own namespaces and cgroups. Started by node.sh.
# shellcheck source-path=SCRIPTDIR disable=SC1091,SC2154 # The variables come from common.sh.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
source "$here/common.sh"
source "$here/cgroups.sh"
source "$here/runtime.sh"

# Moves this process into new cgroups below its own and continues in new namespaces.
enter() {
    local node=$1
    enter_cgroups "$CLUSTER_NAME-$node" "$state/nodes/$node/cgroups"
    exec nsenter --net="/run/netns/$CLUSTER_NAME-$node" \
        unshare --mount --propagation private --pid --ipc --uts --cgroup --fork "$here/boot.sh" init "$node"
}

# PID 1 of a node. When it exits, the kernel kills the node's other processes and drops its mounts.
init() {
    local node=$1 dir=$state/nodes/$1 stat path
    [ $$ = 1 ] || die "boot.sh is internal; use cluster.sh start"
    read -ra stat </proc/self/stat # /proc is still the host's
    echo "${stat[0]} ${stat[21]}" >"$dir/pid"
    hostname "$node"
    mount -t proc proc /proc
    mount_private_sys

    umount --lazy /run/netns # or the node would keep the network namespaces of others alive
    mount -t tmpfs tmpfs /run
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/etc-work" /etc
    for path in var/lib var/log usr/libexec; do mount --bind "$dir/$path" "/$path"; done
    prepare_for_kubelet

    supervise containerd &
    if [ "$node" = n1 ]; then
        supervise "$KUBE_BIN/etcd" --data-dir /var/lib/etcd &
    fi
    until [ -e /var/lib/kubelet/go ] && [ -S /run/containerd/containerd.sock ]; do sleep 0.5; done
    supervise "$KUBE_BIN/kubelet" --config /etc/kubernetes/kubelet.yaml --kubeconfig /etc/kubernetes/kubelet.conf \
        --node-ip "$(address "$node")" &
    wait
}

case $1 in
    enter) enter "$2" ;;
    init) init "$2" ;;
esac
