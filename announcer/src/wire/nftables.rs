//! The nftables transactions that install forwarding rules. Each IP family has a table such as this:
//!
//! ```text
//! table ip service-announcer-1f2e3d4c { flags owner
//!     chain prerouting { type filter hook prerouting priority -150
//!         meta l4proto tcp  tcp flags & (syn | ack) != syn  ct state new,invalid  jump stray }
//!     chain stray { iif LINK  ip daddr ADDRESS  dup to NEXT_HOP device LINK  drop }
//! }
//! ```
//!
//! A stray packet is in the middle of a connection that this node does not know. The numbers are those of the kernel's
//! `linux/netfilter/nf_tables.h`.

use std::net::IpAddr;

use netlink_bindings::builtin::Nlmsghdr;
use netlink_bindings::utils::{align, finalize_nested_header, push_nested_header, write_header};

use crate::plan::model::Forward;

const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NEW_TABLE: u16 = 0xa00;
const DELETE_TABLE: u16 = 0xa02;
const NEW_CHAIN: u16 = 0xa03;
const NEW_RULE: u16 = 0xa06;
const REQUEST: u16 = 1;
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
/// The kernel deletes such a table when the socket that created it closes, and lets no other socket change it.
const OWNER: u32 = 2;
const PREROUTING: u32 = 0;
/// After connection tracking, and before the proxy rewrites the destination.
const PRIORITY: i32 = -150;
const STRAY: &str = "stray";

const VERDICT_REGISTER: u32 = 0;
const REGISTER: u32 = 1;
const SECOND_REGISTER: u32 = 2;
const META_IIF: u32 = 4;
const META_L4PROTO: u32 = 16;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const EQUAL: u32 = 0;
const DIFFERENT: u32 = 1;
const DROP: i32 = 0;
const JUMP: i32 = -3;
const TCP: u8 = 6;
const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
const CT_STATE: u32 = 0;
const CT_INVALID: u32 = 1;
const CT_NEW: u32 = 8;

/// The table of one IP family.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) is_ipv4: bool,
}

impl Table {
    /// A transaction that replaces the table's rules. Without rules, it deletes the table.
    pub(crate) fn replace(&self, forwards: &[Forward]) -> Vec<u8> {
        let mut out = Vec::new();
        message(&mut out, BATCH_BEGIN, 0, [0, 0, 0, SUBSYSTEM], |_| {});
        // Creating the table first makes the deletion succeed even if there was none.
        self.create(&mut out);
        self.message(&mut out, DELETE_TABLE, 0, |_| {});
        if !forwards.is_empty() {
            self.create(&mut out);
            self.add_chains(&mut out);
            for forward in forwards {
                self.add_forward(&mut out, *forward);
            }
        }
        message(&mut out, BATCH_END, 0, [0, 0, 0, SUBSYSTEM], |_| {});
        out
    }

    /// Every message names its table in attribute 1.
    fn message(&self, out: &mut Vec<u8>, kind: u16, flags: u16, body: impl FnOnce(&mut Attributes)) {
        let family = if self.is_ipv4 { 2 } else { 10 };
        message(out, kind, flags, [family, 0, 0, 0], |attributes| body(attributes.text(1, &self.name)));
    }

    fn create(&self, out: &mut Vec<u8>) {
        self.message(out, NEW_TABLE, CREATE, |table| _ = table.number(2, OWNER));
    }

    fn add_chains(&self, out: &mut Vec<u8>) {
        self.message(out, NEW_CHAIN, CREATE, |chain| _ = chain.text(3, STRAY));
        self.message(out, NEW_CHAIN, CREATE, |chain| {
            chain.text(3, "prerouting").text(7, "filter");
            chain.nested(4, |hook| hook.number(1, PREROUTING).number(2, PRIORITY.cast_unsigned()));
        });
        self.add_rule(out, "prerouting", |rule| {
            rule.load_meta(META_L4PROTO).compare(EQUAL, &[TCP]);
            rule.load_payload(TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1)
                .mask(&[SYN | ACK])
                .compare(DIFFERENT, &[SYN]);
            rule.expression("ct", |ct| ct.number(1, REGISTER).number(2, CT_STATE));
            rule.mask(&(CT_NEW | CT_INVALID).to_ne_bytes()).compare(DIFFERENT, &[0; 4]);
            rule.verdict(|verdict| verdict.number(1, JUMP.cast_unsigned()).text(2, STRAY))
        });
    }

