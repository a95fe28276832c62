use std::collections::BTreeSet;

use rstest::rstest;
use serde_json::{Value as Json, from_value, json};

use super::*;

fn service(name: &str, address: &str, ports: &[(&str, u16, &str)]) -> Service {
    let ports: Vec<Json> = (ports.iter().zip(80..))
        .map(|((name, node_port, protocol), port)| json!({"name": name, "port": port, "nodePort": node_port, "protocol": protocol}))
        .collect();
    let (namespace, name) = name.split_once('/').unwrap();
    let spec = json!({"type": "NodePort", "clusterIP": address, "ports": ports});
    from_value(json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec})).unwrap()
}

fn balanced(name: &str, address: &str, is_ours: bool) -> Service {
    let conditions = Vec::from_iter(is_ours.then(|| json!({"type": ASSIGNED_CONDITION, "status": "True", "reason": "Assigned", "message": "", "lastTransitionTime": "2027-01-01T00:00:00Z"})));
    let status =
        from_value(json!({"conditions": conditions, "loadBalancer": {"ingress": [{"ip": address}]}}))
            .unwrap();
    Service { status, ..service(name, "", &[]) }
}

fn with_ports(ports: &Json) -> Service {
    let spec = from_value(json!({"type": "LoadBalancer", "clusterIP": "10.96.0.2", "ports": ports})).unwrap();
    Service { spec, ..service("a/x", "", &[]) }
}

fn many(count: u32) -> Vec<Service> {
    (1..=count)
        .map(|n| {
            service(&format!("shop/s{n}"), &std::net::Ipv4Addr::from_bits(0x0a60_0000 + n).to_string(), &[])
        })
        .collect()
}

fn yaml(services: &[Service]) -> String {
    export(services, &[], &[], None).unwrap().yaml
}

#[test]
fn the_order_of_the_input_does_not_matter_and_a_new_service_adds_only_its_line() {
    let mut services = many(3000);
    let before = yaml(&services[1..]);
    services.reverse();
    let after = yaml(&services);
    assert_eq!(
        after.replace("    - {namespace: \"shop\", name: \"s1\", address: \"10.96.0.1\"}\n", ""),
        before
    );
    assert_eq!(after.matches("address: ").count(), 3000);
}

#[test]
fn no_pool_is_too_large_even_if_one_service_is() {
    let names: Vec<_> = (0..2000).map(|n| format!("p{n}")).collect();
    let ports: Vec<_> = names.iter().zip(30000..).map(|(name, port)| (&**name, port, "TCP")).collect();
    let text = yaml(&[many(600), vec![service("shop/wide", "10.97.0.1", &ports)]].concat());
    let sizes: Vec<_> = text.split("---").map(|pool| pool.matches("- {namespace").count()).collect();
    assert!(sizes.iter().all(|size| *size <= 512) && sizes.iter().sum::<usize>() == 2601, "{sizes:?}");
    let names: BTreeSet<_> = text.lines().filter(|line| line.starts_with("  name: ")).collect();
    assert_eq!(names.len(), sizes.len() - 1);
}

#[rstest]
#[case::for_good(&json!({}), "30080=http", false)]
#[case::untied(&json!({}), "", true)]
#[case::tied_to_another_port(&json!({}), "30080=https", true)]
#[case::temporary(&json!({"until": "2999-01-01T00:00:00Z"}), "30080=http", true)]
#[case::for_another_service(&json!({"name": "other"}), "30080=http", true)]
fn a_node_port_is_omitted_only_if_another_pool_keeps_it_for_its_port(
    #[case] fields: &Json,
    #[case] ties: &str,
    #[case] is_exported: bool,
) {
    let mut reservation = json!({"namespace": "shop", "name": "web", "nodePort": 30080});
    reservation.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
    let mut pool: ServicePool =
        from_value(json!({"metadata": {"name": "gold", "annotations": {crate::pools::RESERVED_PORTS: ties}},
        "spec": {"nodePorts": [{"firstPort": 30000, "lastPort": 30099}], "reservations": [reservation]}}))
        .unwrap();
    let services = [service("shop/web", "10.96.0.5", &[("http", 30080, "TCP")])];
    let has_port = |pool: &ServicePool| {
        export(&services, std::slice::from_ref(pool), &[], None).unwrap().yaml.contains("30080=http,")
    };
    assert_eq!(has_port(&pool), is_exported);
    pool.metadata.labels = Some([(service_api::crds::EXPORT_LABEL.to_owned(), "All".to_owned())].into());
    assert!(has_port(&pool));
}

