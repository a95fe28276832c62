# `kubectl apply -k manifests/allocation`: manifests/ledger plus service-allocation-controller, for an API server that does
# not allocate cluster IPs and node ports. With kube-apiserver, apply manifests/ledger instead.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../ledger
  - rbac.yaml
patches:
  - target: {kind: Deployment, name: service-ledger}
    patch: |-
      - op: test
        path: /spec/template/spec/containers/0/args/1
        value: --controllers=ip-address-audit-controller,node-port-audit-controller,node-port-range-controller,service-pool-controller
      - op: replace
        path: /spec/template/spec/containers/0/args/1
        value: --controllers=service-allocation-controller,ip-address-audit-controller,node-port-audit-controller,node-port-range-controller,service-pool-controller
