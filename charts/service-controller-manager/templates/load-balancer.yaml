{{/* The port of the announcer's probes and metrics. */}}
{{- define "scm.announcer.port" -}}
{{- $values := .Values.loadBalancer.announcer -}}
{{- $port := $values.securePort | default 10267 -}}
{{- range $values.extraArgs }}{{ if hasPrefix "--secure-port=" . }}{{ $port = trimPrefix "--secure-port=" . }}{{ end }}{{ end -}}
{{- int $port -}}
{{- end -}}

{{/* Removes the permissions for MetalLB's kinds if they are not watched. */}}
{{- define "scm.loadBalancer.edit" -}}
{{- if and (eq .object.kind "ClusterRole") (not .root.Values.loadBalancer.metallbNamespace) -}}
  {{- $rules := list -}}
  {{- range .object.rules }}{{ if not (has "metallb.io" .apiGroups) }}{{ $rules = append $rules . }}{{ end }}{{ end -}}
  {{- $_ := set .object "rules" $rules -}}
{{- end -}}
{{- end -}}

{{- define "scm.announcer.edit" -}}
{{- include "scm.loadBalancer.edit" . -}}
{{- if eq .object.kind "DaemonSet" -}}
  {{- $port := include "scm.announcer.port" .root | int -}}
  {{- include "scm.checkHostNetwork" (dict "object" .object "port" $port "value" "loadBalancer.announcer.securePort") -}}
  {{- if and .root.Values.proxy.enabled (eq $port (.root.Values.proxy.probePort | default 10266 | int)) -}}
    {{- fail (printf "loadBalancer.announcer.securePort and proxy.probePort must differ, but both are %d" $port) -}}
  {{- end -}}
  {{- if not .values.keepConnections -}}
    {{- $_ := set (first .spec.template.spec.containers).securityContext.capabilities "add" (list "NET_RAW") -}}
  {{- end -}}
  {{- range pick (first .spec.template.spec.containers) "livenessProbe" "readinessProbe" }}{{ $_ := set .httpGet "port" $port }}{{ end -}}
{{- end -}}
{{- end -}}

{{- if .Values.loadBalancer.enabled }}
{{- $values := .Values.loadBalancer }}
{{- $args := list (print "--metallb-namespace=" $values.metallbNamespace) }}
{{- with $values.class }}{{ $args = append $args (print "--load-balancer-class=" .) }}{{ end }}

{{- $files := list "rbac.yaml" "rbac-crds.yaml" "deployment.yaml" }}
{{- include "scm.component" (dict "root" . "component" "load-balancer" "folder" "load-balancer/" "files" $files "values" $values.controller "args" $args "edit" "scm.loadBalancer.edit") }}

{{- $files = list "rbac-announcer.yaml" "announcer.yaml" }}
{{- if .Values.monitoring.enabled }}{{ $args = append $args "--bind-address=0.0.0.0" }}{{ end }}
{{- $args = append $args (print "--proxy-healthz-address=" ($values.announcer.proxyHealthzAddress | default "127.0.0.1:10256")) }}
{{- include "scm.component" (dict "root" . "component" "announcer" "folder" "load-balancer/" "files" $files "values" $values.announcer "args" $args "edit" "scm.announcer.edit") }}
{{- end }}
