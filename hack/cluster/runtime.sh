# shellcheck shell=bash
# What containerd and the kubelet need on a node that shares the host's kernel, and has neither systemd nor a network plugin.

# containerd_config PAUSE_IMAGE CNI_DIRECTORY
containerd_config() {
    cat <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$1"
  restrict_oom_score_adj = true # lowering it needs CAP_SYS_RESOURCE
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$2"
END
}

# cni_config POD_CIDR
cni_config() {
    cat <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
  "ipam": {"type": "host-local", "subnet": "$1", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

# Call this only in a node's private mount and network namespaces.
prepare_for_kubelet() {
    local path
    # The kubelet writes these host-wide sysctls and reads the kernel log, so it gets plain files instead.
    for path in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        cat "/proc/sys/$path" >"/run/sysctl-${path##*/}"
        mount --bind "/run/sysctl-${path##*/}" "/proc/sys/$path"
    done
    mount --bind /dev/null /dev/kmsg
    mount -o remount,bind,ro /sys
    mount --make-rshared /
    echo 1 >/proc/sys/net/ipv4/ip_forward
}

# supervise COMMAND...: restarts a daemon whenever it exits.
supervise() {
    while :; do
        "$@" >>"/var/log/${1##*/}.log" 2>&1 || true
        sleep 2
    done
}
