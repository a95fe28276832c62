//! Translates a rule to the kernel's instructions. The order and the registers are the same as with the `nft`
//! tool, so the tool lists the rules in their familiar form.

use ipnet::IpNet;
use service_api::address::Family;
use service_netlink::{
    attributes::{Bytes, address_bytes},
    expressions::{Expr, Header, Operator, REG1, RawVerdict, SetRef, VERDICT, ct, meta},
    message::family_number,
};

use super::super::{
    model::{Rule, Side, Statement},
    op::Op,
    shared::{CLIENT_KEY, Field, SharedSet, Term},
};
use super::elements::{RawElement, endpoint_bytes, index_key, intervals};
use crate::{
    endpoint::EndpointAddress,
    names::Name,
    scheduler::{SEED, Scheduler, Slots},
};

/// The first of the 32-bit registers.
const REG32: u32 = 8;
const WORD_SIZE: usize = 4;
const WORDS_PER_REGISTER: usize = 4;

/// An anonymous set, which belongs to one rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AnonymousSet {
    /// The kind of set.
    pub(crate) key: AnonymousKey,
    /// The elements, sorted by key.
    pub(crate) elements: Vec<RawElement>,
}

/// The kind of a rule's anonymous set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnonymousKey {
    /// A map from a number to an endpoint.
    Destinations,
    /// A map from a number to a chain.
    Chains,
    /// A set of address ranges.
    Addresses,
}

/// A rule that has been translated to instructions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LoweredRule {
    /// The instructions.
    pub(crate) exprs: Vec<Expr>,
    /// The rule's anonymous sets.
    pub(crate) sets: Vec<AnonymousSet>,
    /// The rule's comment.
    pub(crate) comment: Option<String>,
}

/// Translates a rule of a family to instructions.
pub(crate) fn lower(rule: &Rule, family: Family, scheduler: Scheduler) -> LoweredRule {
    let comment = rule.comment.map(str::to_owned);
    let mut lowering =
        Lowering { family, scheduler, rule: LoweredRule { exprs: Vec::new(), sets: Vec::new(), comment } };
    for statement in &rule.statements {
        lowering.lower_statement(statement);
    }
    lowering.rule
}

/// Translates the rule that a step adds, if any, to instructions.
pub(crate) fn lower_step(step: &Op, family: Family) -> Option<LoweredRule> {
    match step {
        Op::AddRule { rule, scheduler, .. } => Some(lower(rule, family, *scheduler)),
        Op::AddSharedRule { terms, .. } => Some(lower_terms(terms, family)),
        _ => None,
    }
}

/// Translates a rule of the shared layout to instructions.
pub(super) fn lower_terms(terms: &[Term], family: Family) -> LoweredRule {
    let mut lowering = Lowering { family, scheduler: Scheduler::Random, rule: LoweredRule::default() };
    for term in terms {
        lowering.lower_term(term);
    }
    lowering.rule
}

/// Returns the register that holds the word at this index of a concatenation, counted from [`REG1`].
fn register(word: usize) -> u32 {
    let word_u32 = u32::try_from(word).unwrap_or(0);
    if word.is_multiple_of(WORDS_PER_REGISTER) { REG1 + word_u32 / 4 } else { REG32 + word_u32 }
}

/// Returns the offset and the length of an address in the IP header.
const fn address_at(family: Family, side: Side) -> (u32, u32) {
    match (family, side) {
        (Family::V4, Side::Source) => (12, 4),
        (Family::V4, Side::Destination) => (16, 4),
        (Family::V6, Side::Source) => (8, 16),
        (Family::V6, Side::Destination) => (24, 16),
    }
}

const fn equal_unless(negated: bool) -> Operator {
    if negated { Operator::Different } else { Operator::Equal }
}

struct Lowering {
    family: Family,
    scheduler: Scheduler,
    rule: LoweredRule,
}

impl Lowering {
    fn push(&mut self, expr: Expr) {
        self.rule.exprs.push(expr);
    }

    fn add_anonymous_set(&mut self, key: AnonymousKey, elements: Vec<RawElement>) -> SetRef {
        self.rule.sets.push(AnonymousSet { key, elements });
        SetRef::Anonymous(self.rule.sets.len() - 1)
    }

