{{- /* Names every required switch that is missing. Helm renders subfolders first, and reports only the first failure. */}}
{{- $missing := list }}
{{- /* No default is safe: true can start a second writer of EndpointSlices, and false can remove the only one. */}}
{{- if not (or .Values.controllers.staticPod (kindIs "bool" .Values.controllers.enabled)) }}
{{- $missing = append $missing "controllers.enabled is required. Set it to true if our endpoint controllers replace those of kube-controller-manager. Set it to false if kube-controller-manager keeps running its own, as on EKS, GKE and AKS. If you run ours as static pods, set controllers.staticPod=true instead." }}
{{- end }}
{{- /* No default is safe: true makes every Service depend on the webhook, and false can silently stop enforcing the pools. */}}
{{- if not (kindIs "bool" .Values.webhook.enabled) }}
{{- $missing = append $missing "webhook.enabled is required. Set it to true if you use ServicePools, NodePortRanges or NodePorts of your own. Services then cannot get addresses or node ports while the webhook is down. Otherwise set it to false." }}
{{- end }}
{{- with $missing }}{{ fail (join "\n" .) }}{{ end }}
