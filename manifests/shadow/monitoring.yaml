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
        - alert: ServiceShadowGone
          expr: absent(up{job="service-shadow-metrics"} == 1)
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "No metrics from shadow mode, so differences go unreported"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
