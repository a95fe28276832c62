//! The cached form of each Kubernetes object: only the fields that the controllers read, with interned strings.
//!
//! Each type has a function `read` that builds it from a decoded API object (a `*Wire` type). The module `cache` stores the cached objects.

mod endpoint;
mod interned;
mod node;
mod pod;
mod port;
mod service;
mod slice;
pub mod subsets;
mod target;
pub mod target_ports;

use std::sync::Arc;

pub use endpoint::{Endpoint, Hints};
pub use node::Node;
pub use pod::{NamedPort, Pod};
pub use port::{Port, Ports, Protocol};
pub use service::{Hinting, Service, ServicePort, TargetPort, Traffic};
use service_client::objects::MetaWire;
use service_client::text::{Interner, Text};
pub use slice::{AddressType, Owner, Slice, SliceManager, manager};
pub(crate) use target::RefBody;
pub use target::{PodAt, Target};

use self::interned::Table;

/// Interns the values that many objects have in common, so that each is stored once.
#[derive(Debug, Default)]
pub struct Interners {
    /// Strings and label sets.
    pub texts: Interner,
    named_ports: Table<Arc<[NamedPort]>>,
    ports: Table<Ports>,
    hints: Table<Arc<Hints>>,
}

impl Interners {
    pub(super) fn non_empty_text(&mut self, text: &str) -> Option<Text> {
        (!text.is_empty()).then(|| self.texts.text(text))
    }

    /// Interns a list of ports.
    pub(crate) fn ports(&mut self, ports: Ports) -> Ports {
        self.ports.intern(ports)
    }

    /// Interns the hints of an endpoint.
    pub(crate) fn hints(&mut self, hints: Hints) -> Arc<Hints> {
        self.hints.intern(Arc::new(hints))
    }
}

/// An object's `resourceVersion`, or 0 if that is not a number.
#[must_use]
pub fn version(meta: &MetaWire) -> u64 {
    meta.resource_version.parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_endpoint_or_pod_takes_at_most_200_bytes() {
        assert!(size_of::<Endpoint>() <= 200, "{} bytes", size_of::<Endpoint>());
        assert!(size_of::<Pod>() <= 200, "{} bytes", size_of::<Pod>());
    }
}
