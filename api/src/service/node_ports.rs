//! Preserves the node ports of a Service when an update omits them.

use std::collections::{BTreeSet, HashMap, HashSet};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};

use super::fields::{node_port, ports, protocol, str_or_empty};

/// Copies each `nodePort` that `new` omits from the port of the same name in `old`, as kube-apiserver does. A node port that `new` already
/// specifies is not copied.
pub(super) fn carry_over_by_name(new: &mut ServiceSpec, old: &ServiceSpec) {
    let specified: HashSet<i32> = ports(new).iter().map(node_port).chain([0]).collect();
    let available = ports(old).iter().filter(|port| !specified.contains(&node_port(port)));
    let mut by_name: HashMap<_, _> = available.map(|port| (name_only(port), node_port(port))).collect();
    for port in new.ports.iter_mut().flatten().filter(|port| node_port(port) == 0) {
        // Only the first port of a name gets the node port, so that validation reports the repeated name.
        port.node_port = by_name.remove(&name_only(port)).or(port.node_port);
    }
}

/// Copies from `old` each `nodePort` that `new` omits. Old and new ports are matched by name first, and then by number and protocol.
/// Upstream matches by name alone, so it does not preserve the node port of a renamed port.
///
/// A node port that `new` already specifies is never copied. Two ports get the same node port only if they have different protocols and
/// already shared it in `old`.
pub fn carry_over_node_ports(new: &mut ServiceSpec, old: &ServiceSpec) {
    let Some(new_ports) = new.ports.as_mut() else {
        return;
    };
    let old_ports = ports(old);
    let mut explicit_node_ports: BTreeSet<i32> = new_ports.iter().map(node_port).collect();
    explicit_node_ports.remove(&0);
    let mut carried_over: HashSet<(i32, String)> = HashSet::new();
    let mut is_old_port_used = vec![false; old_ports.len()];

    for match_key in [name_and_number, name_only, number_only] {
        // A node port that the update specifies explicitly is not a candidate for any other port.
        let mut candidates: HashMap<MatchKey, Vec<usize>> = HashMap::new();
        for (i, old) in old_ports.iter().enumerate() {
            if !is_old_port_used[i] && node_port(old) != 0 && !explicit_node_ports.contains(&node_port(old)) {
                candidates.entry(match_key(old)).or_default().push(i);
            }
        }
        for port in new_ports.iter_mut().filter(|p| node_port(p) == 0) {
            let matching_old_ports = candidates.get(&match_key(port)).map_or(&[][..], Vec::as_slice);
            let is_available = |i: &&usize| {
                !is_old_port_used[**i]
                    && !carried_over.contains(&(node_port(&old_ports[**i]), protocol(port).to_owned()))
            };
            if let Some(i) = matching_old_ports.iter().find(is_available) {
                is_old_port_used[*i] = true;
                carried_over.insert((node_port(&old_ports[*i]), protocol(port).to_owned()));
                port.node_port = old_ports[*i].node_port;
            }
        }
    }
}

/// The key by which an old and a new port are matched: the name, the number and protocol, or both.
type MatchKey = (Option<String>, Option<(i32, String)>);

fn name_and_number(port: &ServicePort) -> MatchKey {
    (name_only(port).0, number_only(port).1)
}

fn name_only(port: &ServicePort) -> MatchKey {
    (Some(str_or_empty(port.name.as_ref()).to_owned()), None)
}

