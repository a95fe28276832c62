# The load balancer alone, next to kube-proxy and kube-controller-manager:
#   helm install load-balancer charts/service-controller-manager --skip-crds -f charts/service-controller-manager/load-balancer-only.yaml
# Do not pass this file to a release that has other components, because it removes them. Set loadBalancer.enabled=true there.
loadBalancer: {enabled: true}
controllers: {enabled: false}
ledger: {enabled: false}
webhook: {enabled: false}
