//! Simulates how the kernel passes the first packet of a connection through a table.
//!
//! The simulation does no I/O, and is independent of how the rules were built. Tests use it to assert what happens to packets rather than
//! how the rules are written.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
};

use crate::nft::{
    diff::{Slot, Table},
    model::{BaseKind, Chain, Container, Element, Hook, Key, Side, Statement, Verdict},
    shared::{FrontendKind, Route, SharedSet, Term},
};
use crate::{
    endpoint::{EndpointAddress, Protocol},
    names::Name,
};

/// The first packet of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The source address.
    pub source: IpAddr,
    /// The destination address.
    pub destination: IpAddr,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The destination port.
    pub port: u16,
    /// The interface on which the packet arrived, or `None` if this machine sends it.
    pub interface: Option<String>,
}

/// What happens to a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceResult {
    /// The packet continues to its original destination, where there may be no listener.
    Unchanged,
    /// The packet's destination is rewritten.
    Sent {
        /// The new destination.
        to: EndpointAddress,
        /// Whether the source is rewritten to the node's address.
        masqueraded: bool,
    },
    /// The packet is rejected with an error reply.
    Rejected,
    /// The packet is dropped silently.
    Dropped,
}

/// A simulated machine with a table.
#[derive(Debug)]
pub struct Tracer<'a> {
    table: &'a Table,
    shared: HashMap<Name, Vec<Vec<Term>>>,
    /// The clients that the shared layout has recorded for session affinity, each with its set and the ID of its endpoint.
    clients: BTreeSet<(Name, IpAddr, u32)>,
    chains: HashMap<&'a str, &'a Chain>,
    elements: HashMap<Slot, &'a Element>,
    /// The machine's own addresses.
    local: BTreeSet<IpAddr>,
    /// The clients in each session affinity set.
    affinity_clients: BTreeMap<Name, BTreeSet<IpAddr>>,
}

enum Outcome {
    /// The packet continues with the next base chain.
    Continues,
    /// The packet returns to the chain that jumped here. This is also the outcome when a chain that was entered by `goto` reaches no
    /// verdict.
    Returns,
    Final(TraceResult),
}

/// Whether a rule continues after one of its parts. If the rule stops, `Break` holds the outcome that it reached, if any.
type Flow = std::ops::ControlFlow<Option<Outcome>>;

const fn only_if(matches: bool) -> Flow {
    if matches { Flow::Continue(()) } else { Flow::Break(None) }
}

struct PacketState {
    packet: Packet,
    mark: u32,
    rewritten: bool,
    masqueraded: bool,
    /// The index that replaces each random choice.
    pick: usize,
}

impl<'a> Tracer<'a> {
    /// Creates a machine with these addresses and this table.
    pub fn new(table: &'a Table, local: impl IntoIterator<Item = IpAddr>) -> Self {
        Self {
            table,
            shared: table.shared_chains().map(|chain| (chain.name, chain.rules)).collect(),
            clients: BTreeSet::new(),
            chains: table.chains().map(|chain| (&*chain.name, chain)).collect(),
            elements: table.elements().map(|element| ((element.container, element.key), element)).collect(),
            local: local.into_iter().collect(),
            affinity_clients: BTreeMap::new(),
        }
    }

    /// Traces a packet. Each random choice takes the alternative with the index `pick`, modulo the number of alternatives.
    pub fn send(&mut self, packet: Packet, pick: usize) -> TraceResult {
        let is_locally_generated = packet.interface.is_none();
        let mut state = PacketState { packet, mark: 0, rewritten: false, masqueraded: false, pick };
        let first = if is_locally_generated { Hook::Output } else { Hook::Prerouting };
        for hook in [Some(first), None, Some(Hook::Postrouting)] {
            // The next hook of an incoming packet depends on its destination after DNAT.
            let hook = match hook {
                Some(hook) => hook,
                None if is_locally_generated => continue,
                None if self.local.contains(&state.packet.destination) => Hook::Input,
                None => Hook::Forward,
            };
            if let Outcome::Final(result) = self.run_hook(hook, &mut state) {
                return result;
            }
        }
        if state.rewritten {
            let to = EndpointAddress { ip: state.packet.destination, port: state.packet.port };
            TraceResult::Sent { to, masqueraded: state.masqueraded }
        } else {
            TraceResult::Unchanged
        }
    }

