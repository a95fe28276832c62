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
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-ledger
  namespace: kube-system
  labels: {app: service-ledger}
spec:
  groups:
    - name: service-ledger
      rules:
        - alert: ServiceLedgerGone
          expr: absent(up{job="service-ledger-metrics"} == 1)
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "No metrics from the ledger, so the alerts about ranges and pools cannot fire"
            description: "Either no replica is running, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
        - alert: ServiceLedgerWithoutLeader
          expr: sum(leader_election_master_status{job="service-ledger-metrics"}) == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The ledger has no leader, so allocations are not recorded or audited"
            description: "Check the pods' logs and the Lease service-ledger."
        - alert: ServiceLedgerCannotWrite
          expr: sum by (name) (rate(workqueue_retries_total{job="service-ledger-metrics"}[5m])) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Writes of {{ $labels.name }} keep failing"
            description: "The log names the object; its `why` field has the API server's response."
