{{- if .Values.ledger.enabled }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- include "scm.component" (dict "root" . "component" "ledger" "folder" "ledger/" "values" .Values.ledger "args" $args) }}
{{- end }}
