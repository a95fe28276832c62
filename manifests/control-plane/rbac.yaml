# The Deployment's permissions, for the users of the static pods and the systemd unit; ../rbac.yaml explains the rules.
# The names differ, so that installing or removing the Deployment does not affect them.
# kube-controller-manager's user gains no power from them, because it can already get a token for any service account.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-controller-manager-control-plane
rules:
  - apiGroups: [""]
    resources: [nodes, pods, services]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [endpoints]
    verbs: [create, delete, get, list, update, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, delete, list, update, watch]
  - apiGroups: [""]
    resources: [endpoints/finalizers, services/finalizers]
    verbs: [update]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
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
  name: service-controller-manager-control-plane
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-controller-manager-control-plane
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: User
    name: service-controller-manager
  - apiGroup: rbac.authorization.k8s.io
    kind: User
    name: system:kube-controller-manager
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: service-controller-manager-control-plane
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
  name: service-controller-manager-control-plane
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: service-controller-manager-control-plane
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: User
    name: service-controller-manager
  - apiGroup: rbac.authorization.k8s.io
    kind: User
    name: system:kube-controller-manager
