#!/bin/sh
# Runs in the guest of test-arm.sh. Checks that the proxy carries TCP and UDP to a pod, and follows a change of endpoints.
#
# Usage: arm-traffic.sh BINARY
set -eu
: "${DISPOSABLE_KERNEL:?run hack/test-arm.sh instead}"
export KUBECONFIG=/tmp/kubeconfig HOME=/tmp
cluster_ip=10.96.0.80

die() { echo "error: $*" >&2; exit 1; }

# eventually COMMAND...
eventually() {
    for _ in $(seq 30); do
        if "$@"; then return; fi
        sleep 1
    done
    die "timed out waiting for: $*"
}

# answers POD PROTOCOL: the source port of UDP is fixed, so a new pod answers only if the proxy has deleted the old conntrack entry.
answers() {
    case $2 in
        TCP) reply=$(timeout 2 wget -q -O - "http://$cluster_ip/") ;;
        UDP) reply=$(echo hello | socat -t 2 - "UDP:$cluster_ip:80,sourceport=4000") ;;
    esac
    echo "$2: ${reply:-no reply}"
    [ "$reply" = "hello from $1" ]
}

page_size=$(awk '$1 == "KernelPageSize:" { print $2; exit }' /proc/self/smaps)
[ "$page_size" = 16 ] || die "the guest has pages of $page_size KiB instead of 16 KiB"
echo "The guest is $(uname -m), with pages of $page_size KiB."

ip link set lo up
"$1" lab --nodes 1 --network --proxy-command "$1 proxy" --kubeconfig-out "$KUBECONFIG" &
eventually test -s "$KUBECONFIG"
eventually kubectl get serviceaccount default
kubectl run old --image=hello
kubectl run new --image=hello
kubectl create --validate=false -f - <<END
apiVersion: v1
kind: Service
metadata: {name: hello}
spec:
  clusterIP: $cluster_ip
  ports:
  - {name: tcp, port: 80, protocol: TCP}
  - {name: udp, port: 80, protocol: UDP}
END
for pod in old new; do
    kubectl set selector service hello "run=$pod"
    eventually answers "$pod" TCP
    eventually answers "$pod" UDP
done
