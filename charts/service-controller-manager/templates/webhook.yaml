{{- define "scm.webhook.edit" -}}
{{- if and .object.webhooks .values.strict -}}
  {{- $namespace := include "scm.namespace" .root -}}
  {{- $patch := .root.Files.Get "manifests/webhook-strict/strict.yaml" -}}
  {{- if ne $namespace "kube-system" -}}
    {{- /* The webhook's own Service must not need the webhook either. */ -}}
    {{- $patch = replace "request.namespace != 'kube-system'" (printf "request.namespace != 'kube-system' && request.namespace != '%s'" $namespace) $patch -}}
  {{- end -}}
  {{- range fromYamlArray $patch }}{{ $_ := set (first $.object.webhooks) (base .path) .value }}{{ end -}}
{{- end -}}
{{- end -}}

{{/*
The StatefulSet of a chart before 0.4.0 as YAML, for as long as the Deployment has no available pod. Helm would otherwise delete it
before its successor answers. With hostNetwork it cannot stay, because its pods have the ports that the new ones need.
*/}}
{{- define "scm.webhook.predecessor" -}}
{{- $namespace := include "scm.namespace" . -}}
{{- $found := lookup "apps/v1" "StatefulSet" $namespace "service-webhook" -}}
{{- $isOurs := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found | eq .Release.Name -}}
{{- $isReplaced := lookup "apps/v1" "Deployment" $namespace "service-webhook" | dig "status" "availableReplicas" 0 -}}
{{- if and $isOurs (dig "status" "readyReplicas" 0 $found) (not $isReplaced) (not .Values.webhook.hostNetwork) -}}
  {{- set (pick $found "apiVersion" "kind" "spec") "metadata" (pick $found.metadata "name" "namespace") | toYaml -}}
{{- end -}}
{{- end -}}

{{- if .Values.webhook.enabled }}
{{- with include "scm.webhook.predecessor" . }}{{ include "scm.print" (dict "root" $ "component" "webhook" "object" (fromYaml .)) }}{{ end }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- with .Values.webhook.port }}{{ $args = append $args (printf "--webhook-port=%d" (int .)) }}{{ end }}
{{- include "scm.component" (dict "root" . "component" "webhook" "folder" "webhook/" "values" .Values.webhook "args" $args "edit" "scm.webhook.edit") }}
{{- end }}
