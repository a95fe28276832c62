{{- if .Values.proxy.enabled }}
{{- $server := .Values.proxy.apiServer }}
{{- $host := required "proxy.apiServer.host is required; find it with: kubectl -n default get endpointslice kubernetes" $server.host }}
{{- $env := list (dict "name" "KUBERNETES_SERVICE_HOST" "value" $host) (dict "name" "KUBERNETES_SERVICE_PORT" "value" (toString $server.port)) }}
{{- $args := list (printf "--cluster-cidr=%s" (join "," .Values.proxy.clusterCIDRs)) (printf "--rule-layout=%s" .Values.proxy.ruleLayout) }}
{{- include "scm.component" (dict "root" . "folder" "manifests/proxy" "values" .Values.proxy "args" $args "env" $env) }}
{{- end }}
