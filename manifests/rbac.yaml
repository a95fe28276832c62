# The permissions of `service-controller-manager run`. A test compares them with its requests.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-controller-manager
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-controller-manager
rules:
  # The inputs of the endpoint controllers.
  - apiGroups: [""]
    resources: [nodes, pods, services]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [endpoints]
    verbs: [create, delete, get, list, update, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, delete, list, update, watch]
  # Required by the admission plugin OwnerReferencesPermissionEnforcement, if enabled: slices block the deletion of
  # their owners.
  - apiGroups: [""]
    resources: [endpoints/finalizers, services/finalizers]
    verbs: [update]
  # Only for service-cidr-controller, which `run` starts by default. kustomization.yaml and the chart leave them out.
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list, patch, watch]
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs/status]
    verbs: [patch]
  - apiGroups: [networking.k8s.io]
    resources: [ipaddresses]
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
  name: service-controller-manager
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-controller-manager
subjects:
  - kind: ServiceAccount
    name: service-controller-manager
    namespace: kube-system
---
# The Lease of --leader-elect. RBAC cannot restrict `create` by name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: service-controller-manager
  namespace: kube-system
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [service-controller-manager]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: service-controller-manager
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: service-controller-manager
subjects:
  - kind: ServiceAccount
    name: service-controller-manager
    namespace: kube-system
