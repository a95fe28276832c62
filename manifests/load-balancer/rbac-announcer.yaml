# The permissions of the announcer.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: service-announcer
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: service-announcer
rules:
  - apiGroups: [""]
    resources: [nodes, services]
    verbs: [list, watch]
  # Its UID identifies the cluster in heartbeats.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system]
    verbs: [get]
  # The Announced condition. The policy below denies other changes.
  - apiGroups: [""]
    resources: [services/status]
    verbs: [patch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [service-control-plane.io]
    resources: [loadbalancerpools]
    verbs: [list, watch]
  - apiGroups: [metallb.io]
    resources: [ipaddresspools, l2advertisements]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # Delegated authentication and authorization for /metrics.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: service-announcer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: service-announcer
subjects:
  - kind: ServiceAccount
    name: service-announcer
    namespace: kube-system
---
# RBAC cannot limit a patch to one field. Without this policy, the root user of any node could change every Service's addresses and labels.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: service-announcer
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: [services/status]
        operations: [UPDATE]
  matchConditions:
    # This matches in whichever namespace the announcer is installed.
    - name: is-the-announcer
      expression: request.userInfo.username.matches('^system:serviceaccount:[^:]+:service-announcer$')
  variables:
    # Each variable is a pair: the value after the update, and the value before it.
    - name: conditions
      expression: |-
        [object, oldObject].map(service,
          service.?status.?conditions.orValue([]).filter(condition, condition.type != 'service-control-plane.io/Announced'))
    - name: annotations
      expression: "[object, oldObject].map(service, service.metadata.?annotations.orValue({}))"
  validations:
    - expression: object.?status.?loadBalancer.?ingress.orValue([]) == oldObject.?status.?loadBalancer.?ingress.orValue([])
      message: the announcer's account may change only its condition and annotation, not status.loadBalancer
      reason: Forbidden
    - expression: |-
        size(variables.conditions[0]) == size(variables.conditions[1]) &&
        variables.conditions[1].all(condition, condition in variables.conditions[0])
      message: the announcer's account may change only its condition and annotation, not other conditions
      reason: Forbidden
    - expression: |-
        variables.annotations.all(side, side.all(key, key == 'service-control-plane.io/announced-ips' ||
          variables.annotations[0][?key] == variables.annotations[1][?key]))
      message: the announcer's account may change only its condition and annotation, not other annotations
      reason: Forbidden
    - expression: |-
        ['labels', 'finalizers', 'ownerReferences', 'generateName'].all(field,
          dyn(object.metadata)[?field] == dyn(oldObject.metadata)[?field])
      message: the announcer's account may change only its condition and annotation, not other metadata
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: service-announcer
spec:
  policyName: service-announcer
  validationActions: [Deny]
