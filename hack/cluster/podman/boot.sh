#!/usr/bin/env bash
# The first process of a kind node, in place of systemd and kindnet.
# shellcheck disable=SC1091 # The sourced files exist only on a node.
set -eu
source /kind/runtime.sh
address=$(ip -4 -o address show eth0 | sed 's|.*inet \([^/]*\).*|\1|')

wait_for_file() { until [ -e "$1" ]; do sleep 1; done; }

# The last number of a node's address selects its pod range, so the routes need no agent.
configure_network() {
    local subnet=${address%.*} own=${address##*.} number
    # The gateway resolves the nodes' names. Podman would add public resolvers.
    echo "nameserver $subnet.1" >/etc/resolv.conf
    for number in $(seq 2 40); do
        [ "$number" = "$own" ] || ip route add "10.244.$number.0/24" via "$subnet.$number"
    done
    cni_config "10.244.$own.0/24" >/etc/cni/net.d/10-pods.conflist
}

# import_images ARCHIVE...
import_images() {
    local archive
    wait_for_file /run/containerd/containerd.sock
    for archive; do ctr -n k8s.io images import "$archive"; done
    xargs ctr -n k8s.io images tag docker.io/library/busybox:local </kind/busybox-names
    touch /var/imported
}

prepare_for_kubelet
ln -sfn /run /var/run
hostname | md5sum | cut -c1-32 >/etc/machine-id
configure_network
echo 'detected cgroup v1' # kind waits 30 s for this line

supervise containerd &
archives=(/kind/images/all/*)
if [[ $(hostname) == *-control-plane ]]; then
    supervise etcd --data-dir /var/lib/etcd &
    archives+=(/kind/images/control-plane/*)
fi
[ -e /var/imported ] || import_images "${archives[@]}"

wait_for_file /var/lib/kubelet/config.yaml
wait_for_file /var/lib/kubelet/kubeadm-flags.env
source /var/lib/kubelet/kubeadm-flags.env
read -ra flags <<<"$KUBELET_KUBEADM_ARGS"
supervise kubelet "${flags[@]}" --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf \
    --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf --cgroup-driver cgroupfs --cgroup-root / \
    --node-ip "$address" --oom-score-adj "$(cat /proc/self/oom_score_adj)" &
wait
