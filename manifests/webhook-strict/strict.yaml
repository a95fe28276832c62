- op: replace
  path: /webhooks/0/failurePolicy
  value: Fail
- op: add
  path: /webhooks/0/matchConditions
  value:
    # The webhook needs these Services to start, so they must not need the webhook.
    - name: not-a-system-service
      expression: >-
        request.namespace != 'kube-system' &&
        !(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')
    # Labels and finalizers can always be changed, so deletions do not hang.
    - name: spec-changes
      expression: oldObject == null || object.spec != oldObject.spec
