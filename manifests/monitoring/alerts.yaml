# For a cluster with the Prometheus operator. Without it, use the contents of `spec` as a Prometheus rule file, and
# name each scrape job after its Service: kube-controller-manager and shadow mode export some of the same series.
# The alerts of the other components are in their monitoring.yaml.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: service-controller-manager
  namespace: kube-system
  labels:
    app.kubernetes.io/name: service-controller-manager
spec:
  groups:
    - name: service-controller-manager
      rules:
        - alert: ServiceControllersWithoutLeader
          expr: sum(leader_election_master_status{name="service-controller-manager"}) == 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "service-controller-manager has no leader, so endpoints are not updated"
            description: "Check the pods' logs and the Lease service-controller-manager."
        - alert: ServiceControllersGone
          expr: absent(leader_election_master_status{name="service-controller-manager"})
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "No metrics from service-controller-manager"
            description: "No replica is running, the static pods lack --bind-address=0.0.0.0, or Prometheus is not bound to the ClusterRole service-controller-manager-metrics."
        - alert: ServiceControllersCannotWrite
          expr: sum by (name) (rate(workqueue_retries_total{job="service-controller-manager"}[5m])) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Writes from queue {{ $labels.name }} keep failing"
            description: "The log names the object; its `why` field has the API server's response."
        - alert: ServiceControllersFallBehind
          expr: max by (name) (workqueue_depth{job="service-controller-manager"}) > 100
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} keys are waiting in queue {{ $labels.name }}"
            description: "Check rest_client_request_duration_seconds for a slow API server, then --kube-api-qps and the --concurrent-* flags."
        - alert: EndpointsAreSlow
          expr: histogram_quantile(0.99, sum by (le) (rate(service_controller_event_to_slice_seconds_bucket{job="service-controller-manager"}[5m]))) > 2
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The 99th percentile of EndpointSlice update latency is {{ $value }} s"
            description: "The log shows the time each reconcile spent batching, queued, planning and writing."
        - alert: EndpointsAndSlicesDisagree
          expr: max(service_controller_endpoints_disagreements{job="service-controller-manager"}) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} Services have Endpoints that differ from their EndpointSlices"
            description: "Another client edited them, or writes are rejected. An edit of Endpoints stays until the Service or its pods change. Check the log and `kubectl get --show-managed-fields`."
        - alert: PodsLeftOutForTheirNode
          expr: max(service_controller_pods_left_out{job="service-controller-manager", reason=~"NodeUnknown|NoNode"}) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} pods are excluded from endpoints because their Node does not exist"
            description: "Run `service-controller-manager explain service NAMESPACE/NAME` to list them."
        # Down for 15 of the last 20 minutes. With `for`, each short recovery of a crash loop would start the wait again.
        - alert: ServiceDown
          expr: count_over_time((max by (job, namespace, service) (service_controller_service_down{job="service-controller-manager"}))[20m:30s]) >= 30
          labels:
            severity: warning
          annotations:
            summary: "The Service {{ $labels.namespace }}/{{ $labels.service }} is down: none of its pods is ready"
            description: "Run `service-controller-manager explain service {{ $labels.namespace }}/{{ $labels.service }}` for the cause."
        # Critical, because kept endpoints hide an outage from alerts that wait for an empty Service.
        - alert: ServiceEndpointsKept
          expr: max(service_controller_services_with_kept_endpoints{job="service-controller-manager"}) > 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: "{{ $value }} Services have only kept endpoints, whose pods may be dead"
            description: "Their kubelets stopped reporting. Check the Nodes; `service-controller-manager check -A --keep-endpoints-during-node-disruption` names the Services."
        # Not a warning, because a drained Node that is switched off is silent too. A standby's verdicts have no effect.
        - alert: ServiceNodesSilent
          expr: max(service_controller_silent_nodes{job="service-controller-manager"} unless on (job, instance) leader_election_master_status == 0) > 0
          for: 1m
          labels:
            severity: info
          annotations:
            summary: "{{ $value }} Nodes neither renew their Lease nor answer"
            description: "They are switched off, dead or partitioned. `kubectl get events -n default --field-selector reason=NodeSilent` names them."
        - alert: ServiceNodesUnprotected
          expr: max(service_controller_unprotected_nodes{job="service-controller-manager"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "--withdraw-unreachable-nodes does not protect {{ $value }} Nodes"
            description: "A replica cannot connect to their kubelets. Its log names each Node and the error; allow connections to that address."
    - name: service-watches
      rules:
        - alert: ServiceWatchesBreak
          expr: sum by (job, kind) (rate(service_controller_watch_errors_total[10m])) > 0.05
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "The watch of {{ $labels.kind }} in {{ $labels.job }} keeps failing"
            description: "Changes are not processed until it recovers. The log names the cause."
        - alert: ServiceWatchStale
          expr: service_controller_watch_stale_seconds > 120
          labels:
            severity: warning
          annotations:
            summary: "The cache of {{ $labels.kind }} has been stale for over two minutes"
            description: Changes are not being processed. The pod's log names the cause.
        # `increase` misses the objects of the first list, which are counted before the first scrape.
        - alert: ServiceObjectsUnreadable
          expr: >-
            increase(service_controller_unreadable_objects_total[15m]) > 0
            or (service_controller_unreadable_objects_total > 0 unless last_over_time(service_controller_unreadable_objects_total[1h] offset 15m))
          labels:
            severity: warning
          annotations:
            summary: "Some {{ $labels.kind }} cannot be decoded and are skipped"
            description: "The log names them at level ERROR. Their last known state stays in use."
    - name: service-certificates
      rules:
        # The renewal is due 30 days before the end, or later for a short-lived certificate.
        - alert: ServiceCertificateExpires
          expr: >-
            min by (job, usage, file) (service_certificate_expiration_timestamp_seconds
            and service_certificate_renewal_timestamp_seconds < time())
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.file }} ({{ $labels.usage }}) in {{ $labels.job }} is valid only until {{ $value | humanizeTimestamp }}"
            description: "Renew it. A pod loads the new file within a minute, and the systemd unit within a day."
    - name: service-ranges
      rules:
        - alert: ServiceAddressesRunOut
          expr: max by (range) (service_ledger_addresses{state="free"}) / sum by (range) (max by (range, state) (service_ledger_addresses)) < 0.1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Less than 10% of {{ $labels.range }} is free"
            description: "Run `service-controller-manager ranges` to see the usage. Add a ServiceCIDR for more addresses."
        - alert: ServiceAddressesRunOutThisWeek
          expr: min by (range) (service_ledger_addresses_full_in_seconds) < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.range }} will be full within a week at the last day's rate"
            description: "Run `service-controller-manager ranges` to see the usage. Add a ServiceCIDR for more addresses."
        - alert: NodePortsRunOut
          expr: max by (range) (service_ledger_node_ports{state="free"}) / sum by (range) (max by (range, state) (service_ledger_node_ports)) < 0.1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Less than 10% of the node ports in {{ $labels.range }} are free"
            description: "Run `service-controller-manager ranges` to see the usage. Release ports or widen the range."
        - alert: NodePortsRunOutThisWeek
          expr: min by (range) (service_ledger_node_ports_full_in_seconds) < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "Node port range {{ $labels.range }} will be full within a week at the last day's rate"
            description: "Run `service-controller-manager ranges` to see the usage. Release ports or widen the range."
        - alert: SharedValuesRunOut
          expr: >-
            max by (kind) (service_ledger_shared_values{state="free"})
            / sum by (kind) (max by (kind, state) (service_ledger_shared_values)) <= 0.2 > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "Services without a pool have used 80% of the values that they can get ({{ $labels.kind }})"
            description: "Run `service-controller-manager ranges` to see what withholds the others. Add a range, or shrink an exclusive pool."
        - alert: SharedValuesExhausted
          expr: max by (kind) (service_ledger_shared_values{state="free"}) == 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: "No value is left for Services without a pool ({{ $labels.kind }})"
            description: "Such Services are rejected. Run `service-controller-manager ranges` to see what withholds the other values."
        # A pool of one value is meant to be full.
        - alert: ServicePoolRunsOut
          expr: >-
            max by (pool, kind) (service_pool_values{state="free"})
            / (sum by (pool, kind) (max by (pool, kind, state) (service_pool_values)) > 1) < 0.1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "Less than 10% of the {{ $labels.kind }} values of ServicePool {{ $labels.pool }} are free"
            description: "Run `service-controller-manager ranges` to see the used, reserved and cooling values. Widen the pool or shorten its cool-down."
        - alert: ServicesWithoutValues
          expr: max(service_ledger_services_without_values) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} Services are waiting for a cluster IP or node port"
            description: "The Services' Events name the cause."
        - alert: ServiceAllocationPolicyViolated
          expr: max by (object, reason) (service_ledger_policy_violations{reason!="PoolFallback"}) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} cluster IPs or node ports violate {{ $labels.object }} ({{ $labels.reason }})"
            description: The Compliant condition of the ServicePool or NodePortRange names the Services.
