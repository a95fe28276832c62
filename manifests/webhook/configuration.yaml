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
    sideEffects: None
    timeoutSeconds: 2
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
