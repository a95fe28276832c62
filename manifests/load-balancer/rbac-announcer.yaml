# The permissions of the announcer.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-announcer
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-announcer
rules:
  - apiGroups: [""]
    resources: [nodes, services]
    verbs: [list, watch]
  # Its UID identifies the cluster in heartbeats.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system]
    verbs: [get]
  # The Announced condition.
  - apiGroups: [""]
    resources: [services/status]
    verbs: [patch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [service-control-plane.io]
    resources: [loadbalancerpools]
    verbs: [list, watch]
  - apiGroups: [metallb.io]
    resources: [ipaddresspools, l2advertisements]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # Delegated authentication and authorization for /metrics.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-announcer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-announcer
subjects:
  - kind: ServiceAccount
    name: service-announcer
    namespace: kube-system
