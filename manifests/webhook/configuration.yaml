# If the webhook runs outside kube-system, OWN_NAMESPACE becomes its namespace; see own-namespace.yaml.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: service-control-plane
webhooks:
  - name: mutate.service-control-plane.io
    admissionReviewVersions: [v1]
    clientConfig:
      service: {namespace: kube-system, name: service-webhook, path: /mutate}
    # While the webhook is down, kube-apiserver would ignore the pools, so it rejects the request instead.
    failurePolicy: Fail
    matchPolicy: Equivalent
    reinvocationPolicy: IfNeeded
    sideEffects: NoneOnDryRun
    # A request for the last values of a pool may have to wait 5 s for the claim of a failed request to expire.
    timeoutSeconds: 8
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, "OWN_NAMESPACE"]}
    matchConditions:
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      # Requests that allocate nothing succeed while the webhook is down: headless and ExternalName Services, and changes of
      # metadata or a selector. The status condition marks a request in which the webhook may have values to withdraw.
      - name: may-allocate
        expression: >-
          (has(object.status.conditions) && object.status.conditions.exists(c, c.type == 'service-control-plane.io/Chosen')) ||
          (object.spec.type != 'ExternalName' &&
          !(object.spec.type == 'ClusterIP' && has(object.spec.clusterIP) && object.spec.clusterIP == 'None') &&
          (oldObject == null ||
          ['type', 'clusterIP', 'clusterIPs', 'ipFamilies', 'ipFamilyPolicy', 'ports', 'externalTrafficPolicy',
          'healthCheckNodePort', 'allocateLoadBalancerNodePorts'].exists(field,
          field in object.spec && !(field in oldObject.spec && object.spec[field] == oldObject.spec[field]))))
  # The webhook may need system Services to start, so they must not need the webhook. It chooses their values while it is up.
  - name: system.service-control-plane.io
    admissionReviewVersions: [v1]
    clientConfig:
      service: {namespace: kube-system, name: service-webhook, path: /mutate}
    failurePolicy: Ignore
    matchPolicy: Equivalent
    reinvocationPolicy: IfNeeded
    sideEffects: NoneOnDryRun
    timeoutSeconds: 1
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: In, values: [kube-system, "OWN_NAMESPACE"]}
    matchConditions:
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      - name: may-allocate
        expression: >-
          (has(object.status.conditions) && object.status.conditions.exists(c, c.type == 'service-control-plane.io/Chosen')) ||
          (object.spec.type != 'ExternalName' &&
          !(object.spec.type == 'ClusterIP' && has(object.spec.clusterIP) && object.spec.clusterIP == 'None') &&
          (oldObject == null ||
          ['type', 'clusterIP', 'clusterIPs', 'ipFamilies', 'ipFamilyPolicy', 'ports', 'externalTrafficPolicy',
          'healthCheckNodePort', 'allocateLoadBalancerNodePorts'].exists(field,
          field in object.spec && !(field in oldObject.spec && object.spec[field] == oldObject.spec[field]))))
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
    failurePolicy: Fail
    matchPolicy: Equivalent
    sideEffects: NoneOnDryRun
    timeoutSeconds: 2
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, "OWN_NAMESPACE"]}
    matchConditions:
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      - name: may-allocate
        expression: >-
          (has(object.status.conditions) && object.status.conditions.exists(c, c.type == 'service-control-plane.io/Chosen')) ||
          (object.spec.type != 'ExternalName' &&
          !(object.spec.type == 'ClusterIP' && has(object.spec.clusterIP) && object.spec.clusterIP == 'None') &&
          (oldObject == null ||
          ['type', 'clusterIP', 'clusterIPs', 'ipFamilies', 'ipFamilyPolicy', 'ports', 'externalTrafficPolicy',
          'healthCheckNodePort', 'allocateLoadBalancerNodePorts'].exists(field,
          field in object.spec && !(field in oldObject.spec && object.spec[field] == oldObject.spec[field]))))
  # Warns when new labels move a Service out of its pool.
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
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, "OWN_NAMESPACE"]}
    matchConditions:
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      - name: labels-change
        expression: >-
          (has(object.metadata.labels) ? object.metadata.labels : {}) !=
          (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})
