//! The cells of the fault matrix. There is a cell for each combination of a fault and a kind of request that the controllers' RBAC role
//! allows.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::servers::account::{Account, UnreadableManifest};
use crate::servers::permissions::RequestAttributes;

/// The verb of a cell whose fault affects every request for its resource.
pub(super) const ANY: &str = "any";
/// Resources of the role that get no cells, because the controllers need those permissions only to pass admission or to serve the metrics
/// port.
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
    /// The request reaches the server, but its connection is closed before the response.
    Lost,
}

const FAULTS: [Fault; 7] = [
    Fault::Status(403),
    Fault::Status(410),
    Fault::Status(429),
    Fault::Status(500),
    Fault::Delay,
    Fault::Silence,
    Fault::Lost,
];

/// One fault of one kind of request. A cell's name has the form `RESOURCE:VERB:FAULT`.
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
            if rows.iter().any(|(known, _)| known == resource) {
                rows.insert((resource.to_owned(), ANY.to_owned()));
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
        request.resource == self.resource && (self.verb == ANY || self.verb == request.verb)
    }

    /// How long the fault lasts.
    pub(super) fn length(&self) -> Duration {
        let breaks_cache = self.resource != "leases" && matches!(&*self.verb, "list" | "watch" | ANY);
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
            Fault::Lost => formatter.write_str("lost"),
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
