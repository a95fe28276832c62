# For the install-crds init container. It uses server-side apply, so `create` can be limited to these names too.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-webhook-crds
rules:
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - nodeportranges.service-control-plane.io
      - nodeports.service-control-plane.io
      - servicepools.service-control-plane.io
    verbs: [create, get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-webhook-crds
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-webhook-crds
subjects:
  - kind: ServiceAccount
    name: service-webhook
    namespace: kube-system
