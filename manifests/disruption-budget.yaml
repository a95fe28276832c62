apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: service-controller-manager
  namespace: kube-system
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: service-controller-manager
