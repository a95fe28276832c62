# For a cluster with the Prometheus operator. Without it, what stands below `spec` is a file of rules for Prometheus itself.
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
            summary: No replica of service-controller-manager leads, so endpoints stay as they are
            description: Look at the log for "the lease", and at the Lease kube-system/service-controller-manager.
        - alert: ServiceControllersGone
          expr: absent(leader_election_master_status{name="service-controller-manager"})
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: Nobody answers for the metrics of service-controller-manager
            description: Either no replica runs, or Prometheus may not get /metrics; the ClusterRole service-controller-manager-metrics is that right.
        - alert: ServiceControllersCannotWrite
          expr: sum by (name) (rate(workqueue_retries_total{name=~"endpoint_slice|endpoint|endpoint_slice_mirroring|ipaddresses"}[5m])) > 0.1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Writes of the queue {{ $labels.name }} fail again and again"
            description: The log says which object and why; `why` is what the API server answered.
        - alert: ServiceControllersFallBehind
          expr: max by (name) (workqueue_depth{name=~"endpoint_slice|endpoint|endpoint_slice_mirroring|ipaddresses"}) > 100
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} keys of the queue {{ $labels.name }} are due and wait"
            description: Look at rest_client_request_duration_seconds for a slow API server, and at --kube-api-qps and the flags --concurrent-*.
        - alert: EndpointsAreSlow
          expr: histogram_quantile(0.99, sum by (le) (rate(service_controller_event_to_slice_seconds_bucket[5m]))) > 2
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "One change of endpoints in a hundred takes more than {{ $value }} s to be in a slice"
            description: The lines of the log say for each reconcile how long it gathered, was queued, planned and written.
        - alert: ServiceWatchesBreak
          expr: sum by (kind) (rate(service_controller_watch_errors_total[10m])) > 0.05
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "The watch of {{ $labels.kind }} breaks again and again"
            description: The log says why. Until it works, what changes is not seen.
        - alert: ServiceWatchStale
          expr: service_controller_watch_stale_seconds > 120
          labels:
            severity: warning
          annotations:
            summary: "The cache of {{ $labels.kind }} has been stale for over two minutes"
            description: Changes are not being processed. The pod's log names the cause.
        - alert: ServiceObjectsUnreadable
          expr: increase(service_controller_unreadable_objects_total[15m]) > 0
          labels:
            severity: warning
          annotations:
            summary: "Objects of the kind {{ $labels.kind }} cannot be read and are passed over"
            description: The log names them at the level ERROR. What was known of them stays in use.
        - alert: EndpointsAndSlicesDisagree
          expr: max(service_controller_endpoints_disagreements) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} Services have Endpoints that say otherwise than their slices"
            description: Somebody else writes one of them, or writes are refused; the log and `kubectl get --show-managed-fields` say who.
        - alert: PodsLeftOutForTheirNode
          expr: max(service_controller_pods_left_out{reason=~"NodeUnknown|NoNode"}) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} pods have addresses and are no endpoints, since their node does not exist"
            description: "`service-controller-manager explain service NAMESPACE/NAME` names them."
        - alert: ServiceSlicesAreTooMany
          expr: sum(endpoint_slice_controller_num_endpoint_slices) > 2 * sum(endpoint_slice_controller_desired_endpoint_slices) + 10
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: There are twice as many slices as would do
            description: Packing takes them away a minute after the last change. If it does not come to that, writes are refused or never rest.
    - name: service-ranges
      rules:
        - alert: ServiceAddressesRunOut
          expr: max by (range) (service_ledger_addresses{state="free"}) / sum by (range) (max by (range, state) (service_ledger_addresses)) < 0.1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Less than a tenth of {{ $labels.range }} is free"
            description: "`service-controller-manager ranges` says who has what. Another ServiceCIDR gives more."
        - alert: ServiceAddressesRunOutThisWeek
          expr: min by (range) (service_ledger_addresses_full_in_seconds) < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.range }} is full within a week at the pace of the last day"
            description: "`service-controller-manager ranges` says who has what. Another ServiceCIDR gives more."
        - alert: NodePortsRunOut
          expr: max by (range) (service_ledger_node_ports{state="free"}) / sum by (range) (max by (range, state) (service_ledger_node_ports)) < 0.1
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Less than a tenth of the node ports of {{ $labels.range }} are free"
            description: "`service-controller-manager ranges` says who has what. Another NodePortRange gives more."
        - alert: NodePortsRunOutThisWeek
          expr: min by (range) (service_ledger_node_ports_full_in_seconds) < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "The node ports of {{ $labels.range }} are all taken within a week at the pace of the last day"
            description: "`service-controller-manager ranges` says who has what. Another NodePortRange gives more."
        - alert: ServicesWithoutValues
          expr: max(service_ledger_services_without_values) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} Services wait for an address or a port"
            description: The Events of the Services say why.
        - alert: ServiceAllocationPolicyViolated
          expr: max by (object, reason) (service_ledger_policy_violations{reason!="PoolFallback"}) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} cluster IPs or node ports violate {{ $labels.object }} ({{ $labels.reason }})"
            description: The Compliant condition of the ServicePool or NodePortRange names the Services.
