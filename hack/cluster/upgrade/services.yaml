# A load balancer for web.yaml under each traffic policy, and one for health-checked endpoints, of which the second is dead.
apiVersion: service-control-plane.io/v1alpha1
kind: LoadBalancerPool
metadata: {name: lan}
spec: {addresses: [198.51.100.240/30]}
---
apiVersion: v1
kind: Service
metadata: {name: cluster-policy}
spec:
  type: LoadBalancer
  loadBalancerIP: 198.51.100.240
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: local-policy}
spec:
  type: LoadBalancer
  loadBalancerIP: 198.51.100.241
  externalTrafficPolicy: Local
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: checked}
spec:
  type: LoadBalancer
  loadBalancerIP: 198.51.100.242
  ports: [{port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: checked
  labels: {kubernetes.io/service-name: checked}
  annotations:
    service-control-plane.io/health-check: "{tcpSocket: {port: 8080}, periodSeconds: 1}"
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [198.51.100.101]}, {addresses: [198.51.100.102]}]
