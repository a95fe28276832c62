# For a cluster with the Prometheus operator: `kubectl apply -f manifests/endpoint-health/monitoring.yaml`. The permission to read /metrics
# is in manifests/monitoring/servicemonitor.yaml.
apiVersion: v1
kind: Service
metadata:
  name: service-endpoint-health-metrics
  namespace: kube-system
  labels: {app: service-endpoint-health}
spec:
  clusterIP: None
  selector: {app: service-endpoint-health}
  ports:
    - {name: metrics, port: 10257, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-endpoint-health
  namespace: kube-system
  labels: {app: service-endpoint-health}
spec:
  selector:
    matchLabels: {app: service-endpoint-health}
  endpoints:
    - port: metrics
      scheme: https
      # Otherwise the labels `namespace` and `service` would name this Service instead of the unhealthy one.
      honorLabels: true
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-endpoint-health
  namespace: kube-system
  labels: {app: service-endpoint-health}
spec:
  groups:
    - name: service-endpoint-health
      rules:
        - alert: EndpointHealthControllerGone
          expr: absent(up{job="service-endpoint-health-metrics"} == 1)
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "No metrics from endpoint-health-controller, so its other alerts cannot fire"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
        - alert: EndpointHealthControllerWithoutLeader
          expr: sum(leader_election_master_status{job="service-endpoint-health-metrics"}) == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "endpoint-health-controller has no leader, so failed endpoints stay ready"
            description: "Check the pods' logs and the Lease service-endpoint-health."
        - alert: EndpointHealthControllerCannotWrite
          expr: sum by (name) (rate(workqueue_retries_total{job="service-endpoint-health-metrics"}[5m])) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Writes of {{ $labels.name }} keep failing"
            description: "The log names the object; its `why` field has the API server's response."
        - alert: ExternalEndpointUnhealthy
          expr: max by (namespace, service, address, reason) (service_endpoint_health_unhealthy) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The endpoint {{ $labels.address }} of {{ $labels.namespace }}/{{ $labels.service }} fails its health check ({{ $labels.reason }})"
            description: "Run `service-controller-manager explain service {{ $labels.namespace }}/{{ $labels.service }}` to see whether it still gets traffic."
