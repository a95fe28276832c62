//! Prepares a Service for the validation of a create or an update. This resets the fields that a client may not set, fills in the values
//! that an update may omit, and clears the values that no longer apply after a change of type.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{LoadBalancerStatus, Service, ServiceSpec, ServiceStatus};

use super::fields::{
    LOAD_BALANCER, cluster_ip, cluster_ips, external_policy, externally_accessible, families,
    health_check_port, needs_cluster_ip, needs_health_check, needs_node_port, node_port, policy, ports,
    same_cluster_ips, spec_of, type_of,
};
use super::node_ports::{carry_over_by_name, carry_over_node_ports};
use crate::meta;

/// Prepares a defaulted Service for a create. It clears the status, and sets `clusterIPs` from `clusterIP`.
pub fn prepare_create(service: &mut Service) {
    meta::prepare_create(&mut service.metadata);
    service.status = Some(empty_status());
    fill_cluster_ips(service.spec.get_or_insert_default());
}

/// If only `clusterIP` is set, as is usual in manifests, sets `clusterIPs` to a list with that address.
pub fn fill_cluster_ips(spec: &mut ServiceSpec) {
    if !cluster_ip(spec).is_empty() && cluster_ips(spec).is_empty() {
        spec.cluster_ips = Some(vec![cluster_ip(spec).to_owned()]);
    }
}

fn empty_status() -> ServiceStatus {
    ServiceStatus { load_balancer: Some(LoadBalancerStatus::default()), ..ServiceStatus::default() }
}

/// Prepares a defaulted Service for an update of the main resource. The status and the allocated addresses and ports are copied from the
/// old Service. Fields that the new type does not use are cleared.
pub fn prepare_update(new: &mut Service, old: &Service) {
    meta::prepare_update(&mut new.metadata, &old.metadata);
    new.status = Some(old.status.clone().unwrap_or_else(empty_status));
    carry_over(new, old);
    drop_type_dependent(new, old);
}

/// Like [`prepare_update`], but a port also keeps its node port if it is renamed, or if `allocateLoadBalancerNodePorts` is turned on.
/// kube-apiserver would allocate a new node port in both cases.
pub fn prepare_update_keeping_node_ports(new: &mut Service, old: &Service) {
    let spec = new.spec.get_or_insert_default();
    if needs_node_port(spec_of(old)) && allocates_node_ports(spec) {
        carry_over_node_ports(spec, spec_of(old));
    }
    prepare_update(new, old);
}

/// Prepares an update of the status subresource, which keeps the stored spec.
pub fn prepare_status_update(new: &mut Service, old: &Service) {
    meta::prepare_update(&mut new.metadata, &old.metadata);
    new.spec.clone_from(&old.spec);
}

/// Fills in the allocated addresses and ports that the update omits, so that a client can resend the object that it created.
pub fn carry_over(new: &mut Service, old: &Service) {
    let old = spec_of(old);
    let new = new.spec.get_or_insert_default();
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        if cluster_ip(new).is_empty() {
            new.cluster_ip.clone_from(&old.cluster_ip);
        }
        if cluster_ips(new).is_empty() && !cluster_ips(old).is_empty() {
            new.cluster_ips.clone_from(&old.cluster_ips);
        }
    }
    sync_cluster_ips(new, old);
    if allocates_node_ports(old) && allocates_node_ports(new) {
        carry_over_by_name(new, old);
    }
    if needs_health_check(old) && needs_health_check(new) && health_check_port(new) == 0 {
        new.health_check_node_port = old.health_check_node_port;
    }
}

/// Whether node ports are allocated automatically. Without automatic allocation, a node port is released if an update omits it.
fn allocates_node_ports(spec: &ServiceSpec) -> bool {
    let switched_off =
        type_of(spec) == LOAD_BALANCER && spec.allocate_load_balancer_node_ports == Some(false);
    needs_node_port(spec) && !switched_off
}

