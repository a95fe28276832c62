{{/*
A node's proxy stops before its replacement starts, so a replacement that cannot work would freeze that node's rules. This hook
runs the new image with the new settings and --preflight on one node. If it fails, the upgrade changes nothing. A rollback has no
hook, so that the way back never depends on a new pod.

Argo CD also runs the hook before the first installation, so it brings its own account and ConfigMap.
*/}}
{{- define "scm.proxy.preflight" -}}
{{- $name := "service-node-proxy-check" -}}
{{- $namespace := .object.metadata.namespace -}}

{{- /* An upgrade that leaves the pod as it is needs no check. The installed pod has the API server's defaults, so checksums are compared. */ -}}
{{- $annotation := "service-control-plane.io/pod-checksum" -}}
{{- $checksum := list .spec.template .source.copy | toJson | sha256sum -}}
{{- $_ := set .object.metadata "annotations" (dict $annotation $checksum) -}}
{{- if lookup "apps/v1" "DaemonSet" $namespace .object.metadata.name | dig "metadata" "annotations" $annotation "" | ne $checksum -}}
  {{- $pod := include "scm.proxy.preflight.pod" (dict "name" $name "template" .spec.template) | fromYaml -}}
  {{- $objects := include "scm.read" (dict "root" .root "paths" (list "proxy/rbac.yaml")) | replace "service-node-proxy" $name | fromYamlArray -}}
  {{- with .source.copy -}}
    {{- $objects = append $objects (dict "apiVersion" "v1" "kind" "ConfigMap" "metadata" (dict "name" $name "namespace" $namespace) "data" .) -}}
    {{- $_ = set (first $pod.spec.volumes).configMap "name" $name -}}
  {{- end -}}
  {{- $job := print $name "-image-and-flags" -}}
  {{- include "scm.hook" (dict "root" .root "component" "proxy-check" "events" "pre-upgrade" "job" $job "pod" $pod "objects" $objects) -}}
{{- end -}}
{{- end -}}

{{/* The check's pod template as YAML. Takes a dict: name, template (the DaemonSet's). */}}
{{- define "scm.proxy.preflight.pod" -}}
{{- $pod := deepCopy .template -}}
{{- /* With the proxy's own name, the DaemonSet and its Service would select this pod. */ -}}
{{- $_ := mergeOverwrite $pod.metadata.labels (dict "app.kubernetes.io/name" .name "app.kubernetes.io/component" "proxy-check") -}}

{{- /*
Any node will do, except a failed one. The value "never" matches no taint, and replaces the default toleration. While no node is ready,
as before a pod network works, Kubernetes sets none of these NoExecute taints.
*/ -}}
{{- $failed := list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" -}}
{{- $tolerations := list (dict "effect" "NoSchedule" "operator" "Exists") -}}
{{- range $failed }}{{ $tolerations = append $tolerations (dict "key" . "effect" "NoExecute" "value" "never") }}{{ end -}}
{{- range $pod.spec.tolerations -}}
  {{- if and .key (not (has .key $failed)) }}{{ $tolerations = append $tolerations . }}{{ end -}}
{{- end -}}

{{- $container := omit (first $pod.spec.containers) "ports" "startupProbe" "readinessProbe" "livenessProbe" -}}
{{- $_ = set $container "args" (append $container.args "--preflight") -}}
{{- $changes := dict "containers" (list $container) "serviceAccountName" .name "restartPolicy" "Never" "tolerations" $tolerations -}}
{{- $_ = mergeOverwrite (unset $pod.spec "initContainers") $changes -}}
{{- toYaml $pod -}}
{{- end -}}
