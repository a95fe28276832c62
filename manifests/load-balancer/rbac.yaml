# The permissions of load-balancer-controller. Its tests run with them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-load-balancer
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-load-balancer
rules:
  - apiGroups: [""]
    resources: [namespaces, nodes, services]
    verbs: [list, watch]
  # The announcers' pods. RBAC cannot limit a watch to a label.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [services/status]
    verbs: [patch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list, watch]
  - apiGroups: [service-control-plane.io]
    resources: [loadbalancerpools]
    verbs: [list, watch]
  - apiGroups: [service-control-plane.io]
    resources: [loadbalancerpools/status]
    verbs: [patch]
  - apiGroups: [metallb.io]
    resources: [ipaddresspools]
    verbs: [list, watch]
  - apiGroups: [metallb.io]
    resources: [ipaddresspools/status]
    verbs: [patch]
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
  name: service-load-balancer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-load-balancer
subjects:
  - kind: ServiceAccount
    name: service-load-balancer
    namespace: kube-system
---
# The Lease of --leader-elect. RBAC cannot restrict `create` by name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: service-load-balancer
  namespace: kube-system
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [service-load-balancer]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: service-load-balancer
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: service-load-balancer
subjects:
  - kind: ServiceAccount
    name: service-load-balancer
    namespace: kube-system
