//! Tracks the node port ranges and the Services that hold each port, and chooses free ports.
//!
//! A Service *holds* the ports that are allocated to it. Each range has two *bands* (KEP-3668). The lower band is the first part of the
//! range, which automatic allocation uses last. The upper band is the rest.

mod error;
mod range;
pub(crate) mod references;
mod space;

use std::collections::BTreeMap;
use std::fmt;

use rand::Rng;
use service_api::crds::{self, Role};
use smallvec::SmallVec;

use crate::bands::Bands;
use crate::bands::{Band, port_band};
use crate::segments::{Mode, Segments};
use crate::service_key::ServiceKey;
use space::{NamedRange, PortSpace};

pub use error::PortError;
pub use range::{NodePortRange, PortRangeError, PortRanges};

/// The name of the range that `--service-node-port-range` defines. The default ServiceCIDR has the same name.
pub const DEFAULT_RANGE: &str = "kubernetes";

/// A set of transport protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Protocols(u8);

impl Protocols {
    /// TCP alone, which health checks use.
    pub const TCP: Self = Self(1);
    /// Every protocol.
    pub(crate) const ALL: Self = Self(u8::MAX);

    const NAMES: [(&'static str, u8); 3] = [("TCP", 1), ("UDP", 2), ("SCTP", 4)];
    /// The bit that stands for every protocol name that is not in `NAMES`.
    const UNKNOWN: u8 = 8;

    /// The protocol of this name, or TCP if there is no name. An unknown name conflicts only with unknown names.
    pub fn named(name: &str) -> Self {
        let name = if name.is_empty() { "TCP" } else { name };
        Self(Self::NAMES.iter().find(|(n, _)| *n == name).map_or(Self::UNKNOWN, |(_, bit)| *bit))
    }

    /// The union of the two sets, as in "TCP and UDP".
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether the sets have a protocol in common.
    pub fn overlap(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl fmt::Display for Protocols {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = Self::NAMES.iter().filter(|(_, bit)| self.0 & bit != 0).map(|(name, _)| *name);
        let other = (self.0 & Self::UNKNOWN != 0).then_some("an unknown protocol");
        f.write_str(&known.chain(other).collect::<Vec<_>>().join(" and "))
    }
}

/// Whether Services may share a port number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PortSharing {
    /// A port number belongs to one Service for all protocols, as in upstream.
    #[default]
    WithinService,
    /// Several Services may hold the same port number, as long as they use different protocols.
    PerProtocol,
}

/// A Service that holds a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// The Service.
    pub owner: ServiceKey,
    /// The protocols it holds the port for.
    pub protocols: Protocols,
}

/// All node ports of the cluster.
#[derive(Debug, Clone)]
pub struct PortLedger {
    sharing: PortSharing,
    space: PortSpace,
    /// The holders of each allocated port, including ports outside the ranges.
    holders: BTreeMap<u16, Holders>,
    /// Whether a NodePortRange object defines the range [`DEFAULT_RANGE`].
    has_default_range_object: bool,
}

type Holders = SmallVec<Holder, 1>;

impl PortLedger {
    /// A ledger in which all ports of `range` are free. Its range is called [`DEFAULT_RANGE`].
    pub fn new(range: NodePortRange, sharing: PortSharing) -> Self {
        let mut ledger = Self::without_ranges(sharing);
        ledger.set_range(DEFAULT_RANGE, range, Role::Dynamic, None);
        ledger
    }

    /// A ledger without ranges, from which no port can be allocated.
    pub fn without_ranges(sharing: PortSharing) -> Self {
        Self {
            sharing,
            space: PortSpace::default(),
            holders: BTreeMap::new(),
            has_default_range_object: false,
        }
    }

    /// The ranges in effect on a cluster whose API server has the range `server`.
    ///
    /// kube-apiserver accepts no port outside its range, so NodePortRanges can only subdivide it. An API server that supports additional
    /// ranges publishes its own range as the NodePortRange [`DEFAULT_RANGE`]. If that object exists, only the NodePortRange objects count,
    /// and `server` is no longer a limit.
    pub fn effective<'a>(
        server: NodePortRange,
        objects: impl IntoIterator<Item = &'a crds::NodePortRange>,
        sharing: PortSharing,
    ) -> Self {
        let mut ledger = Self::new(server, sharing);
        ledger.set_range_objects(objects);
        ledger.set_limit((!ledger.has_default_range_object).then_some(server));
        ledger
    }

    /// Whether a NodePortRange object defines the range [`DEFAULT_RANGE`].
    pub(crate) fn has_default_range_object(&self) -> bool {
        self.has_default_range_object
    }

