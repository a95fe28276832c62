{{- if .Values.monitoring.enabled }}
{{- $values := .Values.monitoring }}
{{- $paths := list "monitoring/servicemonitor.yaml" "monitoring/alerts.yaml" }}
{{- range list "ledger" "webhook" "proxy" "shadow" "loadBalancer" "endpointHealth" }}
  {{- if (get $.Values .).enabled }}{{ $paths = append $paths (print (kebabcase .) "/monitoring.yaml") }}{{ end }}
{{- end }}
{{- $controllers := .Values.controllers }}
{{- if $controllers.staticPod }}{{ $paths = append $paths "control-plane/monitoring.yaml" }}{{ end }}
{{- $hasDeployment := and $controllers.enabled (not $controllers.staticPod) }}
{{- $wanted := dict "service-controller-manager" (or $controllers.staticPod $controllers.enabled) "service-ranges" .Values.ledger.enabled }}
{{- $dashboard := dict "apiVersion" "v1" "kind" "ConfigMap" "data" (dict "service-controllers.json" (.Files.Get "manifests/monitoring/dashboard.json")) }}
{{- $_ := set $dashboard "metadata" (dict "name" "service-controller-manager-dashboard" "namespace" (include "scm.namespace" .) "labels" (dict "grafana_dashboard" "1")) }}

{{- range append (include "scm.read" (dict "root" . "paths" $paths) | fromYamlArray) $dashboard }}
  {{- range .subjects }}{{ $_ := mergeOverwrite . $values.serviceAccount }}{{ end }}
  {{- if has .kind (list "ServiceMonitor" "PrometheusRule" "ConfigMap") }}
    {{- $_ := mergeOverwrite .metadata.labels ($values.labels | default dict) }}
  {{- end }}
  {{- if eq .kind "ServiceMonitor" }}
    {{- $endpoint := first .spec.endpoints }}
    {{- with $values.interval }}{{ $_ := set $endpoint "interval" . }}{{ end }}
    {{- if and $values.authorization $endpoint.bearerTokenFile }}
      {{- $_ := set (unset $endpoint "bearerTokenFile") "authorization" $values.authorization }}
    {{- end }}
  {{- else if eq .metadata.name "service-announcer-metrics" }}
    {{- $_ := set (first .spec.ports) "targetPort" (include "scm.announcer.port" $ | int) }}
  {{- else if eq .metadata.name "service-controller-manager-static" }}
    {{- $_ := set .metadata "namespace" "kube-system" }}
  {{- else if eq .kind "PrometheusRule" }}
    {{- $groups := list }}
    {{- range .spec.groups }}
      {{- if dig .name true $wanted }}{{ $groups = append $groups . }}{{ end }}
    {{- end }}
    {{- $_ := set .spec "groups" $groups }}
  {{- end }}
  {{- $scrapesDeployment := and (has .kind (list "Service" "ServiceMonitor")) (eq .metadata.name "service-controller-manager") }}
  {{- if or $hasDeployment (not $scrapesDeployment) }}
    {{- include "scm.print" (dict "root" $ "component" "monitoring" "object" .) }}
  {{- end }}
{{- end }}
{{- end }}
