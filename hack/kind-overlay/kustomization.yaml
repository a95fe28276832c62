# The endpoint controllers of manifests/, plus service-cidr-controller. hack/kind-up.sh applies this to a cluster of Kubernetes 1.33
# or later in which it has disabled upstream's. It cannot be in manifests/, because kustomize rejects an overlay inside its base.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../manifests
patches:
  - target: {kind: Deployment, name: service-controller-manager}
    patch: |-
      - op: test
        path: /spec/template/spec/containers/0/args/1
        value: --controllers=endpointslice-controller,endpoints-controller,endpointslice-mirroring-controller
      - op: replace
        path: /spec/template/spec/containers/0/args/1
        value: --controllers=endpointslice-controller,endpoints-controller,endpointslice-mirroring-controller,service-cidr-controller
  # Restores the rules of manifests/rbac.yaml that the base removes.
  - target: {kind: ClusterRole, name: service-controller-manager}
    patch: |-
      - {op: add, path: /rules/-, value: {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list, patch, watch]}}
      - {op: add, path: /rules/-, value: {apiGroups: [networking.k8s.io], resources: [servicecidrs/status], verbs: [patch]}}
      - {op: add, path: /rules/-, value: {apiGroups: [networking.k8s.io], resources: [ipaddresses], verbs: [list, watch]}}
