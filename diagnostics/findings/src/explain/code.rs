//! The catalogue of findings: stable codes, their meanings and their fixes. A test generates the tables of `docs/reference/findings.md` from it.

/// An annotation that silences findings about an object. Its value is a comma-separated list of codes.
pub(crate) const IGNORE_ANNOTATION: &str = "service-control-plane.io/ignore";

macro_rules! codes {
    ($($code:ident: $section:literal, $severity:literal, $meaning:literal, $fix:literal,)*) => {
        /// The code of a finding. Causes are ordered before their effects, and findings are sorted in this order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Code { $($code,)* }

        impl Code {
            pub(crate) const ALL: &[Self] = &[$(Self::$code,)*];
            #[cfg(test)]
            pub(crate) const REFERENCE: &[[&str; 4]] = &[$([$section, stringify!($code), $severity, $meaning],)*];

            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$code => stringify!($code),)* }
            }

            pub(crate) const fn fix(self) -> &'static str {
                match self { $(Self::$code => $fix,)* }
            }
        }
    };
}

// Each row has the code, its section of the reference, its usual severity, its meaning and its fix.
codes! {
    MissingSeparator: "Manifests", "Problem", "No `---` between two manifests, so kubectl merges them", "Put a line with `---` between the objects.",
    UnknownKind: "Manifests", "Problem", "A misspelled kind or a wrong API group, such as `kind: deployment`", "Correct kind or apiVersion. Both are case-sensitive.",
    UnknownField: "Manifests", "Problem", "A field that `kubectl apply` rejects, such as `targetport`", "Correct the field's spelling or indentation, or remove it.",
    Rejected: "Manifests", "Problem", "The cluster would reject the object: a field is invalid or immutable, a port or address is taken, or a pool's rule is violated", "Correct the field.",
    DuplicateService: "Manifests", "Warning", "A Service is defined twice in one file, or with different selectors in one directory", "Rename or remove one of the definitions.",
    DuplicateObject: "Manifests", "Note", "A different definition of an object replaced an earlier one", "If the files are for different environments, pass one at a time, such as `-f common,prod`. Otherwise keep one definition.",
    NamespaceOmitted: "Manifests", "Note", "A manifest has no namespace, so one was inferred", "Set metadata.namespace, or pass the namespace that the manifests are applied to with -n.",
    Deleting: "Endpoints", "Warning", "The Service is being deleted", "If the deletion does not finish, check the controllers that own metadata.finalizers.",
    NoClusterIP: "Allocation", "Problem", "A stored Service is waiting for a cluster IP, because a range or pool is full or no allocator runs", "Start or restart `run` with --controllers '*,service-allocation-controller'. If that controller is running, see the Service's Events and `ranges`.",
    NoNodePort: "Allocation", "Problem", "A stored Service is waiting only for a node port or its `healthCheckNodePort`, because a range or pool is full or no allocator runs", "Start or restart `run` with --controllers '*,service-allocation-controller'. If that controller is running, see the Service's Events and `ranges`.",
    SliceLabeledHeadless: "Endpoints", "Problem", "The Service has a cluster IP, but a slice has the label `service.kubernetes.io/headless`, so proxies ignore it", "Remove the label service.kubernetes.io/headless from the EndpointSlice.",
    NoPods: "Pods and ports", "Problem", "The selector matches no pods. The message names a workload that is scaled to zero or has no eligible Node, or why its pods are refused. On a cluster, it suggests no pod that has another Service, unless that pod only lacks a role such as `primary`", "Make spec.selector match the labels of running pods in the Service's namespace (in a workload, spec.template.metadata.labels).",
    NoEndpoints: "Endpoints", "Problem", "The Service has no selector, and no Endpoints object or EndpointSlice with an address", "Add spec.selector, or create an EndpointSlice whose label kubernetes.io/service-name is the Service's name.",
    ProbePortMissing: "Manifests", "Problem", "A readiness or startup probe names a port that its container does not declare", "Declare a port with that name in the container, or give the probe a port number.",
    ProbePortNotDeclared: "Pods and ports", "Warning", "A probe uses a port number that nothing else in the pod mentions", "Use the port that the application listens on in the probe, containerPort and targetPort.",
    WaitsForItself: "Pods and ports", "Warning", "An init container waits for a Service that only its own workload serves", "Make the init container wait only for other Services, or move the step to a Job.",
    AllEndpointsUnhealthy: "Endpoints", "Problem", "Every endpoint fails its health check", "Repair the backends, or correct the health check. The controller's pod must be able to reach them.",
    EndpointsKept: "Pods and ports", "Problem", "No pod is known to be ready, and endpoints are kept", "Restore the kubelets' connection to the API server. If a Node is lost, delete it so that its pods are replaced.",
    EndpointsOnSilentNode: "Pods and ports", "Warning", "A ready endpoint is on a silent Node", "Repair the Node or its network. If it is lost, delete it so that its pods are replaced.",
    NoReadyEndpoint: "Pods and ports", "Problem", "No pod is ready, even if `publishNotReadyAddresses` sends them traffic", "Make the pods or backends ready. For a pod, start with `kubectl describe pod` and `kubectl logs`.",
    NamedPortMissing: "Pods and ports", "Problem", "No ready pod has the named target port with the Service port's protocol", "Set targetPort to the name or number of a container port with the same protocol, or name the container port.",
    EndpointPortMismatch: "Endpoints", "Problem", "Manually managed endpoints have no port with the Service port's name and protocol", "Give the port the same name and protocol in the Service and in its Endpoints or EndpointSlice.",
    RemovesAllEndpoints: "Manifests", "Problem", "A Service has ready pods now, and would have none after the change", "Keep the selector and ports matching the running pods until their replacements are ready.",
    WrongWorkload: "Pods and ports", "Warning", "The selector matches another Service's workload, and no Service selects the workload that has this Service's name", "Make spec.selector match the pod labels of the intended workload.",
    ProtocolMismatch: "Pods and ports", "Warning", "The container declares the target port with another protocol", "Use the same protocol in the Service port and the container port.",
    TargetPortNotDeclared: "Pods and ports", "Warning", "The pods declare ports, but not the target port", "Set targetPort to the port the application listens on. If it is correct, declare it as a containerPort.",
    NotListening: "Pods and ports", "Warning", "The container's settings or its image suggest that it does not listen on the target port", "Set targetPort to the port the application listens on, or configure the application. containerPort alone changes nothing.",
    PortsCrossed: "Pods and ports", "Warning", "The container has a port with the Service port's name, but the Service port targets a different one", "Set targetPort to the container port that serves this protocol.",
    ListensOnLoopback: "Pods and ports", "Warning", "A setting such as `--host` binds the server to `127.0.0.1`, or a command such as `flask run` does so by default", "Make the application listen on 0.0.0.0 or on the pod's IP address.",
    MixedBackends: "Pods and ports", "Warning", "The selector also matches pods that lack the target port, run another image, or belong to a Job, a Helm hook or another Helm release", "Add a label to spec.selector that only the intended pods have.",
    DuplicatePortName: "Pods and ports", "Warning", "Two containers use the target port's name; only the first gets traffic", "Give each port in the pod a unique name.",
    IngressPortMissing: "Access", "Problem", "A route names no port, or one that the Service lacks", "Set the backend to a port of the Service (port or name, not targetPort).",
    ServiceMissing: "Access", "Problem", "A route, a StatefulSet or a client names a Service that does not exist", "Create the Service in the same namespace, or correct the reference.",
    BackendProtocolMismatch: "Access", "Warning", "ingress-nginx would send plain HTTP to port 443, 8443 or 9443, or TLS to port 80", "Use another port, or set the annotation nginx.ingress.kubernetes.io/backend-protocol to the protocol that the port serves.",
    ClientOutsideCluster: "Clients", "Warning", "A variable for the browser, such as `REACT_APP_*` or `VITE_*`, contains a Service's name, which resolves only inside the cluster", "Give the browser an external address or a relative path, for example through an Ingress.",
    ClientHostMismatch: "Clients", "Warning", "The client uses a misspelled Service name, the workload's name instead of the Service's, the wrong namespace, `localhost`, or a pod name without a DNS record", "Use the Service's name. From another namespace, use NAME.NAMESPACE.",
    ClientPortMismatch: "Clients", "Warning", "The client uses the Service's name or cluster IP with a port that the Service does not expose there, such as its target port or node port", "Connect to the Service's port, or to the target port if the Service is headless.",
    ClientWithoutClusterDNS: "Clients", "Warning", "`hostNetwork` or `dnsPolicy` makes the client use its node's resolver", "Set the client's dnsPolicy to ClusterFirst, or to ClusterFirstWithHostNet with hostNetwork.",
    EgressBlocked: "Clients", "Warning", "A NetworkPolicy keeps the client from reaching DNS or the target port", "Add egress rules for the target port, and for port 53 (UDP and TCP) of cluster DNS.",
    NetworkPolicyBlocks: "Access", "Warning", "A NetworkPolicy isolates the pods, and no rule allows the target port or no rule admits a known client", "Add an ingress rule that allows the target port. NetworkPolicies match pod ports, not Service ports.",
    ExternalNameIsIP: "Endpoints", "Problem", "`externalName` is an IP address", "Use a DNS name. Alternatively, use a Service without a selector, and put the address in an EndpointSlice.",
    ExternalNameIncomplete: "Endpoints", "Warning", "`externalName` is not a fully qualified name, and relies on DNS search domains", "Use the full name, such as NAME.NAMESPACE.svc.cluster.local.",
    ExternalNamePortMapping: "Endpoints", "Note", "`port` differs from `targetPort`, and a DNS alias does not translate ports", "Connect to the target port, or use a selectorless Service with an EndpointSlice.",
    EndpointsOverwritten: "Endpoints", "Problem", "A Service has both a selector and an Endpoints manifest, which the controller overwrites", "Remove spec.selector to manage the endpoints yourself.",
    EndpointIsClusterIP: "Endpoints", "Warning", "Manually managed Endpoints list a cluster IP", "List the backends' own addresses, or use an ExternalName Service.",
    EndpointAddressesUnused: "Endpoints", "Warning", "An endpoint in a hand-written slice has several addresses, and proxies use only the first", "Write one endpoint for each server.",
    NodeAgentNotReady: "Access", "Warning", "A pod of the node proxy, the announcer, kube-proxy, NodeLocal DNSCache or a common network plugin is failing", "Inspect the pod with `kubectl describe pod` and `kubectl logs`.",
    NotAccepting: "Connections", "Problem", "An endpoint accepted the first connections and then none, because the application hangs or is too slow", "Check the application's log and load. A readiness probe would remove an unresponsive pod from the Service.",
    TrafficDropped: "Connections", "Problem", "A NetworkPolicy or a firewall keeps pods from reaching an endpoint", "Allow the client to reach the target port in the NetworkPolicy or firewall.",
    CrossNodeTrafficFails: "Connections", "Problem", "An endpoint responds, but not to pods on some other nodes", "Check the network plugin's pods and the routes to the pod CIDRs. The firewall between the nodes must admit pod traffic or the overlay's port.",
    ProxyMissingOrStale: "Connections", "Problem", "The endpoints respond, but the cluster IP or a node port does not work on a node", "Check the log of kube-proxy, or of its replacement, on that node, and restart it.",
    HairpinFails: "Connections", "Problem", "A backend cannot reach itself through the cluster IP", "Enable hairpinMode in the kubelet or the network plugin, or let the pod connect to localhost.",
    DNSFails: "Connections", "Problem", "Cluster DNS does not respond, has no record, or returns another address", "Check the pods, endpoints and log of cluster DNS. Clients must be able to reach it on port 53.",
    NodePortBlocked: "Connections", "Problem", "A node port does not respond to your machine", "Open the node port in the nodes' firewall or security group. If this machine is not meant to reach the node port, pass --in-cluster-only.",
    ExternalAddressUnreachable: "Connections", "Problem", "A load balancer or external IP does not respond to your machine", "Check the load balancer's health checks and firewall, and the route to its address.",
    ConnectionFails: "Connections", "Problem", "A connection fails in a way that no other code describes", "Run the probe again. If it persists, look for an overloaded backend, packet loss or a local firewall.",
    MonitorSelectsNothing: "Access", "Warning", "A ServiceMonitor matches no Service", "Match the Service's metadata.labels (not its selector), and list its namespace in namespaceSelector.",
    MonitorPortMissing: "Access", "Warning", "A ServiceMonitor names a port that its Services or their pods lack", "Set endpoints[].port to the name of a Service port.",
    AddressOfAnother: "Allocation", "Problem", "The cluster IP is allocated to, or used by, another Service", "Recreate the Service to get a new cluster IP, or delete the IPAddress if it is stale.",
    NodePortOfAnother: "Allocation", "Problem", "The NodePort object that records the Service's node port names another Service", "Choose another nodePort, or delete the NodePort object if it is stale.",
    OutOfRange: "Allocation", "Warning", "The cluster IP is not in any ServiceCIDR", "Add a ServiceCIDR that contains the address, or recreate the Service.",
    ClusterIPNotCanonical: "Allocation", "Warning", "The cluster IP has a spelling such as `FD00::01`, so kube-apiserver deletes its IPAddress", "Write the address in canonical form. The field is immutable, so an existing Service must be recreated.",
    RequiredPoolNotEnforced: "Allocation", "Warning", "A Namespace or Service requires a pool, but the cluster has no webhook that enforces this, or the namespace is exempt", "Install or upgrade the webhook. For an exempt Service, remove the annotation and create the pool first.",
    ReservationsNotEnforced: "Allocation", "Problem", "A ServicePool only reserves, as an export does, and the cluster has no webhook, or the webhook has no ready pod. It is a note if that could not be checked", "Install the webhook, and wait until its pods are ready, before you create the Services.",
    PoolArrivesLate: "Allocation", "Warning", "With `--from-server`, a Service would be created before a pool in the same files, and miss it. It is a note if the Service requires that pool", "Apply the pool in an earlier step. With kubectl, you can instead annotate the Namespace with service-control-plane.io/require-pool and apply twice.",
    AdmissionWarning: "Allocation", "Note", "Applying the manifest would return a warning, for example because the Service's pool is filling", "Follow the advice in the warning, or enlarge the pool.",
    ReservationViolated: "Allocation", "Warning", "A ServicePool reserves the address or port for another Service", "Change the ServicePool, or the Service's cluster IP or node port. To change a cluster IP, recreate the Service.",
    ExclusivePoolViolated: "Allocation", "Warning", "The cluster IP or node port is in an exclusive pool that does not select the Service", "Change the ServicePool, or the Service's cluster IP or node port. To change a cluster IP, recreate the Service.",
    OutsidePool: "Allocation", "Warning", "The cluster IP or node port is outside the Service's pool, which forbids fallback", "Change the ServicePool, or the Service's cluster IP or node port. To change a cluster IP, recreate the Service.",
    PortExcluded: "Allocation", "Warning", "The node port is in a NodePortRange with the role `Excluded`", "Change the node port or the NodePortRange.",
    ReservationUnused: "Allocation", "Warning", "The Service lacks its reserved value, has it on the wrong port or has none of the tied ports, or the reservation has expired or is unusable", "Correct, extend or remove the reservation, or let the Service request the reserved value. To change a cluster IP, recreate the Service.",
    ReservationBlocked: "Allocation", "Warning", "A Service cannot get its value from a pool that only reserves, because the value is taken, reserved for another, or in no usable range", "Add the missing range, move the value's holder, or remove the rival reservation. If the Service may get another value, remove the reservation.",
    MoveInterrupted: "Allocation", "Problem", "The Service is halfway through a move to another range", "Run the same hack/move-service.py command again.",
    RangeFull: "Allocation", "Warning", "A ServiceCIDR, node port range or ServicePool has no free address or port, or none is left for Services without a pool", "Add a range, enlarge the pool, or delete unused Services.",
    RangeFilling: "Allocation", "Warning", "80 % of the values that a Service without a pool can get automatically are used or withheld", "Add a range, shrink an exclusive pool, or delete unused Services.",
    SharedRangeEmpty: "Allocation", "Note", "Exclusive pools and ranges leave no address or node port that a Service without a pool can get automatically", "No fix is needed if every Service is meant to be in a pool. Otherwise shrink an exclusive pool, or add a range.",
    RangeOverlaps: "Allocation", "Warning", "A ServiceCIDR overlaps a Node's `podCIDRs` or contains a Node's address, or a node port range overlaps Linux's ephemeral ports", "Move the Services to a ServiceCIDR that overlaps no other network. `ranges --if-cidr` shows which Services must be recreated.",
    PoolFallback: "Allocation", "Note", "The cluster IP or node port is outside the Service's pool, which allows fallback", "Enlarge the ServicePool if it is full, or set fallback: Forbidden.",
    PoolInvalid: "Load balancers", "Problem", "A LoadBalancerPool, IPAddressPool or L2Advertisement has an invalid address, selector or reservation", "Correct the field. Addresses are a list of CIDRs, or of ranges written as first-last.",
    PoolNotReady: "Allocation", "Warning", "A part of a ServicePool is unusable", "Correct the ServicePool, or add a ServiceCIDR or NodePortRange that contains the pool's addresses or ports.",
    PoolOverlaps: "Load balancers", "Warning", "A pool overlaps another pool, a ServiceCIDR or a node's address", "Remove the common addresses or ports from the pool.",
    AddressNotAssigned: "Load balancers", "Problem", "The pool is full, the Service's request is invalid, or the requested address is taken, reserved or cannot be shared. It is a warning if the Service already has an address", "Correct the Service's request or the pool. `ranges` lists the pools and their free addresses.",
    AddressNotAnnounced: "Load balancers", "Problem", "`Announced` is not true, or a pool's `nodeSelector` matches no node", "Remove the cause that the message names. No other host may use the address. The pool or its L2Advertisement must select a node that is on the address's network and runs the announcer.",
    AddressDisputed: "Load balancers", "Warning", "The Service keeps an address that conflicts with its own request or with the pools, or another controller writes its status", "Correct the Service's request or the pool. The Service keeps its address meanwhile.",
    LoadBalancerPending: "Access", "Warning", "The Service has no external address, and no condition says why", "Check the load balancer controller. If the cluster has none, enable load-balancer-controller and create a LoadBalancerPool, or use type NodePort.",
    HeadlessPortMapping: "Pods and ports", "Note", "`port` differs from the target port, and a headless Service does not translate ports", "Connect to the target port, or remove `clusterIP: None`.",
    NoEndpointsOfFamily: "Pods and ports", "Warning", "A dual-stack Service has ready endpoints in only one IP family", "Give the pods addresses of both families, or make the Service single-stack.",
    EndpointUnhealthy: "Endpoints", "Warning", "Some endpoints fail their health check and are not ready", "Repair the backend, or remove it from the EndpointSlice.",
    InvalidHealthCheck: "Endpoints", "Warning", "The health-check annotation of a slice is invalid, or it is on a Service or an Endpoints object", "Write a probe such as {\"tcpSocket\": {\"port\": 5432}}, with a port of the EndpointSlice.",
    HealthCheckIneffective: "Endpoints", "Warning", "An address with a health check is also listed in an Endpoints object or in a slice without a check, where it stays ready when it fails", "Delete the old Endpoints object, or remove the addresses from the EndpointSlice that has no health check.",
    EndpointNotProbed: "Endpoints", "Warning", "An address is never probed or is outside `check --health-check-cidrs`, or the controller reports skipping it", "Use health checks only for addresses that are outside the cluster and inside the controller's --health-check-cidrs. Stay within the namespace's limit.",
    InvalidScheduler: "Access", "Warning", "`service-control-plane.io/scheduler` is not `random`, `round-robin` or `source-hash`", "Use random, round-robin or source-hash.",
    NodeNotReady: "Pods and ports", "Warning", "A ready endpoint is on a Node that is not ready", "Inspect the Node with `kubectl describe node`, and repair it. If it is lost, delete the Node so that its pods are replaced.",
    PodsNotReady: "Pods and ports", "Warning", "Some pods are not ready, or a manifest replaces a workload that currently has no ready pod", "Inspect the pods with `kubectl describe pod`.",
    NodeUnknown: "Pods and ports", "Warning", "Pods are bound to a Node that does not exist", "Delete the pods so that they are rescheduled, or restore the Node.",
    LocalPolicyDrops: "Access", "Warning", "A `Local` traffic policy drops traffic on nodes that have none of the Service's pods", "Run a pod on every node that receives traffic, or set the policy to Cluster.",
    HostnameNotPublished: "Pods and ports", "Note", "A pod's `hostname` and `subdomain` give it no DNS record under this headless Service", "Set the pod's spec.hostname and spec.subdomain, or the StatefulSet's spec.serviceName, to match this Service.",
    PeersNotPublished: "Pods and ports", "Note", "Pods with a readiness probe find each other through a headless Service without `publishNotReadyAddresses`", "If the pods need each other to become ready, set publishNotReadyAddresses: true.",
    PodsRestarting: "Pods and ports", "Note", "A container of a ready pod has restarted at least five times", "Find the cause with `kubectl logs --previous`.",
    OtherProxy: "Access", "Note", "The label `service.kubernetes.io/service-proxy-name` makes kube-proxy ignore the Service", "Remove the label, unless that proxy is running.",
    ServiceNotHeadless: "Advice", "Note", "A StatefulSet's `serviceName` is not a headless Service", "Point spec.serviceName at a Service with `clusterIP: None`.",
    SlicesDiffer: "Endpoints", "Warning", "The EndpointSlices differ from what the controller would write", "If this persists, check that an EndpointSlice controller is running.",
    SliceDiffers: "Only in `explain`", "", "The slice is out of date", "If this persists, check that an EndpointSlice controller is running.",
    EndpointsDiffer: "Endpoints", "Warning", "The Endpoints object differs from what the controller would write. It counts as edited if it has an address that refers to no pod", "If this persists and no one edited the object, check that an Endpoints controller is running.",
    LeftoverEndpoints: "Endpoints", "Warning", "Slices still list the pods of a removed selector", "Provide other endpoints for each port and IP family, and then delete these slices. Or restore spec.selector.",
    HintsWithheld: "Endpoints", "Warning", "Topology hints are requested but not in effect", "Label every node with its zone and add replicas, or use trafficDistribution: PreferSameZone.",
    OverCapacity: "Endpoints", "Warning", "The Endpoints or their mirrored slices are truncated to 1,000 addresses", "Move clients from the Endpoints API to EndpointSlices.",
    WarningEvent: "Access", "Note", "The latest warning Event of the Service or its Endpoints", "See the Events in `kubectl describe service`.",
    LeftOut: "Only in `explain`", "", "A Service selects the pod, but the pod is not an endpoint", "Inspect the pod with `kubectl describe pod`.",
    NotReady: "Only in `explain`", "", "The pod is an endpoint that is not ready", "Inspect the pod with `kubectl describe pod`.",
    OwnerGone: "Only in `explain`", "", "The slice's owner is not the current Service", "Delete the slice. The controller recreates it if it is needed.",
    RemovedApiVersion: "Manifests", "Warning", "A workload, Ingress or NetworkPolicy in a removed version, such as `extensions/v1beta1`", "Use the current apiVersion (apps/v1, batch/v1 or networking.k8s.io/v1), and update the fields that it changed.",
    IgnoreMisspelled: "Manifests", "Note", "The ignore annotation lists a code that does not exist", "Correct the code in the annotation, or remove it.",
    NetworkPolicyRestricts: "Access", "Note", "Only selected clients may reach the target port. `check` needs `--advice`", "If a client cannot connect, check that an ingress rule allows it.",
    NetworkPolicySelectsNothing: "Access", "Note", "A NetworkPolicy matches no pods", "Correct the selector, or remove the NetworkPolicy if it is unused.",
    SourceRangesRestrict: "Access", "Note", "`loadBalancerSourceRanges` limits the clients", "If a client cannot connect, add its address to loadBalancerSourceRanges.",
    ExternalIPsDeprecated: "Access", "Note", "Kubernetes 1.36 deprecates `externalIPs`", "Use type LoadBalancer with a LoadBalancerPool, type NodePort, or a Gateway.",
    EndpointsWithoutService: "Endpoints", "Note", "An Endpoints object has addresses but no Service", "Give the Endpoints the name and namespace of their Service, or delete them.",
    SingleEndpoint: "Advice", "Note", "The Service has one ready endpoint", "Run at least two replicas.",
    ExposedOnNodes: "Advice", "Note", "The Service opens a node port or a load balancer", "Use type ClusterIP, behind an Ingress or Gateway if needed, unless node ports are intended.",
    ClientAddressLost: "Advice", "Note", "A LoadBalancer has `externalTrafficPolicy: Cluster`", "Set externalTrafficPolicy: Local if the application needs client addresses.",
    NumericTargetPort: "Advice", "Note", "The target port is a number although the container port has a name", "Refer to the container port by name, so that its number can change.",
    NoContainerPorts: "Advice", "Note", "The pods declare no ports", "Declare the ports in the pod template.",
    NoReadinessProbe: "Advice", "Note", "The pods have no readiness probe", "Add a readinessProbe.",
    NoLivenessProbe: "Advice", "Note", "The pods have no liveness probe", "Add a livenessProbe if the application can hang.",
    IdenticalProbes: "Advice", "Note", "The readiness and liveness probes run the same check", "Make the livenessProbe fail only when a restart helps.",
    RecreateStrategy: "Advice", "Note", "The Deployment stops all pods during an update", "Use the RollingUpdate strategy if two replicas can run at the same time.",
    NoNetworkPolicy: "Advice", "Note", "No NetworkPolicy isolates the pods for ingress", "Add a NetworkPolicy that admits only the intended clients.",
    ExternalName: "Only in `explain`", "", "The Service is a DNS alias", "",
    NoSelector: "Only in `explain`", "", "The Service's endpoints are managed separately", "",
    NoService: "Only in `explain`", "", "No Service selects the pod or owns the slice", "",
    Foreign: "Only in `explain`", "", "Another manager owns the slice", "",
    ForeignSlices: "Only in `explain`", "", "The Service has slices that are managed outside the control plane, shown with the state `Custom`", "",
    SlicesUnknown: "Only in `explain`", "", "The input has no EndpointSlices", "",
}

