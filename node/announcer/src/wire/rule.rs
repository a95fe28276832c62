//! Builds an nftables rule from conditions and actions. Each value is loaded into the first register, and compared there.

use std::net::IpAddr;

use service_netlink::attributes::address_bytes;
use service_netlink::expressions::Operator::{self, Different, Equal};
use service_netlink::expressions::{Expr, Header, REG1, RawVerdict, SetRef, ct, meta};

use crate::plan::model::Mac;

pub(super) const TCP: u8 = 6;
const TCP_FLAGS_OFFSET: u32 = 13;
const INTERFACE_NAME_BYTES: usize = 16;

/// The offset and the length of the destination address in an IP header.
pub(super) const fn destination_field(is_ipv4: bool) -> (u32, u32) {
    if is_ipv4 { (16, 4) } else { (24, 16) }
}

#[derive(Default)]
pub(super) struct Rule(pub(super) Vec<Expr>);

impl Rule {
    pub(super) fn push(&mut self, expr: Expr) -> &mut Self {
        self.0.push(expr);
        self
    }

    pub(super) fn load(&mut self, value: &[u8]) -> &mut Self {
        self.push(Expr::Immediate { to: REG1, value: value.into() })
    }

    pub(super) fn load_payload(&mut self, header: Header, offset: u32, len: u32) -> &mut Self {
        self.push(Expr::Payload { header, offset, len, to: REG1 })
    }

    /// Loads the TCP flags. The rule does not match any other protocol.
    pub(super) fn load_tcp_flags(&mut self) -> &mut Self {
        self.match_protocol(TCP).load_payload(Header::Transport, TCP_FLAGS_OFFSET, 1)
    }

    pub(super) fn load_conntrack(&mut self, key: u32) -> &mut Self {
        self.push(Expr::Ct { key, to: REG1 })
    }

    /// Loads the remaining lifetime of the conntrack entry. It is converted to network byte order, because comparisons are bytewise.
    pub(super) fn load_expiration(&mut self) -> &mut Self {
        self.load_conntrack(ct::EXPIRATION).push(Expr::ToNetworkOrder { reg: REG1 })
    }

    pub(super) fn mask(&mut self, mask: &[u8]) -> &mut Self {
        self.push(Expr::Bitwise {
            reg: REG1,
            mask: mask.into(),
            xor: std::iter::repeat_n(0, mask.len()).collect(),
        })
    }

    pub(super) fn compare(&mut self, operator: Operator, value: &[u8]) -> &mut Self {
        self.push(Expr::Cmp { from: REG1, operator, with: value.into() })
    }

    pub(super) fn compare_masked(&mut self, operator: Operator, (mask, value): (u8, u8)) -> &mut Self {
        self.mask(&[mask]).compare(operator, &[value])
    }

    pub(super) fn look_up(&mut self, set: &str) -> &mut Self {
        self.push(Expr::Lookup { from: REG1, set: SetRef::Named(set.into()), to: None, absent: false })
    }

    pub(super) fn match_protocol(&mut self, protocol: u8) -> &mut Self {
        self.push(Expr::Meta { key: meta::L4PROTO, to: REG1 }).compare(Equal, &[protocol])
    }

    pub(super) fn match_frame_not_to(&mut self, mac: Mac) -> &mut Self {
        self.load_payload(Header::Link, 0, 6).compare(Different, &mac.0)
    }

    pub(super) fn match_destination(&mut self, address: IpAddr) -> &mut Self {
        let (offset, length) = destination_field(address.is_ipv4());
        self.load_payload(Header::Network, offset, length).compare(Equal, &address_bytes(address))
    }

    /// Matches the packets whose destination has been changed to `address`.
    pub(super) fn match_translated_to(&mut self, address: IpAddr) -> &mut Self {
        let key = if address.is_ipv4() { ct::DESTINATION_IPV4 } else { ct::DESTINATION_IPV6 };
        self.match_conntrack(ct::STATUS, ct::DNAT).match_destination(address);
        self.push(Expr::CtOriginal { key, to: REG1 }).compare(Different, &address_bytes(address))
    }

    pub(super) fn match_interface(&mut self, key: u32, name: &str) -> &mut Self {
        let mut padded = name.as_bytes().to_vec();
        padded.resize(INTERFACE_NAME_BYTES, 0);
        self.push(Expr::Meta { key, to: REG1 }).compare(Equal, &padded)
    }

    /// Matches the packets to an address that have arrived on a link.
    pub(super) fn match_arrival(&mut self, link: &str, address: IpAddr) -> &mut Self {
        self.match_interface(meta::IIFNAME, link).match_destination(address)
    }

    pub(super) fn match_no_route_to_source(&mut self) -> &mut Self {
        self.push(Expr::RouteToSource { to: REG1 }).compare(Equal, &[0; 4])
    }

    pub(super) fn match_state(&mut self, states: u32) -> &mut Self {
        self.match_conntrack(ct::STATE, states)
    }

    /// Matches if a field of the packet's conntrack entry has any of these bits.
    fn match_conntrack(&mut self, key: u32, bits: u32) -> &mut Self {
        self.load_conntrack(key).mask(&bits.to_ne_bytes()).compare(Different, &[0; 4])
    }

    pub(super) fn count(&mut self, counter: &'static str) -> &mut Self {
        self.push(Expr::CountIn(counter))
    }

    pub(super) fn set_verdict(&mut self, verdict: RawVerdict) -> &mut Self {
        self.push(Expr::Verdict(verdict))
    }

    pub(super) fn jump(&mut self, chain: &str) -> &mut Self {
        self.set_verdict(RawVerdict::Jump(chain.into()))
    }
}
