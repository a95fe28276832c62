# Needs the Prometheus operator. Reading metrics requires `get` on /metrics, so bind this ClusterRole to the ServiceAccount
# of your Prometheus. The default is kube-prometheus's.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-controller-manager-metrics
rules:
  - nonResourceURLs: [/metrics]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-controller-manager-metrics
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-controller-manager-metrics
subjects:
  - kind: ServiceAccount
    name: prometheus-k8s
    namespace: monitoring
---
# Headless, so that the standby is scraped too.
apiVersion: v1
kind: Service
metadata:
  name: service-controller-manager
  namespace: kube-system
  labels:
    app.kubernetes.io/name: service-controller-manager
    app.kubernetes.io/component: control-plane
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: service-controller-manager
  ports:
    - name: metrics
      port: 10257
      targetPort: metrics
      protocol: TCP
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-controller-manager
  namespace: kube-system
  labels:
    app.kubernetes.io/name: service-controller-manager
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: service-controller-manager
      app.kubernetes.io/component: control-plane
  endpoints:
    - port: metrics
      scheme: https
      # Otherwise the labels `namespace` and `service` would name this Service instead of the one that is down.
      honorLabels: true
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed. With --tls-cert-file, name its CA here instead (`ca`, `serverName`).
        insecureSkipVerify: true
