//! The thread that installs forwarding rules. It is a separate thread because its nftables transactions can block on the transactions of a
//! Service proxy, and that wait must not delay heartbeats.
//!
//! The *holder* of an address is the node that announces it. After an address has moved, the rules on the new holder forward the packets of
//! established connections to the previous holders. A previous holder sends a packet back if it does not know the connection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::netdevice::index_to_name;
use service_netlink::socket::{Socket, Subsystem};
use tokio::sync::mpsc::WeakUnboundedSender;

use super::messages::Input;
use crate::metrics::AnnouncerMetrics;
use crate::plan::model::{Families, ForwardingRule, LinkId, NodeId};
use crate::wire::nftables::{ARRIVED, DIVERTED, KernelSettings, RECEIVED, SENT, Table, packet_count};

/// The time between two readings of the counters.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// If this many packets were diverted to other nodes but have not left this node, then this node is dropping them. A smaller number may
/// just be packets in flight.
const BLOCKED_PACKETS: u64 = 3;
/// How long forwarding is suspended after a failure.
const SUSPENSION: Duration = Duration::from_mins(1);
/// The loopback interface has this index in every network namespace.
const LOOPBACK: LinkId = 1;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot update the nftables rules: {0}")]
    Rules(#[from] io::Error),
    #[error(
        "forwarded packets do not leave this node; allow output to the pools' addresses in the node's firewall, and check \
         that the node has a direct route to the other nodes (for IPv6, the node also needs a link-local address)"
    )]
    Blocked,
    #[error(
        "forwarded packets do not reach the other nodes; let the switch or hypervisor accept any source address from nodes"
    )]
    Lost,
}

/// A message to the thread.
pub(super) enum Request {
    /// Replace the installed rules with this list.
    Install(Vec<ForwardingRule>),
    /// Suspend forwarding for these IP families, because the network drops their forwarded packets.
    Suspend(Families),
}

/// Starts the thread. The kernel deletes the thread's nftables rules when the returned sender is dropped or the process exits.
pub(super) fn start(
    instance: u32,
    metrics: AnnouncerMetrics,
    inputs: WeakUnboundedSender<Input>,
) -> io::Result<mpsc::Sender<Request>> {
    let (sender, requests) = mpsc::channel();
    let run = move || {
        // The channel is closed only while the announcer shuts down.
        let notify = |input| _ = inputs.upgrade().map(|inputs| inputs.send(input));
        let name = format!("service-announcer-{instance:08x}");
        let mut ipv4 = TableWriter::open(&name, Ipv4Addr::UNSPECIFIED.into());
        let mut ipv6 = TableWriter::open(&name, Ipv6Addr::UNSPECIFIED.into());
        let mut families = Families { ipv4: ipv4.is_ok(), ipv6: ipv6.is_ok() };
        notify(Input::CanForward(families));
        if let (Err(error), _) | (_, Err(error)) = (&ipv4, &ipv6) {
            let families = if ipv4.is_ok() {
                "IPv6"
            } else if ipv6.is_ok() {
                "IPv4"
            } else {
                "IPv4 and IPv6"
            };
            let effect = format!(
                "moving an address to this node will reset established connections over {families}; to keep those connections"
            );
            if error.kind() == io::ErrorKind::PermissionDenied {
                // An administrator may have withheld the capability on purpose, so this is not a warning.
                tracing::info!(%error, "{effect}, grant the capability NET_ADMIN");
            } else {
                tracing::warn!(
                    %error,
                    "{effect}, use Linux 5.12 or later with CONFIG_NFT_DUP_IPV4, CONFIG_NFT_FIB_IPV4 and their IPv6 counterparts"
                );
            }
        }
        if [&ipv4, &ipv6].into_iter().flatten().any(|writer| !writer.table.can_reset) {
            tracing::warn!(
                "a forwarded connection can hang if its Service is recreated; to reset it instead, use a kernel with \
                 CONFIG_NFT_REJECT_IPV4 and CONFIG_NFT_REJECT_IPV6"
            );
        }
        let mut forwarding_rules = Vec::new();
        loop {
            let first_request = match requests.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Disconnected) => return,
                result => result.ok(),
            };
            let mut has_new_rules = false;
            let mut lost = Families::default();
            for request in first_request.into_iter().chain(requests.try_iter()) {
                match request {
                    Request::Install(rules) => (forwarding_rules, has_new_rules) = (rules, true),
                    Request::Suspend(families) => lost = families,
                }
            }
            let working = Families {
                ipv4: ipv4
                    .as_mut()
                    .is_ok_and(|writer| writer.maintain(&forwarding_rules, lost.ipv4, &metrics)),
                ipv6: ipv6
                    .as_mut()
                    .is_ok_and(|writer| writer.maintain(&forwarding_rules, lost.ipv6, &metrics)),
            };
            if std::mem::replace(&mut families, working) != working {
                notify(Input::CanForward(working));
            }
            if has_new_rules {
                notify(Input::Installed(forwarding_rules.clone()));
            }
            if has_new_rules || !forwarding_rules.is_empty() {
                let families_where = |test: fn(&TableWriter) -> bool| Families {
                    ipv4: ipv4.as_ref().is_ok_and(test),
                    ipv6: ipv6.as_ref().is_ok_and(test),
                };
                notify(Input::Traffic {
                    sent: families_where(|writer| writer.has_sent),
                    arrivals: families_where(|writer| writer.has_received_forwarded_packet),
                });
            }
        }
    };
    std::thread::Builder::new().name("forwarder".to_owned()).spawn(run)?;
    Ok(sender)
}

