{{- define "scm.webhook.edit" -}}
{{- if and .object.webhooks (eq (toString .values.strict) "false") }}{{ $_ := set (first .object.webhooks) "failurePolicy" "Ignore" }}{{ end -}}
{{- end -}}

{{- if not (kindIs "bool" .Values.webhook.enabled) }}
{{- /* No default is safe: true makes every Service depend on the webhook, and false can silently stop enforcing the pools. */}}
{{- fail "webhook.enabled is required. Set it to true if you use ServicePools, NodePortRanges or NodePorts of your own; that was the default before 0.11.0. Services then cannot get addresses or node ports while the webhook is down. Otherwise set it to false." }}
{{- else if .Values.webhook.enabled }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- with .Values.webhook.port }}{{ $args = append $args (printf "--webhook-port=%d" (int .)) }}{{ end }}
{{- include "scm.component" (dict "root" . "component" "webhook" "folder" "webhook/" "values" .Values.webhook "args" $args "edit" "scm.webhook.edit") }}
{{- end }}
