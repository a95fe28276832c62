{{- if .Values.proxy.enabled }}
{{- $values := .Values.proxy }}
{{- $source := include "scm.proxy.source" . | fromYaml }}
{{- $address := .Values.monitoring.enabled | default false | ternary "0.0.0.0" "127.0.0.1" }}
{{- $args := list (printf "--probe-bind-address=%s:%d" $address ($values.probePort | default 10266 | int)) }}
{{- $args = append $args (print "--rule-layout=" $values.ruleLayout) }}
{{- with $source.cidrs }}{{ $args = append $args (print "--cluster-cidr=" .) }}{{ end }}
{{- with $values.mode }}{{ $args = append $args (print "--proxy-mode=" .) }}{{ end }}
{{- with $values.ignoreTakeoverChecks }}{{ $args = append $args (print "--ignore-takeover-checks=" (join "," .)) }}{{ end }}
{{- if $source.configMap }}
  {{- $args = append $args "--config=/var/lib/kube-proxy/config.conf" }}
  {{- with $values.apiServer.host }}
    {{- $args = append $args (printf "--master=https://%s:%d" (contains ":" . | ternary (printf "[%s]" .) .) (int $values.apiServer.port)) }}
  {{- end }}
{{- end }}
{{- include "scm.component" (dict "root" . "component" "proxy" "folder" "proxy/" "values" $values "args" $args "source" $source "edit" "scm.proxy.edit") }}
{{- with $source.copy }}
  {{- $metadata := dict "name" $source.configMap "namespace" (include "scm.namespace" $) }}
  {{- include "scm.print" (dict "root" $ "component" "proxy" "object" (dict "apiVersion" "v1" "kind" "ConfigMap" "metadata" $metadata "data" .)) }}
{{- end }}
{{- end }}
