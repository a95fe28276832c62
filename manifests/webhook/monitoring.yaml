# For a cluster with the Prometheus operator: `kubectl apply -f manifests/webhook/monitoring.yaml`. The permission to read /metrics is in
# manifests/monitoring/servicemonitor.yaml.
apiVersion: v1
kind: Service
metadata:
  name: service-webhook-metrics
  namespace: kube-system
  labels: {app: service-webhook}
spec:
  clusterIP: None
  selector: {app: service-webhook}
  ports:
    - {name: metrics, port: 10257, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-webhook
  namespace: kube-system
  labels: {app: service-webhook}
spec:
  selector:
    matchLabels: {app: service-webhook}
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
  name: service-webhook
  namespace: kube-system
  labels: {app: service-webhook}
spec:
  groups:
    - name: service-webhook
      rules:
        - alert: ServiceWebhookGone
          expr: absent(up{job="service-webhook-metrics"} == 1)
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "No metrics from the webhook; while it is down, requests that allocate are rejected unless it fails open"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
        # Only kube-apiserver's metrics show a webhook that runs but cannot be reached.
        # kube-apiserver creates each series at its first failure, which `increase` misses, so a new series counts too.
        - alert: ServiceWebhookUnreachable
          expr: >-
            sum(increase(apiserver_admission_webhook_fail_open_count{name=~"(mutate|validate|exempt).service-control-plane.io"}[10m])) > 0
            or sum(increase(apiserver_admission_webhook_rejection_count{name=~"(mutate|validate|exempt).service-control-plane.io", error_type="calling_webhook_error"}[10m])) > 0
            or sum(apiserver_admission_webhook_fail_open_count{name=~"(mutate|validate|exempt).service-control-plane.io"}
            unless last_over_time(apiserver_admission_webhook_fail_open_count[1h] offset 10m)) > 0
            or sum(apiserver_admission_webhook_rejection_count{name=~"(mutate|validate|exempt).service-control-plane.io", error_type="calling_webhook_error"}
            unless last_over_time(apiserver_admission_webhook_rejection_count[1h] offset 10m)) > 0
          labels:
            severity: warning
          annotations:
            summary: "kube-apiserver failed to call the webhook, so Services were rejected or, where it fails open, bypassed their pools"
            description: "Check that the webhook's pods are Ready, and that no firewall blocks the API server from their port 9443."
        - alert: ServiceWebhookCannotClaim
          expr: sum(increase(service_webhook_claim_failures_total[10m])) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "The webhook cannot write its Lease, so replicas may choose the same address or port"
            description: "The log has the API server's response."