    fn add_forward(&self, out: &mut Vec<u8>, forward: Forward) {
        let link = forward.link.to_ne_bytes();
        let (destination_offset, length) = if self.is_ipv4 { (16, 4) } else { (24, 16) };
        self.add_rule(out, STRAY, |rule| {
            rule.load_meta(META_IIF).compare(EQUAL, &link);
            rule.load_payload(NETWORK_HEADER, destination_offset, length)
                .compare(EQUAL, &octets(forward.address));
            rule.load(REGISTER, &octets(forward.next_hop)).load(SECOND_REGISTER, &link);
            rule.expression("dup", |dup| dup.number(1, REGISTER).number(2, SECOND_REGISTER));
            rule.verdict(|verdict| verdict.number(1, DROP.cast_unsigned()))
        });
    }

    fn add_rule(
        &self,
        out: &mut Vec<u8>,
        chain: &str,
        expressions: impl FnOnce(&mut Attributes) -> &mut Attributes,
    ) {
        self.message(out, NEW_RULE, CREATE | APPEND, |rule| _ = rule.text(2, chain).nested(4, expressions));
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// `header` is the kernel's `struct nfgenmsg`.
fn message(out: &mut Vec<u8>, kind: u16, flags: u16, header: [u8; 4], body: impl FnOnce(&mut Attributes)) {
    let mut attributes = Attributes(header.to_vec());
    body(&mut attributes);
    let mut payload = attributes.0;
    align(&mut payload);
    let len = u32::try_from(Nlmsghdr::len() + payload.len()).unwrap_or(u32::MAX);
    out.extend(Nlmsghdr { len, r#type: kind, flags: flags | REQUEST, seq: 0, pid: 0 }.as_slice());
    out.extend(payload);
}

/// Appends netlink attributes.
struct Attributes(Vec<u8>);

impl Attributes {
    fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let start = write_header(&mut self.0, kind);
        self.0.extend(value);
        let length = u16::try_from(self.0.len() - start).unwrap_or(u16::MAX);
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self
    }

    fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    fn nested(&mut self, kind: u16, body: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        let start = push_nested_header(&mut self.0, kind);
        body(self);
        finalize_nested_header(&mut self.0, start);
        self
    }

    fn value(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.nested(kind, |data| data.bytes(1, value))
    }

    fn expression(&mut self, name: &str, body: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        self.nested(1, |expression| expression.text(1, name).nested(2, body))
    }

    fn load(&mut self, register: u32, value: &[u8]) -> &mut Self {
        self.expression("immediate", |immediate| immediate.number(1, register).value(2, value))
    }

    fn load_meta(&mut self, key: u32) -> &mut Self {
        self.expression("meta", |meta| meta.number(1, REGISTER).number(2, key))
    }

    fn load_payload(&mut self, header: u32, offset: u32, length: u32) -> &mut Self {
        self.expression("payload", |payload| {
            payload.number(1, REGISTER).number(2, header).number(3, offset).number(4, length)
        })
    }

    fn mask(&mut self, mask: &[u8]) -> &mut Self {
        let length = u32::try_from(mask.len()).unwrap_or(u32::MAX);
        self.expression("bitwise", |bitwise| {
            bitwise.number(1, REGISTER).number(2, REGISTER).number(3, length);
            bitwise.value(4, mask).value(5, &vec![0; mask.len()])
        })
    }

    fn compare(&mut self, operator: u32, value: &[u8]) -> &mut Self {
        self.expression("cmp", |cmp| cmp.number(1, REGISTER).number(2, operator).value(3, value))
    }

    fn verdict(&mut self, verdict: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        self.expression("immediate", |immediate| {
            immediate.number(1, VERDICT_REGISTER).nested(2, |data| data.nested(2, verdict))
        })
    }
}
