# For a cluster with the Prometheus operator: `kubectl apply -f manifests/ledger/monitoring.yaml`. The permission to read /metrics is in
# manifests/monitoring/servicemonitor.yaml.
apiVersion: v1
kind: Service
metadata:
  name: service-ledger-metrics
  namespace: kube-system
  labels: {app: service-ledger}
spec:
  clusterIP: None
  selector: {app: service-ledger}
  ports:
    - {name: metrics, port: 10257, targetPort: metrics, protocol: TCP}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-ledger
  namespace: kube-system
  labels: {app: service-ledger}
spec:
  selector:
    matchLabels: {app: service-ledger}
  endpoints:
    - port: metrics
      scheme: https
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
