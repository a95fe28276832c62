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
{{- $source := dict "configMap" $values.configMap "cidrs" (join "," $values.clusterCIDRs) -}}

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

{{- $hasRanges := or $source.cidrs (regexMatch "--cluster-cidr|--detect-local-mode" $flags) -}}
{{- $hasMode := or $values.mode (regexMatch "--(proxy-mode|config)=[^ ]" $flags) -}}
{{- $errors := list -}}
{{- if not $source.configMap -}}
  {{- if not $values.apiServer.host -}}
    {{- $errors = append $errors "proxy.apiServer.host is required, because kube-proxy's ConfigMap was not found. Set it to the address in `kubectl -n default get endpointslice kubernetes`. With `helm template`, which cannot read the cluster, set proxy.configMap=kube-proxy instead." -}}
  {{- end -}}
  {{- if not $hasRanges -}}
    {{- $errors = append $errors "proxy.clusterCIDRs is required, because the proxy does not use kube-proxy's ConfigMap. Set it to the cluster's pod ranges, one for each IP family." -}}
  {{- end -}}
  {{- if not $hasMode -}}
    {{- $errors = append $errors "proxy.mode is required, because the proxy does not use kube-proxy's ConfigMap. Set it to iptables, which is kube-proxy's default and serves node ports on all addresses, or to ipvs, or to nftables, which serves them only on each Node's primary addresses and opens nothing in a firewall." -}}
  {{- end -}}
{{- else if $installed -}}
  {{- /* The ConfigMap's settings apply. They must not replace other pod ranges of the installed proxy, or open node ports. */ -}}
  {{- $data := $source.copy | default (lookup "v1" "ConfigMap" $namespace $source.configMap).data | default dict -}}
  {{- $next := get $data "config.conf" | fromYaml -}}
  {{- $args := (first $installed.spec.template.spec.containers).args | join " " -}}
  {{- $ranges := regexFind "--cluster-cidr=[^ ]+" $args | trimPrefix "--cluster-cidr=" -}}
  {{- $nextRanges := $next.clusterCIDR | default "" | nospace -}}
  {{- if and (not $hasRanges) $ranges (ne $ranges $nextRanges) -}}
    {{- $errors = append $errors (printf "This upgrade would change the proxy's pod ranges from %q to %q, the clusterCIDR of kube-proxy's ConfigMap. Set proxy.clusterCIDRs to the right ranges, or correct the ConfigMap." $ranges $nextRanges) -}}
  {{- end -}}
  {{- $nextMode := $next.mode | default "iptables" -}}
  {{- if and (not $hasMode) (contains "--proxy-mode=nftables" $args) (ne $nextMode "nftables") -}}
    {{- $errors = append $errors (printf "This upgrade would change the proxy's mode from nftables to %s, the mode of kube-proxy's ConfigMap, which opens node ports on more addresses. Set proxy.mode to one of the two." $nextMode) -}}
  {{- end -}}
{{- end -}}
{{- with $errors }}{{ fail (join "\n" .) }}{{ end -}}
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
    {{- $_ = set $pod "volumes" (concat $kubeadm.volumes $pod.volumes) -}}
    {{- $_ = set $main "volumeMounts" (concat (first $kubeadm.containers).volumeMounts $main.volumeMounts) -}}
  {{- else -}}
    {{- $host := dict "name" "KUBERNETES_SERVICE_HOST" "value" .values.apiServer.host -}}
    {{- $port := dict "name" "KUBERNETES_SERVICE_PORT" "value" (toString .values.apiServer.port) -}}
    {{- $_ := set $main "env" (concat $main.env (list $host $port)) -}}
  {{- end -}}
  {{- if .values.initSysctls -}}
    {{- /* The sysctls depend on the mode and the conntrack settings, so it gets the proxy's whole configuration. */ -}}
    {{- $init := omit (first $kubeadm.initContainers) "volumeMounts" -}}
    {{- $_ := mergeOverwrite $init (pick $main "image" "imagePullPolicy" "env" "volumeMounts") -}}
    {{- $_ = set $pod "initContainers" (list (set $init "args" (append $main.args "--init-only"))) -}}
  {{- end -}}
  {{- if .values.preflight }}{{ include "scm.proxy.preflight" . }}{{ end -}}
{{- end -}}
{{- end -}}
