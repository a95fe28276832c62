{{/*
Renders the resources of one kustomize folder, with the values applied to its workload.
Takes a dict: root, folder, values (the component's), and optionally args and env for the main container.
*/}}
{{- define "scm.component" -}}
{{- $kustomization := .root.Files.Get (printf "%s/kustomization.yaml" .folder) | required "manifests/ is missing from the chart; check out the repository with symbolic links enabled" | fromYaml -}}
{{- range $file := $kustomization.resources -}}
  {{- $path := printf "%s/%s" $.folder $file -}}
  {{- range $.root.Files.Get $path | required (printf "%s is not a file" $path) | splitList "\n---\n" -}}
    {{- $object := fromYaml . -}}
    {{- if has $object.kind (list "Deployment" "StatefulSet" "DaemonSet") -}}
      {{- include "scm.workload" (set $ "spec" $object.spec) -}}
    {{- end -}}
    {{- if and $object.webhooks $.values.strict -}}
      {{- range $.root.Files.Get "manifests/webhook-strict/strict.yaml" | fromYamlArray -}}
        {{- $_ := set (first $object.webhooks) (base .path) .value -}}
      {{- end -}}
    {{- end -}}
    {{- /* A budget for a single replica would block every drain. */ -}}
    {{- if or (ne $object.kind "PodDisruptionBudget") (gt (int $.values.replicas) 1) }}
---
{{ toYaml $object }}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Applies the values to a workload's spec, in place. */}}
{{- define "scm.workload" -}}
{{- $pod := .spec.template.spec -}}
{{- $main := first $pod.containers -}}
{{- $image := .root.Values.image -}}
{{- range concat $pod.containers ($pod.initContainers | default list) -}}
  {{- $_ := set . "image" (printf "%s:%s" $image.repository ($image.tag | default $.root.Chart.AppVersion)) -}}
  {{- $_ = set . "imagePullPolicy" $image.pullPolicy -}}
{{- end -}}
{{- include "scm.override" (dict "container" $main "flags" .args) -}}
{{- include "scm.override" (dict "container" $main "flags" .values.extraArgs) -}}
{{- with .env }}{{ $_ := set $main "env" (concat ($main.env | default list) .) }}{{ end -}}
{{- with .root.Values.imagePullSecrets }}{{ $_ := set $pod "imagePullSecrets" . }}{{ end -}}
{{- with .values.replicas }}{{ $_ := set $.spec "replicas" . }}{{ end -}}
{{- with .values.resources }}{{ $_ := mergeOverwrite $main (dict "resources" .) }}{{ end -}}
{{- with .values.nodeSelector }}{{ $_ := mergeOverwrite $pod (dict "nodeSelector" .) }}{{ end -}}
{{- with .values.tolerations }}{{ $_ := set $pod "tolerations" (concat ($pod.tolerations | default list) .) }}{{ end -}}
{{- with .values.podAnnotations }}{{ $_ := mergeOverwrite $.spec.template.metadata (dict "annotations" .) }}{{ end -}}
{{- end -}}

{{/* Appends flags to a container's arguments and removes earlier flags of the same names, in place. */}}
{{- define "scm.override" -}}
{{- $names := list -}}
{{- range .flags }}{{ $names = append $names (splitList "=" . | first) }}{{ end -}}
{{- $kept := list -}}
{{- range .container.args -}}
  {{- if not (has (splitList "=" . | first) $names) }}{{ $kept = append $kept . }}{{ end -}}
{{- end -}}
{{- $_ := set .container "args" (concat $kept (.flags | default list)) -}}
{{- end -}}
