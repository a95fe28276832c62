{{- if .Values.shadow.enabled }}
{{- $args := list (printf "--service-node-port-range=%s" .Values.serviceNodePortRange) }}
{{- include "scm.component" (dict "root" . "component" "shadow" "folder" "shadow/" "values" .Values.shadow "args" $args) }}
{{- end }}
