apiVersion: v1
kind: Service
metadata:
  name: service-webhook
  namespace: kube-system
spec:
  selector: {app: service-webhook}
  ports:
    - {name: https, port: 443, targetPort: webhook}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: service-webhook
  namespace: kube-system
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: service-webhook}
---
# Allows ingress only to the admission port and the metrics and health port, from any source.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: service-webhook
  namespace: kube-system
spec:
  podSelector:
    matchLabels: {app: service-webhook}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 9443, protocol: TCP}
        - {port: 10257, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: service-webhook
  namespace: kube-system
spec:
  # Any number works: replicas claim values in the Lease service-webhook.
  replicas: 2
  # Rounded down, so a single replica outlives a failed upgrade. Of two, one may go first, which frees its port with hostNetwork.
  strategy:
    rollingUpdate: {maxUnavailable: 50%}
  selector:
    matchLabels: {app: service-webhook}
  template:
    metadata:
      labels: {app: service-webhook}
      annotations: {kubectl.kubernetes.io/default-container: webhook}
    spec:
      serviceAccountName: service-webhook
      priorityClassName: system-cluster-critical
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions:
                  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
        # Leave a failed node sooner than the default of 300 s.
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      # Replicas share a node only when no other node is schedulable.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: service-webhook}
      # The CRDs are not resources of this folder, because deleting a CRD deletes all of its objects.
      initContainers:
        - name: install-crds
          image: service-controller-manager
          imagePullPolicy: IfNotPresent
          args: [install-crds]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 20m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      containers:
        - name: webhook
          image: service-controller-manager
          args: [webhook, --bind-address=0.0.0.0]
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: webhook, containerPort: 9443}
            - {name: metrics, containerPort: 10257}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: HTTPS}
            # A replica that reports itself unready has already been refusing requests for 35 s.
            periodSeconds: 1
            failureThreshold: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: metrics, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
