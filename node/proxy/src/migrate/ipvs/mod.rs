//! Drains the state that kube-proxy's mode `ipvs` left behind: gradually removes its virtual servers, their addresses and its ipsets.
//!
//! The proxy's rules translate new connections before IPVS sees them. Only IPVS can translate the connections that it already tracks, so
//! each virtual server stays until it is idle. `docs/decisions/0048-draining-ipvs.md` has the reasons.
//!
//! The drain has two side effects:
//!
//! * If a Service has no endpoints, its addresses can lead to a pod whose host port equals the Service's port.
//! * Busy clients may see resets just after the takeover, if they reuse a source port that IPVS still remembers.

mod guard;
mod interface;
mod ipsets;
mod plan;
mod servers;

use std::{
    collections::{BTreeSet, HashSet},
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use ipnet::IpNet;
use jiff::Timestamp;
use service_api::address::Family;
use service_netlink::socket::SocketError;

use super::{has_nftables, netlink::has_chain};
use crate::{addresses, names::IPVS_CANARY, nft::run::RunError, sync::PlanInputs};
use guard::Guard;
pub(crate) use interface::{Interface, has_ipvs_interface};
use plan::{Change, Frontend, Services, VirtualServer};
use servers::Ipvs;

const LOG_PERIOD: Duration = Duration::from_mins(5);

/// How the virtual servers of kube-proxy's mode `ipvs` are removed.
#[derive(Debug, Clone)]
pub struct DrainSettings {
    /// How long the connections of the virtual servers may continue.
    pub timeout: Duration,
    /// Virtual servers in these ranges are never changed.
    pub excluded: Vec<IpNet>,
}

impl Default for DrainSettings {
    fn default() -> Self {
        Self { timeout: Duration::from_hours(1), excluded: Vec::new() }
    }
}

impl DrainSettings {
    fn excludes(&self, server: VirtualServer) -> bool {
        self.excluded.iter().any(|range| range.contains(&server.address.ip))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DrainError {
    #[error("cannot read or change IPVS, its ipsets or kube-ipvs0: {0}")]
    Kernel(#[from] SocketError),
    #[error("cannot write the table ipvs-drain: {0}")]
    Guard(#[from] RunError),
}

/// A drain in progress. All the state that a restarted process needs to continue it is in the kernel.
#[derive(Debug)]
pub(crate) struct Drain {
    settings: DrainSettings,
    /// The Service addresses and node ports for which kube-proxy created virtual servers.
    frontends: HashSet<Frontend>,
    /// The external addresses in `frontends`. They may later be reassigned to a host outside the cluster.
    external_ips: BTreeSet<IpAddr>,
    /// When the drain began.
    started_at: Option<Timestamp>,
    /// The guard table that was last written. It closes the node's own ports on the Service addresses.
    written_guard: Option<Guard>,
    /// When the progress was last logged.
    last_logged_at: Option<Instant>,
}

impl Drain {
    /// Returns `None` if the node has nothing to drain. `interrupted` is an earlier drain of this process that did not finish.
    pub(crate) fn find(
        settings: &DrainSettings,
        interrupted: Option<&Self>,
    ) -> Result<Option<Self>, DrainError> {
        let (mut frontends, external_ips) = if servers::is_loaded() {
            (ipsets::frontends()?, ipsets::external_ips()?)
        } else {
            Default::default()
        };
        if frontends.is_empty() && !has_ipvs_interface() {
            guard::remove()?;
            return Ok(None);
        }
        frontends.extend(interrupted.into_iter().flat_map(|drain| &drain.frontends));
        let kube_proxy_has_run =
            [Family::V4, Family::V6].into_iter().any(|family| has_chain(family, "nat", IPVS_CANARY));
        let started_at = interrupted
            .map_or_else(guard::recorded_start, |drain| drain.started_at)
            .filter(|_| !kube_proxy_has_run);
        Ok(Some(Self {
            settings: settings.clone(),
            frontends,
            external_ips,
            started_at,
            written_guard: None,
            last_logged_at: None,
        }))
    }

    /// Writes or repairs the guard table, which closes the node's own ports on the addresses of `kube-ipvs0`.
    pub(crate) fn protect(&mut self, inputs: PlanInputs<'_>) -> Result<(), DrainError> {
        let guard = Guard::new(Interface::read()?.service_ips, inputs.cluster, self.started_at);
        let is_current = self.written_guard.as_ref() == Some(&guard) && guard.is_in_kernel();
        if !is_current && has_nftables() {
            guard.write()?;
            self.written_guard = Some(guard);
        }
        Ok(())
    }

    /// Removes everything that no connection needs, and returns whether the drain has finished. Call this only after the proxy has written
    /// all its rules.
    pub(crate) fn advance(&mut self, inputs: PlanInputs<'_>) -> Result<bool, DrainError> {
        let services = Services::new(inputs);
        if self.started_at.is_none() {
            // kube-proxy may have stopped between creating a virtual server and adding it to an ipset.
            self.frontends.extend(services.frontends());
        }
        let now = Timestamp::now();
        let elapsed = now.duration_since(*self.started_at.get_or_insert(now)).try_into().unwrap_or_default();
        let time_left = self.settings.timeout.saturating_sub(elapsed);
        let interface = Interface::read()?;
        // An external address that no Service has any more may now belong to another host. While the address is local, neither the node nor
        // its pods can reach that host.
        let withdrawn = services.unclaimed(&self.external_ips - &interface.node_ips);
        let (connections, used) = self.drain_servers(&services, &interface, &withdrawn)?;
        let connections = connections + interface.release(&used, &withdrawn)?;
        // The drain also ends if the guard table was not written, because the node's ports would then be open on the Service addresses.
        if connections == 0 || time_left.is_zero() || self.written_guard.is_none() {
            if connections > 0 {
                tracing::warn!(
                    connections,
                    "ending the IPVS drain before all connections have closed; their clients must reconnect"
                );
            }
            self.end()?;
            return Ok(true);
        }
        self.protect(inputs)?;
        if self.last_logged_at.is_none_or(|last_logged_at| last_logged_at.elapsed() >= LOG_PERIOD) {
            self.last_logged_at = Some(Instant::now());
            tracing::info!(
                connections,
                seconds_left = time_left.as_secs(),
                "draining IPVS; new connections use this proxy's rules"
            );
        }
        Ok(false)
    }

    /// Returns the number of connections that remain, and their virtual addresses.
    fn drain_servers(
        &mut self,
        services: &Services<'_>,
        interface: &Interface,
        withdrawn: &BTreeSet<IpAddr>,
    ) -> Result<(usize, BTreeSet<IpAddr>), SocketError> {
        let (mut total, mut used) = (0, BTreeSet::new());
        if !servers::is_loaded() {
            return Ok((total, used));
        }
        let mut ipvs = Ipvs::open()?;
        for server in self.kube_proxy_servers(&mut ipvs, interface)? {
            let (changes, connections) = if withdrawn.contains(&server.address.ip) {
                (vec![Change::DeleteVirtualServer], 0)
            } else {
                plan::drain(server.protocol, &ipvs.real_servers(server)?, &services.endpoints(server))
            };
            if !self.settings.excludes(server) {
                changes.into_iter().try_for_each(|change| ipvs.apply(server, change))?;
            }
            if connections > 0 {
                total += connections as usize;
                used.insert(server.address.ip);
                // The virtual server of a node port must still be recognized after its address has left the node.
                self.frontends.insert(server.as_address());
            }
        }
        Ok((total, used))
    }

    /// Removes kube-proxy's virtual servers, interface and ipsets, and the guard table, even if connections remain.
    pub(crate) fn end(&self) -> Result<(), DrainError> {
        let interface = Interface::read()?;
        if servers::is_loaded() {
            let mut ipvs = Ipvs::open()?;
            for server in self.kube_proxy_servers(&mut ipvs, &interface)? {
                if !self.settings.excludes(server) {
                    ipvs.apply(server, Change::DeleteVirtualServer)?;
                }
            }
        }
        interface.delete()?;
        guard::remove()?;
        ipsets::remove()?;
        tracing::info!("removed {} and kube-proxy's virtual servers", interface::NAME);
        Ok(())
    }

    /// Stops the drain because kube-proxy has returned. kube-proxy recreates whatever the drain has removed.
    pub(crate) fn cancel() -> Result<(), DrainError> {
        Ok(guard::remove()?)
    }

    fn kube_proxy_servers(
        &self,
        ipvs: &mut Ipvs,
        interface: &Interface,
    ) -> Result<Vec<VirtualServer>, SocketError> {
        let mut servers = ipvs.virtual_servers()?;
        let local_ips = interface.local_ips();
        servers.retain(|server| server.is_among(&self.frontends, &local_ips));
        Ok(servers)
    }
}

/// Removes kube-proxy's virtual servers, its ipsets and `kube-ipvs0` without waiting for connections.
pub fn remove_ipvs(settings: &DrainSettings) -> io::Result<()> {
    let drain = Drain::find(settings, None).map_err(io::Error::other)?;
    drain.map_or(Ok(()), |drain| drain.end().map_err(io::Error::other))
}

/// The external addresses on `kube-ipvs0` that are also local because of a route, such as one that a cloud's agent has added.
pub(super) fn locally_routed_external_ips() -> Result<Vec<IpAddr>, SocketError> {
    let bound = &ipsets::external_ips()? & &Interface::read()?.service_ips;
    let ranges = addresses::local_ranges(addresses::interface_index(interface::NAME)?)?;
    Ok(bound.into_iter().filter(|ip| ranges.iter().any(|range| range.contains(ip))).collect())
}

/// How IPVS is used on a node that kube-proxy has set up.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) node_port_ips: BTreeSet<IpAddr>,
    pub(super) has_foreign_servers: bool,
    kube_proxy_servers: Vec<VirtualServer>,
}

impl Usage {
    /// Returns the lowest address among kube-proxy's virtual servers that `settings` excludes. A drain would leave those servers in place.
    pub(super) fn first_excluded(&self, settings: &DrainSettings) -> Option<IpAddr> {
        let excluded = self.kube_proxy_servers.iter().filter(|server| settings.excludes(**server));
        excluded.map(|server| server.address.ip).min()
    }
}

pub(super) fn usage() -> Result<Usage, SocketError> {
    let mut usage = Usage::default();
    if servers::is_loaded() && has_ipvs_interface() {
        let (frontends, interface) = (ipsets::frontends()?, Interface::read()?);
        let local_ips = interface.local_ips();
        for server in Ipvs::open()?.virtual_servers()? {
            if server.is_among(&frontends, &local_ips) {
                usage.kube_proxy_servers.push(server);
            } else {
                usage.has_foreign_servers = true;
            }
            if server.is_node_port(&frontends, &interface.node_ips) {
                usage.node_port_ips.insert(server.address.ip);
            }
        }
    }
    Ok(usage)
}
