# For each resource, objects with every field that a cache reads, and objects with as few as the server accepts.
nodes:
  - metadata: {name: bare}
  - metadata:
      name: full
      generateName: ful
      labels: {topology.kubernetes.io/zone: a, empty: ""}
      annotations: {text: "ü\n\"<", empty: ""}
      finalizers: [example.test/keep]
      ownerReferences: &owners
        - {apiVersion: v1, kind: Service, name: a, uid: odd, controller: true, blockOwnerDeletion: false}
        - {apiVersion: apps/v1, kind: Deployment, name: b, uid: 0a1b2c3d-0000-4000-8000-0000000000ff}
    spec: {podCIDRs: [10.1.0.0/24, "fd01::/64"], taints: [{key: k, value: v, effect: NoSchedule}]}
    status:
      capacity: {cpu: "4"}
      allocatable: {cpu: 3900m, memory: 1Gi}
      addresses: [{type: InternalIP, address: 192.0.2.1}, {type: Hostname, address: full}]
      daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
      conditions:
        - {type: Ready, status: "True", lastHeartbeatTime: "2026-02-01T00:00:00Z", lastTransitionTime: "2026-01-01T00:00:00Z"}
pods:
  - metadata: {name: bare}
    spec: {containers: [{name: c, image: x}]}
  - metadata: &full
      name: full
      generateName: ful
      labels: {app: web, empty: ""}
      annotations: {text: "ü\n\"<", empty: ""}
      finalizers: [example.test/keep]
      ownerReferences: *owners
    spec:
      nodeName: full
      hostname: host
      subdomain: sub
      initContainers:
        - {name: i, image: x}
        - {name: s, image: x, restartPolicy: Always, ports: [{name: dns, containerPort: 53, protocol: UDP}]}
      containers: [{name: c, image: x, ports: [{containerPort: 80, hostPort: 81}, {name: tls, containerPort: 65535}]}]
    status:
      phase: Running
      hostIP: 192.0.2.1
      podIP: 10.1.0.2
      podIPs: [{ip: 10.1.0.2}, {ip: "fd01::2"}]
      conditions:
        - {type: Ready, status: "True", lastProbeTime: "2026-02-01T00:00:00Z", lastTransitionTime: "2026-01-01T01:00:00+01:00"}
        - {type: Timeless, status: Unknown}
        - {type: Epoch, status: "False", lastTransitionTime: "1970-01-01T00:00:00Z"}
        - {type: Earlier, status: "False", lastTransitionTime: "1960-01-01T00:00:00Z"}
  - metadata: {name: restarted}
    spec: {containers: [{name: c, image: x}]}
    status:
      conditions: [{type: Ready, status: "False", lastTransitionTime: "2026-01-01T00:00:00Z"}]
      containerStatuses:
        - {name: c, state: {running: {startedAt: "2026-01-01T00:00:01Z"}}, lastState: {terminated: {exitCode: 137, reason: OOMKilled}}}
  - metadata: {name: probed}
    spec: {containers: [{name: c, image: x, livenessProbe: {tcpSocket: {port: 80}}}]}
    status: {containerStatuses: [{name: c, state: {terminated: {exitCode: 143, reason: Error}}}]}
  - metadata: {name: batch}
    spec: {restartPolicy: Never, containers: [{name: c, image: x}]}
  - metadata: {name: gated}
    spec: {containers: [{name: c, image: x}], readinessGates: [{conditionType: example.test/unmet}]}
    status: {conditions: [{type: Ready, status: "False"}, {type: ContainersReady, status: "True"}]}
  - metadata: {name: unconfirmed}
    spec: {containers: [{name: c, image: x}], readinessGates: [{conditionType: ContainersReady}]}
    status: {conditions: [{type: Ready, status: "False"}, {type: ContainersReady, status: "True"}]}
  - metadata: {name: initializing}
    spec: {initContainers: [{name: done, image: x}, {name: i, image: x}], containers: [{name: c, image: x}]}
    status:
      initContainerStatuses:
        - {name: done, ready: true, state: {waiting: {reason: Ignored}}}
        - {name: i, state: {waiting: {reason: ErrImagePull}}}
