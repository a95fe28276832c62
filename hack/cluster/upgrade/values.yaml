# Enables every component of the chart on the test cluster.
controllers: {enabled: true}
proxy:
  enabled: true
  apiServer: {host: 198.51.100.11}
  clusterCIDRs: [10.244.0.0/16]
  mode: nftables
loadBalancer:
  enabled: true
  announcer:
    extraArgs: [--ignore-exclude-lb]
endpointHealth:
  enabled: true
  cidrs: [198.51.100.100/30]
webhook: {enabled: true, strict: true}
shadow: {enabled: true}
monitoring: {enabled: true}
