# Makes the `namespace:` of an overlay apply to the FlowSchema's subject, which kustomize does not know.
namespace:
  - {kind: FlowSchema, path: spec/rules/subjects/serviceAccount/namespace, create: true}
