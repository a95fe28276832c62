{{- define "scm.webhook.edit" -}}
{{- if and .object.webhooks .values.strict -}}
  {{- $namespace := include "scm.namespace" .root -}}
  {{- $patch := .root.Files.Get "manifests/webhook-strict/strict.yaml" -}}
  {{- if ne $namespace "kube-system" -}}
    {{- /* The webhook's own Service must not need the webhook either. */ -}}
    {{- $patch = replace "request.namespace != 'kube-system'" (printf "request.namespace != 'kube-system' && request.namespace != '%s'" $namespace) $patch -}}
  {{- end -}}
  {{- range fromYamlArray $patch }}{{ $_ := set (first $.object.webhooks) (base .path) .value }}{{ end -}}
{{- end -}}
{{- end -}}

{{- if .Values.webhook.enabled }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- with .Values.webhook.port }}{{ $args = append $args (printf "--webhook-port=%d" (int .)) }}{{ end }}
{{- include "scm.component" (dict "root" . "component" "webhook" "folder" "webhook/" "values" .Values.webhook "args" $args "edit" "scm.webhook.edit") }}
{{- end }}
