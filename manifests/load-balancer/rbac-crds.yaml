# For the install-crds init container. It uses server-side apply, so `create` can be limited to this name too.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-load-balancer-crds
rules:
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [loadbalancerpools.service-control-plane.io]
    verbs: [create, get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-load-balancer-crds
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-load-balancer-crds
subjects:
  - kind: ServiceAccount
    name: service-load-balancer
    namespace: kube-system