impl Code {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Parses a code that a user typed, ignoring case. The error message suggests a similar code if there is one.
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        let distance = |code: &Self| strsim::osa_distance(&code.name().to_lowercase(), &name.to_lowercase());
        match Self::ALL.iter().map(|code| (distance(code), *code)).min() {
            Some((0, code)) => Ok(code),
            Some((1..=3, code)) => {
                Err(format!("{name:?} is not a finding code; the closest is {}", code.name()))
            }
            _ => Err(format!("{name:?} is not a finding code")),
        }
    }

    /// Whether the finding is about the settings of a client, and so can be checked without the Service's pods and endpoints.
    pub(crate) const fn is_about_client(self) -> bool {
        matches!(
            self,
            Self::ClientOutsideCluster
                | Self::ClientHostMismatch
                | Self::ClientPortMismatch
                | Self::ClientWithoutClusterDNS
        )
    }

    /// Whether the finding is about a pool or a range, and so can be checked from just the Services and the pools.
    pub(crate) const fn is_about_pool(self) -> bool {
        matches!(
            self,
            Self::AddressNotAssigned
                | Self::AddressNotAnnounced
                | Self::AddressDisputed
                | Self::ReservationViolated
                | Self::ReservationUnused
                | Self::ExclusivePoolViolated
                | Self::OutsidePool
                | Self::PortExcluded
                | Self::PoolFallback
        )
    }

    /// Returns the Service field that a finding with this code is about, or `None` if the code is not tied to one field.
    pub(crate) const fn field(self) -> Option<&'static str> {
        match self {
            Self::NoPods | Self::MixedBackends | Self::WrongWorkload | Self::EndpointsOverwritten => {
                Some("spec.selector")
            }
            Self::NamedPortMissing
            | Self::EndpointPortMismatch
            | Self::ProtocolMismatch
            | Self::NotListening
            | Self::PortsCrossed
            | Self::TargetPortNotDeclared
            | Self::HeadlessPortMapping => Some("spec.ports"),
            _ => None,
        }
    }
}

/// Whether a value of [`IGNORE_ANNOTATION`] lists `code`.
pub(crate) fn is_ignored(annotation: &str, code: &str) -> bool {
    annotation.split(',').any(|listed| listed.trim().eq_ignore_ascii_case(code))
}
