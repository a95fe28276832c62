{{- /*
kube-apiserver gives the Lease requests of accounts in kube-system their own priority level. Elsewhere, they would queue
behind ordinary workloads, and an overloaded server would cost the leaders their Leases.
*/ -}}
{{- $namespace := include "scm.namespace" . -}}
{{- if ne $namespace "kube-system" -}}
{{- $subjects := list -}}
{{- range list "service-controller-manager" "service-ledger" "service-load-balancer" "service-endpoint-health" -}}
  {{- $subjects = append $subjects (dict "kind" "ServiceAccount" "serviceAccount" (dict "namespace" $namespace "name" .)) -}}
{{- end -}}
{{- $leases := dict "verbs" (list "get" "create" "update") "apiGroups" (list "coordination.k8s.io") "resources" (list "leases") "namespaces" (list $namespace) -}}
{{- $rule := dict "subjects" $subjects "resourceRules" (list $leases) -}}
{{- $spec := dict "priorityLevelConfiguration" (dict "name" "leader-election") "matchingPrecedence" 200 "distinguisherMethod" (dict "type" "ByUser") "rules" (list $rule) -}}
{{- $metadata := dict "name" (print "service-leader-election-" $namespace) -}}
{{- $schema := dict "apiVersion" "flowcontrol.apiserver.k8s.io/v1" "kind" "FlowSchema" "metadata" $metadata "spec" $spec -}}
{{- include "scm.print" (dict "root" . "component" "control-plane" "object" $schema) }}
{{- end }}
