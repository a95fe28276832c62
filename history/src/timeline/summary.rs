//! Sums up the outages of all Services in a short list, which `logs --outages` and the web UI both show.
//!
//! A Service has one row for its own faults. Services share a row only if the cause is known to be the same.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Ending, Millis, Outage, ServiceOutage, ServiceState, describe_length};

/// The groups of all Nodes have at most this many members, which bounds the memory. Further outages are added to each Service's own row.
const MAX_NODE_MEMBERS: usize = 20_000;

/// What the outages of a row have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// Nothing is shared, so each Service gets a row.
    None,
    Node(String),
    /// The Services of this namespace were deleted, and have not been recreated.
    Deleted(String),
    Kept,
    UnknownState,
}

/// The sum of some outages of one Service.
#[derive(Debug)]
struct Tally {
    since: Millis,
    until: Millis,
    times: usize,
    total: Millis,
    is_exact: bool,
    is_open: bool,
    /// The cause of the open outage, or else of the longest, after those two sort keys.
    main: (bool, Millis, String),
}

impl Tally {
    fn of(outage: &Outage) -> Self {
        let reason = match outage.state {
            ServiceState::Kept => "only kept endpoints, which may be dead",
            ServiceState::Unknown => "unknown state",
            _ => &outage.reason,
        };
        let family = outage.family.as_ref().map(|family| format!("{family}: ")).unwrap_or_default();
        let (is_open, total) = (outage.ending == Ending::Ongoing, outage.end - outage.start);
        Self {
            since: outage.start,
            until: outage.end,
            times: 1,
            total,
            is_exact: outage.start_is_known && !is_open && outage.ending != Ending::Unknown,
            is_open,
            main: (is_open, total, family + reason),
        }
    }

    fn add_to(self, tallies: &mut BTreeMap<String, Self>, service: String) {
        let sum = match tallies.remove(&service) {
            None => self,
            Some(other) => Self {
                since: self.since.min(other.since),
                until: self.until.max(other.until),
                // An outage that only changes its state counts once.
                times: self.times + other.times - usize::from(self.since == other.until),
                total: self.total.saturating_add(other.total),
                is_exact: self.is_exact && other.is_exact,
                is_open: self.is_open || other.is_open,
                main: self.main.max(other.main),
            },
        };
        tallies.insert(service, sum);
    }
}

/// Adds up outages. Its memory grows with the number of Services, and not with the number of their outages.
#[derive(Debug, Default)]
pub struct OutageSummary {
    groups: BTreeMap<Group, BTreeMap<String, Tally>>,
    node_members: usize,
    routine: usize,
}

/// The result of an [`OutageSummary`].
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct OutageList {
    /// The number of Services that were down.
    pub down: usize,
    /// The number of Services that were deleted.
    pub deleted: usize,
    /// The number of new Services that only waited briefly for their first pod. They have no row.
    pub routine: usize,
    /// Open outages come first, and then the longest. Periods that may not be faults come last.
    pub rows: Vec<OutageRow>,
}

/// The outages of one Service, or of several with the same cause.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OutageRow {
    /// The start of the first outage.
    pub since: Millis,
    /// The Services, as `NAMESPACE/NAME`.
    pub services: Vec<String>,
    /// The number of outages of the Service that was down longest.
    pub times: usize,
    /// Their total length, as in `21 s` or `≥ 3.4 s, open`.
    pub total: String,
    /// Whether a fault lasts until the end of the log. A Service that stays deleted is not counted as one.
    pub is_open: bool,
    /// The cause of the open outage, or else of the longest.
    pub cause: String,
}

impl OutageSummary {
    /// Adds an outage, in any order. Returns false for a routine start that has ended, which is only counted.
    pub fn add(&mut self, ServiceOutage { namespace, service, outage, .. }: &ServiceOutage) -> bool {
        if outage.is_routine && outage.ending != Ending::Ongoing {
            self.routine += 1;
            return false;
        }
        let group = match (outage.state, &outage.node) {
            (ServiceState::Deleted, _) if outage.ending != Ending::Recovered => {
                Group::Deleted(namespace.clone())
            }
            (ServiceState::Kept, _) => Group::Kept,
            (ServiceState::Unknown, _) => Group::UnknownState,
            (_, Some(node)) if self.node_members < MAX_NODE_MEMBERS => Group::Node(node.clone()),
            _ => Group::None,
        };
        let (is_node, name) = (matches!(group, Group::Node(_)), format!("{namespace}/{service}"));
        let members = self.groups.entry(group).or_default();
        self.node_members += usize::from(is_node && !members.contains_key(&name));
        Tally::of(outage).add_to(members, name);
        true
    }

    /// Returns the sorted rows.
    #[must_use]
    pub fn finish(mut self) -> OutageList {
        let count = |is_counted: fn(&Group) -> bool| {
            let groups = self.groups.iter().filter(|(group, _)| is_counted(group));
            groups.flat_map(|(_, members)| members.keys()).collect::<BTreeSet<_>>().len()
        };
        let down = count(|group| matches!(group, Group::None | Group::Node(_)));
        let deleted = count(|group| matches!(group, Group::Deleted(_)));
        let (mut own, mut rows) = (self.groups.remove(&Group::None).unwrap_or_default(), Vec::new());
        for (group, members) in self.groups {
            if matches!(group, Group::Node(_)) && members.len() == 1 {
                for (service, tally) in members {
                    tally.add_to(&mut own, service);
                }
            } else {
                rows.extend(row(&group, &members));
            }
        }
        rows.extend(own.into_iter().filter_map(|member| row(&Group::None, &BTreeMap::from([member]))));
        rows.sort_by_key(|(rank, _)| *rank);
        OutageList {
            down,
            deleted,
            routine: self.routine,
            rows: rows.into_iter().map(|(_, row)| row).collect(),
        }
    }
}

/// Returns a row with its sort key.
fn row(group: &Group, members: &BTreeMap<String, Tally>) -> Option<((u8, Reverse<Millis>), OutageRow)> {
    let longest = members.values().max_by_key(|tally| (tally.is_open, tally.total))?;
    // Most deletions are intended and never end, so they must not displace the faults.
    let (rank, is_open) = match group {
        Group::Deleted(_) => (3, false),
        Group::Kept | Group::UnknownState => (2, longest.is_open),
        _ => (u8::from(!longest.is_open), longest.is_open),
    };
    let length = match longest.total {
        0 if !longest.is_exact => "unknown".to_owned(),
        total if longest.is_exact => describe_length(total),
        total => format!("≥ {}", describe_length(total)),
    };
    let row = OutageRow {
        since: members.values().map(|tally| tally.since).min()?,
        services: members.keys().cloned().collect(),
        times: longest.times,
        total: if longest.is_open { length + ", open" } else { length },
        is_open,
        cause: longest.main.2.clone(),
    };
    Some(((rank, Reverse(longest.total)), row))
}
