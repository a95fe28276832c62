{{/* Leaves out the permissions of service-cidr-controller, unless extraArgs enables it. */}}
{{- define "scm.controllers.edit" -}}
{{- $flags := join " " (first .spec.template.spec.containers).args -}}
{{- if and (eq .object.kind "ClusterRole") (not (regexMatch "--controllers=(\\S*,)?(\\*|service-cidr-controller)" $flags)) -}}
  {{- $rules := list -}}
  {{- range .object.rules }}{{ if not (has "networking.k8s.io" .apiGroups) }}{{ $rules = append $rules . }}{{ end }}{{ end -}}
  {{- $_ := set .object "rules" $rules -}}
{{- end -}}
{{- end -}}

{{/* Fails if this upgrade would remove the Deployment before a static pod can take over. */}}
{{- define "scm.controllers.checkStaticPod" -}}
{{- if and .Release.IsUpgrade (lookup "apps/v1" "Deployment" (include "scm.namespace" .) "service-controller-manager") -}}
  {{- $isReady := false -}}
  {{- range (lookup "v1" "Pod" "kube-system" "").items -}}
    {{- if eq (dig "metadata" "labels" "component" "" .) "service-controller-manager" -}}
      {{- range dig "status" "conditions" list . }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}{{ end -}}
    {{- end -}}
  {{- end -}}
  {{- if not $isReady -}}
    {{- fail "controllers.staticPod would remove the controllers' Deployment, but no static pod is Ready. Install one first; see docs/on-a-cluster.md." -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The flags that change which endpoints are published, as a YAML list. Shadow mode needs them too. */}}
{{- define "scm.controllers.args" -}}
{{- .Values.controllers.keepEndpointsDuringNodeDisruption | default false | ternary (list "--keep-endpoints-during-node-disruption") list | toYaml -}}
{{- end -}}

{{- if .Values.controllers.staticPod }}
{{- if .Values.controllers.keepEndpointsDuringNodeDisruption }}
  {{- fail "controllers.keepEndpointsDuringNodeDisruption cannot change a static pod; set --keep-endpoints-during-node-disruption in the pod's manifest instead" }}
{{- end }}
{{- include "scm.controllers.checkStaticPod" . }}
{{- else if .Values.controllers.enabled }}
{{- $args := include "scm.controllers.args" . | fromYamlArray }}
{{- $files := .Values.controllers.networkPolicy | default false | ternary (list "policies.yaml") list }}
{{- include "scm.component" (dict "root" . "component" "control-plane" "folder" "" "values" .Values.controllers "args" $args "extraFiles" $files "edit" "scm.controllers.edit") }}
{{- end }}
