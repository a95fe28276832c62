//! The thread that connects the election to the packet sockets.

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
use super::link::{Link, MAX_FRAME_BYTES, station};
use super::messages::{Input, Report};
use crate::error::Error;
use crate::metrics::AnnouncerMetrics;
use crate::plan::candidates::Eligible;
use crate::plan::election::{Election, OutgoingFrame, Output, Setup};
use crate::plan::interfaces::{Allowed, Interface, restore_down_interfaces};
use crate::plan::model::{ClusterId, ElectionResult, Families, Heartbeat, LinkId, Mac, NodeId, ProcessId};
use crate::plan::rank::Attachment;
use crate::plan::timers::{Millis, Timers};
use crate::wire::frame::{Query, Statement, Station, solicited_node};

/// How many frames of a link are read before the election advances, so that a flood cannot stop the heartbeats.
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
    eligible: Eligible,
    /// The interfaces that were chosen for the address.
    chosen: Vec<(LinkId, Attachment)>,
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
            // ARP and NDP requests are answered last, because after a stall a later frame may show that another node has taken over.
            for (index, query) in queries {
                if let Some((link, holder)) =
                    self.links.get(&index).zip(self.election.answer(index, query.address))
                {
                    link.send(&link.station.answer(query, holder));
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
                let Ok(received) = link.station.read(frame) else {
                    self.malformed.inc();
                    continue;
                };
                let now = self.now();
                let is_remote = received.source != link.station.mac;
                if is_remote {
                    self.election.hear_link(index, received.source, now);
                }
                if let Some((mut from, heartbeat)) = received.heartbeat {
                    // Nothing can be forwarded to a node in another subnet, so such a node is treated as if it had no IPv4 address.
                    if self.interface(index).is_some_and(|one| one.is_in_other_subnet(from.ipv4)) {
                        from.ipv4 = Ipv4Addr::UNSPECIFIED;
                    }
                    self.election.hear_heartbeat(index, from, heartbeat, now);
                }
                if let Some(Statement { address, mac, holder, proxied_to }) = received.statement {
                    // A switch with ARP suppression may reply on behalf of this node.
                    let is_foreign = is_remote && mac != link.station.mac;
                    // MetalLB's NDP replies look like the replies of an NDP proxy, so an NDP reply from a node always counts as proof that
                    // the node uses the address.
                    let needs_proof = self.addresses.contains_key(&address)
                        && (address.is_ipv4() || !self.election.is_peer(mac));
                    if holder.is_some() || (is_foreign && !(needs_proof && proxied_to.is_some())) {
                        self.election.hear_answer(index, address, mac, holder, now);
                    } else if is_foreign && proxied_to == Some(self.arp_sender_for(index, address).into()) {
                        // A host that replies has finished its own conflict detection, so an ARP probe cannot make it give up the address.
                        let anonymous = Station { ipv4: Ipv4Addr::UNSPECIFIED, ..link.station };
                        link.send(&anonymous.probe(address, Some(mac)));
                    }
                    let is_gateway = self.interface(index).is_some_and(|one| one.gateways.contains(&address));
                    if is_gateway && received.query.is_none() {
                        self.election.hear_gateway(index);
                    }
                }
                if let Some(check) = received.query.filter(|query| query.is_conflict_check && is_remote) {
                    self.election.hear_conflict_check(index, check.address, check.requester_mac, now);
                }
                queries.extend(received.query.map(|query| (index, query)));
            }
        }
        (queries, has_more)
    }

    fn broadcast(&self, heartbeat: &Heartbeat) {
        for link in self.links.values() {
            link.send(&link.station.heartbeat(heartbeat));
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
            let prober = Station { ipv4: self.arp_sender_for(index, address), ..link.station };
            match outgoing {
                OutgoingFrame::Probe(host) => link.send(&prober.probe(address, host)),
                OutgoingFrame::Resolve(mac) => self.resolve(interface, address, Some(mac)),
                OutgoingFrame::Announce(holder, host) => {
                    link.send(&link.station.announcement(address, holder, host));
                }
            }
        }
        if let Some(forwards) = output.forwards {
            // If the forwarder thread has failed, addresses still move after a timeout, but without their forwarding rules.
            let _ = self.forwarder.send(Request::Install(forwards));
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
        self.interface(index).and_then(|one| one.ipv4_in_subnet_of(address)).unwrap_or(Ipv4Addr::UNSPECIFIED)
    }

    /// Sends an ARP or NDP request for the address of a gateway or a node. Like the kernel, this function never uses the unspecified
    /// address as the source.
    fn resolve(&self, interface: &Interface, address: IpAddr, host: Option<Mac>) {
        let Some(link) = self.links.get(&interface.index) else { return };
        let station = Station {
            ipv4: interface.ipv4_in_subnet_of(address).unwrap_or(link.station.ipv4),
            ..link.station
        };
        let source: IpAddr = if address.is_ipv4() { station.ipv4.into() } else { station.ipv6.into() };
        if !source.is_unspecified() {
            link.send(&station.probe(address, host));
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
                for (address, eligible) in changes {
                    if let Some(eligible) = eligible {
                        self.set_eligible(address, eligible);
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
            Input::Installed(forwards) => {
                self.election.set_installed(&forwards);
                let targets = forwards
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

    fn set_eligible(&mut self, address: IpAddr, mut eligible: Eligible) {
        let mut awaits_proxy = false;
        if let Some(before) = self.addresses.remove(&address) {
            // A holder that is no longer a candidate keeps answering on the same interfaces until a successor takes over.
            if eligible.interfaces == Allowed::default() {
                eligible.interfaces = before.eligible.interfaces;
            }
            let has_new_health_check =
                eligible.health_checks.iter().any(|port| !before.eligible.health_checks.contains(port));
            if has_new_health_check {
                self.report(Report::NewEndpoints(address, eligible.health_checks.clone()));
            }
            awaits_proxy = has_new_health_check || before.awaits_proxy;
        }
        self.addresses.insert(address, AddressEntry { eligible, chosen: Vec::new(), awaits_proxy });
    }

    /// Chooses the interfaces of these addresses, and passes the addresses to the election.
    fn update_addresses(&mut self, changed: &[IpAddr]) {
        for address in changed {
            if let Some(entry) = self.addresses.get_mut(address) {
                entry.chosen = entry.eligible.interfaces.choose(*address, &self.interfaces);
            }
        }
        self.update_links();
        let open = self.interfaces.iter().filter(|one| self.links.contains_key(&one.index));
        let links = open.map(|one| (one.index, !one.gateways.is_empty())).collect();
        self.election.set_links(&links, self.now());
        for address in changed {
            self.pass_to_election(*address);
        }
    }

    fn pass_to_election(&mut self, address: IpAddr) {
        let Some(entry) = self.addresses.get(&address) else { return };
        let open = entry.chosen.iter().filter(|(index, _)| self.links.contains_key(index));
        let used = open.clone().filter_map(|(index, _)| self.interface(*index));
        let setup = Setup {
            eligible: entry.eligible.clone(),
            links: used.clone().map(|one| one.index).collect(),
            link_names: used.clone().map(|one| one.name.clone()).collect(),
            attachment: open.map(|(_, attachment)| *attachment).max().unwrap_or_default(),
            is_broadcast: used.clone().any(|one| one.has_broadcast_address(address)),
            is_routed: entry.eligible.interfaces.is_routed(address, used.clone()),
            configured_on: self.interfaces.iter().find(|one| one.owns(address)).map(|one| one.name.clone()),
            awaits_proxy: entry.awaits_proxy,
        };
        self.election.set_address(address, setup, self.now());
    }

    /// Listens on the interfaces that were chosen for any address. Also listens on the interfaces of the default routes, so that nodes that
    /// serve no address are heard too.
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
            let station = station(self.cluster, interface);
            // A link stays open even if no address uses it any more, because opening it again would delay the next election.
            let is_used =
                groups.contains_key(&index) || !interface.gateways.is_empty() || before.contains_key(&index);
            let Some(address) = self.bind_addresses.get(&index).filter(|_| is_used) else { continue };
            let opened = before.remove(&index).map_or_else(|| Link::open(station, address), Ok);
            let result = opened.and_then(|link| {
                let link = self.links.entry(index).or_insert(link);
                if std::mem::replace(&mut link.station, station).mac != station.mac {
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
