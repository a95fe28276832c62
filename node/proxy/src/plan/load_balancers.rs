//! The chains for the addresses that `load-balancer-controller` assigned.
//!
//! No interface has these addresses, so without these chains the node would route unmatched packets back to the network. The chains exist
//! only while there are such addresses. Because the chains have a slash in their names, kube-proxy removes them when it takes over the
//! table.

use std::net::IpAddr;

use ipnet::IpNet;

use super::base::ENDPOINTS_CHECK;
use crate::nft::model::{Base, BaseKind, Chain, Hook, PRIORITY_DSTNAT, Rule, Side, Statement};

const PING: &str = "load-balancer/ping";
const UNSERVED: &str = "load-balancer/unserved";
/// A NAT chain that runs after the usual DNAT priority sees only the new connections that no proxy has translated.
const PRIORITY: i32 = PRIORITY_DSTNAT + 10;

/// Plans the chains for traffic that goes to one of `addresses` but matches no Service port. If the kernel supports redirects
/// (`can_redirect`), the chains answer ping. They reject all other traffic.
///
/// Rejecting in the forward hook would be too late. By then, the kernel has sent an ICMP redirect to a client on the same link. That
/// redirect uses up the ICMP rate limit, so the rejection would not be sent.
pub(crate) fn load_balancer_chains(addresses: &[IpAddr], can_redirect: bool) -> Vec<Chain> {
    if addresses.is_empty() {
        return Vec::new();
    }
    let entry = |name: &str, hook| {
        let nets = IpNet::aggregate(&addresses.iter().copied().map(IpNet::from).collect());
        let assigned = Statement::AddressIn { side: Side::Destination, negated: false, nets };
        Chain {
            base: Some(Base { kind: BaseKind::Nat, hook, priority: PRIORITY }),
            ..Chain::new(name, [Rule::new([assigned, Statement::Goto(UNSERVED.into())])])
        }
    };
    let mut chains = Vec::new();
    let mut unserved = Vec::new();
    if can_redirect {
        chains.push(Chain::new(PING, [Rule::new([Statement::RedirectPing])]));
        unserved.push(Rule::new([Statement::Jump(PING.into())]));
    }
    unserved.extend(
        [Statement::Jump(ENDPOINTS_CHECK.into()), Statement::Reject].map(|statement| Rule::new([statement])),
    );
    chains.extend([
        Chain::new(UNSERVED, unserved),
        entry("load-balancer/prerouting", Hook::Prerouting),
        entry("load-balancer/output", Hook::Output),
    ]);
    chains
}
