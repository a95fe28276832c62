# Lets an overlay's `namespace` reach the FlowSchema's subject and the webhooks' namespace selectors.
namespace:
  - {kind: FlowSchema, path: spec/rules/subjects/serviceAccount/namespace}
  - {kind: WebhookNamespace, path: metadata/name}
nameReference:
  - kind: WebhookNamespace
    fieldSpecs:
      - {kind: MutatingWebhookConfiguration, path: webhooks/namespaceSelector/matchExpressions/values}
      - {kind: ValidatingWebhookConfiguration, path: webhooks/namespaceSelector/matchExpressions/values}
