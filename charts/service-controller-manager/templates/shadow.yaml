{{- if .Values.shadow.enabled }}
{{- $args := append (include "scm.controllers.args" . | fromYamlArray) (include "scm.nodePortRangeFlag" .) }}
{{- include "scm.component" (dict "root" . "component" "shadow" "folder" "shadow/" "values" .Values.shadow "args" $args) }}
{{- end }}
