apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: service-node-proxy
  namespace: kube-system
spec:
  template:
    spec:
      # /proc/sys is writable only in a privileged container. This one sets kube-proxy's sysctls and exits.
      initContainers:
        - name: sysctls
          image: service-controller-manager
          args: [proxy, --config=/var/lib/kube-proxy/config.conf, --init-only]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            privileged: true
            runAsUser: 0
            readOnlyRootFilesystem: true
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          volumeMounts:
            - {name: kube-proxy, mountPath: /var/lib/kube-proxy, readOnly: true}
      containers:
        - name: proxy
          args:
            - proxy
            - --hostname-override=$(NODE_NAME)
            - --probe-bind-address=127.0.0.1:10266
            - --config=/var/lib/kube-proxy/config.conf
          # The ConfigMap's kubeconfig has the API server's address.
          env:
            - {name: KUBERNETES_SERVICE_HOST, $patch: delete}
            - {name: KUBERNETES_SERVICE_PORT, $patch: delete}
          volumeMounts:
            - {name: kube-proxy, mountPath: /var/lib/kube-proxy, readOnly: true}
      volumes:
        - name: kube-proxy
          configMap:
            name: kube-proxy
