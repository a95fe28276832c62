//! Sums up the outages of all Services in a short list, which `logs --outages` and the web UI both show.
//!
//! A Service has one row for each class of its outages. Services share a row only if their outages began together, and also have something
//! else in common, such as a Node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use service_controller::report::format::ServiceState;

use super::{Class, Ending, Millis, Outage, ServiceOutage, describe_length};

/// Outages began together if their starts are at most this far apart.
pub(crate) const TOGETHER: Millis = 2000;
/// A shared row lists at most this many causes.
const MAX_CAUSES: usize = 3;
/// The groups have at most this many members, which bounds the memory. Further outages are added to each Service's own row.
const MAX_MEMBERS: usize = 20_000;
/// An outage without a fault is a part of the Service's deletion if it began at most this long before. A namespace's pods are deleted first.
const MAX_TEARDOWN: Millis = 5 * 60_000;
/// Two lines about the same moment can be this far apart.
const MAX_LINE_DELAY: Millis = 50;

/// What the outages of a row have in common, apart from their class.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shared {
    /// Each Service gets a row.
    Nothing,
    /// The class is enough.
    Class,
    FailedNode(String),
    DrainedNode(String),
    Namespace(String),
    Kept,
    /// The faults whose start is not in the log.
    AsFound,
}

type Group = (Class, Shared);
/// The tally of each Service.
type Members = BTreeMap<String, Tally>;

/// The sum of some outages of one Service.
#[derive(Clone, Debug)]
struct Tally {
    since: Millis,
    /// The start of the latest outage.
    last_start: Millis,
    until: Millis,
    times: usize,
    total: Millis,
    is_exact: bool,
    is_open: bool,
    /// Whether there is only one outage, and it began before the log did.
    precedes_log: bool,
    /// The cause of the open outage, or else of the longest, after those two sort keys.
    main: (bool, Millis, String),
}

impl Tally {
    fn of(outage: &Outage, precedes_log: bool) -> Self {
        let reason = match outage.state {
            ServiceState::Kept => "only kept endpoints, which may be dead",
            ServiceState::Unknown => "unknown state",
            _ => &outage.reason,
        };
        let family = outage.family.as_ref().map_or_default(|family| format!("{family}: "));
        let is_open = outage.ending == Ending::Ongoing;
        let total = outage.end - outage.start;
        Self {
            since: outage.start,
            last_start: outage.start,
            until: outage.end,
            times: 1,
            total,
            is_exact: outage.start_is_known && !is_open && outage.ending != Ending::Unknown,
            is_open,
            precedes_log,
            main: (is_open, total, family + reason),
        }
    }

    fn plus(self, other: Self) -> Self {
        // An outage that only changes its state counts once.
        let continues = (0..=MAX_LINE_DELAY).contains(&(self.since - other.until));
        Self {
            since: self.since.min(other.since),
            last_start: if continues { other.last_start } else { self.last_start.max(other.last_start) },
            until: self.until.max(other.until),
            times: self.times + other.times - usize::from(continues),
            total: self.total.saturating_add(other.total),
            is_exact: self.is_exact && other.is_exact,
            is_open: self.is_open || other.is_open,
            precedes_log: other.precedes_log && continues,
            main: self.main.max(other.main),
        }
    }

    /// What a row states for all of its Services.
    const fn shape(&self) -> (bool, bool, bool, usize) {
        (self.is_open, self.is_exact, self.precedes_log, self.times)
    }

    fn began_with(&self, other: &Self) -> bool {
        self.shape() == other.shape()
            && (self.since - other.since).abs() <= TOGETHER
            && (self.last_start - other.last_start).abs() <= TOGETHER
    }
}

/// Adds up outages. Its memory grows with the number of Services, and not with the number of their outages.
#[derive(Debug, Default)]
pub struct OutageSummary {
    groups: BTreeMap<Group, Members>,
    /// The latest outage of each Service, if it had no fault. It joins the Service's deletion if that follows.
    faultless: BTreeMap<String, (Group, Tally)>,
    members: usize,
    /// The Services that had a routine start, each with whether the log only suggests that.
    routine: BTreeSet<(String, bool)>,
}

/// The result of an [`OutageSummary`].
#[derive(Debug, Serialize)]
pub struct OutageList {
    /// The number of new Services that only waited briefly for their first pod. They have no row.
    pub routine: usize,
    /// The number of Services for which the log has only the end of what may have been a routine start. They have no row either.
    #[serde(skip)]
    pub possibly_routine: usize,
    /// A sentence with the number of Services in each class, or `None` if there are no rows.
    pub headline: Option<String>,
    /// The rows in the order of their classes. In each class, open outages come first, and then the newest.
    pub rows: Vec<OutageRow>,
}

