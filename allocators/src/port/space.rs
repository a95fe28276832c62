//! The node port ranges, and which of their ports are allocated.
//!
//! This module decides which band a port is in, and whether it may be allocated. [`Segments`] stores the ports and chooses among
//! them. Neither records which Service has a port. The lower *band* is the first part of a range, which automatic allocation uses last, and
//! the upper band is the rest.

use rand::Rng;
use service_api::crds::Role;

use super::NodePortRange;
use crate::bands::{Band, Bands, port_band};
use crate::segments::{Mode, Segments};
use crate::value::Key;

/// A NodePortRange object, or the range of `--service-node-port-range`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NamedRange {
    name: String,
    ports: NodePortRange,
    role: Role,
    bands: Bands,
    /// A range that is being deleted has no effect, except that its ports are still counted.
    pub(super) is_deleting: bool,
}

impl NamedRange {
    /// The size of the lower band defaults to the size that upstream would use.
    pub(super) fn new(name: &str, ports: NodePortRange, role: Role, lower_size: Option<u32>) -> Self {
        let lower_size = lower_size.map_or_else(|| port_band(ports.size()), u64::from);
        let bands = Bands::new(ports.first().into(), ports.size().into(), lower_size);
        Self { name: name.to_owned(), ports, role, bands, is_deleting: false }
    }

    fn mode(&self, band: Band) -> Option<Mode> {
        match self.role {
            _ if self.is_deleting => Some(Mode::NotReady),
            Role::Excluded => None,
            Role::StaticOnly => Some(Mode::StaticOnly),
            Role::Dynamic => Some(Mode::Dynamic(band)),
        }
    }
}

/// The node port ranges and the allocated ports.
#[derive(Debug, Clone, Default)]
pub(super) struct PortSpace {
    /// In the order in which they were added.
    ranges: Vec<NamedRange>,
    /// If set, no port outside this limit may be allocated, even if a range contains that port.
    limit: Option<NodePortRange>,
    segments: Segments,
}

impl PortSpace {
    /// Adds the ranges, each in place of any range of the same name.
    pub(super) fn set_ranges(&mut self, ranges: impl IntoIterator<Item = NamedRange>) {
        let mut changed = false;
        for range in ranges {
            match self.ranges.iter_mut().find(|existing| existing.name == range.name) {
                Some(existing) if *existing == range => continue,
                Some(existing) => *existing = range,
                None => self.ranges.push(range),
            }
            changed = true;
        }
        if changed {
            self.rebuild_segments();
        }
    }

    pub(super) fn remove_range(&mut self, name: &str) {
        if let Some(index) = self.ranges.iter().position(|range| range.name == name) {
            self.ranges.remove(index);
            self.rebuild_segments();
        }
    }

    pub(super) fn limit(&self) -> Option<NodePortRange> {
        self.limit
    }

    pub(super) fn set_limit(&mut self, limit: Option<NodePortRange>) {
        if self.limit != limit {
            self.limit = limit;
            self.rebuild_segments();
        }
    }

    fn rebuild_segments(&mut self) {
        let bands = (self.ranges.iter())
            .flat_map(|range| range.bands.spans().map(|(span, band)| (span, range.mode(band))));
        let beyond_limit = self
            .limit
            .iter()
            .flat_map(|limit| [0..limit.first().into(), Key::from(limit.last()) + 1..Key::MAX]);
        self.segments.rebuild(0..Key::MAX, bands.chain(beyond_limit.map(|span| (span, None))));
    }

    /// The names, ports and roles of the ranges that are or are not being deleted, in the order in which they were added.
    pub(super) fn ranges(&self, are_deleting: bool) -> impl Iterator<Item = (&str, NodePortRange, Role)> {
        let ranges = self.ranges.iter().filter(move |range| range.is_deleting == are_deleting);
        ranges.map(|range| (range.name.as_str(), range.ports, range.role))
    }

    /// The usable ranges, in the order in which they were added. Each is clamped to the limit. Duplicates and `Excluded` ranges are left
    /// out.
    pub(super) fn usable_ranges(&self) -> Vec<NodePortRange> {
        let mut usable = Vec::new();
        for range in self.ranges.iter().filter(|range| range.role != Role::Excluded && !range.is_deleting) {
            let limit = self.limit.unwrap_or(range.ports);
            let first = range.ports.first().max(limit.first());
            let last = range.ports.last().min(limit.last());
            if let Some(ports) = NodePortRange::new(first, last)
                && !usable.contains(&ports)
            {
                usable.push(ports);
            }
        }
        usable
    }

    pub(super) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// How `port` may be allocated, or `None` if no Service may have it.
    pub(super) fn mode(&self, port: u16) -> Option<Mode> {
        self.segments.mode(port.into()).filter(|mode| *mode != Mode::NotReady)
    }

    /// See [`super::PortLedger::range_of`].
    pub(super) fn range_of(&self, port: u16) -> Option<(NodePortRange, Role, Option<Band>)> {
        let mode = self.mode(port)?;
        let decides_mode = |range: &&NamedRange| match mode {
            _ if range.is_deleting => false,
            Mode::Dynamic(band) => range.bands.band_of(port.into()) == Some(band),
            _ => range.role == Role::StaticOnly && range.ports.contains(port),
        };
        let range = self.ranges.iter().filter(decides_mode).min_by_key(|range| range.ports.size())?;
        let band = range.bands.reported_band(port.into()).filter(|_| range.role == Role::Dynamic);
        Some((range.ports, range.role, band))
    }

    pub(super) fn choose(&self, excluded: &[u16], rng: &mut impl Rng) -> Option<u16> {
        u16::try_from(self.segments.choose(excluded, rng)?).ok()
    }

    pub(super) fn insert(&mut self, port: u16) {
        self.segments.insert(port.into());
    }

    pub(super) fn remove(&mut self, port: u16) {
        self.segments.remove(port.into());
    }

    /// The numbers of allocated and free ports in all usable ranges.
    pub(super) fn count(&self) -> (u64, u64) {
        let usable = self.segments.within(0..Key::MAX).filter(|(mode, _)| *mode != Mode::NotReady);
        usable.fold((0, 0), |(taken, free), (_, (.., set))| (taken + set.taken(), free + set.free()))
    }

    pub(super) fn bands(&self, name: &str) -> Option<Bands> {
        self.ranges.iter().find(|range| range.name == name).map(|range| range.bands)
    }
}