    fn lower_term(&mut self, term: &Term) {
        match *term {
            Term::Plain(ref statement) => self.lower_statement(statement),
            Term::FrontendIn(set) => self.in_set(set.name().into(), set.key(), 0),
            Term::SizeIs(list, slots) => {
                let set = SharedSet::Sizes(list);
                self.in_set(set.name().into(), set.key(), slots);
            }
            Term::IsClient(ref set, id) => self.in_set(set.clone(), CLIENT_KEY, id),
            Term::SlotChoice(list, slots) => {
                let map = SharedSet::Endpoints(list);
                self.load_key(map.key(), slots, 0);
                self.nat_by_map(SetRef::Named(map.name().into()));
            }
            Term::RecordClient(ref set, id) => {
                self.load_key(CLIENT_KEY, 1, id);
                self.push(Expr::Update { set: set.clone(), from: REG1 });
            }
            Term::OneIn(modulus) => {
                self.push(Expr::Numgen { modulus, offset: 0, to: REG1 });
                self.push(Expr::Cmp { from: REG1, operator: Operator::Equal, with: index_key(0) });
            }
        }
    }

    /// Adds a lookup in `set`. If the set's key has a number field, `number` fills that field.
    ///
    /// `nft` has no syntax for a constant in a concatenation, so `number` is written as `numgen random mod 1 offset N`.
    fn in_set(&mut self, set: Name, key: &[Field], number: u32) {
        self.load_key(key, 1, number);
        self.lookup(SetRef::Named(set), None);
    }

    fn load_key(&mut self, key: &[Field], modulus: u32, offset: u32) {
        let mut word = 0;
        for field in key {
            let to = register(word);
            match field {
                Field::Source => word += self.load_address(Side::Source, word) - 1,
                Field::Destination => word += self.load_address(Side::Destination, word) - 1,
                Field::Protocol => self.push(Expr::Meta { key: meta::L4PROTO, to }),
                Field::Port => self.push(Expr::Payload { header: Header::Transport, offset: 2, len: 2, to }),
                Field::Number => self.push(Expr::Numgen { modulus, offset, to }),
            }
            word += 1;
        }
    }

    fn lower_statement(&mut self, statement: &Statement) {
        match statement {
            Statement::ConnectionIsNew => self.match_connection(ct::STATE, ct::NEW),
            Statement::ConnectionIsRewritten => self.match_connection(ct::STATUS, ct::DNAT),
            Statement::ProtocolIs(protocol) => {
                self.push(Expr::Meta { key: meta::L4PROTO, to: REG1 });
                self.push(Expr::Cmp {
                    from: REG1,
                    operator: Operator::Equal,
                    with: Bytes::from([protocol.number()]),
                });
            }
            Statement::AddressIn { side, negated, nets } => self.match_address_in(*side, *negated, nets),
            Statement::AddressInSet { side, set } => {
                self.load_address(*side, 0);
                self.lookup(SetRef::Named(set.clone()), None);
            }
            Statement::AddressIsLocal(side) => {
                let flags = if *side == Side::Source { 1 } else { 2 };
                self.push(Expr::Fib { flags, to: REG1 });
                let local: u32 = 2;
                self.push(Expr::Cmp {
                    from: REG1,
                    operator: Operator::Equal,
                    with: local.to_ne_bytes()[..].into(),
                });
            }
            Statement::Interface { negated, name, prefix } => {
                self.push(Expr::Meta { key: meta::IIFNAME, to: REG1 });
                let mut with: Bytes = name.as_bytes().into();
                if !prefix {
                    with.resize(16, 0);
                }
                self.push(Expr::Cmp { from: REG1, operator: equal_unless(*negated), with });
            }
            Statement::Marked(bits) => {
                self.push(Expr::Meta { key: meta::MARK, to: REG1 });
                self.match_bits(*bits);
            }
            Statement::ConnectionInSet(set) => {
                let words = self.load_address(Side::Source, 0);
                let words = words + self.load_address(Side::Destination, words);
                self.load_protocol_and_port(words);
                self.lookup(SetRef::Named(set.clone()), None);
            }
            Statement::Mark(bits) => self.update_mark(!bits, *bits),
            Statement::FlipMark(bits) => self.update_mark(u32::MAX, *bits),
            Statement::Remember(set) => {
                self.load_address(Side::Source, 0);
                self.push(Expr::Update { set: set.clone(), from: REG1 });
            }
            decision => self.lower_decision(decision),
        }
    }

