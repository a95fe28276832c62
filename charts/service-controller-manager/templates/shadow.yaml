{{- if .Values.shadow.enabled }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- include "scm.component" (dict "root" . "component" "shadow" "folder" "shadow/" "values" .Values.shadow "args" $args) }}
{{- end }}
