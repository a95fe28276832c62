//! The thread that connects the election to the packet sockets.
//!
//! The election chooses the *holder* of each address, which is the node that answers ARP and NDP for it. The *candidates* of an address are
//! the nodes that may hold it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc;
use std::task::Poll;
use std::time::Duration;

use nix::sys::socket::LinkAddr;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::forwarder::{self, Request};
use super::link::{Link, MAX_FRAME_BYTES, link_identity};
use super::messages::{Input, Report};
use crate::error::Error;
use crate::metrics::AnnouncerMetrics;
use crate::plan::candidates::Eligibility;
use crate::plan::election::{AddressSetup, Election, OutgoingFrame, Output};
use crate::plan::interfaces::{AllowedInterfaces, Interface, restore_down_interfaces};
use crate::plan::model::{ClusterId, ElectionResult, Families, Heartbeat, LinkId, Mac, NodeId, ProcessId};
use crate::plan::rank::Attachment;
use crate::plan::timers::{Millis, Timers};
use crate::wire::frame::{LinkIdentity, Query, Statement, solicited_node};

/// At most this many frames are read from a link before the election advances, so that a flood cannot stop the heartbeats.
const MAX_FRAMES_PER_READ: usize = 2000;

/// Starts the thread, which inherits the caller's network namespace. It exits after [`Input::Leave`], or when all senders are dropped.
pub(crate) fn start(
    (cluster, node): (ClusterId, NodeId),
    timers: Timers,
    metrics: AnnouncerMetrics,
    (input_sender, inputs): (&UnboundedSender<Input>, UnboundedReceiver<Input>),
    reports: UnboundedSender<Report>,
) -> Result<impl Future<Output = Result<(), Error>>, Error> {
    let [.., r0, r1, r2, r3] = RandomState::new().hash_one(node.0).to_be_bytes();
    let own_process = ProcessId { node, instance: u32::from_be_bytes([r0, r1, r2, r3]) };
    let malformed = metrics.malformed_packets.clone();
    let forwarder =
        forwarder::start(own_process.instance, metrics, input_sender.downgrade()).map_err(Error::Thread)?;
    let (done, result) = oneshot::channel();
    let run = move || {
        let responder = Responder {
            cluster,
            election: Election::new(own_process, timers, 0),
            started: Instant::now(),
            addresses: BTreeMap::new(),
            interfaces: Vec::new(),
            bind_addresses: BTreeMap::new(),
            links: BTreeMap::new(),
            failed: BTreeSet::new(),
            malformed,
            forwarder,
            reports,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let _ = done.send(runtime.map(|runtime| runtime.block_on(responder.run(inputs))));
    };
    std::thread::Builder::new().name("announcer".to_owned()).spawn(run).map_err(Error::Thread)?;
    Ok(async { result.await.unwrap_or_else(|_| Err(io::Error::other("it panicked"))).map_err(Error::Thread) })
}

/// An address that takes part in the election.
struct AddressEntry {
    eligibility: Eligibility,
    /// The interfaces that were chosen for the address.
    chosen: Vec<(LinkId, Attachment)>,
    /// Whether the Service proxy has yet to report that it serves a new local endpoint.
    awaits_proxy: bool,
}

struct Responder {
    cluster: ClusterId,
    election: Election,
    started: Instant,
    addresses: BTreeMap<IpAddr, AddressEntry>,
    interfaces: Vec<Interface>,
    bind_addresses: BTreeMap<LinkId, LinkAddr>,
    links: BTreeMap<LinkId, Link>,
    /// The interfaces whose failure has been reported.
    failed: BTreeSet<LinkId>,
    malformed: Counter,
    forwarder: mpsc::Sender<Request>,
    reports: UnboundedSender<Report>,
}

impl Responder {
    async fn run(mut self, mut inputs: UnboundedReceiver<Input>) {
        loop {
            let (queries, has_more) = self.receive();
            let now = self.now();
            let output = self.election.advance(now);
            self.send(output);
            // Answer ARP and NDP requests last. If this process was stalled, a frame further back in the queue may show that another node
            // has taken over.
            for (index, query) in queries {
                if let Some((link, holder)) =
                    self.links.get(&index).zip(self.election.answer(index, query.address))
                {
                    link.send(&link.identity.answer(query, holder));
                }
            }
            if let Some(final_heartbeat) = self.election.final_heartbeat(now) {
                let abandoned = self.election.held().map(|address| (address, ElectionResult::Abandoned));
                self.report(Report::ElectionResults(abandoned.collect()));
                return self.broadcast(&final_heartbeat);
            }
            let next = if has_more { now } else { self.election.next_step() };
            let arrival = std::future::poll_fn(|context| {
                let has_arrived = self.links.values().any(|link| link.poll_arrival(context).is_ready());
                if has_arrived { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                input = inputs.recv() => match input {
                    Some(input) => self.apply(input),
                    None => return,
                },
                () = arrival => {}
                () = tokio::time::sleep_until(self.started + Duration::from_millis(next)) => {}
            }
        }
    }

    fn now(&self) -> Millis {
        self.started.elapsed().as_millis().try_into().unwrap_or(Millis::MAX)
    }

    /// Passes the queued frames to the election. Returns the ARP and NDP requests among them, and whether more frames may be queued.
    fn receive(&mut self) -> (Vec<(LinkId, Query)>, bool) {
        let mut queries = Vec::new();
        let mut has_more = false;
        let mut buffer = [0; MAX_FRAME_BYTES];
        for (&index, link) in &self.links {
            for count in 1..=MAX_FRAMES_PER_READ {
                let Some(frame) = link.receive(&mut buffer) else { break };
                has_more |= count == MAX_FRAMES_PER_READ;
                let Ok(received) = link.identity.read(frame) else {
                    self.malformed.inc();
                    continue;
                };
                let now = self.now();
                let is_remote = received.source != link.identity.mac;
                if is_remote {
                    self.election.record_frame_from_host(index, received.source, now);
                }
                if let Some((mut from, heartbeat)) = received.heartbeat {
                    // Nothing can be forwarded to a node in another subnet, so such a node is treated as if it had no IPv4 address.
                    if self.interface(index).is_some_and(|interface| interface.is_in_other_subnet(from.ipv4))
                    {
                        from.ipv4 = Ipv4Addr::UNSPECIFIED;
                    }
                    self.election.record_heartbeat(index, from, heartbeat, now);
                }
                if let Some(Statement { address, mac, holder, proxy_reply_recipient }) = received.statement {
                    // A switch with ARP suppression may reply on behalf of this node.
                    let is_foreign = is_remote && mac != link.identity.mac;
                    // A reply may come from an ARP or NDP proxy, so the sender must prove that it uses the address itself. An NDP reply
                    // from a node needs no proof, because it may come from MetalLB, whose replies look like those of a proxy.
                    let needs_proof = self.addresses.contains_key(&address)
                        && (address.is_ipv4() || !self.election.is_peer(mac));
                    if holder.is_some() || (is_foreign && !(needs_proof && proxy_reply_recipient.is_some())) {
                        self.election.record_answer(index, address, mac, holder, now);
                    } else if is_foreign
                        && proxy_reply_recipient == Some(self.arp_sender_for(index, address).into())
                    {
                        // Request the proof with an ARP probe, which proxies ignore. The probe is harmless, because a host
                        // that replies has already finished its own conflict detection.
                        let anonymous = LinkIdentity { ipv4: Ipv4Addr::UNSPECIFIED, ..link.identity };
                        link.send(&anonymous.probe(address, Some(mac)));
                    }
                    let is_gateway =
                        self.interface(index).is_some_and(|interface| interface.gateways.contains(&address));
                    if is_gateway && received.query.is_none() {
                        self.election.record_gateway_reply(index);
                    }
                }
                if let Some(check) = received.query.filter(|query| query.is_conflict_check && is_remote) {
                    self.election.record_conflict_check(index, check.address, check.requester_mac, now);
                }
                queries.extend(received.query.map(|query| (index, query)));
            }
        }
        (queries, has_more)
    }

    fn broadcast(&self, heartbeat: &Heartbeat) {
        for link in self.links.values() {
            link.send(&link.identity.heartbeat(heartbeat));
        }
    }

    fn send(&self, output: Output) {
        for heartbeat in &output.heartbeats {
            self.broadcast(heartbeat);
        }
        for interface in output.gateway_probes.iter().filter_map(|index| self.interface(*index)) {
            for gateway in interface.gateways.iter().filter(|gateway| !gateway.is_unspecified()) {
                self.resolve(interface, *gateway, None);
            }
        }
        for (index, address, outgoing) in output.outgoing_frames {
            let Some((link, interface)) = self.links.get(&index).zip(self.interface(index)) else { continue };
            let prober = LinkIdentity { ipv4: self.arp_sender_for(index, address), ..link.identity };
            match outgoing {
                OutgoingFrame::Probe(host) => link.send(&prober.probe(address, host)),
                OutgoingFrame::Resolve(mac) => self.resolve(interface, address, Some(mac)),
                OutgoingFrame::Announce(holder, host) => {
                    link.send(&link.identity.announcement(address, holder, host));
                }
            }
        }
        if let Some(forwarding_rules) = output.forwarding_rules {
            // If the forwarder thread has failed, addresses still move after a timeout, but without their forwarding rules.
            let _ = self.forwarder.send(Request::Install(forwarding_rules));
        }
        if !output.election_results.is_empty() {
            self.report(Report::ElectionResults(output.election_results));
        }
        if let Some(membership) = output.membership {
            self.report(Report::Membership(membership));
        }
    }

    /// Returns the sender address to put in ARP requests for `address`.
    ///
    /// A host may ignore a request whose sender is in another subnet, but it must answer an ARP probe, whose sender is 0.0.0.0. So this
    /// returns 0.0.0.0 if the interface has no address in the subnet of `address`.
    fn arp_sender_for(&self, index: LinkId, address: IpAddr) -> Ipv4Addr {
        self.interface(index)
            .and_then(|interface| interface.ipv4_in_subnet_of(address))
            .unwrap_or(Ipv4Addr::UNSPECIFIED)
    }

    /// Sends an ARP or NDP request for the address of a gateway or a node. Like the kernel, this function never uses the unspecified
    /// address as the source.
    fn resolve(&self, interface: &Interface, address: IpAddr, host: Option<Mac>) {
        let Some(link) = self.links.get(&interface.index) else { return };
        let identity = LinkIdentity {
            ipv4: interface.ipv4_in_subnet_of(address).unwrap_or(link.identity.ipv4),
            ..link.identity
        };
        let source: IpAddr = if address.is_ipv4() { identity.ipv4.into() } else { identity.ipv6.into() };
        if !source.is_unspecified() {
            link.send(&identity.probe(address, host));
        }
    }

    fn report(&self, report: Report) {
        // The channel is closed only while the announcer shuts down.
        let _ = self.reports.send(report);
    }

    fn interface(&self, index: LinkId) -> Option<&Interface> {
        self.interfaces.iter().find(|interface| interface.index == index)
    }

    fn apply(&mut self, input: Input) {
        match input {
            Input::Addresses(changes) => {
                let mut changed = Vec::new();
                for (address, eligibility) in changes {
                    if let Some(eligibility) = eligibility {
                        self.set_eligible(address, eligibility);
                        changed.push(address);
                    } else {
                        self.addresses.remove(&address);
                        self.election.remove_address(address);
                    }
                }
                self.update_addresses(&changed);
                self.election.start();
            }
            Input::Interfaces(all) => {
                self.bind_addresses =
                    all.iter().map(|(interface, address)| (interface.index, *address)).collect();
                let mut interfaces: Vec<_> = all.into_iter().map(|(interface, _)| interface).collect();
                restore_down_interfaces(&mut interfaces, &self.interfaces);
                self.interfaces = interfaces;
                self.update_addresses(&self.addresses.keys().copied().collect::<Vec<_>>());
            }
            Input::Stale(is_stale) => self.election.set_stale(is_stale, self.now()),
            Input::Nodes(nodes) => self.election.set_nodes(nodes),
            Input::Proxy(state) => self.election.set_proxy(state),
            Input::EndpointsServed(address) => {
                self.addresses.entry(address).and_modify(|entry| entry.awaits_proxy = false);
                self.pass_to_election(address);
            }
            Input::CanForward(families) => self.election.set_can_forward(families),
            Input::Installed(forwarding_rules) => {
                self.election.set_installed(&forwarding_rules);
                let targets = forwarding_rules
                    .iter()
                    .flat_map(|rule| rule.previous.iter().map(|(node, _)| (rule.address, *node)));
                self.report(Report::Forwarding(targets.collect()));
            }
            Input::Traffic { sent, arrivals } => {
                let lost = self.election.count_traffic(sent, arrivals, self.now());
                if lost != Families::default() {
                    let _ = self.forwarder.send(Request::Suspend(lost));
                }
            }
            Input::Leave => self.election.leave(self.now()),
        }
    }

    fn set_eligible(&mut self, address: IpAddr, mut eligibility: Eligibility) {
        let mut awaits_proxy = false;
        if let Some(before) = self.addresses.remove(&address) {
            // A holder that is no longer a candidate keeps answering on the same interfaces until a successor takes over.
            if eligibility.interfaces == AllowedInterfaces::default() {
                eligibility.interfaces = before.eligibility.interfaces;
            }
            let has_new_health_check =
                eligibility.health_checks.iter().any(|port| !before.eligibility.health_checks.contains(port));
            if has_new_health_check {
                self.report(Report::NewEndpoints(address, eligibility.health_checks.clone()));
            }
            awaits_proxy = has_new_health_check || before.awaits_proxy;
        }
        self.addresses.insert(address, AddressEntry { eligibility, chosen: Vec::new(), awaits_proxy });
    }

    /// Chooses the interfaces of these addresses, and passes the addresses to the election.
    fn update_addresses(&mut self, changed: &[IpAddr]) {
        for address in changed {
            if let Some(entry) = self.addresses.get_mut(address) {
                entry.chosen = entry.eligibility.interfaces.choose(*address, &self.interfaces);
            }
        }
        self.update_links();
        let open = self.interfaces.iter().filter(|interface| self.links.contains_key(&interface.index));
        let links = open.map(|interface| (interface.index, !interface.gateways.is_empty())).collect();
        self.election.set_links(&links, self.now());
        for address in changed {
            self.pass_to_election(*address);
        }
    }

    fn pass_to_election(&mut self, address: IpAddr) {
        let Some(entry) = self.addresses.get(&address) else { return };
        let open = entry.chosen.iter().filter(|(index, _)| self.links.contains_key(index));
        let used = open.clone().filter_map(|(index, _)| self.interface(*index));
        let setup = AddressSetup {
            eligibility: entry.eligibility.clone(),
            links: used.clone().map(|interface| interface.index).collect(),
            link_names: used.clone().map(|interface| interface.name.clone()).collect(),
            attachment: open.map(|(_, attachment)| *attachment).max().unwrap_or_default(),
            has_unusable_link: !used.clone().all(|interface| interface.is_usable_for(address)),
            is_broadcast: used.clone().any(|interface| interface.has_broadcast_address(address)),
            is_direct_route_only: entry.eligibility.interfaces.is_direct_route_only(address, used.clone()),
            configured_on: self
                .interfaces
                .iter()
                .find(|interface| interface.owns(address))
                .map(|interface| interface.name.clone()),
            awaits_proxy: entry.awaits_proxy,
        };
        self.election.set_address(address, setup, self.now());
    }

    /// Opens a packet socket on each interface that was chosen for an address. The interfaces of the default routes get a socket too, so
    /// that this node receives the heartbeats of nodes that serve no address.
    fn update_links(&mut self) {
        let mut groups: BTreeMap<LinkId, BTreeSet<_>> = BTreeMap::new();
        for (address, entry) in &self.addresses {
            for (index, _) in &entry.chosen {
                let groups = groups.entry(*index).or_default();
                if let IpAddr::V6(address) = address {
                    groups.insert(solicited_node(*address));
                }
            }
        }
        let mut before = std::mem::take(&mut self.links);
        let now = self.now();
        for interface in self.interfaces.iter().filter(|interface| interface.has_carrier) {
            let index = interface.index;
            let identity = link_identity(self.cluster, interface);
            // A link stays open even if no address uses it any more, because opening it again would delay the next election.
            let is_used =
                groups.contains_key(&index) || !interface.gateways.is_empty() || before.contains_key(&index);
            let Some(address) = self.bind_addresses.get(&index).filter(|_| is_used) else { continue };
            let opened = before.remove(&index).map_or_else(|| Link::open(identity, address), Ok);
            let result = opened.and_then(|link| {
                let link = self.links.entry(index).or_insert(link);
                if std::mem::replace(&mut link.identity, identity).mac != identity.mac {
                    self.election.announce_again(index, now);
                }
                link.groups.set(index, &groups.remove(&index).unwrap_or_default())
            });
            match result {
                Ok(()) => _ = self.failed.remove(&index),
                Err(error) if self.failed.insert(index) => {
                    self.report(Report::Failure { interface: interface.name.clone(), error });
                }
                Err(_) => {}
            }
        }
    }
}