/// Updates `clusterIPs` to match `clusterIP` if the update changed only `clusterIP`, because old clients do not know `clusterIPs`.
fn sync_cluster_ips(new: &mut ServiceSpec, old: &ServiceSpec) {
    if !cluster_ips(old).is_empty() && cluster_ips(new).is_empty() && cluster_ip(old) == cluster_ip(new) {
        new.cluster_ips.clone_from(&old.cluster_ips);
    }
    let same_list = cluster_ips(old) == cluster_ips(new);
    if cluster_ip(old) == cluster_ip(new) || !same_list {
        return;
    }
    new.cluster_ips = if !cluster_ip(old).is_empty() && cluster_ip(new).is_empty() {
        None
    } else {
        Some(vec![cluster_ip(new).to_owned()])
    };
}

/// Clears the fields that the new type does not use. If the update changes such a field, it is kept so that validation rejects it.
pub fn drop_type_dependent(new: &mut Service, old: &Service) {
    let old = spec_of(old);
    let spec = new.spec.get_or_insert_default();
    if needs_cluster_ip(old) && !needs_cluster_ip(spec) {
        drop_cluster_ips(spec, old);
    }
    if needs_node_port(old) && !needs_node_port(spec) && adds_no_node_port(spec, old) {
        for port in spec.ports.iter_mut().flatten() {
            port.node_port = None;
        }
    }
    if needs_health_check(old)
        && !needs_health_check(spec)
        && health_check_port(old) == health_check_port(spec)
    {
        spec.health_check_node_port = None;
    }
    if type_of(old) == LOAD_BALANCER && type_of(spec) != LOAD_BALANCER {
        if spec.allocate_load_balancer_node_ports == old.allocate_load_balancer_node_ports {
            spec.allocate_load_balancer_node_ports = None;
        }
        if spec.load_balancer_class == old.load_balancer_class {
            spec.load_balancer_class = None;
        }
    }
    if externally_accessible(old)
        && !externally_accessible(spec)
        && external_policy(old) == external_policy(spec)
    {
        spec.external_traffic_policy = None;
    }
    if type_of(spec) != LOAD_BALANCER {
        new.status.get_or_insert_default().load_balancer = Some(LoadBalancerStatus::default());
    }
}

fn drop_cluster_ips(new: &mut ServiceSpec, old: &ServiceSpec) {
    if same_cluster_ips(old, new) {
        new.cluster_ip = None;
        new.cluster_ips = None;
    }
    if families(old) == families(new) {
        new.ip_families = None;
    }
    if policy(old) == policy(new) {
        new.ip_family_policy = None;
    }
}

fn adds_no_node_port(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let old_node_ports: HashSet<i32> = ports(old).iter().map(node_port).collect();
    ports(new).iter().map(node_port).filter(|n| *n != 0).all(|n| old_node_ports.contains(&n))
}

#[cfg(test)]
#[allow(clippy::needless_pass_by_value)] // values are written inline
mod tests {
    use super::*;
    use rstest::rstest;
    use serde_json::{Value, json};

