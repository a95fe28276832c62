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
    # Twice the default, because the webhook sends requests of its own to an API server that may be slow.
    timeoutSeconds: 20
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, "OWN_NAMESPACE"]}
    # Only requests that can gain a cluster IP or a node port call the webhook, so all others succeed while it is down.
    matchConditions: &may-allocate
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      - name: may-allocate
        expression: |-
          // The webhook may have values to withdraw.
          object.status.?conditions.orValue([]).exists(c, c.type == 'service-control-plane.io/Chosen') ||
          object.spec.type != 'ExternalName' && object.spec.?clusterIP.orValue('') != 'None' && (
            oldObject == null || oldObject.spec.type == 'ExternalName' ||
            [object.spec].exists(new, [oldObject.spec].exists(old, old.?clusterIP.orValue('') != 'None' && (
              // A second address. A PreferDualStack Service gets none while an update repeats these fields.
              size(old.?clusterIPs.orValue([])) < 2 &&
              new.?ipFamilyPolicy.or(old.?ipFamilyPolicy).orValue('SingleStack') != 'SingleStack' &&
              (['type', 'ipFamilyPolicy', 'ipFamilies'].exists(field, new[?field] != old[?field]) ||
                size(new.?clusterIPs.orValue([])) > 1) ||
              // A health check node port.
              [new, old].map(s, s.type == 'LoadBalancer' && s.?externalTrafficPolicy.orValue('') == 'Local') == [true, false] ||
              // A node port. `auto` says whether the new and the old Service get node ports without naming them.
              new.type != 'ClusterIP' && has(new.ports) &&
              [[new, old].map(s, s.type == 'NodePort' || s.type == 'LoadBalancer' && s.?allocateLoadBalancerNodePorts.orValue(true))].exists(auto,
                new.ports == old.ports ? auto == [true, false] && new.ports.exists(p, !has(p.nodePort)) :
                // The nested loops would exceed the cost limit, which rejects the request.
                size(new.ports) > 100 || size(old.ports) > 100 ||
                new.ports.exists(p, has(p.nodePort)
                  ? !old.ports.exists(o, o.?nodePort == p.?nodePort)
                  // A port keeps the node port of the old port with its name, unless another port names that.
                  : auto[0] && !(auto[1] && old.ports.exists(o, o.?name == p.?name &&
                    !new.ports.exists(n, n.?nodePort == o.?nodePort)))))))))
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
    matchConditions: *may-allocate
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
    timeoutSeconds: 20
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, "OWN_NAMESPACE"]}
    # The same as in the mutating webhook.
    matchConditions:
      - name: not-the-api-server
        expression: "!(request.namespace == 'default' && has(request.name) && request.name == 'kubernetes')"
      - name: may-allocate
        expression: |-
          // The webhook may have values to withdraw.
          object.status.?conditions.orValue([]).exists(c, c.type == 'service-control-plane.io/Chosen') ||
          object.spec.type != 'ExternalName' && object.spec.?clusterIP.orValue('') != 'None' && (
            oldObject == null || oldObject.spec.type == 'ExternalName' ||
            [object.spec].exists(new, [oldObject.spec].exists(old, old.?clusterIP.orValue('') != 'None' && (
              // A second address. A PreferDualStack Service gets none while an update repeats these fields.
              size(old.?clusterIPs.orValue([])) < 2 &&
              new.?ipFamilyPolicy.or(old.?ipFamilyPolicy).orValue('SingleStack') != 'SingleStack' &&
              (['type', 'ipFamilyPolicy', 'ipFamilies'].exists(field, new[?field] != old[?field]) ||
                size(new.?clusterIPs.orValue([])) > 1) ||
              // A health check node port.
              [new, old].map(s, s.type == 'LoadBalancer' && s.?externalTrafficPolicy.orValue('') == 'Local') == [true, false] ||
              // A node port. `auto` says whether the new and the old Service get node ports without naming them.
              new.type != 'ClusterIP' && has(new.ports) &&
              [[new, old].map(s, s.type == 'NodePort' || s.type == 'LoadBalancer' && s.?allocateLoadBalancerNodePorts.orValue(true))].exists(auto,
                new.ports == old.ports ? auto == [true, false] && new.ports.exists(p, !has(p.nodePort)) :
                // The nested loops would exceed the cost limit, which rejects the request.
                size(new.ports) > 100 || size(old.ports) > 100 ||
                new.ports.exists(p, has(p.nodePort)
                  ? !old.ports.exists(o, o.?nodePort == p.?nodePort)
                  // A port keeps the node port of the old port with its name, unless another port names that.
                  : auto[0] && !(auto[1] && old.ports.exists(o, o.?name == p.?name &&
                    !new.ports.exists(n, n.?nodePort == o.?nodePort)))))))))
  # Warns when new labels move a Service out of its pool, or when it gives up a reserved node port. Such an update needs no webhook.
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
      - name: labels-or-node-ports-change
        expression: >-
          object.metadata.?labels.orValue({}) != oldObject.metadata.?labels.orValue({}) ||
          object.spec.type in ['NodePort', 'LoadBalancer'] &&
          ['ports', 'healthCheckNodePort'].exists(field, object.spec[?field] != oldObject.spec[?field])
