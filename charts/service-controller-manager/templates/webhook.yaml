{{- define "scm.webhook.edit" -}}
{{- if and .object.webhooks (eq (toString .values.strict) "false") }}{{ $_ := set (first .object.webhooks) "failurePolicy" "Ignore" }}{{ end -}}
{{- end -}}

{{- if .Values.webhook.enabled }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- with .Values.webhook.port }}{{ $args = append $args (printf "--webhook-port=%d" (int .)) }}{{ end }}
{{- include "scm.component" (dict "root" . "component" "webhook" "folder" "webhook/" "values" .Values.webhook "args" $args "edit" "scm.webhook.edit") }}
{{- end }}