fn number_only(port: &ServicePort) -> MatchKey {
    (None, Some((port.port, protocol(port).to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rstest::rstest;

    /// Ports written as `name/number/protocol/nodePort`.
    fn spec(text: &[&str]) -> ServiceSpec {
        let port = |text: &&str| {
            let parts: Vec<&str> = text.split('/').collect();
            ServicePort {
                name: (!parts[0].is_empty()).then(|| parts[0].to_owned()),
                port: parts[1].parse().unwrap(),
                protocol: Some(parts[2].to_owned()),
                node_port: Some(parts[3].parse().unwrap()).filter(|n| *n != 0),
                ..ServicePort::default()
            }
        };
        ServiceSpec { ports: Some(text.iter().map(port).collect()), ..ServiceSpec::default() }
    }

    fn node_ports(spec: &ServiceSpec) -> Vec<i32> {
        ports(spec).iter().map(node_port).collect()
    }

    #[rstest]
    #[case::unchanged(&["web/80/TCP/30001"], &["web/80/TCP/0"], &[30001])]
    #[case::other_number(&["web/80/TCP/30001"], &["web/8080/TCP/0"], &[30001])]
    #[case::other_name(&["web/80/TCP/30001"], &["http/80/TCP/0"], &[30001])]
    #[case::unnamed(&["/80/TCP/30001"], &["/8080/TCP/0"], &[30001])]
    #[case::named_and_added(&["web/8080/TCP/30001"], &["http/8080/TCP/0", "admin/9090/TCP/0"], &[30001, 0])]
    #[case::other_name_and_number(&["web/80/TCP/30001"], &["http/8080/TCP/0"], &[0])]
    #[case::reordered(&["a/80/TCP/30001", "b/81/TCP/30002"], &["b/81/TCP/0", "a/80/TCP/0"], &[30002, 30001])]
    #[case::names_swapped(&["a/80/TCP/30001", "b/81/TCP/30002"], &["b/80/TCP/0", "a/81/TCP/0"], &[30002, 30001])]
    #[case::node_port_requested_by_another_port(&["a/80/TCP/30001"], &["a/80/TCP/0", "b/81/TCP/30001"], &[0, 30001])]
    #[case::two_unnamed(&["/80/TCP/30080"], &["/80/TCP/0", "/81/TCP/0"], &[30080, 0])]
    #[case::two_protocols(&["t/53/TCP/30053", "u/53/UDP/30053"], &["t/53/TCP/0", "u/53/UDP/0"], &[30053, 30053])]
    #[case::renamed_with_a_new_port_before_it(&["a/80/TCP/30001"], &["x/81/TCP/0", "b/80/TCP/0"], &[0, 30001])]
    fn omitted_node_ports_are_carried_over(
        #[case] old: &[&str],
        #[case] new: &[&str],
        #[case] expected: &[i32],
    ) {
        let old = spec(old);
        let mut new = spec(new);
        carry_over_node_ports(&mut new, &old);
        assert_eq!(node_ports(&new), expected);
    }

    fn any_spec() -> impl Strategy<Value = ServiceSpec> {
        let port =
            (0..4u8, 80..84i32, any::<bool>(), 0..5i32).prop_map(|(name, port, udp, node_port_offset)| {
                ServicePort {
                    name: (name > 0).then(|| format!("p{name}")),
                    port,
                    protocol: Some(if udp { "UDP" } else { "TCP" }.to_owned()),
                    node_port: (node_port_offset > 0).then_some(30000 + node_port_offset),
                    ..ServicePort::default()
                }
            });
        prop::collection::vec(port, 0..5)
            .prop_map(|ports| ServiceSpec { ports: Some(ports), ..ServiceSpec::default() })
    }

    proptest! {
        #[test]
        fn carry_over_only_fills_omitted_node_ports_with_unused_old_node_ports(old in any_spec(), new in any_spec()) {
            let before = new.clone();
            let mut after = new;
            carry_over_node_ports(&mut after, &old);
            let old_node_ports: Vec<i32> = node_ports(&old);
            let mut carried_over = BTreeSet::new();
            for (b, a) in ports(&before).iter().zip(ports(&after)) {
                if node_port(b) != 0 {
                    prop_assert_eq!(node_port(b), node_port(a));
                } else if node_port(a) != 0 {
                    prop_assert!(old_node_ports.contains(&node_port(a)));
                    prop_assert!(!node_ports(&before).contains(&node_port(a)));
                    prop_assert!(carried_over.insert((node_port(a), protocol(a).to_owned())));
                }
            }
        }
    }
}