    fn service(spec: Value) -> Service {
        serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).unwrap()
    }

    fn update(old: Value, new: Value) -> Value {
        let old = service(old);
        let mut new = service(new);
        prepare_update(&mut new, &old);
        serde_json::to_value(&new.spec).unwrap()
    }

    #[rstest]
    #[case(json!({"clusterIP": "10.0.0.1"}), json!(["10.0.0.1"]))]
    #[case(json!({"clusterIPs": ["10.0.0.1"]}), json!(["10.0.0.1"]))]
    #[case(json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.2"]}), json!(["10.0.0.2"]))]
    fn create_defaults_cluster_ips_from_cluster_ip(#[case] spec: Value, #[case] expected: Value) {
        let mut service = service(spec);
        prepare_create(&mut service);
        assert_eq!(serde_json::to_value(&service.spec).unwrap()["clusterIPs"], expected);
    }

    #[rstest]
    #[case::both_omitted(json!({}), json!("10.0.0.1"), json!(["10.0.0.1", "fd00::1"]))]
    #[case::only_cluster_ip(json!({"clusterIP": "10.0.0.1"}), json!("10.0.0.1"), json!(["10.0.0.1", "fd00::1"]))]
    #[case::changed_cluster_ip(json!({"clusterIP": "10.0.0.9"}), json!("10.0.0.9"), json!(["10.0.0.9"]))]
    #[case::changed_cluster_ip_with_unchanged_list(
        json!({"clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.1", "fd00::1"]}),
        json!("10.0.0.9"),
        json!(["10.0.0.9"])
    )]
    fn addresses_are_carried_over(#[case] new: Value, #[case] ip: Value, #[case] ips: Value) {
        let old =
            json!({"type": "ClusterIP", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1", "fd00::1"]});
        let mut new = new;
        new["type"] = json!("ClusterIP");
        let spec = update(old, new);
        assert_eq!(spec["clusterIP"], ip);
        assert_eq!(spec["clusterIPs"], ips);
    }

    #[rstest]
    #[case(json!(false), Value::Null)]
    #[case(json!(true), json!(30001))]
    fn an_omitted_node_port_is_released_if_allocation_is_disabled(
        #[case] allocate: Value,
        #[case] expected: Value,
    ) {
        let old = json!({"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30001}]});
        let new = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocate, "ports": [{"port": 80}]});
        assert_eq!(update(old, new)["ports"][0]["nodePort"], expected);
    }

    #[rstest]
    #[case::renamed(true, "b")]
    #[case::allocation_turned_on(false, "a")]
    fn a_node_port_that_kube_apiserver_replaces_is_kept_only_on_request(
        #[case] allocated: bool,
        #[case] name: &str,
    ) {
        let old = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocated,
            "ports": [{"name": "a", "port": 80, "nodePort": 30001}]});
        let new = json!({"type": "LoadBalancer", "ports": [{"name": name, "port": 80}]});
        assert_eq!(update(old.clone(), new.clone())["ports"][0]["nodePort"], Value::Null);
        let mut new = service(new);
        prepare_update_keeping_node_ports(&mut new, &service(old));
        assert_eq!(ports(spec_of(&new))[0].node_port, Some(30001));
    }

    #[test]
    fn a_change_to_external_name_wipes_addresses() {
        let old = json!({"type": "ClusterIP", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"});
        let mut new = old.clone();
        new["type"] = json!("ExternalName");
        assert_eq!(update(old, new), json!({"type": "ExternalName"}));
    }

    #[test]
    fn a_change_to_cluster_ip_clears_the_load_balancer_fields() {
        let old = json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30002,
            "allocateLoadBalancerNodePorts": true, "loadBalancerClass": "a/b",
            "ports": [{"port": 80, "nodePort": 30001}],
        });
        let mut new = old.clone();
        new["type"] = json!("ClusterIP");
        assert_eq!(update(old, new), json!({"type": "ClusterIP", "ports": [{"port": 80}]}));
    }

    #[test]
    fn a_change_to_cluster_ip_keeps_an_edited_node_port_so_that_validation_rejects_it() {
        let old = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]});
        let new = json!({"type": "ClusterIP", "ports": [{"port": 80, "nodePort": 30002}]});
        assert_eq!(update(old, new)["ports"][0]["nodePort"], 30002);
    }

    #[test]
    fn update_keeps_the_status_unless_the_type_changes() {
        let mut old = service(json!({"type": "LoadBalancer"}));
        old.status = serde_json::from_value(json!({
            "loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "VIP"}]},
            "conditions": [{"type": "A", "status": "True", "reason": "B", "message": "", "lastTransitionTime": "2024-01-01T00:00:00Z"}],
        }))
        .unwrap();
        let mut same_type = service(json!({"type": "LoadBalancer"}));
        prepare_update(&mut same_type, &old);
        assert_eq!(same_type.status, old.status);
        let mut changed_type = service(json!({"type": "NodePort"}));
        prepare_update(&mut changed_type, &old);
        let status = changed_type.status.unwrap();
        assert_eq!(status.load_balancer, Some(LoadBalancerStatus::default()));
        assert_eq!(status.conditions, old.status.unwrap().conditions);
    }
}
