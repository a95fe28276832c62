{{/*
Renders the resources of one kustomize folder, with the values applied.
Takes a dict: root, component (its label), folder, values (the component's), and optionally args for the main container,
files to render in place of the folder's resources, extraFiles, and edit: the name of a template that changes .object in place.
*/}}
{{- define "scm.component" -}}
{{- $kustomization := include "scm.read" (dict "root" .root "paths" (list (print .folder "kustomization.yaml"))) | fromYamlArray | first -}}
{{- $paths := list -}}
{{- $installsCrds := .root.Values.installCRDs -}}
{{- range concat (.files | default $kustomization.resources) (.extraFiles | default list) -}}
  {{- if and (ne . "own-namespace.yaml") (or $installsCrds (ne . "rbac-crds.yaml")) }}{{ $paths = append $paths (print $.folder .) }}{{ end -}}
{{- end -}}
{{- $objects := include "scm.read" (dict "root" .root "paths" $paths) | fromYamlArray -}}
{{- range $objects -}}
  {{- if has .kind (list "Deployment" "DaemonSet") }}{{ include "scm.workload" (set $ "spec" .spec) }}{{ end -}}
{{- end -}}
{{- if not $installsCrds -}}
  {{- $pod := .spec.template.spec -}}
  {{- range $pod.initContainers }}{{ if eq .name "install-crds" }}{{ $_ := set $pod "initContainers" (without $pod.initContainers .) }}{{ end }}{{ end -}}
{{- end -}}
{{- range $objects -}}
  {{- $_ := set $ "object" . -}}
  {{- if eq .kind "NetworkPolicy" -}}
    {{- $ports := list -}}
    {{- range (first $.spec.template.spec.containers).ports }}{{ $ports = append $ports (dict "port" .containerPort "protocol" "TCP") }}{{ end -}}
    {{- $_ = set (first .spec.ingress) "ports" $ports -}}
  {{- end -}}
  {{- if eq .kind "DaemonSet" }}{{ include "scm.checkNodeSelector" . }}{{ end -}}
  {{- with $.edit }}{{ include . $ }}{{ end -}}
  {{- /* A budget for a single replica would block every drain. */ -}}
  {{- if or (ne .kind "PodDisruptionBudget") (gt (int $.spec.replicas) 1) }}{{ include "scm.print" $ }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Applies the values to a workload's spec, in place. */}}
{{- define "scm.workload" -}}
{{- $pod := .spec.template.spec -}}
{{- $main := first $pod.containers -}}
{{- range concat $pod.containers ($pod.initContainers | default list) -}}
  {{- $_ := set . "image" (include "scm.image" $.root) -}}
  {{- $_ = set . "imagePullPolicy" $.root.Values.image.pullPolicy -}}
{{- end -}}
{{- include "scm.override" (dict "container" $main "flags" .args) -}}
{{- with .values.securePort }}{{ include "scm.override" (dict "container" $main "flags" (list (printf "--secure-port=%d" (int .)))) }}{{ end -}}
{{- include "scm.override" (dict "container" $main "flags" .values.extraArgs) -}}
{{- include "scm.ports" $main -}}
{{- $taken := dict -}}
{{- range $main.ports -}}
  {{- $port := toString .containerPort -}}
  {{- if hasKey $taken $port }}{{ fail (printf "webhook.port and webhook.securePort must differ, but both are %s" $port) }}{{ end -}}
  {{- $_ := set $taken $port true -}}
{{- end -}}
{{- include "scm.resources" (dict "container" $main "given" (.values.resources | default dict)) -}}
{{- with .values.extraEnv }}{{ $_ := set $main "env" (concat ($main.env | default list) .) }}{{ end -}}
{{- with .values.extraVolumeMounts }}{{ $_ := set $main "volumeMounts" (concat ($main.volumeMounts | default list) .) }}{{ end -}}
{{- with .values.extraVolumes }}{{ $_ := set $pod "volumes" (concat ($pod.volumes | default list) .) }}{{ end -}}
{{- with .root.Values.imagePullSecrets }}{{ $_ := set $pod "imagePullSecrets" . }}{{ end -}}
{{- with .values.nodeSelector }}{{ $_ := mergeOverwrite $pod (dict "nodeSelector" .) }}{{ end -}}
{{- with .values.tolerations }}{{ $_ := set $pod "tolerations" (concat ($pod.tolerations | default list) .) }}{{ end -}}
{{- range $field, $value := pick .values "affinity" "topologySpreadConstraints" "priorityClassName" "hostNetwork" }}{{ $_ := set $pod $field $value }}{{ end -}}
{{- range $field, $value := pick .values "replicas" "updateStrategy" }}{{ $_ := set $.spec $field $value }}{{ end -}}
{{- if .values.hostNetwork -}}
  {{- range $main.ports -}}
    {{- if eq (int .containerPort) 10257 -}}
      {{- fail (printf "hostNetwork needs another securePort for %s, because kube-controller-manager uses 10257" $pod.serviceAccountName) -}}
    {{- end -}}
  {{- end -}}
  {{- /* On the only node, a new pod can start only after the old one has released the port. */ -}}
  {{- $_ := mergeOverwrite .spec (dict "strategy" (dict "rollingUpdate" (dict "maxUnavailable" 1))) -}}
{{- end -}}
{{- $metadata := .spec.template.metadata -}}
{{- range $key, $_ := .spec.selector.matchLabels -}}
  {{- if hasKey ($.values.podLabels | default dict) $key }}{{ fail (printf "podLabels must not set %s, which selects the pods of %s" $key $pod.serviceAccountName) }}{{ end -}}
{{- end -}}
{{- $_ := merge $metadata.labels (.values.podLabels | default dict) (include "scm.labels" . | fromYaml) -}}
{{- with .values.podAnnotations }}{{ $_ := mergeOverwrite $metadata (dict "annotations" .) }}{{ end -}}
{{- end -}}

{{/* Fails unless the pods of a DaemonSet can use their port on the nodes. Takes a dict: object, port, value (its name). */}}
{{- define "scm.checkHostNetwork" -}}
{{- if has .port (list 10248 10249 10250 10256 10257 10258 10259) -}}
  {{- fail (printf "%s must be free on the nodes, but Kubernetes uses %d; choose another port" .value .port) -}}
{{- end -}}
{{- $namespace := .object.metadata.namespace -}}
{{- $level := lookup "v1" "Namespace" "" $namespace | dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "privileged" -}}
{{- if and (ne $level "privileged") (ne $namespace "kube-system") -}}
  {{- fail (printf "the namespace %s enforces the Pod Security level %s, which rejects %s; run: kubectl label --overwrite namespace %s pod-security.kubernetes.io/enforce=privileged" $namespace $level .object.metadata.name $namespace) -}}
{{- end -}}
{{- end -}}

{{/* Fails if a new nodeSelector would remove all pods of a working DaemonSet, which Helm would report as a success. Takes the DaemonSet. */}}
{{- define "scm.checkNodeSelector" -}}
{{- $selector := .spec.template.spec.nodeSelector -}}
{{- $installed := lookup "apps/v1" "DaemonSet" .metadata.namespace .metadata.name -}}
{{- $isChanged := dig "spec" "template" "spec" "nodeSelector" dict $installed | deepEqual $selector | not -}}
{{- if and $isChanged (dig "status" "numberReady" 0 $installed) -}}
  {{- $matches := false -}}
  {{- range (lookup "v1" "Node" "" "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- $hasAll := true -}}
    {{- range $key, $value := $selector -}}
      {{- if not (and (hasKey $labels $key) (deepEqual (get $labels $key) $value)) }}{{ $hasAll = false }}{{ end -}}
    {{- end -}}
    {{- $matches = or $matches $hasAll -}}
  {{- end -}}
  {{- if not $matches -}}
    {{- fail (printf "no Node matches the nodeSelector %s, so this upgrade would stop every pod of %s. Correct the selector or label the nodes. To stop the pods on purpose, delete that DaemonSet first." (toJson $selector) .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "scm.nodePortRangeFlag" -}}
{{- $range := .Values.serviceNodePortRange -}}
{{- $ports := split "-" $range -}}
{{- if or (gt (atoi $ports._0) (atoi $ports._1)) (gt (atoi $ports._1) 65535) -}}
  {{- fail (printf "serviceNodePortRange must be FIRST-LAST with FIRST <= LAST <= 65535, but is %s" $range) -}}
{{- end -}}
--service-node-port-range={{ $range }}
{{- end -}}

{{- define "scm.image" -}}
{{- $image := .Values.image -}}
{{- $tag := $image.tag | default .Chart.AppVersion -}}
{{- /* A number from a values file is a float, which would be printed with an exponent. */ -}}
{{- $image.repository }}:{{ kindIs "string" $tag | ternary $tag (int64 $tag) }}{{ with $image.digest }}@{{ . }}{{ end -}}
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

{{/* Makes a container's named ports, which probes and Services refer to, follow its flags. */}}
{{- define "scm.ports" -}}
{{- $names := dict "--secure-port" "metrics" "--probe-bind-address" "metrics" "--webhook-port" "webhook" -}}
{{- range $flag := .args -}}
  {{- range $.ports -}}
    {{- if eq .name (get $names (splitList "=" $flag | first)) }}{{ $_ := set . "containerPort" (regexFind "[0-9]+$" $flag | int) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Merges resources over a container's. A default that would put a request above its limit takes the given value. */}}
{{- define "scm.resources" -}}
{{- $merged := mergeOverwrite .container.resources (deepCopy .given) -}}
{{- range $name, $limit := $merged.limits -}}
  {{- $request := get ($merged.requests | default dict) $name -}}
  {{- if and $request $limit (gt (include "scm.quantity" $request | float64) (include "scm.quantity" $limit | float64)) -}}
    {{- if not (dig "limits" $name "" $.given) -}}
      {{- $_ := set $merged.limits $name $request -}}
    {{- else if not (dig "requests" $name "" $.given) -}}
      {{- $_ := set $merged.requests $name $limit -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* A quantity such as 512Mi as a plain number. */}}
{{- define "scm.quantity" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := toString . | regexFind "[A-Za-z]*$" -}}
{{- mulf (toString . | trimSuffix $unit) (get $units $unit) -}}
{{- end -}}
