#!/usr/bin/env bash
# Boots one node in its own namespaces and cgroups. Started by node.sh.
# shellcheck source-path=SCRIPTDIR disable=SC1091,SC2154 # The variables come from common.sh.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
source "$here/common.sh"

# Prints the directory name, the mount options and this process's cgroup for each hierarchy.
hierarchies() {
    local options path
    while IFS=: read -r _ options path; do
        case $options in
            '') [ ! -d /sys/fs/cgroup/unified ] || echo "unified - $path" ;;
            name=*) echo "${options#name=} none,$options $path" ;;
            *) echo "$options $options $path" ;;
        esac
    done </proc/self/cgroup
}

# Moves this process into new cgroups below its own and continues in new namespaces.
enter() {
    local node=$1 name path group
    while read -r name _ path; do
        group=/sys/fs/cgroup/$name${path%/}/$CLUSTER_NAME-$node
        mkdir "$group"
        echo "$group" >>"$state/nodes/$node/cgroups"
        if [ "$name" = cpuset ]; then
            cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
            cat "$group/../cpuset.mems" >"$group/cpuset.mems"
        fi
        echo $$ >"$group/cgroup.procs"
    done <<<"$(hierarchies)"
    exec nsenter --net="/run/netns/$CLUSTER_NAME-$node" \
        unshare --mount --propagation private --pid --ipc --uts --cgroup --fork "$here/boot.sh" init "$node"
}

# PID 1 of a node. When it exits, the kernel kills the node's other processes and drops its mounts.
init() {
    local node=$1 dir=$state/nodes/$1 stat groups name options path
    [ $$ = 1 ] || die "boot.sh is internal; use cluster.sh start"
    read -ra stat </proc/self/stat # /proc is still the host's
    echo "${stat[0]} ${stat[21]}" >"$dir/pid"
    groups=$(hierarchies)
    hostname "$node"
    mount -t proc proc /proc
    umount --lazy /sys # not just covered: runc and the kubelet look for cgroups in the list of mounts
    mount -t sysfs sysfs /sys
    mount -o remount,bind,ro /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r name options _; do
        mkdir "/sys/fs/cgroup/$name"
        case $name in
            unified) mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
            *) mount -t cgroup -o "$options" cgroup "/sys/fs/cgroup/$name" ;;
        esac
    done <<<"$groups"

    umount --lazy /run/netns # or the node would keep the network namespaces of others alive
    mount -t tmpfs tmpfs /run
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/etc-work" /etc
    for path in var/lib var/log usr/libexec; do mount --bind "$dir/$path" "/$path"; done
    # The kubelet writes these host-wide sysctls and reads the kernel log, so it gets plain files instead.
    for path in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        cat "/proc/sys/$path" >"/run/sysctl-${path##*/}"
        mount --bind "/run/sysctl-${path##*/}" "/proc/sys/$path"
    done
    mount --bind /dev/null /dev/kmsg
    mount --make-rshared / # within the node: the tie to the host's mounts was cut by `private`
    echo 1 >/proc/sys/net/ipv4/ip_forward # of the node's network namespace

    keep() { while :; do "$@" >>"/var/log/${1##*/}.log" 2>&1 || true; sleep 2; done; }
    keep containerd &
    if [ "$node" = n1 ]; then
        keep "$KUBE_BIN/etcd" --data-dir /var/lib/etcd &
    fi
    until [ -e /var/lib/kubelet/go ] && [ -S /run/containerd/containerd.sock ]; do sleep 0.5; done
    keep "$KUBE_BIN/kubelet" --config /etc/kubernetes/kubelet.yaml --kubeconfig /etc/kubernetes/kubelet.conf \
        --node-ip "$(address "$node")" &
    wait
}

case $1 in
    enter) enter "$2" ;;
    init) init "$2" ;;
esac
