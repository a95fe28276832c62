{{/*
Where the proxy's settings come from, as YAML:
  configMap  the ConfigMap to mount, if any
  copy       the data for that ConfigMap, if the chart must create it
  cidrs      the value of --cluster-cidr, if any
*/}}
{{- define "scm.proxy.source" -}}
{{- $values := .Values.proxy -}}
{{- $namespace := include "scm.namespace" . -}}
{{- $flags := join " " $values.extraArgs -}}
{{- $installed := lookup "apps/v1" "DaemonSet" $namespace "service-node-proxy" -}}
{{- $source := dict "configMap" (dig "configMap" "auto" $values) "cidrs" (join "," $values.clusterCIDRs) -}}

{{- if eq $source.configMap "auto" -}}
  {{- $_ := set $source "configMap" "" -}}
  {{- $found := lookup "v1" "ConfigMap" "kube-system" "kube-proxy" | default (lookup "v1" "ConfigMap" $namespace "service-node-proxy") -}}
  {{- $config := dig "data" "config.conf" "" $found -}}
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

{{- if not (or $source.configMap $values.apiServer.host) -}}
  {{- fail "proxy.apiServer.host is required, because kube-proxy's ConfigMap was not found. Set it to the address in `kubectl -n default get endpointslice kubernetes`, and proxy.clusterCIDRs to the pod ranges. With `helm template`, which cannot read the cluster, set proxy.configMap=kube-proxy instead." -}}
{{- end -}}
{{- if not (or $source.cidrs (regexMatch "--cluster-cidr|--detect-local-mode" $flags)) -}}
  {{- if not $source.configMap -}}
    {{- fail "proxy.clusterCIDRs is required, because the proxy does not use kube-proxy's ConfigMap. Set it to the cluster's pod ranges, one for each IP family. Before 0.11.0, the chart assumed 10.244.0.0/16." -}}
  {{- end -}}
  {{- /* The ConfigMap's ranges apply. They must not replace other ranges that the installed proxy has as a flag. */ -}}
  {{- range dig "spec" "template" "spec" "containers" (list dict) $installed | first | dig "args" list -}}
    {{- if regexMatch "^--cluster-cidr=." . -}}
      {{- $running := trimPrefix "--cluster-cidr=" . -}}
      {{- $data := $source.copy | default (lookup "v1" "ConfigMap" $namespace $source.configMap).data | default dict -}}
      {{- $next := get $data "config.conf" | fromYaml | dig "clusterCIDR" "" | default "" | nospace -}}
      {{- if ne $running $next -}}
        {{- fail (printf "This upgrade would change the proxy's pod ranges from %q to %q, the clusterCIDR of kube-proxy's ConfigMap. Set proxy.clusterCIDRs to the right ranges, or correct the ConfigMap." $running $next) -}}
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