    fn lower_decision(&mut self, statement: &Statement) {
        match statement {
            Statement::ByAddress(map) => {
                let words = self.load_address(Side::Destination, 0);
                self.load_protocol_and_port(words);
                self.lookup(SetRef::Named(map.clone()), Some(VERDICT));
            }
            Statement::ByPort(map) => {
                self.load_protocol_and_port(0);
                self.lookup(SetRef::Named(map.clone()), Some(VERDICT));
            }
            Statement::SendToOneOf(endpoints) => self.send_to_one_of(endpoints),
            Statement::GotoOneOf(chains) => {
                let elements = self.choose_slot(&self.scheduler.chain_slots(chains), |chain| RawElement {
                    map_verdict: Some(RawVerdict::Goto(chain.clone())),
                    ..RawElement::default()
                });
                let set = self.add_anonymous_set(AnonymousKey::Chains, elements);
                self.lookup(set, Some(VERDICT));
            }
            Statement::SendTo(endpoint) => {
                self.push(Expr::Immediate { to: REG1, value: address_bytes(endpoint.ip) });
                self.push(Expr::Immediate { to: REG1 + 1, value: endpoint.port.to_be_bytes()[..].into() });
                self.nat(REG1 + 1);
            }
            Statement::Masquerade => self.push(Expr::Masquerade),
            Statement::RedirectPing => {
                // The protocol number of ICMP and the type of an echo request (RFC 792; RFC 4443).
                let (icmp, echo_request) = if self.family == Family::V4 { (1, 8) } else { (58, 128) };
                self.push(Expr::Meta { key: meta::L4PROTO, to: REG1 });
                self.push(Expr::Cmp { from: REG1, operator: Operator::Equal, with: Bytes::from([icmp]) });
                self.push(Expr::Payload { header: Header::Transport, offset: 0, len: 1, to: REG1 });
                self.push(Expr::Cmp {
                    from: REG1,
                    operator: Operator::Equal,
                    with: Bytes::from([echo_request]),
                });
                self.push(Expr::Redirect);
            }
            Statement::Reject => {
                // "Port unreachable" (RFC 792; RFC 4443).
                let code = if self.family == Family::V4 { 3 } else { 4 };
                self.push(Expr::Reject { code });
            }
            Statement::Drop => self.push(Expr::Verdict(RawVerdict::Drop)),
            Statement::Jump(chain) => self.push(Expr::Verdict(RawVerdict::Jump(chain.clone()))),
            Statement::Goto(chain) => self.push(Expr::Verdict(RawVerdict::Goto(chain.clone()))),
            _ => {}
        }
    }

    fn nat(&mut self, port: u32) {
        self.push(Expr::Nat { family: family_number(self.family).into(), address: REG1, port });
    }

    /// Adds the instructions that choose a slot number with the scheduler. Returns the elements of the map in which that number is then
    /// looked up. `value` converts the target of each slot to an element.
    fn choose_slot<T>(&mut self, slots: &Slots<'_, T>, value: impl Fn(&T) -> RawElement) -> Vec<RawElement> {
        let modulus = slots.modulus();
        match self.scheduler {
            Scheduler::Random => self.push(Expr::Numgen { modulus, offset: 0, to: REG1 }),
            Scheduler::RoundRobin => self.push(Expr::Counter { modulus, to: REG1 }),
            Scheduler::SourceHash => {
                let (from, (offset, len)) = (REG1 + 1, address_at(self.family, Side::Source));
                self.push(Expr::Payload { header: Header::Network, offset, len, to: from });
                self.push(Expr::Hash { from, len, seed: SEED, modulus, to: REG1 });
            }
        }
        let elements = |key: fn(u32) -> Bytes| {
            slots
                .0
                .iter()
                .map(|(range, target)| RawElement { key: key(*range.start()), ..value(target) })
                .collect::<Vec<_>>()
        };
        if !slots.has_ranges() {
            return elements(index_key);
        }
        // The kernel compares the bounds of ranges byte by byte. A range ends where the next one starts.
        self.push(Expr::ToNetworkOrder { reg: REG1 });
        let bound = |number: u32| Bytes::from(&number.to_be_bytes()[..]);
        let mut ranges = elements(bound);
        ranges.push(RawElement { key: bound(modulus), is_range_end: true, ..RawElement::default() });
        ranges
    }

