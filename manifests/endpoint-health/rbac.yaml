# The permissions of endpoint-health-controller. Its tests run with them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-endpoint-health
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-endpoint-health
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, patch, watch]
  # Their addresses are never probed.
  - apiGroups: [""]
    resources: [nodes, pods, services]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-endpoint-health
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-endpoint-health
subjects:
  - kind: ServiceAccount
    name: service-endpoint-health
    namespace: kube-system
