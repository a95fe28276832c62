//! The kernel's nftables, in the network namespace of the thread that opens the connection.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use netlink_bindings::nftables::PushSetelemListAttrs;
use service_api::address::Family;
use service_netlink::{
    message::{ACK, DUMP, family_number},
    nftables::{self, Kind},
    socket::{Notifications, Socket, SocketError, Subsystem},
};

use super::{
    features::{Feature, TRIAL_TABLE, trial_start},
    monitor::Monitor,
    op::Op,
    run::{Interference, Kernel, RunError, means_unsupported},
    shared::SharedSet,
    wire::{AnonymousSetNames, Snapshot, encode, encode_trial, is_our_table},
};
use crate::{
    boolean_sysctl::BooleanSysctl,
    names::{self, Name},
};

/// A connection to the kernel's nf_tables.
#[derive(Debug)]
pub struct Netlink {
    socket: Socket,
    table: Name,
    /// `None` if the process lacks `CAP_NET_ADMIN`. In that case, every request fails as well.
    monitor: Option<Monitor>,
    /// Names for the anonymous sets of each family's table.
    names: HashMap<Family, AnonymousSetNames>,
    route_localnet: BooleanSysctl,
    /// The families in which an element could not be added. The next read dumps their maps instead of looking up the expected keys,
    /// because a lookup could miss the conflicting element.
    conflicted_families: HashSet<Family>,
    dumped_bytes: usize,
    is_dry_run: bool,
}

fn request_error(error: SocketError) -> RunError {
    RunError::from_socket(error, None)
}

