#!/usr/bin/env bash
# Measures the node proxy in both rule layouts and in mode ipvs, next to kube-proxy if KUBE_PROXY_BINARY is set. Needs root, ip, nft and python3.
#
#   SCM_BINARY=target/dist/service-controller-manager hack/bench/proxy.sh
#
# SERVICES (default "1000 10000"), PROXIES ("shared kube-proxy ipvs upstream"; also ipvs-sh and ipvs-random), ENDPOINTS per Service (10),
# AFFINITY_EVERY nth Service (0: none), FLIPS (500 readiness changes) and RATE (50 a second) select what is measured.
set -euo pipefail
here=$(dirname "$0")
export SCM_BINARY=${1:-${SCM_BINARY:-$here/../../target/release/service-controller-manager}}

echo "| Proxy | Services | Start, CPU s | Change, CPU ms | Peak MiB | Kernel MiB | Repair, s | Restart, CPU s |"
echo "| --- | --- | --- | --- | --- | --- | --- | --- |"
for services in ${SERVICES:-1000 10000}; do
    for proxy in ${PROXIES:-shared kube-proxy ipvs ${KUBE_PROXY_BINARY:+upstream}}; do
        unshare --net python3 -B "$here/proxy.py" "$proxy" "$services"
    done
done
