{{/*
Prints a hook that runs one pod in a Job. Takes a dict: root, component, events (when Helm runs it), job (its name), pod (its template),
and objects, which the pod needs.
*/}}
{{- define "scm.hook" -}}
{{- $namespace := include "scm.namespace" .root -}}
{{- /* A Job's pod is immutable. Helm deletes the previous Job, but a tool that applies the output of `helm template` may not. */ -}}
{{- $name := .job -}}
{{- if not (lookup "v1" "Namespace" "" $namespace) }}{{ $name = print $name "-" (toJson .pod | sha256sum | trunc 8) }}{{ end -}}
{{- $job := dict "apiVersion" "batch/v1" "kind" "Job" "metadata" (dict "name" $name "namespace" $namespace) -}}
{{- $_ := set $job "spec" (dict "backoffLimit" 0 "activeDeadlineSeconds" 600 "ttlSecondsAfterFinished" 600 "template" .pod) -}}

{{- range append .objects $job -}}
  {{- $hook := dict "helm.sh/hook" $.events "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
  {{- if eq .kind "Job" }}{{ $_ = set (set $hook "helm.sh/hook-weight" "0") "helm.sh/hook-output-log-policy" "hook-failed" }}{{ end -}}
  {{- $_ = set .metadata "annotations" $hook -}}
  {{- include "scm.print" (dict "root" $.root "component" $.component "object" .) -}}
{{- end -}}
{{- end -}}