/// The socket that owns the table of one IP family.
struct TableWriter {
    socket: Socket,
    table: Table,
    installed: Vec<ForwardingRule>,
    /// The kernel's settings at the time when the installed rules were written.
    settings: KernelSettings,
    counts: Counts,
    /// Whether packets were sent between the last two readings.
    has_sent: bool,
    /// Whether this node has ever received a forwarded packet from a holder.
    has_received_forwarded_packet: bool,
    suspended_until: Instant,
}

/// The last reading of a table's counters.
#[derive(Clone, Copy, Default)]
struct Counts {
    diverted: u64,
    sent: u64,
    received: u64,
}

impl Counts {
    /// Whether this node has dropped diverted packets since the reading `old`. Dropping only some of them counts too, because a firewall
    /// may block just certain ports or addresses.
    fn is_blocked_since(self, old: Self) -> bool {
        let missing = |counts: Self| counts.diverted.saturating_sub(counts.sent);
        // At a high packet rate, there are always some packets that are already counted as diverted but not yet counted as sent.
        let in_flight = self.diverted.saturating_sub(old.diverted) / 1000;
        missing(self) > missing(old) && missing(self) >= BLOCKED_PACKETS + in_flight
    }
}

impl TableWriter {
    /// Opens the socket, and fails unless the kernel accepts a sample rule.
    /// That rule matches no packet, because no packet is routed to the unspecified address.
    fn open(name: &str, unspecified: IpAddr) -> io::Result<Self> {
        let socket = Socket::open(Subsystem::Netfilter)?;
        let table = Table { name: name.to_owned(), is_ipv4: unspecified.is_ipv4(), can_reset: true };
        let mut writer = Self {
            socket,
            table,
            installed: Vec::new(),
            settings: KernelSettings { has_ip_forwarding: true, link_names: BTreeMap::new() },
            counts: Counts::default(),
            has_sent: false,
            has_received_forwarded_packet: false,
            suspended_until: Instant::now(),
        };
        let sample = [ForwardingRule {
            address: unspecified,
            link: LOOPBACK,
            previous: vec![(NodeId(0), unspecified)],
            holder: None,
            closed_links: [LOOPBACK].into(),
        }];
        if writer.install_rules(&sample).is_err() {
            // Forwarding also works without the rule that resets connections.
            writer.table.can_reset = false;
            writer.install_rules(&sample)?;
        }
        writer.install_rules(&[])?;
        Ok(writer)
    }

    /// Reads the counters and updates the rules. Returns whether forwarding works. `is_lost` is true if the network has been found to drop
    /// the forwarded packets.
    fn maintain(
        &mut self,
        forwarding_rules: &[ForwardingRule],
        is_lost: bool,
        metrics: &AnnouncerMetrics,
    ) -> bool {
        self.has_sent = false;
        if Instant::now() >= self.suspended_until {
            let checked = if is_lost { Err(Failure::Lost) } else { self.check_counters(metrics) };
            let Err(error) = checked.and_then(|()| Ok(self.install_rules(forwarding_rules)?)) else {
                return true;
            };
            let family = if self.table.is_ipv4 { "IPv4" } else { "IPv6" };
            tracing::warn!(%error, family, "forwarding is suspended for a minute, so connections that have moved are reset");
            self.suspended_until = Instant::now() + SUSPENSION;
        }
        // If removing the rules fails too, the next call tries again.
        let _ = self.install_rules(&[]);
        false
    }

