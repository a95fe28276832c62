# RBAC cannot limit an update to one field. Without this policy, the webhook's account could change the rules of its own
# configurations, and have Secrets and pods sent to it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: service-webhook
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [admissionregistration.k8s.io]
        apiVersions: ["*"]
        resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
        resourceNames: [service-control-plane]
        operations: [UPDATE]
  matchConditions:
    # This matches in whichever namespace the webhook is installed.
    - name: is-the-webhook
      expression: request.userInfo.username.matches('^system:serviceaccount:[^:]+:service-webhook$')
  variables:
    - name: after
      expression: "has(object.webhooks) ? dyn(object.webhooks) : dyn([])"
    - name: before
      expression: "has(oldObject.webhooks) ? dyn(oldObject.webhooks) : dyn([])"
  validations:
    - expression: variables.after.map(hook, hook.name) == variables.before.map(hook, hook.name)
      message: the webhook's account may change only caBundle, not the list of webhooks
      reason: Forbidden
    - expression: |-
        variables.after.all(hook, variables.before.all(old, old.name != hook.name || (
          size(hook) == size(old) &&
          hook.all(field, field == 'clientConfig' || (field in old && hook[field] == old[field])) &&
          ['service', 'url'].all(field, field in hook.clientConfig
            ? (field in old.clientConfig && hook.clientConfig[field] == old.clientConfig[field])
            : !(field in old.clientConfig)))))
      message: the webhook's account may change only caBundle, not the other fields of a webhook
      reason: Forbidden
    - expression: |-
        ['labels', 'annotations', 'finalizers', 'ownerReferences'].all(field, field in dyn(object.metadata)
          ? (field in dyn(oldObject.metadata) && dyn(object.metadata)[field] == dyn(oldObject.metadata)[field])
          : !(field in dyn(oldObject.metadata)))
      message: the webhook's account may change only caBundle, not the metadata
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: service-webhook
spec:
  policyName: service-webhook
  validationActions: [Deny]
