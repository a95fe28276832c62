# Shadow mode needs only read permissions. A test compares them with its requests.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-shadow
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-shadow
rules:
  - apiGroups: [""]
    resources: [namespaces, nodes, pods]
    verbs: [get, list, watch]
  # `get` confirms a difference before it is reported.
  - apiGroups: [""]
    resources: [endpoints, services]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [ipaddresses, servicecidrs]
    verbs: [get, list, watch]
  - apiGroups: [service-control-plane.io]
    resources: [nodeportranges, nodeports, servicepools]
    verbs: [get, list, watch]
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
  name: service-shadow
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-shadow
subjects:
  - kind: ServiceAccount
    name: service-shadow
    namespace: kube-system
