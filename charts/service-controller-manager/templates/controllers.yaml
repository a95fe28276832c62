{{/* Leaves out the permissions of service-cidr-controller, unless extraArgs enables it. */}}
{{- define "scm.controllers.edit" -}}
{{- $flags := join " " (first .spec.template.spec.containers).args -}}
{{- if and (eq .object.kind "ClusterRole") (not (regexMatch "--controllers=(\\S*,)?(\\*|service-cidr-controller)" $flags)) -}}
  {{- $rules := list -}}
  {{- range .object.rules }}{{ if not (has "networking.k8s.io" .apiGroups) }}{{ $rules = append $rules . }}{{ end }}{{ end -}}
  {{- $_ := set .object "rules" $rules -}}
{{- end -}}
{{- end -}}

{{- if .Values.controllers.enabled }}
{{- $files := .Values.controllers.networkPolicy | default false | ternary (list "policies.yaml") list }}
{{- include "scm.component" (dict "root" . "component" "control-plane" "folder" "" "values" .Values.controllers "extraFiles" $files "edit" "scm.controllers.edit") }}
{{- end }}
