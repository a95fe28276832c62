# A request for a Service keeps its API Priority and Fairness seat while the webhook decides. If the webhook's own requests
# shared a priority level with its callers, they would wait for those seats.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: service-webhook
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 10
    # Seats that were lent to the callers' level would not come back in time.
    lendablePercent: 0
    limitResponse:
      type: Queue
      queuing: {queues: 1, handSize: 1, queueLengthLimit: 500}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: service-webhook
spec:
  priorityLevelConfiguration: {name: service-webhook}
  # Ahead of every default FlowSchema that matches service accounts.
  matchingPrecedence: 50
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount: {namespace: kube-system, name: service-webhook}
      resourceRules:
        - {verbs: ["*"], apiGroups: ["*"], resources: ["*"], namespaces: ["*"], clusterScope: true}