#[rstest]
#[case::shared(&[("a", 53, 30001), ("b", 53, 30001)], false)]
#[case::separate(&[("53", 53, 30001), ("53-udp", 53, 30002)], false)]
#[case::names_are_numbers(&[("1", 53, 30001), ("2", 53, 30002)], true)]
#[case::shared_across_numbers(&[("a", 53, 30001), ("b", 54, 30001)], true)]
#[case::partly_shared(&[("a", 53, 30001), ("b", 53, 30002), ("c", 53, 30002)], true)]
fn node_ports_that_no_reservation_brings_back_get_a_note(
    #[case] ports: &[(&str, u16, u16)],
    #[case] has_note: bool,
) {
    let ports = ports.iter().zip(["TCP", "UDP", "SCTP"]).map(|((name, port, node_port), protocol)| {
        json!({"name": name, "port": port, "nodePort": node_port, "protocol": protocol})
    });
    let mut services = [with_ports(&ports.collect())];
    assert_eq!(export(&services, &[], &[], None).unwrap().notes.len(), usize::from(has_note));
    services[0].spec.as_mut().unwrap().allocate_load_balancer_node_ports = Some(false);
    assert_eq!(export(&services, &[], &[], None).unwrap().notes.len(), 1);
}

#[test]
fn a_service_that_has_no_node_ports_reserves_none() {
    let mut stale = service("a/x", "10.96.0.2", &[("", 30080, "TCP")]);
    stale.spec.as_mut().unwrap().type_ = Some("ClusterIP".to_owned());
    let text = yaml(&[stale, service("b/y", "10.96.0.3", &[("", 30080, "TCP")])]);
    assert_eq!(text.matches("nodePort: 30080").count(), 1, "{text}");
}

#[test]
fn shared_and_foreign_values_are_left_out() {
    let services = [
        balanced("shop/alone", "192.0.2.1", true),
        balanced("shop/cloud", "192.0.2.2", false),
        balanced("shop/tcp", "192.0.2.3", true),
        balanced("bank/udp", "192.0.2.3", true),
        service("shop/a", "10.96.0.2", &[("", 30053, "TCP")]),
        service("bank/b", "10.96.0.3", &[("", 30053, "UDP")]),
    ];
    let Export { yaml, notes } = export(&services, &[], &[], Some("shop")).unwrap();
    let reserved: Vec<_> =
        yaml.lines().filter_map(|line| line.split_once("address: ")).map(|(_, address)| address).collect();
    assert_eq!(reserved, ["\"10.96.0.2\"}", "\"192.0.2.1\"}"]);
    assert!(
        !yaml.contains("30053")
            && yaml.contains("name: export.shop-1\n  labels: {service-control-plane.io/export: \"shop\"}"),
        "{yaml}"
    );
    assert!(notes.len() == 2 && notes[1].contains("bank/udp and shop/tcp share it"), "{notes:?}");
}

#[rstest]
#[case(&[service("a/x", "10.96.0.2", &[]), service("b/y", "10.96.0.2", &[])], "Services a/x and b/y both have 10.96.0.2")]
#[case(&[service("b/y", "", &[("", 30080, "TCP")]), service("a/x", "", &[("", 30080, "TCP")])], "Services a/x and b/y both have 30080")]
#[case(&[service("default/kubernetes", "10.96.0.1", &[]), service("a/x", "None", &[])], "no Service has a cluster IP")]
#[case(&[service("a/x", "***", &[("", 30080, "TCP")])], "the invalid cluster IP \"***\"")]
#[case(&[with_ports(&json!([{"port": 80, "nodePort": 70000}]))], "the invalid node port \"70000\"")]
#[case(&[service("a/x", "10.96.0.2", &[]), balanced("a/y", "***", true)], "the invalid load balancer address")]
#[case(&[service("a/x\"}", "10.96.0.2", &[])], "the invalid name")]
fn bad_input_is_an_error(#[case] services: &[Service], #[case] expected: &str) {
    let error = export(services, &[], &[], None).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}
