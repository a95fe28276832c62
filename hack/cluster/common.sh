# shellcheck shell=bash disable=SC2034 # The variables are for the scripts that source this file.
# Settings and helpers shared by the scripts in this directory.

die() { echo "error: $*" >&2; exit 1; }
say() { echo "[${SECONDS}s] $*" >&2; }

[ "$(id -u)" = 0 ] || die "the test cluster needs root"
CLUSTER_NAME=${CLUSTER_NAME:-scm}
[[ $CLUSTER_NAME =~ ^[a-z0-9][a-z0-9-]*$ ]] || die "CLUSTER_NAME may contain only lower-case letters, digits and '-'"
CLUSTER_STATE=$(realpath -m "${CLUSTER_STATE:-${XDG_CACHE_HOME:-$HOME/.cache}/service-controller-manager/clusters}")
state=$CLUSTER_STATE/$CLUSTER_NAME
kubeconfig=$state/nodes/n1/etc/kubernetes/super-admin.conf
tools=$CONTAINER_RUNTIME_ROOT
node_path=$tools/usr/bin:$tools/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin
pause=registry.invalid/pause:local

kubernetes_version() { "$KUBE_BIN/kubeadm" version -o short | grep -o '^v[0-9.]*'; }
nodes() { ls "$state/nodes" 2>/dev/null || true; }
address() { echo "198.51.100.1${1#n}"; }

# wait_for SECONDS CMD...
wait_for() {
    local end=$((SECONDS + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || die "timed out waiting for: $* (logs are in $state/nodes/*/var/log)"
        sleep 0.5
    done
}

# Prints the PID of a node's init process. The start time guards against PID reuse.
init_pid() {
    local pid born
    read -r pid born 2>/dev/null <"$state/nodes/$1/pid" || return 1
    [ "$(cut -d' ' -f22 "/proc/$pid/stat" 2>/dev/null)" = "$born" ] && echo "$pid"
}
is_off() { ! init_pid "$1"; }

# on NODE CMD...: runs CMD with a clean environment, which keeps the caller's proxy settings out of the cluster.
on() {
    local pid
    pid=$(init_pid "$1") || die "node $1 is not running"
    shift
    nsenter -t "$pid" -m -n -p -u -i -C env -i -C "$PWD" PATH="$KUBE_BIN:$node_path" HOME=/var/lib/home \
        KUBECONFIG="$kubeconfig" CONTAINERD_NAMESPACE=k8s.io "$@"
}
