{{- if .Values.webhook.enabled }}
{{- $args := list (printf "--service-node-port-range=%s" .Values.serviceNodePortRange) }}
{{- include "scm.component" (dict "root" . "folder" "manifests/webhook" "values" .Values.webhook "args" $args) }}
{{- end }}
