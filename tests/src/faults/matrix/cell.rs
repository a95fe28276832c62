//! The cells of the fault matrix. A *cell* is one benchmark case: a combination of a resource, a verb and a fault. The fault is injected
//! into the matching API requests. There are cells for every resource and verb that the controllers' RBAC role allows.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::servers::account::{Account, UnreadableManifest};
use crate::servers::permissions::RequestAttributes;

/// A wildcard verb. In a cell with this verb, the fault affects every request for the cell's resource.
pub(super) const ANY_VERB: &str = "any";
/// These resources get no cells. The role lists them only so that the controllers can pass admission and serve the metrics port.
const SKIPPED_RESOURCES: [&str; 4] =
    ["endpoints/finalizers", "services/finalizers", "subjectaccessreviews", "tokenreviews"];
/// The length of a short fault. It is short enough for client-go to keep its Lease, whose renew deadline is 10 s.
const SHORT_FAULT: Duration = Duration::from_millis(7500);
/// The length of a long fault. It is long enough for a cache to count as stale, and for a timeout of 30 s to expire twice.
const LONG_FAULT: Duration = Duration::from_secs(70);

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The request is rejected with this status code.
    Status(u16),
    /// The request reaches the server late. The events of a watch are late too.
    Delay,
    /// The request gets no response, and its connection is closed when the fault ends.
    Silence,
    /// The request reaches the server, but its connection is closed before the response arrives.
    LostResponse,
}

const FAULTS: [Fault; 7] = [
    Fault::Status(403),
    Fault::Status(410),
    Fault::Status(429),
    Fault::Status(500),
    Fault::Delay,
    Fault::Silence,
    Fault::LostResponse,
];

/// A fault, and the requests that it affects. A cell's name has the form `RESOURCE:VERB:FAULT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub(super) resource: String,
    pub(super) verb: String,
    pub(super) fault: Fault,
}

impl Cell {
    /// Generates all cells from the role in `manifests/rbac.yaml`.
    pub fn all() -> Result<Vec<Self>, UnreadableManifest> {
        let mut rows = BTreeSet::new();
        for permission in Account::Controllers.rules()?.all() {
            let Some((verb, path)) = permission.split_once(' ') else { continue };
            let Some((_group, resource)) = path.split_once('/') else { continue };
            if SKIPPED_RESOURCES.contains(&resource) {
                continue;
            }
            // A resource with more than one verb also gets cells that affect all of its verbs.
            if rows.iter().any(|(existing, _)| existing == resource) {
                rows.insert((resource.to_owned(), ANY_VERB.to_owned()));
            }
            rows.insert((resource.to_owned(), verb.to_owned()));
        }
        let cells = rows.into_iter().flat_map(|(resource, verb)| {
            FAULTS.map(|fault| Self { resource: resource.clone(), verb: verb.clone(), fault })
        });
        Ok(cells.collect())
    }

    /// Whether a pattern selects this cell. A pattern has the form of a cell's name, and an empty or missing part matches anything.
    pub fn matches(&self, pattern: &str) -> bool {
        let name = self.to_string();
        let mut parts = name.split(':');
        pattern.split(':').all(|wanted| parts.next().is_some_and(|part| wanted.is_empty() || wanted == part))
    }

    pub(super) fn affects(&self, request: &RequestAttributes) -> bool {
        request.resource == self.resource && (self.verb == ANY_VERB || self.verb == request.verb)
    }

    /// How long the fault lasts.
    pub(super) fn length(&self) -> Duration {
        let breaks_cache = self.resource != "leases" && matches!(&*self.verb, "list" | "watch" | ANY_VERB);
        if breaks_cache || self.fault == Fault::Delay { LONG_FAULT } else { SHORT_FAULT }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:", self.resource, self.verb)?;
        match self.fault {
            Fault::Status(code) => write!(formatter, "{code}"),
            Fault::Delay => formatter.write_str("delay"),
            Fault::Silence => formatter.write_str("silence"),
            Fault::LostResponse => formatter.write_str("lost"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(pattern: &str) -> Vec<String> {
        Cell::all().unwrap().iter().filter(|cell| cell.matches(pattern)).map(Cell::to_string).collect()
    }

    #[test]
    fn the_role_generates_the_cells_and_patterns_select_them() {
        assert!(selected("").len() >= 100);
        assert_eq!(selected("pods::lost"), ["pods:any:lost", "pods:list:lost", "pods:watch:lost"]);
        assert_eq!(selected("leases:update").len(), FAULTS.len());
        assert_eq!(selected("servicecidrs/status::429"), ["servicecidrs/status:patch:429"]);
        for pattern in ["pod", "tokenreviews", "pods:list:429:more"] {
            assert_eq!(selected(pattern), [""; 0]);
        }
    }
}
