//! Explains why pods are or are not endpoints, and where addresses and ports come from. The functions in this module are pure: each
//! turns a snapshot of objects into a serializable explanation.
//!
//! ```text
//!   objects -> snapshot -> planned (the controllers' own plans) -> pods, near, hinted, legacy, policies, origin -> report
//! ```
//!
//! The diagram shows how data flows through the modules. Each module after `planned` builds one section of the report: the selected pods
//! (`pods`), nearly selected pods (`near`), topology hints (`hinted`), the Endpoints object (`legacy`), traffic policies (`policies`), and
//! the ranges that addresses and ports come from (`origin`).
//!
//! `report` and `reason` define the schema of explanations, and `snapshot` holds the object fields that explanations need. The decisions
//! come from the controllers' own code: `crate::verdict` determines whether a pod is an endpoint, and the plans determine the writes.

pub(crate) mod admission;
pub mod capacity;
pub(crate) mod claims;
pub(crate) mod code;
mod details;
pub mod finding;
mod findings;
pub(crate) mod fix;
mod hinted;
pub mod kind;
mod legacy;
mod near;
pub(crate) mod nodes;
pub(crate) mod operators;
pub(crate) mod origin;
mod others;

pub(crate) mod planned;
mod pods;
mod policies;
pub mod pools;
mod probe_kills;
pub(crate) mod profile;
pub mod range;
pub mod reason;
pub(crate) mod related;
pub mod report;
pub(crate) mod reservations;

mod service;
mod severity;
pub mod snapshot;
#[cfg(test)]
mod tests;
pub(crate) mod unseen;
pub(crate) mod values;
pub(crate) mod wire;

pub(crate) use findings::balancers::Balancers;
pub(crate) use findings::names::words as name_words;
pub(crate) use findings::{Lookup, absence, health, overlaps, service_pools};
pub use others::{pod, slice};
pub use range::range;
pub use reason::Reason;

pub(crate) use service::diagnose;
pub use service::{service, services};
pub use snapshot::{Snapshot, Subject};
pub use values::{address, cidr, node_port};

/// The settings that an explanation depends on, in addition to the objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The maximum number of endpoints in a slice.
    pub max_endpoints_per_slice: usize,
    /// The current time, in seconds since 1970.
    pub now: i64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { max_endpoints_per_slice: 100, now: 0 }
    }
}

/// Suggests names if the object to explain (`subject`) was not found. Returns the similar names of existing objects, the closest first.
#[must_use]
pub fn near_names(snapshot: &Snapshot, subject: &Subject) -> Vec<String> {
    match subject {
        Subject::Service { namespace, name } => near_services(snapshot, namespace, name),
        Subject::Pod { namespace, name } => {
            let in_namespace = snapshot.index.namespace(namespace);
            near::near_names(
                name,
                in_namespace
                    .into_iter()
                    .flat_map(|in_namespace| in_namespace.pods.names())
                    .map(|name| &**name),
            )
        }
        Subject::Slice { namespace, name } => near::near_names(name, snapshot.slice_names(namespace)),
        Subject::Cidr(name) => {
            near::near_names(name, snapshot.cidrs.iter().filter_map(|cidr| cidr.metadata.name.as_deref()))
        }
        Subject::Range { kind, name } => {
            near::near_names(name, range::names(snapshot, *kind).iter().map(String::as_str))
        }
        Subject::Address(_) | Subject::NodePort(_) | Subject::Selected { .. } | Subject::All => Vec::new(),
    }
}

/// The Service names that resemble `name`, the closest first. A Service in another namespace is written as `namespace/name`.
#[must_use]
fn near_services(snapshot: &Snapshot, namespace: &str, name: &str) -> Vec<String> {
    let all = || snapshot.services.keys();
    let same = all().filter(|(other, _)| other != namespace).filter(|(_, other)| other == name);
    let elsewhere = same.map(|(namespace, name)| format!("{namespace}/{name}"));
    let local = all().filter(|(other, _)| other == namespace).map(|(_, name)| name.as_str());
    near::near_names(name, local).into_iter().chain(elsewhere).take(5).collect()
}