    fn send_to_one_of(&mut self, endpoints: &[EndpointAddress]) {
        let elements = self.choose_slot(&self.scheduler.endpoint_slots(endpoints), |endpoint| RawElement {
            data: Some(endpoint_bytes(*endpoint)),
            ..RawElement::default()
        });
        let set = self.add_anonymous_set(AnonymousKey::Destinations, elements);
        self.nat_by_map(set);
    }

    fn nat_by_map(&mut self, map: SetRef) {
        self.lookup(map, Some(REG1));
        let (_, len) = address_at(self.family, Side::Source);
        self.nat(register(len as usize / WORD_SIZE));
    }

    /// Loads an address into a concatenation at the index `word`, and returns the number of words that it occupies.
    fn load_address(&mut self, side: Side, word: usize) -> usize {
        let (offset, len) = address_at(self.family, side);
        self.push(Expr::Payload { header: Header::Network, offset, len, to: register(word) });
        len as usize / WORD_SIZE
    }

    fn load_protocol_and_port(&mut self, word: usize) {
        self.push(Expr::Meta { key: meta::L4PROTO, to: register(word) });
        self.push(Expr::Payload { header: Header::Transport, offset: 2, len: 2, to: register(word + 1) });
    }

    fn lookup(&mut self, set: SetRef, to: Option<u32>) {
        self.push(Expr::Lookup { from: REG1, set, to, absent: false });
    }

    fn match_connection(&mut self, key: u32, bits: u32) {
        self.push(Expr::Ct { key, to: REG1 });
        self.match_bits(bits);
    }

    /// Adds a match for a register that has at least one of these bits set.
    fn match_bits(&mut self, bits: u32) {
        let zero = Bytes::from([0; 4]);
        self.push(Expr::Bitwise { reg: REG1, mask: bits.to_ne_bytes()[..].into(), xor: zero.clone() });
        self.push(Expr::Cmp { from: REG1, operator: Operator::Different, with: zero });
    }

    fn update_mark(&mut self, mask: u32, xor: u32) {
        self.push(Expr::Meta { key: meta::MARK, to: REG1 });
        let (mask, xor) = (mask.to_ne_bytes()[..].into(), xor.to_ne_bytes()[..].into());
        self.push(Expr::Bitwise { reg: REG1, mask, xor });
        self.push(Expr::MetaSet { key: meta::MARK, from: REG1 });
    }

    fn match_address_in(&mut self, side: Side, negated: bool, nets: &[IpNet]) {
        let [net] = nets else {
            self.load_address(side, 0);
            let set = self.add_anonymous_set(AnonymousKey::Addresses, intervals(nets));
            self.push(Expr::Lookup { from: REG1, set, to: None, absent: negated });
            return;
        };
        let (offset, len) = address_at(self.family, side);
        let bits = net.prefix_len();
        let bytes = address_bytes(net.network());
        // A prefix of whole bytes is loaded and compared directly. Any other prefix needs a mask.
        if bits > 0 && bits % 8 == 0 {
            let len = u32::from(bits / 8);
            self.push(Expr::Payload { header: Header::Network, offset, len, to: REG1 });
            self.push(Expr::Cmp {
                from: REG1,
                operator: equal_unless(negated),
                with: bytes[..len as usize].into(),
            });
        } else {
            self.push(Expr::Payload { header: Header::Network, offset, len, to: REG1 });
            let (mask, xor) = (address_bytes(net.netmask()), std::iter::repeat_n(0, len as usize).collect());
            self.push(Expr::Bitwise { reg: REG1, mask, xor });
            self.push(Expr::Cmp { from: REG1, operator: equal_unless(negated), with: bytes });
        }
    }
}
