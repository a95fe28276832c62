# shellcheck shell=bash disable=SC2154 # The variables come from common.sh.
# A node's network link, power switch and configuration files.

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

# runc briefly freezes a container to signal or update it. If runc is killed meanwhile, the container cannot die until it is thawed.
thaw_and_check_off() {
    local group
    while read -r group; do
        find "$group" -name freezer.state -exec tee {} + <<<THAWED || true
    done <"$state/nodes/$1/cgroups"
    is_off "$1"
}

stop_node() {
    local node=$1 dir=$state/nodes/$1 pid group
    # Remove the link first, so that no peer receives a FIN or RST.
    ip -n "$CLUSTER_NAME-net" link delete "$node" 2>/dev/null || true
    if pid=$(init_pid "$node"); then
        kill -KILL "$pid"
        wait_for 60 thaw_and_check_off "$node"
    fi
    if [ -e "$dir/cgroups" ]; then
        while read -r group; do
            [ ! -d "$group" ] || wait_for 30 find "$group" -depth -type d -delete
        done <"$dir/cgroups"
    fi
    rm -f "$dir/pid" "$dir/cgroups"
    ip netns delete "$CLUSTER_NAME-$node" 2>/dev/null || true
}

write_node_files() {
    local node=$1 dir=$state/nodes/$1
    mkdir -p "$dir"/{etc/{containerd,cni/net.d,kubernetes/{manifests,pki}},etc-work,var/{lib/{kubelet,home},log},usr/libexec}
    : >"$dir/etc/resolv.conf"
    printf '127.0.0.1 localhost\n%s %s\n' "$(address "$node")" "$node" >"$dir/etc/hosts"
    cat >"$dir/etc/containerd/config.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$pause"
  restrict_oom_score_adj = true # lowering it needs CAP_SYS_RESOURCE
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$tools/usr/lib/cni"
END
    cat >"$dir/etc/cni/net.d/10-pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
  "ipam": {"type": "host-local", "subnet": "10.244.${node#n}.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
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
