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
