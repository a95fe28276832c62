# This object is never applied. An overlay's `namespace` renames it, and kustomize then updates the references to its name in
# configuration.yaml; see kustomize-config.yaml. No Namespace can have this name, so without an overlay those references match nothing.
apiVersion: v1
kind: WebhookNamespace
metadata:
  name: OWN_NAMESPACE
  annotations: {config.kubernetes.io/local-config: "true"}
theWebhookCannotBeRenamed: see kustomize-config.yaml