    fn check_counters(&mut self, metrics: &AnnouncerMetrics) -> Result<(), Failure> {
        if self.installed.is_empty() {
            self.counts = Counts::default();
            return Ok(());
        }
        let new = Counts {
            diverted: self.read_counter(DIVERTED)?,
            sent: self.read_counter(SENT)?,
            received: self.read_counter(RECEIVED)?,
        };
        let old = std::mem::replace(&mut self.counts, new);
        metrics.count_forwarded(new.sent.saturating_sub(old.sent), new.received.saturating_sub(old.received));
        self.has_sent = new.sent > old.sent;
        self.has_received_forwarded_packet |= self.read_counter(ARRIVED)? > 0;
        if new.is_blocked_since(old) {
            return Err(Failure::Blocked);
        }
        Ok(())
    }

    fn read_counter(&mut self, counter: &str) -> io::Result<u64> {
        let count = self.socket.find(&self.table.get_counter(counter), packet_count)?;
        count.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn install_rules(&mut self, all: &[ForwardingRule]) -> io::Result<()> {
        let rules = all.iter().filter(|forward| forward.address.is_ipv4() == self.table.is_ipv4);
        let settings = self.read_settings(rules.clone())?;
        if rules.clone().ne(&self.installed) || settings != self.settings {
            let rules: Vec<_> = rules.cloned().collect();
            let exists = !self.installed.is_empty();
            // Deleting a single rule would need the handle that the kernel gave it, so any other change replaces all rules.
            let added = added_rules(&self.installed, &rules).filter(|_| exists && settings == self.settings);
            self.socket.transact(&match added {
                Some(added) => self.table.extend(&self.installed, &added, &settings),
                None => self.table.replace(&rules, &settings, exists),
            })?;
            self.installed = rules;
            self.settings = settings;
        }
        Ok(())
    }

    fn read_settings<'a>(
        &self,
        rules: impl Iterator<Item = &'a ForwardingRule> + Clone,
    ) -> io::Result<KernelSettings> {
        let links = rules.clone().flat_map(|forward| forward.closed_links.iter().chain([&forward.link]));
        let mut link_names = BTreeMap::new();
        for &link in links.collect::<BTreeSet<_>>() {
            match index_to_name(&self.socket, link) {
                Err(Errno::NODEV) => {}
                name => _ = link_names.insert(link, name?),
            }
        }
        // Only a previous holder receives packets that it may have to send back.
        let returning: BTreeSet<_> = rules
            .filter(|forward| forward.holder.is_some())
            .filter_map(|forward| link_names.get(&forward.link))
            .collect();
        // Kubernetes needs IP forwarding, so it counts as enabled if the setting cannot be read.
        let has_ip_forwarding =
            returning.into_iter().all(|link| self.read_ip_forwarding(link).unwrap_or(true));
        Ok(KernelSettings { has_ip_forwarding, link_names })
    }

    /// Whether the kernel routes the packets that arrive on a link. For IPv6, the global setting decides this, not the setting of the link.
    fn read_ip_forwarding(&self, link: &str) -> io::Result<bool> {
        let path = if self.table.is_ipv4 {
            format!("/proc/sys/net/ipv4/conf/{link}/forwarding")
        } else {
            "/proc/sys/net/ipv6/conf/all/forwarding".to_owned()
        };
        Ok(std::fs::read_to_string(path)?.trim() != "0")
    }
}

/// Returns the rules of the addresses that only `new` has, or `None` if the lists differ in any other way. Both are sorted by address.
fn added_rules(old: &[ForwardingRule], new: &[ForwardingRule]) -> Option<Vec<ForwardingRule>> {
    let is_same_address = |a: &ForwardingRule, b: &ForwardingRule| a.address == b.address;
    let mut old = old.chunk_by(is_same_address).peekable();
    let added = new.chunk_by(is_same_address).filter(|rules| old.next_if_eq(rules).is_none());
    let added = added.flatten().cloned().collect();
    old.next().is_none().then_some(added)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_rules_accepts_only_new_addresses() {
        let rules = |all: &[(u8, LinkId)]| -> Vec<_> {
            all.iter()
                .map(|&(host, link)| ForwardingRule::without_targets([10, 0, 0, host].into(), link))
                .collect()
        };
        let added = |new: &[(u8, LinkId)]| added_rules(&rules(&[(2, 1), (4, 1)]), &rules(new));
        assert_eq!(
            added(&[(1, 1), (2, 1), (3, 1), (3, 2), (4, 1), (5, 1)]),
            Some(rules(&[(1, 1), (3, 1), (3, 2), (5, 1)]))
        );
        assert_eq!(added(&[(2, 1), (3, 1)]), None, "an address was removed");
        assert_eq!(added(&[(2, 2), (4, 1)]), None, "a rule has changed");
        assert_eq!(added(&[(2, 1), (2, 2), (4, 1)]), None, "an address has another rule");
    }
}
