# shellcheck shell=bash disable=SC2154 # The variables come from common.sh.
# A node's network link, power switch, images and configuration files.

start_node() {
    local node=$1 ns=$CLUSTER_NAME-$1 other
    ip netns add "$ns"
    ip -n "$CLUSTER_NAME-net" link add "$node" type veth peer name eth0 address "02:00:00:00:00:0${node#n}" netns "$ns"
    ip -n "$CLUSTER_NAME-net" link set "$node" master br0 up
    ip -n "$ns" link set lo up
    ip -n "$ns" link set eth0 up
    ip -n "$ns" address add "$(address "$node")/24" dev eth0
    ip -n "$ns" route add default via 198.51.100.1 # it leads nowhere, but a packet to a cluster IP needs a route
    for other in $(nodes); do
        [ "$other" = "$node" ] || ip -n "$ns" route add "10.244.${other#n}.0/24" via "$(address "$other")"
    done
    env -i PATH="$node_path" KUBE_BIN="$KUBE_BIN" CLUSTER_STATE="$CLUSTER_STATE" CLUSTER_NAME="$CLUSTER_NAME" \
        CONTAINER_RUNTIME_ROOT="$tools" setsid -f "$here/boot.sh" enter "$node" </dev/null >>"$state/nodes/$node/var/log/init.log" 2>&1
    wait_for 30 init_pid "$node"
    wait_for 60 on "$node" test -e /run/sysctl-panic -a -S /run/containerd/containerd.sock
}

stop_node() {
    local node=$1 dir=$state/nodes/$1 pid
    # Remove the link first, so that no peer receives a FIN or RST.
    ip -n "$CLUSTER_NAME-net" link delete "$node" 2>/dev/null || true
    if pid=$(init_pid "$node"); then kill -KILL "$pid"; fi
    wait_for 90 remove_cgroups "$dir/cgroups"
    wait_for 60 is_off "$node"
    rm -f "$dir/pid" "$dir/cgroups"
    ip netns delete "$CLUSTER_NAME-$node" 2>/dev/null || true
}

# load_archive FILE [NODE]: imports an image archive on NODE, or on all nodes.
load_archive() {
    local node pid imports=()
    for node in ${2:-$(nodes)}; do
        on "$node" ctr images import - <"$1" >/dev/null &
        imports+=($!)
    done
    for pid in "${imports[@]}"; do wait "$pid"; done
}

# import_image NAME [NODE]: does the same for an image of images.sh.
import_image() {
    pack_image "$1" >"$state/image.tar"
    load_archive "$state/image.tar" "${2:-}"
    rm "$state/image.tar"
}

write_node_files() {
    local node=$1 dir=$state/nodes/$1
    mkdir -p "$dir"/{etc/{containerd,cni/net.d,kubernetes/{manifests,pki}},etc-work,var/{lib/{kubelet,home},log},usr/libexec}
    : >"$dir/etc/resolv.conf"
    printf '127.0.0.1 localhost\n%s %s\n' "$(address "$node")" "$node" >"$dir/etc/hosts"
    containerd_config "$pause" "$tools/usr/lib/cni" >"$dir/etc/containerd/config.toml"
    cni_config "10.244.${node#n}.0/24" >"$dir/etc/cni/net.d/10-pods.conflist"
    cat >"$dir/etc/kubernetes/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}}
staticPodPath: /etc/kubernetes/manifests
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: $(cat /proc/self/oom_score_adj)
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
# The disk is shared, and an image that is collected cannot be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%", imagefs.available: "0%"}
END
}