impl Netlink {
    /// Opens a connection.
    pub fn open() -> Result<Self, RunError> {
        let socket = Socket::open(Subsystem::Netfilter).map_err(request_error)?;
        let monitor = match socket.port().and_then(Monitor::open) {
            Err(SocketError::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => None,
            opened => Some(opened.map_err(request_error)?),
        };
        Ok(Self {
            socket,
            table: names::table(None),
            monitor,
            names: HashMap::new(),
            route_localnet: BooleanSysctl::route_localnet(),
            conflicted_families: HashSet::new(),
            dumped_bytes: 0,
            is_dry_run: false,
        })
    }

    /// Uses the table of the proxy with this `--service-proxy-name`.
    #[must_use]
    pub(crate) fn for_proxy(self, name: Option<&str>) -> Self {
        Self { table: names::table(name), ..self }
    }

    #[must_use]
    pub(crate) fn for_table(self, table: &str) -> Self {
        Self { table: table.into(), ..self }
    }

    /// Makes the connection encode each transaction and then discard it instead of sending it.
    #[must_use]
    pub(crate) fn dry_run(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// Limits the socket's send and receive buffers, as `net.core.wmem_max` and `rmem_max` do in a user namespace.
    #[must_use]
    pub fn with_buffer_size(self, bytes: usize) -> Self {
        self.socket.resize(bytes, bytes);
        self
    }

    /// The total size of the set elements that were read by dumps. The cost of a dump is quadratic in the size of a set.
    pub const fn dumped_bytes(&self) -> usize {
        self.dumped_bytes
    }

    /// A handle that wakes a task when any nftables table changes. Must be called inside a Tokio runtime.
    pub fn notifications(&self) -> Result<Notifications, RunError> {
        let denied = || RunError::PermissionDenied(io::ErrorKind::PermissionDenied.into());
        self.monitor.as_ref().ok_or_else(denied)?.notifications().map_err(|error| request_error(error.into()))
    }

    /// Whether another process may have changed the proxy's tables, according to all notifications that this connection has read.
    pub(crate) fn has_seen_interference(&self) -> bool {
        self.monitor.as_ref().is_none_or(|monitor| monitor.has_seen_interference)
    }

    fn drain_notifications(&mut self, after_own_commit: bool) {
        if self.monitor.as_mut().is_none_or(|monitor| monitor.drain(&self.table)) {
            return;
        }
        let generation = self.generation().ok();
        if let Some(monitor) = &mut self.monitor {
            monitor.resume(generation, after_own_commit);
        }
    }

    /// Requests objects of the proxy's table, or the elements of one of its sets.
    fn get(
        &mut self,
        kind: Kind,
        family: Family,
        set: Option<&str>,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), RunError> {
        let flags = if kind == Kind::GetTable { ACK } else { DUMP };
        let buffer = kind.request(flags, family_number(family), &self.table, |buffer| {
            if let Some(set) = set {
                PushSetelemListAttrs::new(buffer).push_set_bytes(set.as_bytes());
            }
        });
        let result = self.socket.request(&buffer, |body| {
            if is_our_table(body, &self.table) {
                each(body);
            }
        });
        self.drain_notifications(false);
        match result {
            // An interrupted dump is not retried. A commit to any table interrupts a dump, so on a busy node the retries would never stop.
            // If the commit changed our table, the monitor has seen the commit, and another full sync follows.
            Err(SocketError::Disturbed) => Ok(()),
            Err(SocketError::Rejected { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(request_error),
        }
    }

    /// Whether the kernel has all of these features.
    fn supports(&mut self, features: &[Feature], family: Family) -> Result<bool, RunError> {
        let mut steps = trial_start();
        steps.extend(features.iter().flat_map(|feature| feature.trial(family)));
        match self.socket.transact(&encode_trial(&steps, family, TRIAL_TABLE)) {
            Ok(()) => Ok(true),
            Err(SocketError::Rejected { source, .. }) if means_unsupported(&source) => Ok(false),
            // If the trial fails for another reason, assume that the features exist, so that a working kernel still gets its rules.
            Err(SocketError::Rejected { source, .. }) if source.kind() != io::ErrorKind::PermissionDenied => {
                tracing::debug!(error = %source, ?features, "cannot try kernel features");
                Ok(true)
            }
            Err(error) => Err(request_error(error)),
        }
    }

    /// Reads the elements of one set into `snapshot`.
    pub(super) fn read_set(
        &mut self,
        family: Family,
        set: &str,
        snapshot: &mut Snapshot,
    ) -> Result<(), RunError> {
        let mut bytes = 0;
        self.get(Kind::GetElement, family, Some(set), |body| {
            bytes += body.len();
            snapshot.on_elements(body, family);
        })?;
        self.dumped_bytes += bytes;
        Ok(())
    }
}

impl Kernel for Netlink {
    fn apply(&mut self, steps: &[Op], family: Family) -> Result<usize, RunError> {
        let names =
            self.names.entry(family).or_insert_with(|| AnonymousSetNames::avoiding(&std::iter::empty()));
        let (buffer, step_of_message) = encode(steps, family, &self.table, names);
        if self.is_dry_run {
            return Ok(buffer.len());
        }
        let result = self.socket.transact(&buffer);
        self.drain_notifications(result.is_ok());
        result.map(|()| buffer.len()).map_err(|error| {
            let index = match &error {
                SocketError::Rejected { sequence, .. } => step_of_message.get(*sequence as usize),
                _ => None,
            };
            let step = index.and_then(|index| steps.get(*index));
            if matches!(step, Some(Op::AddEntry(..))) {
                self.conflicted_families.insert(family);
            }
            RunError::from_socket(error, step)
        })
    }

    fn read(&mut self, family: Family) -> Result<Snapshot, RunError> {
        let mut snapshot = Snapshot::default();
        self.get(Kind::GetTable, family, None, |body| snapshot.on_table(body))?;
        if snapshot.table.is_none() {
            return Ok(snapshot);
        }
        self.get(Kind::GetChain, family, None, |body| snapshot.on_chain(body))?;
        self.get(Kind::GetSet, family, None, |body| snapshot.on_set(body))?;
        self.get(Kind::GetRule, family, None, |body| snapshot.on_rule(body))?;
        let had_conflict = self.conflicted_families.remove(&family);
        for set in snapshot.sets_to_read() {
            let looked_up = match SharedSet::by_name(&set) {
                Some(SharedSet::Endpoints(list)) if !had_conflict => snapshot
                    .look_up_endpoints(&mut self.socket, &self.table, family, list)
                    .map_err(request_error)?,
                _ => false,
            };
            if !looked_up {
                self.read_set(family, &set, &mut snapshot)?;
            }
        }
        snapshot.finish();
        self.names.insert(family, AnonymousSetNames::avoiding(&snapshot.sets.keys().map(|name| &**name)));
        Ok(snapshot)
    }

    fn generation(&mut self) -> Result<u32, RunError> {
        nftables::generation(&mut self.socket).map_err(request_error)
    }

    fn interference(&mut self, family: Family) -> Option<Interference> {
        self.drain_notifications(false);
        self.monitor.as_mut().map(|monitor| monitor.take(family))
    }

    fn missing_features(&mut self, family: Family) -> Result<Vec<Feature>, RunError> {
        let mut missing = Vec::new();
        if self.supports(&Feature::ALL, family)? {
            return Ok(missing);
        }
        for feature in Feature::ALL {
            if !self.supports(&[feature], family)? {
                missing.push(feature);
            }
            if missing == [Feature::Tables] {
                break;
            }
        }
        Ok(missing)
    }

    fn routes_loopback(&self) -> bool {
        self.route_localnet.is_on()
    }
}
