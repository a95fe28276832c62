# For a cluster with the Prometheus operator: `kubectl apply -f manifests/load-balancer/monitoring.yaml`. First change --bind-address in
# announcer.yaml to 0.0.0.0. The permission to read /metrics is in manifests/monitoring/servicemonitor.yaml.
apiVersion: v1
kind: Service
metadata:
  name: service-load-balancer-metrics
  namespace: kube-system
  labels: {app: service-load-balancer}
spec:
  clusterIP: None
  selector: {app: service-load-balancer}
  ports:
    - {name: metrics, port: 10257, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-load-balancer
  namespace: kube-system
  labels: {app: service-load-balancer}
spec:
  selector:
    matchLabels: {app: service-load-balancer}
  endpoints:
    - port: metrics
      scheme: https
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
---
apiVersion: v1
kind: Service
metadata:
  name: service-announcer-metrics
  namespace: kube-system
  labels: {app: service-announcer}
spec:
  clusterIP: None
  selector: {app: service-announcer}
  ports:
    - {name: metrics, port: 10267, targetPort: 10267, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-announcer
  namespace: kube-system
  labels: {app: service-announcer}
spec:
  selector:
    matchLabels: {app: service-announcer}
  endpoints:
    - port: metrics
      scheme: https
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-load-balancer
  namespace: kube-system
  labels: {app: service-load-balancer}
spec:
  groups:
    - name: service-load-balancer
      rules:
        - alert: LoadBalancerControllerGone
          expr: absent(up{job="service-load-balancer-metrics"} == 1)
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "No metrics from load-balancer-controller, so its other alerts cannot fire"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
        - alert: LoadBalancerControllerWithoutLeader
          expr: sum(leader_election_master_status{job="service-load-balancer-metrics"}) == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "load-balancer-controller has no leader, so new Services get no address"
            description: "Check the pods' logs and the Lease service-load-balancer."
        - alert: LoadBalancerControllerCannotWrite
          expr: sum by (name) (rate(workqueue_retries_total{job="service-load-balancer-metrics"}[5m])) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Writes of {{ $labels.name }} keep failing"
            description: "The log names the object; its `why` field has the API server's response."
        - alert: LoadBalancerPoolFull
          # A pool of one address is meant to be full.
          expr: >-
            max by (kind, pool, family) (service_load_balancer_pool_addresses{state="free"}) == 0
            and sum by (kind, pool, family) (max by (kind, pool, family, state) (service_load_balancer_pool_addresses)) > 1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.kind }} {{ $labels.pool }} has no free {{ $labels.family }} address"
            description: "Run `service-controller-manager ranges` to see the usage. Add addresses to the pool."
        - alert: LoadBalancerPoolFaulty
          expr: max by (kind, pool) (service_load_balancer_pool_faults) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.kind }} {{ $labels.pool }} has {{ $value }} invalid or overlapping entries"
            description: "The pool's Events name them. Services keep their addresses."
        - alert: LoadBalancersWithoutAddress
          expr: max by (reason) (service_load_balancer_services{assigned="false"}) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} LoadBalancer Services have no address ({{ $labels.reason }})"
            description: "`kubectl describe service` shows the cause in the condition service-control-plane.io/AddressAssigned."
    - name: service-announcer
      rules:
        - alert: AnnouncerGone
          expr: absent(up{job="service-announcer-metrics"})
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "Prometheus finds no announcer"
            description: "Check the DaemonSet service-announcer. Without an announcer, no LoadBalancer address answers."
        - alert: AnnouncerDown
          expr: up{job="service-announcer-metrics"} == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The announcer on {{ $labels.instance }} does not respond, so that node may be unable to take over an address"
            description: "Check the pod {{ $labels.pod }}, and that Prometheus can reach that port."
        - alert: LoadBalancerAddressesUnannounced
          # A Service with the Local policy that is scaled to zero needs no announcer.
          expr: max(service_announcer_addresses{state="unannounced"} - ignoring (state) service_announcer_addresses_without_endpoints) > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "No node answers for {{ $value }} LoadBalancer addresses"
            description: "`service-controller-manager check -A` names the Services, and the cause from their condition service-control-plane.io/Announced."
        - alert: LoadBalancerAddressConflict
          expr: max(service_announcer_addresses{state="conflict"}) > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "Another host answers for {{ $value }} LoadBalancer addresses"
            description: "Their Services have the Event AddressConflict. Stop that host from using them, or give the Services other addresses."
        - alert: AnnouncerHeartbeatsBlocked
          expr: max(service_announcer_blocked_peers) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The announcers' heartbeats are blocked, so addresses do not leave a node that is drained or cannot serve them"
            description: "Let broadcasts to UDP port 10267 pass between the nodes, in the switches and the hypervisor."
        - alert: LoadBalancerAddressAnnouncedTwice
          expr: count by (address) (group by (address, instance) (service_announcer_announced == 1)) > 1
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ $value }} nodes answer for {{ $labels.address }}"
            description: "The nodes cannot hear each other. Check that they share a link, and that no firewall drops their heartbeats."
