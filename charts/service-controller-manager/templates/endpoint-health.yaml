{{- if .Values.endpointHealth.enabled }}
{{- $args := list (print "--health-check-cidrs=" (join "," .Values.endpointHealth.cidrs)) }}
{{- include "scm.component" (dict "root" . "component" "endpoint-health" "folder" "endpoint-health/" "values" .Values.endpointHealth "args" $args) }}
{{- end }}
