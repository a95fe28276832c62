# Optional: `kubectl apply -f manifests/policies.yaml`.
# Allows ingress only to the metrics and health port, from any source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: service-controller-manager
  namespace: kube-system
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: service-controller-manager
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 10257
          protocol: TCP
