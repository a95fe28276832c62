# The chart renders the files in manifests/, so its defaults are theirs. Everything is installed in kube-system.
#
# Every component also accepts:
#   extraArgs       flags in the form --name=value; a flag replaces the default of the same name
#   resources       merged over the container's defaults
#   nodeSelector    merged over the defaults
#   tolerations     added to the defaults
#   podAnnotations  added to the defaults

image:
  repository: service-controller-manager
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Must match kube-apiserver's --service-node-port-range.
serviceNodePortRange: 30000-32767

# The EndpointSlice, Endpoints and mirroring controllers. Disable them in kube-controller-manager first.
controllers:
  enabled: true
  replicas: 2
  networkPolicy: false

# Records and audits cluster IPs and node ports.
ledger:
  enabled: true
  replicas: 2

# Allocates cluster IPs and node ports from ServicePools.
webhook:
  enabled: true
  replicas: 2
  # Reject Services outside kube-system while the webhook is down, as manifests/webhook-strict does.
  strict: false

# Replaces kube-proxy.
proxy:
  enabled: false
  # Required: the API server's own address or load balancer, not its cluster IP.
  apiServer:
    host: ""
    port: 6443
  # The pod CIDRs.
  clusterCIDRs: [10.244.0.0/16]
  # shared or kube-proxy; see docs/proxy-rules.md. manifests/proxy uses kube-proxy.
  ruleLayout: shared

# Read-only controllers that report where they would differ from the active ones.
shadow:
  enabled: false

# ServiceMonitors, alerts and a Grafana dashboard. Needs the Prometheus operator.
monitoring:
  enabled: false
  # The ServiceAccount that may read /metrics.
  serviceAccount:
    name: prometheus-k8s
    namespace: monitoring
