{{- if .Values.ledger.enabled }}
{{- $args := list (printf "--service-node-port-range=%s" .Values.serviceNodePortRange) }}
{{- include "scm.component" (dict "root" . "component" "ledger" "folder" "ledger/" "values" .Values.ledger "args" $args) }}
{{- end }}
