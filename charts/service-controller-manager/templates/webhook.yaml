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
The StatefulSet of a chart before 0.4.0 as YAML. Its pods run until the Deployment has an available one, unless they have the host ports
that the new ones need. The object stays in the release until the user deletes it: if an upgrade omits an object and then fails, Helm no
longer uninstalls that object, and Helm 3 cannot roll back.
*/}}
{{- define "scm.webhook.predecessor" -}}
{{- $namespace := include "scm.namespace" . -}}
{{- $found := lookup "apps/v1" "StatefulSet" $namespace "service-webhook" -}}
{{- if dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found | eq .Release.Name -}}
  {{- $isReplaced := lookup "apps/v1" "Deployment" $namespace "service-webhook" | dig "status" "availableReplicas" 0 -}}
  {{- $hasThePorts := and .Values.webhook.hostNetwork $found.spec.template.spec.hostNetwork -}}
  {{- if or $isReplaced $hasThePorts }}{{ $_ := set $found.spec "replicas" 0 }}{{ end -}}
  {{- set (pick $found "apiVersion" "kind" "spec") "metadata" (pick $found.metadata "name" "namespace") | toYaml -}}
{{- end -}}
{{- end -}}

{{- if .Values.webhook.enabled }}
{{- with include "scm.webhook.predecessor" . }}{{ include "scm.print" (dict "root" $ "component" "webhook" "object" (fromYaml .)) }}{{ end }}
{{- $args := list (include "scm.nodePortRangeFlag" .) }}
{{- with .Values.webhook.port }}{{ $args = append $args (printf "--webhook-port=%d" (int .)) }}{{ end }}
{{- include "scm.component" (dict "root" . "component" "webhook" "folder" "webhook/" "values" .Values.webhook "args" $args "edit" "scm.webhook.edit") }}
{{- end }}
