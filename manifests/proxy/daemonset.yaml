# One proxy on each node, in the node's network namespace. The settings for your cluster are in kustomization.yaml.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: service-node-proxy
  namespace: kube-system
  labels:
    app.kubernetes.io/name: service-node-proxy
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: service-node-proxy
  updateStrategy:
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: service-node-proxy
    spec:
      serviceAccountName: service-node-proxy
      priorityClassName: system-node-critical
      hostNetwork: true
      enableServiceLinks: false
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      containers:
        - name: proxy
          image: service-controller-manager
          args:
            - proxy
            - --hostname-override=$(NODE_NAME)
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [NET_ADMIN]
          # Holds a rolling update until this node's rules are programmed.
          startupProbe:
            httpGet:
              path: /readyz
              port: 10256
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet:
              path: /healthz
              port: 10256
          livenessProbe:
            httpGet:
              path: /livez
              port: 10256
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
