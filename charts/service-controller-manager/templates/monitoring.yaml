{{- if .Values.monitoring.enabled }}
{{- range .Files.Get "manifests/monitoring/servicemonitor.yaml" | splitList "\n---\n" }}
{{- $object := fromYaml . }}
{{- range $object.subjects }}{{ $_ := mergeOverwrite . $.Values.monitoring.serviceAccount }}{{ end }}
---
{{ toYaml $object }}
{{- end }}
{{- range list "ledger" "webhook" "shadow" }}
{{- if (get $.Values .).enabled }}
---
{{ $.Files.Get (printf "manifests/%s/monitoring.yaml" .) }}
{{- end }}
{{- end }}
---
{{ .Files.Get "manifests/monitoring/alerts.yaml" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: service-controller-manager-dashboard
  namespace: kube-system
  labels:
    grafana_dashboard: "1"
data:
  service-controllers.json: {{ .Files.Get "manifests/monitoring/dashboard.json" | toJson }}
{{- end }}