services:
  - {metadata: {name: bare}, spec: {ports: [{port: 80}]}}
  - {metadata: {name: headless}, spec: {clusterIP: None, selector: {}}}
  - {metadata: {name: external}, spec: {type: ExternalName, externalName: example.test}}
  - metadata: *full
    spec:
      type: LoadBalancer
      selector: {app: web, empty: ""}
      ports:
        - {name: a, port: 80, targetPort: tls, nodePort: 30001, appProtocol: kubernetes.io/h2c}
        - {name: b, port: 53, targetPort: 5353, protocol: SCTP}
      ipFamilyPolicy: RequireDualStack
      ipFamilies: [IPv6, IPv4]
      externalIPs: [192.0.2.7]
      loadBalancerIP: 192.0.2.8
      loadBalancerClass: example.test/lb
      loadBalancerSourceRanges: [192.0.2.0/24]
      allocateLoadBalancerNodePorts: false
      externalTrafficPolicy: Local
      internalTrafficPolicy: Cluster
      sessionAffinity: ClientIP
      sessionAffinityConfig: {clientIP: {timeoutSeconds: 7}}
      publishNotReadyAddresses: true
      trafficDistribution: PreferClose
    status:
      loadBalancer: {ingress: [{ip: 192.0.2.8, ipMode: Proxy}, {hostname: lb.example.test}]}
      conditions: [{type: Example, status: "True", reason: Set, message: m, observedGeneration: 1, lastTransitionTime: "2026-01-01T00:00:00Z"}]
endpointslices:
  - {metadata: {name: bare}, addressType: IPv6}
  - {metadata: {name: names}, addressType: FQDN, endpoints: [{addresses: [a.example.test]}], ports: [{}]}
  - metadata: *full
    addressType: IPv4
    ports: [{name: a, port: 80, protocol: UDP, appProtocol: dns}, {port: 81}]
    endpoints:
      - addresses: [10.1.0.2, 10.1.0.3]
        conditions: {ready: false, serving: true}
        hostname: host
        nodeName: full
        zone: a
        hints: {forZones: [{name: a}, {name: b}], forNodes: [{name: full}]}
        targetRef: &pod {kind: Pod, namespace: default, name: full, uid: 0a1b2c3d-0000-4000-8000-0000000000ff}
      - addresses: [10.1.0.4]
        conditions: {terminating: true}
        zone: ""
        targetRef: &other {kind: K, namespace: ns, name: m, uid: u, apiVersion: v, resourceVersion: "7", fieldPath: f}
      - {addresses: [10.1.0.5], targetRef: {}, hints: {}}
endpoints:
  - metadata: {name: bare}
  - metadata: *full
    subsets:
      - addresses: [{ip: 10.1.0.2, hostname: host, nodeName: full, targetRef: *pod}, {ip: "fd01::2"}]
        notReadyAddresses: [{ip: 10.1.0.4, targetRef: *other}]
        ports: [{name: a, port: 80, protocol: UDP, appProtocol: dns}, {name: b, port: 81}]
      - {notReadyAddresses: [{ip: 10.1.0.5, targetRef: {}}], ports: [{port: 80}]}
      - addresses: [{ip: 10.1.0.6}]
ipaddresses:
  - {metadata: {name: 198.18.0.1}, spec: {parentRef: {resource: nodes, name: full}}}
  - {metadata: {name: "fd02::1"}, spec: {parentRef: {group: example.test, resource: gateways, namespace: ns, name: m}}}
servicecidrs:
  - {metadata: *full, spec: {cidrs: [198.18.0.0/24, "fd02::/112"]}}
