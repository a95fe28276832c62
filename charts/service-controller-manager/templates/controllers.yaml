{{- if .Values.controllers.enabled }}
{{- include "scm.component" (dict "root" . "folder" "manifests" "values" .Values.controllers) }}
{{- if .Values.controllers.networkPolicy }}
---
{{ .Files.Get "manifests/policies.yaml" }}
{{- end }}
{{- end }}
