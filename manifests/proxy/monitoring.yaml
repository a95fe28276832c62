# For a cluster with the Prometheus operator: `kubectl apply -f manifests/proxy/monitoring.yaml`. First change the address in the
# DaemonSet's --probe-bind-address to 0.0.0.0. That port then serves /metrics to anyone who can reach the node.
apiVersion: v1
kind: Service
metadata:
  name: service-node-proxy-metrics
  namespace: kube-system
  labels: {app: service-node-proxy}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: service-node-proxy}
  ports:
    - {name: metrics, port: 10266, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-node-proxy
  namespace: kube-system
  labels: {app: service-node-proxy}
spec:
  selector:
    matchLabels: {app: service-node-proxy}
  endpoints:
    - port: metrics
      scheme: http
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-node-proxy
  namespace: kube-system
  labels: {app: service-node-proxy}
spec:
  groups:
    - name: service-node-proxy
      rules:
        - alert: ServiceProxyGone
          expr: absent(up{job="service-node-proxy-metrics"})
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "Prometheus finds no node proxy"
            description: "Check the DaemonSet service-node-proxy. Without a proxy, the nodes' rules are not updated."
        - alert: ServiceProxyDown
          expr: up{job="service-node-proxy-metrics"} == 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "The proxy on {{ $labels.instance }} does not respond, so that node's rules may be out of date"
            description: "Check the pod {{ $labels.pod }}, and that Prometheus can reach that port."
        - alert: ServiceProxyWaiting
          expr: kubeproxy_waiting_for_other_proxy{job="service-node-proxy-metrics"} == 1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Another proxy serves the node {{ $labels.instance }}"
            description: "Stop kube-proxy, which a cluster upgrade may have started again, or uninstall this proxy."
        - alert: ServiceProxyCannotSync
          expr: >-
            kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds{job="service-node-proxy-metrics"} > kubeproxy_sync_proxy_rules_last_timestamp_seconds
            and changes(kubeproxy_sync_proxy_rules_last_timestamp_seconds[5m]) == 0
            unless on (job, instance) kubeproxy_waiting_for_other_proxy == 1
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "The {{ $labels.ip_family }} rules on {{ $labels.instance }} are out of date"
            description: "The log of the pod {{ $labels.pod }} names the cause."
        - alert: ServiceProxyWatchesFail
          expr: kubeproxy_watches_failing{job="service-node-proxy-metrics"} > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "The proxy on {{ $labels.instance }} receives no changes from the API server"
            description: "The log of the pod {{ $labels.pod }} names the cause. The node keeps its last rules."
        - alert: ServiceProxyRulesRejected
          expr: kubeproxy_refused_services{job="service-node-proxy-metrics"} > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The kernel on {{ $labels.instance }} rejects the rules of {{ $value }} Services"
            description: "They have the Event FailedToProgramService."
        - alert: ServiceProxyHealthPortsTaken
          expr: kubeproxy_health_ports_failed{job="service-node-proxy-metrics"} > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The proxy on {{ $labels.instance }} cannot bind {{ $value }} health check node ports"
            description: "Their Services have the Event FailedToStartServiceHealthcheck."
