//! Node ports and health check node ports.

use service_api::crds::Role;

use super::*;

fn internal_error(message: String) -> PlanError {
    PlanError::Internal { message, cause: crate::FailureCause::Port(crate::PortError::Full) }
}

fn node_port_spec(ports: Value) -> Value {
    json!({"type": "NodePort", "ports": ports})
}

fn local_policy_spec(ports: Value, health_check_port: i32) -> Value {
    json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": health_check_port, "ports": ports})
}

#[test]
fn create_shares_a_node_port_between_protocols() {
    let mut cluster = single_stack_cluster();
    let plan = cluster
        .create(
            "dns",
            node_port_spec(json!([{"name": "t", "port": 53}, {"name": "u", "port": 53, "protocol": "UDP"}])),
        )
        .unwrap();
    let ports = cluster.node_ports("dns");
    assert_eq!(ports[0], ports[1]);
    assert_eq!(plan.take_ports.len(), 1);
    assert_eq!(plan.take_ports[0].protocols.to_string(), "TCP and UDP");
    // The two ports also share a node port if only one of them requests it, whether that is the first port or the last.
    for (name, first, second) in [("x", 30053, 0), ("y", 0, 30054)] {
        let ports = json!([
            {"name": "t", "port": 53, "nodePort": first},
            {"name": "u", "port": 53, "protocol": "UDP", "nodePort": second},
        ]);
        cluster.create(name, node_port_spec(ports)).unwrap();
        assert_eq!(cluster.node_ports(name), vec![first.max(second); 2]);
    }
    assert_eq!(cluster.allocated().1, 3);
    cluster.delete("dns");
    assert_eq!(cluster.allocated().1, 2);
}

#[test]
fn update_keeps_a_shared_node_port_while_one_protocol_uses_it() {
    let mut cluster = single_stack_cluster();
    let both = json!([
        {"name": "t", "port": 53, "nodePort": 30053},
        {"name": "u", "port": 53, "protocol": "UDP", "nodePort": 30053},
    ]);
    cluster.create("dns", node_port_spec(both)).unwrap();
    let mdns_spec = node_port_spec(json!([{"port": 5353, "protocol": "UDP", "nodePort": 30053}]));
    let rejection = |protocols| {
        format!(
            "spec.ports[0].nodePort: Invalid value: 30053: \
             provided port is already allocated: Service default/dns holds it for {protocols}"
        )
    };
    assert_eq!(cluster.create("mdns", mdns_spec.clone()).unwrap_err().to_string(), rejection("TCP and UDP"));
    let tcp = json!([{"name": "t", "port": 53, "nodePort": 30053}]);
    let plan = cluster.change("dns", json!({"ports": tcp})).unwrap();
    assert_eq!(
        (plan.take_ports.len(), plan.release_ports.len()),
        (1, 0),
        "the Service keeps the node port for TCP"
    );
    assert_eq!(cluster.create("mdns", mdns_spec.clone()).unwrap_err().to_string(), rejection("TCP"));
    assert_eq!(cluster.delete("dns").release_ports, [30053]);
    cluster.create("mdns", mdns_spec).unwrap();
}

#[test]
fn create_shares_a_node_port_between_services_in_per_protocol_mode() {
    let ports = PortLedger::new("30000-32767".parse().unwrap(), PortSharing::PerProtocol);
    let mut cluster = Cluster::with(&["10.96.0.0/24"], ports);
    let tcp = json!({"name": "t", "port": 53, "nodePort": 30053});
    let udp = json!({"name": "u", "port": 53, "protocol": "UDP", "nodePort": 30053});
    cluster.create("dns", node_port_spec(json!([tcp, udp]))).unwrap();
    let mdns_spec = node_port_spec(json!([{"port": 5353, "protocol": "UDP", "nodePort": 30053}]));
    assert!(cluster.create("mdns", mdns_spec.clone()).is_err());
    cluster.change("dns", json!({"ports": [tcp]})).unwrap();
    cluster.create("mdns", mdns_spec).unwrap();
    assert_eq!(cluster.allocated().1, 1);
    let error = cluster.change("dns", json!({"ports": [tcp, udp]})).unwrap_err().to_string();
    assert!(error.starts_with("spec.ports[1].nodePort: Invalid value: 30053:"), "{error}");
    cluster.delete("dns");
    assert_eq!(cluster.allocated().1, 1);
    cluster.delete("mdns");
    assert_eq!(cluster.allocated().1, 0);
}

