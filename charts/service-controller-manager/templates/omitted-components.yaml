{{- /*
Helm forgets a release's values as soon as an upgrade sets any, which would remove the components that are off by default.
This rejects such an upgrade if the cluster depends on the component. An explicit `enabled: false` always removes it.
*/ -}}

{{- /* Not empty if this release has the ServiceAccount .account, and the upgrade does not say whether .key is enabled. */ -}}
{{- define "scm.isOmitted" -}}
{{- $release := .root.Release -}}
{{- if and $release.IsUpgrade (not (hasKey (get .root.Values .key) "enabled")) -}}
  {{- $owner := lookup "v1" "ServiceAccount" (include "scm.namespace" .root) .account | dig "metadata" "annotations" dict -}}
  {{- if and (eq (get $owner "meta.helm.sh/release-name") $release.Name) (eq (get $owner "meta.helm.sh/release-namespace") $release.Namespace) -}}
    true
  {{- end -}}
{{- end -}}
{{- end -}}

{{- $message := "This upgrade would remove %s. Pass --reset-then-reuse-values or your file of values to keep it, or set %s.enabled=false to remove it." -}}

{{- if include "scm.isOmitted" (dict "root" . "key" "proxy" "account" "service-node-proxy") -}}
  {{- $ours := lookup "apps/v1" "DaemonSet" (include "scm.namespace" .) "service-node-proxy" -}}
  {{- $nodes := dig "status" "desiredNumberScheduled" 0 $ours | max 1 -}}
  {{- $kubeProxies := lookup "apps/v1" "DaemonSet" "kube-system" "kube-proxy" | dig "status" "numberReady" 0 | int -}}
  {{- /* kube-proxy's pod is Ready even if it cannot sync, but ours stays Ready until it has handed its node back. */ -}}
  {{- if or (dig "status" "numberReady" 0 $ours) (lt $kubeProxies $nodes) -}}
    {{- fail (printf $message "the node proxy, although kube-proxy has not taken over every node" "proxy" | printf "%s If you remove it, start kube-proxy first, or Services fail once their pods change.") -}}
  {{- end -}}
{{- end -}}

{{- if include "scm.isOmitted" (dict "root" . "key" "loadBalancer" "account" "service-load-balancer") -}}
  {{- range (lookup "v1" "Service" "" "").items -}}
    {{- $service := .metadata -}}
    {{- range dig "status" "conditions" list . -}}
      {{- if and (eq .type "service-control-plane.io/AddressAssigned") (eq .status "True") -}}
        {{- fail (printf $message (printf "the load balancer, which serves the Service %s/%s" $service.namespace $service.name) "loadBalancer") -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if include "scm.isOmitted" (dict "root" . "key" "endpointHealth" "account" "service-endpoint-health") -}}
  {{- range (lookup "discovery.k8s.io/v1" "EndpointSlice" "" "").items -}}
    {{- if dig "metadata" "annotations" "service-control-plane.io/health-check" "" . -}}
      {{- fail (printf $message (printf "the health check controller, which probes the EndpointSlice %s/%s" .metadata.namespace .metadata.name) "endpointHealth") -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
