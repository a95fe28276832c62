# `kubectl apply -k manifests/webhook-strict`: the webhook, with Services rejected while it is down.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../webhook
patches:
  - path: strict.yaml
    target: {group: admissionregistration.k8s.io, name: service-control-plane}
