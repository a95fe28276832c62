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
            - --probe-bind-address=127.0.0.1:10266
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
              # Legacy iptables needs NET_RAW.
              add: [NET_ADMIN, NET_RAW]
          volumeMounts:
            - {name: xtables-lock, mountPath: /run/xtables.lock}
          # The proxy's own port. kube-proxy may be the one that answers on 10256, whose address is also configurable.
          ports:
            - {name: metrics, containerPort: 10266, protocol: TCP}
          # Passes once the rules are programmed, or once the proxy only waits for another proxy to stop. It never restarts the
          # container, because a proxy that fails a takeover check must still take over if kube-proxy stops.
          startupProbe:
            httpGet: {host: 127.0.0.1, path: /startupz, port: metrics}
            periodSeconds: 2
            failureThreshold: 2147483647
          # Holds a rolling update until this proxy serves the node.
          readinessProbe:
            httpGet: {host: 127.0.0.1, path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, path: /livez, port: metrics}
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
      volumes:
        # The programs that write legacy iptables take turns by locking this file.
        - name: xtables-lock
          hostPath: {path: /run/xtables.lock, type: FileOrCreate}