    /// Whether kube-apiserver, whose range is [`DEFAULT_RANGE`], might choose a port of another range. If it cannot, the webhook leaves the
    /// choice to the server, so that a wrong `--service-node-port-range` harms no Service.
    ///
    /// The server uses its small lower band only when its upper band is full. So while its range is less than half full, it stays clear of
    /// a NodePortRange that ends below the upper band.
    pub(crate) fn restricts_server(&self) -> bool {
        let server = self
            .named_ranges()
            .find(|(name, ..)| *name == DEFAULT_RANGE)
            .map_or_default(|(_, range, _)| range);
        let upper_band_start = u64::from(server.first()) + port_band(server.size());
        let is_half_full = self.allocated() >= u64::from(server.size() / 2);
        (self.named_ranges().filter(|(name, ..)| *name != DEFAULT_RANGE))
            .any(|(_, range, _)| is_half_full || u64::from(range.last()) >= upper_band_start)
    }

    /// Like [`Self::set_range`], for several NodePortRange objects. An object whose ports are invalid is skipped. No port is
    /// allocated from one that is being deleted.
    pub(crate) fn set_range_objects<'a>(
        &mut self,
        objects: impl IntoIterator<Item = &'a crds::NodePortRange>,
    ) {
        self.space.set_ranges(objects.into_iter().filter_map(|object| {
            let name = object.metadata.name.as_deref().unwrap_or_default();
            let band = object.spec.lower_band.and_then(|band| u32::try_from(band).ok());
            let ports = NodePortRange::of_object(object)?;
            self.has_default_range_object |= name == DEFAULT_RANGE;
            let mut range = NamedRange::new(name, ports, object.spec.role, band);
            range.is_deleting = object.metadata.deletion_timestamp.is_some();
            Some(range)
        }));
    }

    /// Makes every port outside `limit` unusable, or lifts that restriction.
    pub fn set_limit(&mut self, limit: Option<NodePortRange>) {
        self.space.set_limit(limit);
    }

    /// The limit, if one is set. It is the API server's range: a port outside it is unusable, even if a NodePortRange contains the port.
    pub fn limit(&self) -> Option<NodePortRange> {
        self.space.limit()
    }

    /// Whether the API server refuses the port for being outside its range.
    pub fn is_beyond_limit(&self, port: u16) -> bool {
        self.limit().is_some_and(|range| !range.contains(port))
    }

    /// The `Excluded` range that contains `port`. If several such ranges contain the port, the first by name is returned.
    pub fn excluded_by(&self, port: u16) -> Option<(&str, NodePortRange)> {
        let excluding =
            self.named_ranges().filter(|(_, range, role)| *role == Role::Excluded && range.contains(port));
        excluding.map(|(name, range, _)| (name, range)).min_by_key(|(name, _)| *name)
    }

    /// Adds or replaces the range `name`. `band` is the size of its lower band, and defaults to the size that upstream would use. Ports
    /// that are already allocated count towards the range's usage immediately.
    ///
    /// Where ranges overlap, `Excluded` takes precedence over `StaticOnly`, and `StaticOnly` over `Dynamic`. A port in the lower band of
    /// any range counts as a lower-band port.
    pub fn set_range(&mut self, name: &str, range: NodePortRange, role: Role, band: Option<u32>) {
        self.space.set_ranges([NamedRange::new(name, range, role, band)]);
    }

    /// Removes the range `name`. Its ports stay allocated until they are released.
    pub fn remove_range(&mut self, name: &str) {
        self.has_default_range_object &= name != DEFAULT_RANGE;
        self.space.remove_range(name);
    }

    /// The distinct ranges from which ports may be allocated.
    pub fn ranges(&self) -> PortRanges {
        PortRanges(self.space.usable_ranges())
    }

    /// The ranges that are not being deleted, with their names and roles, in the order they were added.
    pub fn named_ranges(&self) -> impl Iterator<Item = (&str, NodePortRange, Role)> {
        self.space.ranges(false)
    }

    /// Like [`Self::named_ranges`], for the ranges that are being deleted.
    pub fn deleting_ranges(&self) -> impl Iterator<Item = (&str, NodePortRange, Role)> {
        self.space.ranges(true)
    }

    /// The bands of the range `name`.
    pub(crate) fn bands(&self, name: &str) -> Option<Bands> {
        self.space.bands(name)
    }

    /// Whether Services may share a port number.
    pub fn sharing(&self) -> PortSharing {
        self.sharing
    }

    /// The number of allocated ports inside the ranges.
    pub fn allocated(&self) -> u64 {
        let (allocated, _) = self.space.count();
        allocated
    }

    /// The number of free ports inside the ranges.
    pub fn available(&self) -> u64 {
        let (_, free) = self.space.count();
        free
    }

    /// Describes the ranges and their usage. The text starts with a separator, so that it can be appended to upstream's "range is full".
    pub(crate) fn describe_exhaustion(&self) -> String {
        let (allocated, free) = self.space.count();
        let total = allocated + free;
        if total == 0 {
            return ": every node port is excluded, or no NodePortRange is usable".to_owned();
        }
        format!(": {allocated} of the {total} node ports {} are allocated", self.ranges())
    }

    /// The Services that hold `port`.
    pub fn holders(&self, port: u16) -> &[Holder] {
        self.holders.get(&port).map_or(&[], |h| h.as_slice())
    }

    /// All allocated ports, inside or outside the ranges, in ascending order.
    pub fn held(&self) -> impl Iterator<Item = (u16, &[Holder])> {
        self.holders.iter().map(|(port, holders)| (*port, holders.as_slice()))
    }

    /// Whether `port` is allocated.
    pub fn contains(&self, port: u16) -> bool {
        !self.holders(port).is_empty()
    }

    /// Checks that `number` is a port that may be allocated. The number comes unvalidated from an object, so it may not even be a valid
    /// port number.
    pub fn check_range(&self, number: i32) -> Result<(), PortError> {
        let port = u16::try_from(number).ok();
        match port.and_then(|port| self.space.mode(port)) {
            Some(_) => Ok(()),
            None => Err(PortError::NotInRange(self.ranges())),
        }
    }

    /// Checks that no holder of `port` conflicts with `protocols`. If Services may share a port number, the protocols that `service`
    /// already holds are not a conflict for an update.
    pub fn check_holders(
        &self,
        port: u16,
        protocols: Protocols,
        service: &ServiceKey,
        is_update: bool,
    ) -> Result<(), PortError> {
        let owner = is_update.then_some(service);
        let conflicting = self.holders(port).iter().find(|holder| match self.sharing {
            PortSharing::WithinService => true,
            PortSharing::PerProtocol => Some(&holder.owner) != owner && holder.protocols.overlap(protocols),
        });
        match conflicting {
            None => Ok(()),
            Some(holder) if holder.protocols == protocols => Err(PortError::Allocated),
            Some(holder) => Err(PortError::Held {
                owner: holder.owner.seen_from(service.namespace()),
                protocols: holder.protocols,
            }),
        }
    }

    /// Chooses a free port, without allocating it. Every free port of the upper bands is equally likely. If the upper bands are full,
    /// the port is chosen from the lower bands in the same way. The ports in `except` are skipped, and must be in ascending order.
    pub fn choose(&self, except: &[u16], rng: &mut impl Rng) -> Result<u16, PortError> {
        self.space.choose(except, rng).ok_or(PortError::Full)
    }

    /// Whether `port` may be chosen automatically.
    pub(crate) fn is_dynamic(&self, port: u16) -> bool {
        matches!(self.space.mode(port), Some(Mode::Dynamic(_)))
    }

    /// The range, its role and the band to report for `port`, or `None` if no Service may have that port. The band is `None` if
    /// the range is `StaticOnly` or has no lower band.
    ///
    /// If ranges overlap, the port's role and band follow the precedence that is described at [`Self::set_range`]. The result is the
    /// smallest range that gives the port that role and band.
    pub(crate) fn range_of(&self, port: u16) -> Option<(NodePortRange, Role, Option<Band>)> {
        self.space.range_of(port)
    }

    /// The disjoint segments that make up the ranges.
    pub(crate) fn segments(&self) -> &Segments {
        self.space.segments()
    }

    /// Makes `owner` hold `port` for exactly `protocols`, even if other Services hold it too.
    pub fn hold(&mut self, port: u16, owner: &ServiceKey, protocols: Protocols) {
        let holders = self.holders.entry(port).or_default();
        match holders.iter_mut().find(|h| h.owner == *owner) {
            Some(holder) => holder.protocols = protocols,
            None => holders.push(Holder { owner: owner.clone(), protocols }),
        }
        self.space.insert(port);
    }

    /// Removes `owner` from the holders of `port`. The port becomes free unless another Service holds it.
    pub fn release(&mut self, port: u16, owner: &ServiceKey) {
        let Some(holders) = self.holders.get_mut(&port) else { return };
        holders.retain(|h| h.owner != *owner);
        if holders.is_empty() {
            self.holders.remove(&port);
            self.space.remove(port);
        }
    }
}

#[cfg(test)]
mod tests;
