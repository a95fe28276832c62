# For a cluster with the Prometheus operator: `kubectl apply -f manifests/shadow/monitoring.yaml`. The permission to read /metrics is in
# manifests/monitoring/servicemonitor.yaml.
apiVersion: v1
kind: Service
metadata:
  name: service-shadow-metrics
  namespace: kube-system
  labels: {app: service-shadow}
spec:
  clusterIP: None
  selector: {app: service-shadow}
  ports:
    - {name: metrics, port: 10257, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-shadow
  namespace: kube-system
  labels: {app: service-shadow}
spec:
  selector:
    matchLabels: {app: service-shadow}
  endpoints:
    - port: metrics
      scheme: https
      # Otherwise the labels `namespace` and `service` would name this Service instead of the one that is down.
      honorLabels: true
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-shadow
  namespace: kube-system
  labels: {app: service-shadow}
spec:
  groups:
    - name: service-shadow
      rules:
        # Down for 15 of the last 20 minutes. With `for`, each short recovery of a crash loop would start the wait again.
        - alert: ServiceDown
          expr: count_over_time((max by (job, namespace, service) (service_controller_service_down{job="service-shadow-metrics"}))[20m:30s]) >= 30
          labels:
            severity: warning
          annotations:
            summary: "The Service {{ $labels.namespace }}/{{ $labels.service }} is down: none of its pods is ready"
            description: "Run `service-controller-manager explain service {{ $labels.namespace }}/{{ $labels.service }}` for the cause."
        - alert: ServiceShadowGone
          expr: absent(up{job="service-shadow-metrics"} == 1)
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "No metrics from shadow mode, so differences go unreported"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
