apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nodeportranges.service-control-plane.io
spec:
  group: service-control-plane.io
  names:
    kind: NodePortRange
    plural: nodeportranges
    shortNames:
    - npr
    singular: nodeportrange
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.firstPort
      name: First
      type: integer
    - jsonPath: .spec.lastPort
      name: Last
      type: integer
    - jsonPath: .spec.role
      name: Role
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A range of node ports and its role.
        properties:
          spec:
            description: The ports of the range and how they are allocated.
            properties:
              firstPort:
                description: The first port.
                format: int32
                maximum: 65535.0
                minimum: 1.0
                type: integer
                x-kubernetes-validations:
                - message: field is immutable
                  rule: self == oldSelf
              lastPort:
                description: The last port.
                format: int32
                maximum: 65535.0
                minimum: 1.0
                type: integer
                x-kubernetes-validations:
                - message: field is immutable
                  rule: self == oldSelf
              lowerBand:
                description: |-
                  The number of ports at the start of the range that are allocated last. The default is that of Kubernetes
                  (KEP-3668): a 32nd of the range, at least 16 and at most 128, and none in a range of 16 ports or less.
                format: int32
                maximum: 65535.0
                minimum: 0.0
                nullable: true
                type: integer
              role:
                default: Dynamic
                description: "How the ports are allocated: Dynamic, StaticOnly or Excluded."
                enum:
                - Dynamic
                - StaticOnly
                - Excluded
                type: string
            required:
            - firstPort
            - lastPort
            type: object
            x-kubernetes-validations:
            - message: lastPort must not be less than firstPort
              rule: self.firstPort <= self.lastPort
            - message: the lower band is larger than the range
              rule: "!has(self.lowerBand) || self.lowerBand <= self.lastPort - self.firstPort + 1"
          status:
            description: The observed state of a range.
            nullable: true
            properties:
              conditions:
                description: "Ready: the range is in use."
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              ports:
                description: Usage of the range, by band.
                nullable: true
                properties:
                  lower:
                    description: The band that automatic allocation uses last.
                    properties:
                      free:
                        description: The number of free addresses or ports, capped at 2^63 - 1.
                        format: int64
                        type: integer
                      used:
                        description: The number of allocated addresses or ports.
                        format: int64
                        type: integer
                    required:
                    - free
                    - used
                    type: object
                  upper:
                    description: The band that automatic allocation uses first.
                    properties:
                      free:
                        description: The number of free addresses or ports, capped at 2^63 - 1.
                        format: int64
                        type: integer
                      used:
                        description: The number of allocated addresses or ports.
                        format: int64
                        type: integer
                    required:
                    - free
                    - used
                    type: object
                required:
                - lower
                - upper
                type: object
            type: object
        required:
        - spec
        title: NodePortRange
        type: object
    served: true
    storage: true
    subresources:
      status: {}
