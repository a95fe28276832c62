# Lets an overlay's `namespace` reach the FlowSchema's subject and the webhooks' namespace selectors.
namespace:
  - {kind: FlowSchema, path: spec/rules/subjects/serviceAccount/namespace}
  - {kind: WebhookNamespace, path: metadata/name}
nameReference:
  - kind: WebhookNamespace
    fieldSpecs:
      - {kind: MutatingWebhookConfiguration, path: webhooks/namespaceSelector/matchExpressions/values}
      - {kind: ValidatingWebhookConfiguration, path: webhooks/namespaceSelector/matchExpressions/values}
# The replicas and their permissions refer to objects by names that kustomize cannot update, so a renamed webhook would reject every Service.
# These paths lead through a string in own-namespace.yaml, which fails the build.
namePrefix:
  - {kind: WebhookNamespace, path: theWebhookCannotBeRenamed/removeNamePrefix}
nameSuffix:
  - {kind: WebhookNamespace, path: theWebhookCannotBeRenamed/removeNameSuffix}
