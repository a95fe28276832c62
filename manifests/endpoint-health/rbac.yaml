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
  name: service-endpoint-health
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-endpoint-health
subjects:
  - kind: ServiceAccount
    name: service-endpoint-health
    namespace: kube-system
---
# The Lease of --leader-elect. RBAC cannot restrict `create` by name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: service-endpoint-health
  namespace: kube-system
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [service-endpoint-health]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: service-endpoint-health
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: service-endpoint-health
subjects:
  - kind: ServiceAccount
    name: service-endpoint-health
    namespace: kube-system
