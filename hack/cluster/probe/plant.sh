#!/usr/bin/env bash
# Creates the namespace `shop` with a sound Service and one for each fault that `probe` tells apart. Run it with
# `cluster.sh run` on a cluster with kube-proxy. Each Service has its own target port, so the faults are independent.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
on() { NODE=$1 "$here/../cluster.sh" exec "${@:2}"; }
k() { kubectl --namespace shop "$@"; }

# backend NAME NODE LABELS [NAMESPACE]
backend() {
    cat <<END
---
apiVersion: v1
kind: Pod
metadata: {name: $1, namespace: ${4:-shop}, labels: {$3}}
spec:
  nodeName: $2
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: web
      image: busybox:local
      command: [sh, -c, 'for port in 127.0.0.1:8082 8083 8084 8085; do httpd -p \$port; done; exec httpd -f -p 8080']
      resources: {requests: {cpu: 250m}} # Without a share of the CPU, httpd's accept queue overflows on a busy machine.
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
END
}

# service NAME SELECTOR PORT_FIELDS [SPEC_FIELDS] [NAMESPACE]
service() {
    cat <<END
---
apiVersion: v1
kind: Service
metadata: {name: $1, namespace: ${5:-shop}}
spec: {selector: {$2}, ports: [{port: 80, $3}], ${4:-}}
END
}

kubectl apply -f "$here/objects.yaml"
for namespace in shop lax; do
    until kubectl --namespace $namespace get serviceaccount default; do sleep 0.5; done
done
{
    backend web-1 n1 'app: web, on-n1: "true"'
    backend web-2 n2 'app: web'
    backend guarded n2 'app: guarded'
    backend web n2 'app: web' lax
    backend hung n1 'app: hung' | sed 's/command: .*/command: [sh, -c, "httpd -f -p 8080 \& until netstat -ltn | grep 8080; do sleep 1; done; kill -STOP $!; sleep 9999"]/'
    service hung 'app: hung' 'targetPort: 8080'
    service sound 'app: web' 'targetPort: 8080' 'type: LoadBalancer'
    service headless 'app: web' 'targetPort: 8080' 'clusterIP: None'
    service closed 'app: web' 'targetPort: 8081'
    service loopback 'app: web' 'targetPort: 8082'
    service firewall 'app: web' 'targetPort: 8083' 'type: NodePort' lax
    service guarded 'app: guarded' 'targetPort: 8083'
    service cross-node 'app: web' 'targetPort: 8084' 'type: NodePort'
    service hairpin 'app: web' 'targetPort: 8085'
    service stale 'app: web' 'targetPort: 8081'
    for name in no-record no-dns; do service $name 'app: web' 'targetPort: 8080'; done
    service blocked 'app: web' 'targetPort: 8080, nodePort: 30001' 'type: NodePort'
    service unrouted 'app: web' 'targetPort: 8080' 'type: LoadBalancer'
    service internal-local 'on-n1: "true"' 'targetPort: 8080' 'internalTrafficPolicy: Local'
    service external-local 'on-n1: "true"' 'targetPort: 8080' 'type: NodePort, externalTrafficPolicy: Local'
} | kubectl apply -f -
balance() { k patch service "$1" --subresource=status -p "{\"status\": {\"loadBalancer\": {\"ingress\": [{\"ip\": \"$2\"}]}}}"; }
balance sound 203.0.113.1
balance unrouted 203.0.113.2
ip route replace 203.0.113.1 via 198.51.100.11
for namespace in shop lax; do kubectl --namespace $namespace wait --for=condition=Ready --timeout=2m pods --all; done

# Stop kube-proxy on n2 once it has a rule for each endpoint above. Its rules stay, and later changes miss it.
until [ "$(on n2 iptables-save -t nat | grep -cE '"(shop|lax)/.*-j DNAT')" = 24 ]; do sleep 0.5; done
until on n2 iptables-save -t nat | grep 203.0.113.2; do sleep 0.5; done
kubectl --namespace kube-system patch daemonset kube-proxy -p '
spec:
  template: {spec: {nodeSelector: {kubernetes.io/hostname: n1}}}
  updateStrategy: {type: OnDelete, rollingUpdate: null}'
while [ -n "$(kubectl --namespace kube-system get pods -l k8s-app=kube-proxy --field-selector spec.nodeName=n2 -o name)" ]; do sleep 0.5; done
{
    service stale 'app: web' 'targetPort: 8080'
    service missing 'app: web' 'targetPort: 8080'
} | kubectl apply -f -
until [ "$(on n1 iptables-save -t nat | grep -cE '"shop/(stale|missing)".*-j DNAT.*:8080')" = 4 ]; do sleep 0.5; done

# The cluster does not enforce NetworkPolicies, so port 8083 stands for one too.
for node in n1 n2; do
    on $node nft -f - <<END
table ip planted {
    chain forward {
        type filter hook forward priority -10
        tcp dport 8083 drop
        iifname eth0 tcp dport 8084 drop
        $(k get pods -l app=web -o jsonpath='{range .items[*]}ip saddr {.status.podIP} ip daddr {.status.podIP} tcp dport 8085 drop;{end}')
    }
    chain prerouting {
        type filter hook prerouting priority raw
        ip saddr 198.51.100.1 tcp dport 30001 drop
    }
}
END
done

kubectl get services -A -o jsonpath='{range .items[*]}{.metadata.name}.{.metadata.namespace}.svc.cluster.local {.spec.clusterIP}{"\n"}{end}' |
    sed "/^no-record/d; /^no-dns/s/ .*/ drop/; s/None/$(k get pod web-1 -o jsonpath='{.status.podIP}')/" | on n1 tee /run/records
# It ends with the node.
on n1 sh -c 'setsid -f "$@" </dev/null >/var/log/dns.log 2>&1' sh \
    "$(python3 -c 'import sys; print(sys.executable)')" "$here/dns.py" 198.51.100.11 5353 /run/records
until on n1 ss -lun | grep :5353; do sleep 0.2; done
