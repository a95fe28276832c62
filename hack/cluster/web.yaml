# A workload for tests and benchmarks. GET /hostname returns the pod's name, until DRAIN_SECONDS after SIGTERM.
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  revisionHistoryLimit: 1
  strategy:
    rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      automountServiceAccountToken: false
      tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: web}
      containers:
        - name: web
          image: busybox:local
          command: [sh, -c, 'trap "sleep $DRAIN_SECONDS; exit" TERM; httpd -f -p 8080 -h /etc & wait']
          env: [{name: DRAIN_SECONDS, value: "8"}]
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 1
            timeoutSeconds: 5
          resources:
            requests: {cpu: 50m}
