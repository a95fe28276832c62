{{- if .Values.controllers.enabled }}
{{- $files := .Values.controllers.networkPolicy | default false | ternary (list "policies.yaml") list }}
{{- include "scm.component" (dict "root" . "component" "control-plane" "folder" "" "values" .Values.controllers "extraFiles" $files) }}
{{- end }}
