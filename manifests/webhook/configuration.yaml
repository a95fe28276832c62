apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: service-control-plane
webhooks:
  - name: mutate.service-control-plane.io
    admissionReviewVersions: [v1]
    clientConfig:
      service: {namespace: kube-system, name: service-webhook, path: /mutate}
    # While the webhook is down, kube-apiserver ignores pools. ../webhook-strict rejects requests instead.
    failurePolicy: Ignore
    matchPolicy: Equivalent
    reinvocationPolicy: IfNeeded
    sideEffects: NoneOnDryRun
    # A request for the last values of a pool may have to wait 5 s for the claim of a failed request to expire.
    timeoutSeconds: 8
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    # System Services and changes of metadata never wait for an unreachable webhook.
    matchConditions:
      - name: not-a-system-service
        expression: >-
          request.namespace != 'kube-system' &&
          !(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')
      - name: spec-changes
        expression: oldObject == null || object.spec != oldObject.spec
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: service-control-plane
webhooks:
  - name: validate.service-control-plane.io
    admissionReviewVersions: [v1]
    clientConfig:
      service: {namespace: kube-system, name: service-webhook, path: /validate}
    failurePolicy: Ignore
    matchPolicy: Equivalent
    sideEffects: NoneOnDryRun
    timeoutSeconds: 2
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    matchConditions:
      - name: not-a-system-service
        expression: >-
          request.namespace != 'kube-system' &&
          !(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')
      - name: spec-changes
        expression: oldObject == null || object.spec != oldObject.spec
  # Warns when new labels move a Service out of its pool. It fails open in the strict installation too.
  - name: labels.service-control-plane.io
    admissionReviewVersions: [v1]
    clientConfig:
      service: {namespace: kube-system, name: service-webhook, path: /validate}
    failurePolicy: Ignore
    matchPolicy: Equivalent
    sideEffects: NoneOnDryRun
    timeoutSeconds: 1
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [UPDATE], scope: Namespaced}
    matchConditions:
      - name: not-a-system-service
        expression: >-
          request.namespace != 'kube-system' &&
          !(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')
      - name: labels-change
        expression: >-
          (has(object.metadata.labels) ? object.metadata.labels : {}) !=
          (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})