    fn run_hook(&mut self, hook: Hook, state: &mut PacketState) -> Outcome {
        let mut chains: Vec<&'a Chain> = self
            .chains
            .values()
            .copied()
            .filter(|chain| chain.base.is_some_and(|base| base.hook == hook))
            .collect();
        chains.sort_by_key(|chain| chain.base.map(|base| (base.priority, base.kind == BaseKind::Nat)));
        for chain in chains {
            if let Some(Outcome::Final(result)) = self.run_chain(&chain.name, state) {
                return Outcome::Final(result);
            }
        }
        Outcome::Continues
    }

    /// Runs a chain. Returns `None` if it reaches no verdict.
    fn run_chain(&mut self, name: &str, state: &mut PacketState) -> Option<Outcome> {
        let outcome = if let Some(rules) = self.shared.get(name).cloned() {
            rules.iter().find_map(|terms| {
                terms.iter().try_for_each(|term| self.run_term(term, state)).break_value()?
            })
        } else {
            let chain = *self.chains.get(name)?;
            chain.rules.iter().find_map(|rule| {
                rule.statements
                    .iter()
                    .try_for_each(|statement| self.run_statement(statement, state))
                    .break_value()?
            })
        };
        outcome.filter(|outcome| !matches!(outcome, Outcome::Returns))
    }

    fn run_statement(&mut self, statement: &Statement, state: &mut PacketState) -> Flow {
        if let Some(matches) = self.matches(statement, state) {
            return only_if(matches);
        }
        match statement {
            // The traced packets are never echo requests.
            Statement::RedirectPing => return only_if(false),
            Statement::Mark(bits) => state.mark |= bits,
            Statement::FlipMark(bits) => state.mark ^= bits,
            Statement::Remember(set) => {
                self.affinity_clients.entry(set.clone()).or_default().insert(state.packet.source);
            }
            decision => {
                if let Some(outcome) = self.decide(decision, state) {
                    return Flow::Break(Some(outcome));
                }
            }
        }
        Flow::Continue(())
    }

    fn run_term(&mut self, term: &Term, state: &mut PacketState) -> Flow {
        match *term {
            Term::Plain(ref statement) => self.run_statement(statement, state),
            Term::FrontendIn(set) => only_if(matches!(set, SharedSet::Frontends(kind, policy)
                if self.route(kind, &state.packet).is_some_and(|route| route.policy == policy))),
            Term::SizeIs(list, slots) => only_if(
                self.route(list.kind, &state.packet)
                    .is_some_and(|route| route.sizes().any(|size| size == (list, slots))),
            ),
            Term::SlotChoice(list, slots) => {
                let route = self.route(list.kind, &state.packet);
                let endpoint =
                    route.and_then(|route| route.list(list.local).get(state.pick % slots as usize));
                Flow::Break(endpoint.map(|endpoint| rewrite(state, *endpoint)))
            }
            Term::IsClient(ref set, id) => {
                only_if(self.clients.contains(&(set.clone(), state.packet.source, id)))
            }
            Term::RecordClient(ref set, id) => {
                self.clients.insert((set.clone(), state.packet.source, id));
                Flow::Continue(())
            }
            // A traced packet is never ICMP.
            Term::OneIn(count) => {
                // Consecutive rules each offer one alternative. Decrementing `pick` after each miss makes the rule at that index match.
                let index = state.pick % count as usize;
                state.pick = index.saturating_sub(1);
                only_if(index == 0)
            }
        }
    }