#[rstest]
#[case(json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "nodePort": 30080}]), 1)]
#[case(json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "protocol": "UDP", "nodePort": 30080}]), 1)]
#[case(json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "nodePort": 30090}]), 1)]
#[case(json!([{"name": "a", "port": 80, "nodePort": 30090}]), 0)]
fn create_rejects_an_allocated_or_repeated_node_port(#[case] ports: Value, #[case] index: usize) {
    let mut cluster = single_stack_cluster();
    cluster.create("owner", node_port_spec(json!([{"port": 80, "nodePort": 30090}]))).unwrap();
    let number = ports[index]["nodePort"].clone();
    assert_eq!(
        cluster.create("a", node_port_spec(ports)).unwrap_err().to_string(),
        format!("spec.ports[{index}].nodePort: Invalid value: {number}: provided port is already allocated")
    );
    assert_eq!(cluster.allocated(), (1, 1));
}

/// Planning accepts a port that is listed twice. Validation rejects the duplicate afterwards.
#[test]
fn create_allocates_one_node_port_for_a_duplicate_port() {
    let mut cluster = single_stack_cluster();
    let twice =
        json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 80, "nodePort": 30080}]);
    assert_eq!(cluster.create("a", node_port_spec(twice)).unwrap().take_ports.len(), 1);
}

#[test]
fn create_never_chooses_a_node_port_that_a_later_port_requests() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30004");
        cluster.rng = StdRng::seed_from_u64(seed);
        let ports = json!([
            {"name": "a", "port": 80}, {"name": "b", "port": 81},
            {"name": "c", "port": 82, "nodePort": 30003}, {"name": "d", "port": 83, "nodePort": 30001},
        ]);
        cluster.create("a", local_policy_spec(ports, 30000)).unwrap();
        let mut numbers = cluster.node_ports("a");
        assert_eq!(numbers[2..], [30003, 30001]);
        numbers[..2].sort_unstable();
        assert_eq!(numbers[..2], [30002, 30004]);
    }
}

#[test]
fn create_in_a_full_range_is_an_internal_error() {
    let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30001");
    let range_full_error = |usage: &str| {
        let text = format!("failed to allocate a nodePort: range is full: {usage}");
        Err(internal_error(text))
    };
    let requests_the_rest =
        "0 of the 2 node ports 30000-30001 are allocated, and the Service requests the rest";
    let three_ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}, {"name": "c", "port": 3}]);
    assert_eq!(
        cluster.create("three-ports", node_port_spec(three_ports)),
        range_full_error(requests_the_rest)
    );
    assert_eq!(cluster.allocated(), (0, 0));
    let two_ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]);
    assert_eq!(
        cluster.create("with-health-check", local_policy_spec(two_ports.clone(), 0)),
        Err(internal_error(format!(
            "failed to allocate a HealthCheck NodePort 0: range is full: {requests_the_rest}"
        )))
    );
    cluster.create("two-ports", node_port_spec(two_ports)).unwrap();
    assert_eq!(
        cluster.create("one-port", node_port_spec(json!([{"port": 1}]))),
        range_full_error("2 of the 2 node ports 30000-30001 are allocated")
    );
    let without_node_ports =
        json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 1}]});
    cluster.create("no-node-ports", without_node_ports).unwrap();
    assert_eq!(cluster.node_ports("no-node-ports"), [0]);
}

#[rstest]
#[case::all_static("30000-30009", ", and the rest are in a StaticOnly range")]
#[case::one_dynamic("30001-30009", ", the Service needs 1, and the rest are in a StaticOnly range")]
fn create_explains_that_static_ports_are_not_chosen(#[case] static_only: &str, #[case] reason: &str) {
    let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30009");
    cluster.ledger.ports.set_range("static", static_only.parse().unwrap(), Role::StaticOnly, None);
    let two_ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]);
    let error = cluster.create("a", node_port_spec(two_ports)).unwrap_err().to_string();
    assert!(error.contains("range is full: 0 of the 10 node ports"), "{error}");
    assert!(error.ends_with(&format!("{reason}, whose ports are allocated only on request")), "{error}");
}

#[test]
fn update_in_a_full_range_reuses_the_node_ports_that_it_releases() {
    let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30001");
    let two_ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]);
    cluster.create("s", node_port_spec(two_ports.clone())).unwrap();
    cluster.change("s", local_policy_spec(json!([{"name": "c", "port": 3}]), 0)).unwrap();
    assert_eq!(cluster.allocated().1, 2);
    assert_eq!(
        cluster.change("s", local_policy_spec(two_ports, 0)),
        Err(internal_error(
            "failed to allocate a nodePort: range is full: 2 of the 2 node ports 30000-30001 are allocated"
                .to_owned()
        ))
    );
    assert_eq!(cluster.allocated().1, 2);
}

#[test]
fn update_in_a_full_range_does_not_reuse_an_excluded_node_port() {
    let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30001");
    cluster.create("s", node_port_spec(json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]))).unwrap();
    cluster.ledger.ports.set_range("excluded", "30000-30000".parse().unwrap(), Role::Excluded, None);
    cluster.change("s", json!({"ports": [{"name": "c", "port": 3}]})).unwrap();
    assert_eq!(cluster.node_ports("s"), [30001]);
}

