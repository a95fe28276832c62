{{- /* Names every required switch that is missing. Helm renders subfolders first, and reports only the first failure. */}}
{{- $missing := list }}
{{- /* No default is safe: true can start a second writer of EndpointSlices, and false can remove the only one. */}}
{{- if not (or .Values.controllers.staticPod (kindIs "bool" .Values.controllers.enabled)) }}
{{- $missing = append $missing "controllers.enabled is required. Set it to true if our endpoint controllers replace those of kube-controller-manager; that was the default before 0.11.0. Set it to false if kube-controller-manager keeps running its own, as on EKS, GKE and AKS. If you run ours as static pods, set controllers.staticPod=true instead." }}
{{- end }}
{{- /* No default is safe: true makes every Service depend on the webhook, and false can silently stop enforcing the pools. */}}
{{- if not (kindIs "bool" .Values.webhook.enabled) }}
{{- $missing = append $missing "webhook.enabled is required. Set it to true if you use ServicePools, NodePortRanges or NodePorts of your own; that was the default before 0.11.0. Services then cannot get addresses or node ports while the webhook is down. Otherwise set it to false." }}
{{- end }}
{{- /* A template cannot tell a reused default from a value that the user has set. */}}
{{- if and .Values.webhook.enabled (eq (toString .Values.webhook.strict) "false") (not .Values.webhook.strictByDefault) }}
{{- $missing = append $missing "--reuse-values has kept webhook.strict=false, the default before 0.11.0, with which Services miss their pools while the webhook is down. Add --set webhook.strict=true to reject them instead, or --set webhook.enabled=false if you use no ServicePools, NodePortRanges or NodePorts of your own. To keep failing open, add --set webhook.strictByDefault=true, which confirms that you know the new default." }}
{{- end }}
{{- with $missing }}{{ fail (join "\n" .) }}{{ end }}
