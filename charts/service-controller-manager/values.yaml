# The chart renders the files in manifests/, so its defaults are theirs. See docs/reference/chart.md.
#
# Every component also accepts:
#   extraArgs                        flags in the form --name=value; a flag replaces the default of the same name
#   resources                        merged over the defaults shown below; a default gives way if a request would exceed its limit
#   nodeSelector                     merged over the defaults
#   tolerations, podAnnotations, podLabels, extraEnv, extraVolumes, extraVolumeMounts
#                                    added to the defaults
#   affinity, priorityClassName      replace the defaults
# Every component but the proxy and the announcer also accepts:
#   topologySpreadConstraints        replaces the default
#   securePort                       the port of the probes and metrics, 10257 by default
#   hostNetwork                      needs a securePort that is free on the nodes
#
# The proxy, the load balancer and the health checks are off unless you set their `enabled` to true. That key has no default, so that
# the chart can reject an upgrade that omits it while the cluster depends on the component.

image:
  repository: service-controller-manager
  # Defaults to the chart's appVersion.
  tag: ""
  # sha256:...; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Defaults to the release's namespace, or to kube-system if that is "default".
namespaceOverride: ""
# Added to every object and pod.
commonLabels: {}

# The pods install and update their CRDs in an init container. Set this to false if another tool applies manifests/crds and
# manifests/load-balancer/crd.yaml before each upgrade; the pods then have no permission on CRDs.
installCRDs: true

# The webhook and the ledger ask kube-apiserver for its range of node ports. This applies only while they have no answer.
serviceNodePortRange: 30000-32767

# The EndpointSlice, Endpoints and mirroring controllers.
controllers:
  # Required unless staticPod is true. Set it to true only if you disable these controllers in kube-controller-manager.
  # enabled:
  # Set this if you run the controllers as static pods, as recommended on kubeadm. The chart then monitors those, and installs no Deployment.
  staticPod: false
  # Keep a Service's endpoints while the kubelets of all its pods are cut off. Read about the harms in docs/tasks/node-failures.md first.
  keepEndpointsDuringNodeDisruption: false
  # Withdraw a dead Node's pods within seconds. The controllers then watch Leases, and connect to the kubelets. Read docs/tasks/node-failures.md first.
  withdrawUnreachableNodes: false
  replicas: 2
  networkPolicy: false
  # resources: {requests: {cpu: 50m, memory: 70Mi}}

# Records and audits cluster IPs and node ports.
ledger:
  enabled: true
  replicas: 2
  # resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {memory: 256Mi}}

# Allocates cluster IPs and node ports from ServicePools.
webhook:
  # Required. Set it to true if you use ServicePools, NodePortRanges or NodePorts of your own, once the pod network works.
  # enabled:
  replicas: 2
  # While the webhook is down, reject requests that allocate, except in kube-system and its own namespace. With false, they miss their pools.
  strict: true
  # The Services of these namespaces follow the rules while the webhook is up, and miss their pools instead of failing while it is down.
  exemptNamespaces: []
  # The API server must be able to reach this port of the pods.
  # port: 9443
  # resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}

# Replaces kube-proxy. On a node where kube-proxy runs, it waits until kube-proxy stops.
proxy:
  # enabled: false
  # A ConfigMap in kubeadm's format, with config.conf and kubeconfig.conf. The values below override its settings.
  #   auto   kube-system/kube-proxy if the cluster has it, unless the proxy is already installed without it
  #   NAME   this ConfigMap of the chart's namespace; for `helm template` and Argo CD, which cannot read the cluster
  #   ""     none
  configMap: auto
  # Required without a ConfigMap: the API server's own address or load balancer, not its cluster IP.
  apiServer:
    host: ""
    port: 6443
  # Required without a ConfigMap: the pod CIDRs, one for each IP family.
  clusterCIDRs: []
  # Required without a ConfigMap: iptables, which is kube-proxy's default, nftables or ipvs; see docs/reference/proxy.md.
  # nftables serves node ports only on the Node's primary addresses, and opens nothing in a firewall.
  mode: ""
  # shared or kube-proxy; see docs/reference/proxy-rules.md. manifests/proxy uses kube-proxy.
  ruleLayout: shared
  # The names of failed checks whose findings you accept, so that the move can go on; see docs/reference/proxy-takeover.md.
  ignoreTakeoverChecks: []
  # Set kube-proxy's sysctls, such as the conntrack timeouts, in a privileged init container.
  initSysctls: true
  # Try the new image and settings in a Job before an upgrade; see docs/reference/chart.md.
  preflight: true
  # The port of the probes and metrics: on 127.0.0.1, or with monitoring.enabled on all of the node's addresses.
  # probePort: 10266
  # updateStrategy: {type: RollingUpdate}
  # resources: {requests: {cpu: 10m, memory: 32Mi}}

# Assigns and announces the addresses of LoadBalancer Services. load-balancer-only.yaml installs it without the other components.
loadBalancer:
  # enabled: false
  # Serve only Services with this spec.loadBalancerClass. By default, only Services without a class are served.
  class: ""
  # The namespace of MetalLB's IPAddressPools and L2Advertisements; "" ignores them.
  metallbNamespace: metallb-system
  controller:
    replicas: 2
    # resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {memory: 256Mi}}
  announcer:
    # The port of the probes and metrics: on 127.0.0.1, or with monitoring.enabled on all of the node's addresses.
    # securePort: 10267
    # The health check of kube-proxy or of our proxy. Addresses leave a node on which it fails.
    # proxyHealthzAddress: 127.0.0.1:10256
    # Grants NET_ADMIN, with which established TCP connections survive when an address moves away from a running node.
    keepConnections: true
    # kubeadm excludes control plane nodes from load balancers. To announce from them too, add --ignore-exclude-lb.
    extraArgs: []
    # updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
    # resources: {requests: {cpu: 50m, memory: 32Mi}}

# Probes the endpoints of hand-written EndpointSlices that opt in; see docs/tasks/health-checks.md.
endpointHealth:
  # enabled: false
  # The only addresses that may be probed, such as [192.0.2.0/24]. While this is empty, none is.
  cidrs: []
  replicas: 2
  # resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {memory: 256Mi}}

# Read-only controllers that report where they would differ from the active ones.
shadow:
  enabled: false
  # resources: {requests: {cpu: 20m, memory: 64Mi}}

# ServiceMonitors and alerts for the enabled components, and a Grafana dashboard. Needs the Prometheus operator.
monitoring:
  enabled: false
  # The ServiceAccount that may read /metrics.
  serviceAccount:
    name: prometheus-k8s
    namespace: monitoring
  # The labels by which your Prometheus selects ServiceMonitors and rules, such as release: kube-prometheus-stack.
  labels: {}
  # Defaults to Prometheus's scrape interval.
  interval: ""
  # Replaces the ServiceMonitors' bearerTokenFile, for example with {credentials: {name: SECRET, key: token}}.
  authorization: {}
