# `kubectl apply -k manifests/crds`: the CRDs alone. Deleting them deletes every ServicePool, NodePortRange and NodePort.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - nodeportranges.yaml
  - nodeports.yaml
  - servicepools.yaml
