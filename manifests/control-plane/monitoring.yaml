# Scrapes the static pods for the alerts of ../monitoring. Needs the Prometheus operator, and --bind-address=0.0.0.0 on the pods.
apiVersion: v1
kind: Service
metadata:
  name: service-controller-manager-static
  namespace: kube-system
  labels:
    component: service-controller-manager
spec:
  clusterIP: None
  selector:
    component: service-controller-manager
  ports:
    - {name: metrics, port: 10270}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: service-controller-manager-static
  namespace: kube-system
  labels:
    component: service-controller-manager
spec:
  # Gives the job the same name as the Deployment's.
  jobLabel: component
  namespaceSelector:
    matchNames: [kube-system]
  selector:
    matchLabels:
      component: service-controller-manager
  endpoints:
    - port: metrics
      scheme: https
      # Otherwise the labels `namespace` and `service` would name this Service instead of the one that is down.
      honorLabels: true
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig:
        # The certificate is self-signed.
        insecureSkipVerify: true