/// The outages of one Service, or of several whose outages began together.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OutageRow {
    /// The class of the outages.
    pub class: Class,
    /// The start of the first outage.
    pub since: Millis,
    /// The Services, as `NAMESPACE/NAME`.
    pub services: Vec<String>,
    /// Those of them that are still down or deleted.
    #[serde(skip)]
    pub open_services: Vec<String>,
    /// The number of outages of each Service.
    pub times: usize,
    /// Their total length, as in `21 s` or `≥ 3.4 s, open`. If the Services differ in it, it is a range, as in `3 s to 45 s`.
    pub total: String,
    /// Whether a fault lasts until the end of the log. A Service that stays idle or deleted is not counted as one.
    pub is_open: bool,
    /// For each Service, the cause of the open outage, or else of the longest.
    pub cause: String,
    #[serde(skip)]
    longest: Tally,
}

impl OutageRow {
    /// Whether the times and the cause of this row are also true for the Services of `other`.
    pub(crate) fn describes(&self, other: &Self) -> bool {
        (self.class, &self.cause) == (other.class, &other.cause)
            && self.longest.began_with(&other.longest)
            && (self.longest.total - other.longest.total).abs() <= TOGETHER
    }
}

impl OutageSummary {
    /// Adds an outage. Each Service's outages should come in order of time. Returns false for a routine start that has ended, which is only counted.
    pub fn add(
        &mut self,
        ServiceOutage { namespace, service, outage, precedes_log }: &ServiceOutage,
    ) -> bool {
        let name = format!("{namespace}/{service}");
        if outage.is_routine && outage.ending != Ending::Ongoing {
            self.routine.insert((name, outage.is_cut));
            return false;
        }
        let shared = match outage.class {
            Class::Deleted => Shared::Namespace(namespace.clone()),
            _ if outage.state == ServiceState::Kept => Shared::Kept,
            Class::Idle | Class::Unexplained | Class::Uncertain => Shared::Class,
            _ if self.members < MAX_MEMBERS => outage.shared.clone(),
            _ => Shared::Nothing,
        };
        let group = (outage.class, shared);
        let mut tally = Tally::of(outage, *precedes_log);
        if outage.class != Class::Suspicion
            && let Some((earlier_group, earlier)) = self.faultless.remove(&name)
        {
            let is_next_step = outage.is_faultless || outage.state == ServiceState::Deleted;
            if is_next_step && earlier.until == outage.start && outage.start - earlier.since <= MAX_TEARDOWN {
                tally = Tally { main: tally.main.clone(), ..tally.plus(earlier) };
            } else {
                self.insert(earlier_group, name.clone(), earlier);
            }
        }
        if outage.is_faultless {
            self.faultless.insert(name, (group, tally));
        } else {
            self.insert(group, name, tally);
        }
        true
    }

    fn insert(&mut self, group: Group, service: String, tally: Tally) {
        let is_shared = group.1 != Shared::Nothing;
        let members = self.groups.entry(group).or_default();
        let earlier = members.remove(&service);
        self.members += usize::from(is_shared && earlier.is_none());
        members.insert(service, earlier.into_iter().fold(tally, Tally::plus));
    }

    /// Corrects which outages began before the log did. Call it after the last outage, because the earliest lines can come last, as in
    /// the output of `kubectl logs` for several pods.
    pub fn set_log_start(&mut self, start: Millis) {
        let grouped = self.groups.values_mut().flat_map(BTreeMap::values_mut);
        for tally in grouped.chain(self.faultless.values_mut().map(|(_, tally)| tally)) {
            tally.precedes_log &= tally.since - start <= TOGETHER;
        }
    }

    /// Returns the sorted rows.
    #[must_use]
    pub fn finish(mut self) -> OutageList {
        for (service, (group, tally)) in std::mem::take(&mut self.faultless) {
            self.insert(group, service, tally);
        }
        let (headline, mut rows) = (self.headline(), Vec::new());
        let shared: Vec<_> =
            self.groups.extract_if(.., |(_, shared), _| *shared != Shared::Nothing).collect();
        for ((class, _), members) in shared {
            for mut members in split_by_start(members) {
                if members.len() > 1 {
                    rows.extend(row(class, &members));
                } else if let Some((service, tally)) = members.pop_first() {
                    self.insert((class, Shared::Nothing), service, tally);
                }
            }
        }
        for ((class, _), members) in self.groups {
            rows.extend(members.into_iter().filter_map(|member| row(class, &[member].into())));
        }
        rows.sort_by_key(|(recency, row)| (row.class, Reverse(*recency)));
        let possibly_routine = self.routine.iter().filter(|(_, is_cut)| *is_cut).count();
        OutageList {
            routine: self.routine.len() - possibly_routine,
            possibly_routine,
            headline,
            rows: rows.into_iter().map(|(_, row)| row).collect(),
        }
    }