#[test]
fn update_adds_swaps_and_removes_node_ports() {
    let mut cluster = single_stack_cluster();
    let a = |n: i32| json!({"name": "a", "port": 80, "nodePort": n});
    let b = |n: i32| json!({"name": "b", "port": 81, "nodePort": n});
    cluster.create("s", node_port_spec(json!([a(30080)]))).unwrap();
    let plan = cluster.change("s", json!({"ports": [b(30081), a(30080)]})).unwrap();
    assert_eq!(plan.take_ports.iter().map(|c| c.port).collect::<Vec<_>>(), [30081]);
    assert!(cluster.change("s", json!({"ports": [a(30081), b(30080)]})).unwrap().is_empty());
    let plan = cluster.change("s", json!({"ports": [b(30080), a(0)]})).unwrap();
    assert_eq!((plan.release_ports, plan.take_ports.len()), (vec![30081], 1));
    assert_ne!(cluster.node_ports("s")[1], 30081, "a released port is free only after the commit");
    let plan = cluster.change("s", json!({"ports": [b(30080)]})).unwrap();
    assert_eq!(plan.release_ports.len(), 1);
    cluster.create("t", node_port_spec(json!([a(30081)]))).unwrap();
    let error = cluster.change("t", json!({"ports": [a(30080)]})).unwrap_err().to_string();
    assert_eq!(error, "spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated");
    assert_eq!(cluster.node_ports("t"), [30081]);
}

#[test]
fn update_rejects_a_duplicate_node_port() {
    let mut cluster = single_stack_cluster();
    cluster.create("a", node_port_spec(json!([{"port": 80, "nodePort": 30080}]))).unwrap();
    let twice = json!([{"port": 80, "nodePort": 30080}, {"port": 81, "nodePort": 30080}]);
    let error = cluster.change("a", json!({"ports": twice})).unwrap_err();
    std::assert_matches!(error, PlanError::Invalid(_));
    assert_eq!(error.to_string(), "spec.ports[1].nodePort: Duplicate value: 30080");
    assert_eq!(cluster.node_ports("a"), [30080]);
}

#[rstest]
#[case(json!({"type": "ClusterIP"}))]
#[case(json!({"type": "ExternalName", "externalName": "x.y"}))]
fn update_to_a_type_without_node_ports_releases_them(#[case] change: Value) {
    let mut cluster = single_stack_cluster();
    cluster.create("a", local_policy_spec(json!([{"port": 80, "nodePort": 30080}]), 30011)).unwrap();
    // The old node ports are released even if they are still in the object.
    assert_eq!(cluster.change("a", change).unwrap().release_ports, [30011, 30080]);
    assert_eq!(cluster.allocated().1, 0);
}

/// Upstream wrongly assumes that the node ports in the spec of an ExternalName are allocated to it.
#[test]
fn update_from_external_name_checks_its_node_ports() {
    let mut cluster = single_stack_cluster();
    let external_name =
        json!({"type": "ExternalName", "externalName": "x.y", "ports": [{"port": 80, "nodePort": 30080}]});
    assert!(cluster.create("ext", external_name).unwrap().is_empty());
    cluster.create("a", node_port_spec(json!([{"port": 80, "nodePort": 30080}]))).unwrap();
    let error = cluster.change("ext", json!({"type": "NodePort"})).unwrap_err().to_string();
    assert_eq!(error, "spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated");
    assert!(cluster.delete("ext").is_empty());
    assert_eq!(cluster.allocated().1, 1);
}

#[test]
fn update_respects_the_allocate_load_balancer_node_ports_field() {
    let mut cluster = single_stack_cluster();
    cluster.create("a", json!({"type": "LoadBalancer", "ports": [{"port": 80}]})).unwrap();
    let number = cluster.node_ports("a")[0];
    assert!(cluster.change("a", json!({"allocateLoadBalancerNodePorts": false})).unwrap().is_empty());
    let plan = cluster.change("a", json!({"ports": [{"port": 80}]})).unwrap();
    assert_eq!(i32::from(plan.release_ports[0]), number);
    assert_eq!(cluster.node_ports("a"), [0]);
    cluster.change("a", json!({"allocateLoadBalancerNodePorts": true})).unwrap();
    assert_ne!(cluster.node_ports("a"), [0]);
}

