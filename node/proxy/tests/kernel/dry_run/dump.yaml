apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Node
  metadata: {name: one, labels: {topology.kubernetes.io/zone: a}}
  status: {addresses: [{type: InternalIP, address: 192.168.7.1}, {type: InternalIP, address: "fd00:7::1"}]}
- apiVersion: networking.k8s.io/v1
  kind: ServiceCIDR
  metadata: {name: kubernetes}
  spec: {cidrs: [10.96.0.0/12, "fd00:96::/112"]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: hello, creationTimestamp: "2026-01-01T00:00:00Z"}
  spec: {type: NodePort, clusterIP: 10.96.0.1, clusterIPs: [10.96.0.1, "fd00:96::1"],
    ports: [{name: http, port: 80, targetPort: http, nodePort: 30080, protocol: TCP}]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: hello-lb, creationTimestamp: "2026-01-01T00:00:01Z"}
  spec: {type: LoadBalancer, clusterIP: 10.96.0.2, clusterIPs: [10.96.0.2], externalTrafficPolicy: Local,
    loadBalancerSourceRanges: [203.0.113.0/24, 198.51.100.0/25],
    ports: [{name: http, port: 80, nodePort: 30081, protocol: TCP}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.2}]}}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: sticky, creationTimestamp: "2026-01-01T00:00:02Z"}
  spec: {type: ClusterIP, clusterIP: 10.96.0.3, clusterIPs: [10.96.0.3], sessionAffinity: ClientIP,
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 600}}, ports: [{name: http, port: 80, protocol: TCP}]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: kube-system, name: kube-dns, creationTimestamp: "2026-01-01T00:00:03Z"}
  spec: {type: ClusterIP, clusterIP: 10.96.0.10, clusterIPs: [10.96.0.10], internalTrafficPolicy: Local,
    ports: [{name: dns, port: 53, protocol: UDP}]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: empty, creationTimestamp: "2026-01-01T00:00:04Z"}
  spec: {type: ClusterIP, clusterIP: 10.96.0.4, clusterIPs: [10.96.0.4], externalIPs: [192.0.2.4],
    ports: [{name: http, port: 80, protocol: TCP}]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: headless}
  spec: {type: ClusterIP, clusterIP: None, clusterIPs: [None], ports: [{port: 80, protocol: TCP}]}
- apiVersion: v1
  kind: Service
  metadata: {namespace: demo, name: registry}
  spec: {type: ExternalName, externalName: ghcr.io}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: demo, name: hello-ipv4, labels: {kubernetes.io/service-name: hello}}
  addressType: IPv4
  ports: [{name: http, port: 8080, protocol: TCP}]
  endpoints:
  - {addresses: ["10.7.0.2"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
  - {addresses: ["10.7.1.2"], nodeName: two, zone: b, conditions: {ready: true, serving: true, terminating: false}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: demo, name: hello-lb-ipv4, labels: {kubernetes.io/service-name: hello-lb}}
  addressType: IPv4
  ports: [{name: http, port: 8080, protocol: TCP}]
  endpoints:
  - {addresses: ["10.7.0.2"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
  - {addresses: ["10.7.1.2"], nodeName: two, zone: b, conditions: {ready: true, serving: true, terminating: false}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: demo, name: sticky-ipv4, labels: {kubernetes.io/service-name: sticky}}
  addressType: IPv4
  ports: [{name: http, port: 8080, protocol: TCP}]
  endpoints:
  - {addresses: ["10.7.0.2"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
  - {addresses: ["10.7.1.2"], nodeName: two, zone: b, conditions: {ready: true, serving: true, terminating: false}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: demo, name: hello-ipv6, labels: {kubernetes.io/service-name: hello}}
  addressType: IPv6
  ports: [{name: http, port: 8080, protocol: TCP}]
  endpoints:
  - {addresses: ["fd00:70::2"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: kube-system, name: kube-dns-ipv4, labels: {kubernetes.io/service-name: kube-dns}}
  addressType: IPv4
  ports: [{name: dns, port: 5353, protocol: UDP}]
  endpoints:
  - {addresses: ["10.7.0.9"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {namespace: demo, name: headless-ipv4, labels: {kubernetes.io/service-name: headless}}
  addressType: IPv4
  ports: [{name: "", port: 8080, protocol: TCP}]
  endpoints:
  - {addresses: ["10.7.0.2"], nodeName: one, zone: a, conditions: {ready: true, serving: true, terminating: false}}
  - {addresses: ["10.7.1.2"], nodeName: two, zone: b, conditions: {ready: true, serving: true, terminating: false}}