    fn route(&self, kind: FrontendKind, packet: &Packet) -> Option<&'a Route> {
        self.table.route(match kind {
            FrontendKind::Address => Key::AddressAndPort(packet.destination, packet.protocol, packet.port),
            FrontendKind::NodePort => Key::Port(packet.protocol, packet.port),
        })
    }

    /// Returns whether the packet satisfies a condition, or `None` if the statement is not a condition.
    fn matches(&self, statement: &Statement, state: &PacketState) -> Option<bool> {
        let packet = &state.packet;
        let address_of = |side: Side| match side {
            Side::Source => packet.source,
            Side::Destination => packet.destination,
        };
        Some(match statement {
            Statement::ConnectionIsNew => true,
            Statement::ConnectionIsRewritten => state.rewritten,
            Statement::ProtocolIs(protocol) => packet.protocol == *protocol,
            Statement::AddressIn { side, negated, nets } => {
                nets.iter().any(|net| net.contains(&address_of(*side))) != *negated
            }
            Statement::AddressInSet { side, set } => self.in_set(set, address_of(*side)),
            Statement::AddressIsLocal(side) => self.local.contains(&address_of(*side)),
            Statement::Interface { negated, name, prefix } => {
                let input_interface = packet.interface.as_deref().unwrap_or_default();
                (if *prefix { input_interface.starts_with(name.as_str()) } else { input_interface == name })
                    != *negated
            }
            Statement::Marked(bits) => state.mark & bits != 0,
            Statement::ConnectionInSet(set) => {
                packet.source == packet.destination
                    && self
                        .element(set, Key::Connection(packet.source, packet.protocol, packet.port))
                        .is_some()
            }
            _ => return None,
        })
    }

    fn in_set(&self, set: &Name, ip: IpAddr) -> bool {
        if Container::by_name(set).is_some() {
            return self.element(set, Key::Address(ip)).is_some();
        }
        self.affinity_clients.get(set).is_some_and(|clients| clients.contains(&ip))
    }

    fn element(&self, set: &str, key: Key) -> Option<&'a Element> {
        self.elements.get(&(Container::by_name(set)?, key)).copied()
    }

    fn decide(&mut self, statement: &Statement, state: &mut PacketState) -> Option<Outcome> {
        let packet = &state.packet;
        let key = match statement {
            Statement::ByAddress(_) => Key::AddressAndPort(packet.destination, packet.protocol, packet.port),
            _ => Key::Port(packet.protocol, packet.port),
        };
        match statement {
            Statement::ByAddress(map) | Statement::ByPort(map) => {
                match self.element(map, key).and_then(|element| element.verdict.as_ref())? {
                    Verdict::Drop => Some(Outcome::Final(TraceResult::Dropped)),
                    Verdict::Goto(chain) => Some(self.run_chain(chain, state).unwrap_or(Outcome::Returns)),
                }
            }
            Statement::Goto(chain) => Some(self.run_chain(chain, state).unwrap_or(Outcome::Returns)),
            Statement::GotoOneOf(chains) => {
                let chain = chains.get(state.pick % chains.len().max(1))?;
                Some(self.run_chain(chain, state).unwrap_or(Outcome::Returns))
            }
            Statement::Jump(chain) => self.run_chain(chain, state),
            Statement::SendToOneOf(endpoints) => {
                let endpoint = *endpoints.get(state.pick % endpoints.len().max(1))?;
                Some(rewrite(state, endpoint))
            }
            Statement::SendTo(endpoint) => Some(rewrite(state, *endpoint)),
            Statement::Masquerade => {
                state.masqueraded = true;
                Some(Outcome::Continues)
            }
            Statement::Reject => Some(Outcome::Final(TraceResult::Rejected)),
            Statement::Drop => Some(Outcome::Final(TraceResult::Dropped)),
            _ => None,
        }
    }
}

const fn rewrite(state: &mut PacketState, endpoint: EndpointAddress) -> Outcome {
    state.packet.destination = endpoint.ip;
    state.packet.port = endpoint.port;
    state.rewritten = true;
    Outcome::Continues
}
