#!/usr/bin/env bash
# The first process in the namespaces of hack/test-kind.sh. When it exits, the kernel kills Podman's containers.
#
#   host.sh BINARY [COMMAND...]
# shellcheck source-path=SCRIPTDIR disable=SC1091,SC2154 # The variables come from common.sh.
set -euo pipefail
here=$(realpath "$(dirname "$0")/..")
source "$here/common.sh"
source "$here/cgroups.sh"
source "$here/runtime.sh"
source "$here/images.sh"
source "$here/podman/images.sh"
[ $$ = 1 ] || die "host.sh is internal; use hack/test-kind.sh"
binary=$1
shift

# Covers every directory that Podman or kind would change.
isolate() {
    local dir
    mount_private_sys
    for dir in /run /dev/shm; do mount -t tmpfs tmpfs "$dir"; done
    for dir in /var/lib /var/tmp /var/cache; do
        mkdir -p "$state$dir"
        mount --bind "$state$dir" "$dir"
    done
    for dir in /etc /usr/lib; do
        mkdir -p "$state/upper$dir" "$state/work$dir"
        mount -t overlay overlay -o "lowerdir=$dir,upperdir=$state/upper$dir,workdir=$state/work$dir" "$dir"
    done
    mkdir -p /lib/modules # kind mounts it into the nodes
    rm -f /etc/resolv.conf
    echo 'nameserver 127.0.0.1' >/etc/resolv.conf
    ip link set lo up
}

# Podman's defaults need systemd, and CAP_SYS_RESOURCE to raise the limits.
configure_podman() {
    mkdir -p /etc/containers
    cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu):$(ulimit -Hu)"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "$tools/usr/sbin/runc"
END
    cat >/etc/containers/storage.conf <<END
[storage]
driver = "overlay"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
}

# A pass is not enough: our webhook must have allocated, and only the steps that need IPv6, a flag or another component may be skipped.
check_report() {
    local skipped allocators
    skipped=$(jq -r '[.steps[] | select(.result == "skip").name] - ["dual-stack", "slice-split", "endpoint-health"] | .[]' "$1")
    [ -z "$skipped" ] || die "verify skipped these steps: $skipped"
    allocators=$(jq -r '.steps[] | select(.name == "ranges").detail' "$1" | sed -n 's/.*allocated by //p' | sort -u)
    [ "$allocators" = "the webhook" ] || die "expected only the webhook to allocate, but verify names: $allocators"
}

# The image must be enough for the README's first command.
check_demo() {
    podman run --detach --name demo --network none "$(podman images --quiet service-controller-manager)" lab --demo >/dev/null
    wait_for 60 sh -c 'podman logs demo 2>&1 | grep KUBECONFIG'
    podman rm --force demo >/dev/null
}

export KIND_EXPERIMENTAL_PROVIDER=podman KIND_NODE_IMAGE=localhost/kind-node:local
isolate
configure_podman
import_build_image "$binary"
import_node_image "$binary"
say "the images are assembled"

status=0
(hack/kind-up.sh endpoints ledger webhook load-balancer -- -o json >"$state/report.json" &&
    check_report "$state/report.json" && check_demo &&
    podman save --quiet --output "$state/image.tar" "$(podman images --quiet service-controller-manager)") || status=$?
say "the test ended with status $status"
"$@"
exit "$status"
