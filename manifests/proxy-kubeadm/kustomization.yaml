# `kubectl apply -k manifests/proxy-kubeadm`: the node proxy, configured by the kube-proxy ConfigMap of kubeadm or kind.
# Stop kube-proxy first; see docs/nodeproxy.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../proxy
patches:
  - path: daemonset.yaml
replacements:
  - source: {kind: DaemonSet, fieldPath: spec.template.spec.containers.0.image}
    targets:
      - select: {kind: DaemonSet}
        fieldPaths: [spec.template.spec.initContainers.0.image]
