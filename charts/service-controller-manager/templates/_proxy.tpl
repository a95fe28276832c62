{{/*
Where the proxy's settings come from, as YAML:
  configMap  the ConfigMap to mount, if any
  copy       the data for that ConfigMap, if the chart must create it
  cidrs      the value of --cluster-cidr, if any
  assumed    whether that is the default of chart 0.1.0, which existing values may rely on
*/}}
{{- define "scm.proxy.source" -}}
{{- $values := .Values.proxy -}}
{{- $namespace := include "scm.namespace" . -}}
{{- $flags := join " " $values.extraArgs -}}
{{- $source := dict "configMap" (dig "configMap" "auto" $values) "cidrs" (join "," $values.clusterCIDRs) -}}

{{- if eq $source.configMap "auto" -}}
  {{- $_ := set $source "configMap" "" -}}
  {{- $found := lookup "v1" "ConfigMap" "kube-system" "kube-proxy" | default (lookup "v1" "ConfigMap" $namespace "service-node-proxy") -}}
  {{- $config := dig "data" "config.conf" "" $found -}}
  {{- $installed := lookup "apps/v1" "DaemonSet" $namespace "service-node-proxy" -}}
  {{- $mounted := dig "spec" "template" "spec" "volumes" list $installed | toJson | contains "\"name\":\"kube-proxy\"" -}}
  {{- /* An upgrade must not open node ports on more addresses by itself. */ -}}
  {{- if and $config (or $mounted (not $installed) (not $values.apiServer.host)) -}}
    {{- if and (eq $namespace "kube-system") (eq $found.metadata.name "kube-proxy") -}}
      {{- $_ = set $source "configMap" "kube-proxy" -}}
    {{- else -}}
      {{- /* A pod cannot mount a ConfigMap of another namespace. */ -}}
      {{- $_ = set (set $source "configMap" "service-node-proxy") "copy" $found.data -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if not $source.configMap -}}
  {{- if not $values.apiServer.host -}}
    {{- fail "proxy.apiServer.host is required, because kube-proxy's ConfigMap was not found. Set it to the address in `kubectl -n default get endpointslice kubernetes`, and proxy.clusterCIDRs to the pod ranges. With `helm template`, which cannot read the cluster, set proxy.configMap=kube-proxy instead." -}}
  {{- end -}}
  {{- if not (or $source.cidrs (regexMatch "--cluster-cidr|--detect-local-mode" $flags)) -}}
    {{- $_ := set (set $source "cidrs" "10.244.0.0/16") "assumed" true -}}
    {{- if .Release.IsInstall -}}
      {{- range (lookup "v1" "Node" "" "").items -}}
        {{- if and .spec.podCIDR (not (hasPrefix "10.244." .spec.podCIDR)) -}}
          {{- fail (printf "proxy.clusterCIDRs is required: set it to the cluster's pod ranges, which include %s of Node %s" .spec.podCIDR .metadata.name) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toYaml $source -}}
{{- end -}}

{{/* Adds the API server's address, the ConfigMap and the init container to the DaemonSet. */}}
{{- define "scm.proxy.edit" -}}
{{- if eq .object.kind "DaemonSet" -}}
  {{- $pod := .spec.template.spec -}}
  {{- $main := first $pod.containers -}}
  {{- $port := (first $main.ports).containerPort | int -}}
  {{- include "scm.checkHostNetwork" (dict "object" .object "port" $port "value" "proxy.probePort") -}}
  {{- if not (has (dig "updateStrategy" "rollingUpdate" "maxSurge" 0 .spec | toString) (list "0" "0%")) -}}
    {{- fail "proxy.updateStrategy must not set maxSurge: a new pod cannot be scheduled while the old one has the node's probe port" -}}
  {{- end -}}
  {{- $kubeadm := (.root.Files.Get "manifests/proxy-kubeadm/daemonset.yaml" | fromYaml).spec.template.spec -}}
  {{- with .source.configMap -}}
    {{- $_ := set (first $kubeadm.volumes).configMap "name" . -}}
    {{- $_ = set $pod "volumes" (concat $kubeadm.volumes ($pod.volumes | default list)) -}}
    {{- $_ = set $main "volumeMounts" (concat (first $kubeadm.containers).volumeMounts ($main.volumeMounts | default list)) -}}
  {{- else -}}
    {{- $host := dict "name" "KUBERNETES_SERVICE_HOST" "value" .values.apiServer.host -}}
    {{- $port := dict "name" "KUBERNETES_SERVICE_PORT" "value" (toString .values.apiServer.port) -}}
    {{- $_ := set $main "env" (concat $main.env (list $host $port)) -}}
  {{- end -}}
  {{- if dig "initSysctls" true .values -}}
    {{- /* The sysctls depend on the mode and the conntrack settings, so it gets the proxy's whole configuration. */ -}}
    {{- $init := omit (first $kubeadm.initContainers) "volumeMounts" -}}
    {{- $_ := mergeOverwrite $init (pick $main "image" "imagePullPolicy" "env" "volumeMounts") -}}
    {{- $_ = set $pod "initContainers" (list (set $init "args" (append $main.args "--init-only"))) -}}
  {{- end -}}
  {{- if dig "preflight" true .values }}{{ include "scm.proxy.preflight" . }}{{ end -}}
{{- end -}}
{{- end -}}