#[test]
fn update_of_the_traffic_policy_releases_and_allocates_the_health_check_port() {
    let mut cluster = single_stack_cluster();
    cluster.create("a", local_policy_spec(json!([{"port": 80}]), 0)).unwrap();
    let health_check_port = cluster.health_port("a");
    assert!(health_check_port >= 30086 && health_check_port != cluster.node_ports("a")[0]);
    assert_eq!(cluster.allocated().1, 2);
    let plan = cluster.change("a", json!({"externalTrafficPolicy": "Cluster"})).unwrap();
    assert_eq!(plan.release_ports.iter().map(|p| i32::from(*p)).collect::<Vec<_>>(), [health_check_port]);
    let to_local = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 30011});
    let plan = cluster.change("a", to_local).unwrap();
    assert_eq!(plan.take_ports.iter().map(|c| c.port).collect::<Vec<_>>(), [30011]);
    assert!(cluster.change("a", json!({"selector": {"x": "y"}})).unwrap().is_empty());
    let nodeport = json!({"ports": [{"port": 80, "nodePort": 30011}]});
    let error = cluster.change("a", nodeport).unwrap_err().to_string();
    assert_eq!(error, "spec.ports[0].nodePort: Invalid value: 30011: provided port is already allocated");
    assert_eq!(cluster.delete("a").release_ports.len(), 2);
    assert_eq!(cluster.allocated(), (0, 0));
}

#[rstest]
#[case(PortSharing::WithinService, "TCP", false)]
#[case(PortSharing::WithinService, "UDP", false)]
#[case(PortSharing::PerProtocol, "TCP", false)]
#[case(PortSharing::PerProtocol, "UDP", true)]
fn update_lets_the_health_check_share_a_node_port_only_if_it_is_free_for_tcp(
    #[case] sharing: PortSharing,
    #[case] protocol: &str,
    #[case] is_accepted: bool,
) {
    let ports = PortLedger::new("30000-32767".parse().unwrap(), sharing);
    let mut cluster = Cluster::with(&["10.96.0.0/24"], ports);
    let ports = json!([{"port": 80, "protocol": protocol, "nodePort": 30080}]);
    cluster.create("a", json!({"type": "LoadBalancer", "ports": ports})).unwrap();
    let error = cluster.change("a", local_policy_spec(ports, 30080)).err().map(|error| error.to_string());
    let rejection = "spec.healthCheckNodePort: Invalid value: 30080: provided port is already allocated";
    assert_eq!(error.is_none(), is_accepted);
    assert!(error.as_ref().is_none_or(|error| error.starts_with(rejection)), "{error:?}");
}

/// The result is a validation error. Upstream responds with 500 instead, although the request is the user's mistake.
#[rstest]
#[case(80, "provided port is not in the valid range. The range of valid ports is 30000-32767")]
#[case(70_000, "provided port is not in the valid range. The range of valid ports is 30000-32767")]
#[case(-5, "provided port is not in the valid range. The range of valid ports is 30000-32767")]
#[case(30080, "provided port is already allocated")]
#[case(30090, "provided port is already allocated")]
fn create_rejects_an_unavailable_health_check_port(#[case] health_check_port: i32, #[case] cause: &str) {
    let mut cluster = single_stack_cluster();
    cluster.create("owner", node_port_spec(json!([{"port": 80, "nodePort": 30090}]))).unwrap();
    let error = cluster
        .create("a", local_policy_spec(json!([{"port": 80, "nodePort": 30080}]), health_check_port))
        .unwrap_err();
    std::assert_matches!(error, PlanError::Invalid(_));
    assert_eq!(
        error.to_string(),
        format!("spec.healthCheckNodePort: Invalid value: {health_check_port}: {cause}")
    );
    assert_eq!(cluster.allocated(), (1, 1));
}

#[rstest]
#[case(80)]
#[case(29_999)]
#[case(32_768)]
#[case(65_535)]
fn create_rejects_a_node_port_out_of_range(#[case] number: i32) {
    let error = single_stack_cluster()
        .create("a", node_port_spec(json!([{"port": 80, "nodePort": number}])))
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "spec.ports[0].nodePort: Invalid value: {number}: \
             provided port is not in the valid range. The range of valid ports is 30000-32767"
        )
    );
}

#[test]
fn dry_run_update_starts_placeholders_at_32769_despite_existing_node_ports() {
    let mut cluster = single_stack_cluster();
    cluster
        .create("a", local_policy_spec(json!([{"name": "x", "port": 80, "nodePort": 30001}]), 30002))
        .unwrap();
    let old = cluster.services["a"].clone();
    let mut new = old.clone();
    new.spec.as_mut().unwrap().ports.as_mut().unwrap().push(
        serde_json::from_value(json!({"name": "y", "port": 81, "protocol": "TCP", "targetPort": 81}))
            .unwrap(),
    );
    let options = PlanOptions { dry_run: true };
    let plan = cluster.ledger.plan_update(&old, &mut new, &mut cluster.rng, options).unwrap();
    assert!(plan.is_empty());
    let ports: Vec<_> =
        new.spec.unwrap().ports.iter().flatten().map(|p| p.node_port.unwrap_or_default()).collect();
    assert_eq!(ports, [30001, 32769]);
}