    /// The number of Services that have an outage in any of these classes.
    fn count(&self, classes: &[Class]) -> usize {
        let groups = self.groups.iter().filter(|((class, _), _)| classes.contains(class));
        groups.flat_map(|(_, members)| members.keys()).collect::<BTreeSet<_>>().len()
    }

    /// As in `1 Service was down, 4 lost their pods, and 2 were deleted.` If a Service is in several classes, the sentence begins with
    /// the number of different Services.
    fn headline(&self) -> Option<String> {
        let idle = self.groups.iter().filter(|((class, _), _)| *class == Class::Idle);
        let precedes_log = idle.flat_map(|(_, members)| members.values()).all(|tally| tally.precedes_log);
        let lacked = format!(
            "lacked pods, a port or an IP family{}",
            if precedes_log { " since the log began" } else { "" }
        );
        let classes = [
            (Class::Fault, "was down", "were down"),
            (Class::LostPods, "lost its pods", "lost their pods"),
            (Class::Unexplained, "was down for an unknown reason", "were down for an unknown reason"),
            (Class::Uncertain, "may have been down", "may have been down"),
            (Class::Suspicion, "may have a wrong port", "may have a wrong port"),
            (Class::Idle, &lacked, &lacked),
            (Class::Deleted, "was deleted", "were deleted"),
        ];
        let (counts, different) =
            (classes.map(|(class, ..)| self.count(&[class])), self.count(&classes.map(|(class, ..)| class)));
        let total = match different {
            _ if different == counts.iter().sum::<usize>() => String::new(),
            1 => "1 Service was affected: ".to_owned(),
            _ => format!("{different} Services were affected: "),
        };
        let mut clauses = Vec::new();
        for (count, (_, one, several)) in counts.into_iter().zip(classes) {
            let noun = |noun| if clauses.is_empty() && total.is_empty() { noun } else { "" };
            match count {
                0 => {}
                1 => clauses.push(format!("1{} {one}", noun(" Service"))),
                count => clauses.push(format!("{count}{} {several}", noun(" Services"))),
            }
        }
        let last = clauses.pop()?;
        Some(if clauses.is_empty() {
            format!("{last}.")
        } else {
            format!("{total}{}, and {last}.", clauses.join(", "))
        })
    }
}

/// Divides a group into the Services whose outages began together.
fn split_by_start(members: Members) -> Vec<Members> {
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|(_, tally)| (tally.shape(), tally.since, tally.last_start));
    let mut parts: Vec<Vec<(String, Tally)>> = Vec::new();
    for member in members {
        match parts.last_mut() {
            Some(part) if part[0].1.began_with(&member.1) => part.push(member),
            _ => parts.push(vec![member]),
        }
    }
    parts.into_iter().map(Members::from_iter).collect()
}

/// Returns a row, after the key by which the rows of its class are sorted.
fn row(class: Class, members: &Members) -> Option<((bool, Millis, Millis), OutageRow)> {
    let longest = members.values().max_by_key(|tally| tally.total)?;
    let shortest = members.values().map(|tally| tally.total).min()?;
    let since = members.values().map(|tally| tally.since).min()?;
    let until = members.values().map(|tally| tally.until).max()?;
    let range = (longest.total - shortest > TOGETHER).then(|| describe_length(shortest) + " to ");
    let length = range.unwrap_or_default() + &describe_length(longest.total);
    let length = match longest.total {
        _ if longest.is_exact => length,
        0 => "unknown".to_owned(),
        _ => format!("≥ {length}"),
    };
    let causes: BTreeSet<&str> = members.values().map(|tally| tally.main.2.as_str()).collect();
    let others = (causes.len() > MAX_CAUSES).then_some("and others");
    let mut cause = causes.into_iter().take(MAX_CAUSES).chain(others).collect::<Vec<_>>().join("; ");
    if longest.precedes_log && members.len() > 1 {
        cause.insert_str(0, "since the log began: ");
    }
    let is_down = !matches!(class, Class::Suspicion | Class::Uncertain);
    let open = members.iter().filter(|(_, tally)| tally.is_open && is_down);
    let row = OutageRow {
        class,
        since,
        services: members.keys().cloned().collect(),
        open_services: open.map(|(name, _)| name.clone()).collect(),
        times: longest.times,
        total: if longest.is_open { length + ", open" } else { length },
        is_open: longest.is_open && !matches!(class, Class::Suspicion | Class::Idle | Class::Deleted),
        cause,
        longest: longest.clone(),
    };
    Some(((longest.is_open, until, since), row))
}
