//! The log messages and fields that have a fixed format. The controllers use this module to print them, and the web UI's timeline
//! uses it to parse them.
//!
//! | Field | Example |
//! | --- | --- |
//! | `joined`, `unready`, `left`, `waiting` | `web-1 (not ready: OOMKilled) at 10.1.0.5 on node-a, 192.0.2.7 and 3 more` |
//! | `transitions` | `web-1 (ready -> not ready) at 10.1.0.5` |
//! | `endpoints` | `1 of 2 ready in IPv4, 1 of 2 ready (1 without a targetPort) in IPv6` |
//! | `state`, `was` | `down in IPv6` |
//! | `versions`, `newest` | `812->830, new->831` |
//!
//! Old logs must stay readable, so a format can only be extended.

use std::fmt;

pub use super::state::{ServiceState, Verdict};

/// The message that a process logs when it starts.
pub const LISTENING: &str = "metrics and readiness";
/// The message of a replica that has acquired the Lease.
pub const LEADING: &str = "leading";
/// The message that the EndpointSlice controller logs when it starts.
pub const STARTED: &str = "started to publish pods";
/// The message that shadow mode logs instead of [`STARTED`], and again after an interruption.
pub const WATCHING: &str = "started to log the changes of slices";
/// The field of [`WATCHING`] that is `true` if shadow mode cannot read Nodes.
pub const WITHOUT_NODES: &str = "without_nodes";
/// The message for the end of the time that shadow mode's log covers. The field `unconfirmed_ms` says how long ago that was.
pub const INTERRUPTED: &str = "the watches were interrupted, so the history has a gap";
/// The message that follows lines which were dropped because nothing read the log. `unconfirmed_ms` says how long ago the first one was.
pub const LINES_DROPPED: &str = "log lines were dropped, because the log was not read";
/// The message of shadow mode for upstream's write of a slice.
pub const SLICES_CHANGED: &str = "the slices changed";
/// The message for a [`Verdict`] without a write, unless it is `down` or concerns kept endpoints.
pub const STATE_CHANGED: &str = "the Service has a new state";
/// The message of a reconcile that wrote slices.
pub const WROTE_SLICES: &str = "wrote slices";
/// The message of a continuation line. It lists the endpoints that did not fit on an earlier line with the same `id`.
pub const MORE_ENDPOINTS: &str = "more endpoints changed";
/// The message of a reconcile that wrote nothing while the Service has no ready endpoint. The line lists the pods that are not ready yet.
pub const NO_READY_ENDPOINT: &str = "no ready endpoint";
/// The message for changes that the controller finds after a failed write. The API server may have stored that write despite the error.
pub const FOUND_CHANGES: &str = "the slices changed during a failed write";
/// The message for a Service whose endpoints begin to be kept during a node disruption.
pub const KEEPING_ENDPOINTS: &str =
    "keeping endpoints whose kubelets have stopped reporting; the pods may be dead";
/// The message for a Service whose endpoints are no longer kept.
pub const STOPPED_KEEPING: &str = "stopped keeping endpoints";
/// The message for a deleted Service.
pub const SERVICE_DELETED: &str = "the Service was deleted";
/// The message for a slice that another client has created or updated.
pub const SLICE_EDITED: &str = "another client changed a slice";
/// The message for a slice that another client has deleted, or has taken from its Service by changing a label.
pub const SLICE_REMOVED: &str = "another client deleted a slice";
/// The message for a changed traffic policy, which moves traffic but changes no slice.
pub const TRAFFIC_POLICY_CHANGED: &str = "traffic policy changed";
/// The field of that line, as in `internalTrafficPolicy Cluster -> Local`.
pub const POLICY: &str = "policy";
/// The message for changed port numbers of a Service, which no slice contains. The field `decision` has them, as in `80 -> 8080`.
pub const PORTS_CHANGED: &str = "ports changed";
/// The field of [`SLICES_CHANGED`] that is `true` if the slice was deleted, and otherwise `false`. Release 0.8.0 lacks it.
pub const SLICE_DELETED: &str = "deleted";
/// The message of shadow mode if none of the ready endpoints in the slices should still be ready.
pub const STALE_ENDPOINTS: &str = "the slices are out of date: none of their ready endpoints is a ready pod";
/// The message of shadow mode if the slices should have a ready endpoint, but have none.
pub const MISSING_ENDPOINTS: &str = "the slices are out of date: they lack the ready pods";
/// The field of those two lines that says for how long the slices have been out of date.
pub const LASTED_MS: &str = "lasted_ms";
/// The message that ends [`STALE_ENDPOINTS`] or [`MISSING_ENDPOINTS`].
pub const SLICES_CURRENT: &str = "the slices are no longer out of date";
/// The message for a ready pod that may not listen on a numeric `targetPort`. The field `pod` names it.
pub const PORT_UNDECLARED: &str = "a ready pod does not declare the targetPort";
/// The message that ends [`PORT_UNDECLARED`].
pub const PORT_SUSPICION_ENDED: &str = "no pod is suspected of lacking the targetPort any more";
/// The field of those two lines, as in `8080/TCP`.
pub const PORT: &str = "port";

/// The contents of the field `event`, which classifies the first event of a reconcile. The field `trigger` describes it for people.
pub mod event {
    /// The controller started.
    pub const START: &str = "start";
    /// The Service was added.
    pub const SERVICE_ADDED: &str = "service-added";
    /// The Service changed.
    pub const SERVICE_CHANGED: &str = "service-changed";
    /// Another client changed or deleted the Endpoints object.
    pub const ENDPOINTS: &str = "endpoints";
    /// A pod was added, changed or deleted.
    pub(crate) const POD: &str = "pod";
    /// Any other event.
    pub const OTHER: &str = "other";
}

const SEPARATOR: &str = ", ";
const WITHOUT_TARGET_PORT: &str = " without a targetPort)";
const KEPT: &str = " kept)";
const MIRRORED: &str = " (mirrored)";

/// An endpoint or a pod in a list: `NAME[ (WHY)][ at ADDRESS][ on NODE]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The name of the pod, or the address of an endpoint that has no pod.
    pub name: String,
    /// The reason for the change. It has no commas or parentheses.
    pub why: Option<String>,
    /// The address of the pod.
    pub address: Option<String>,
    /// The name of the Node.
    pub node: Option<String>,
}

impl Entry {
    /// Creates an entry. The API does not validate the name in a `targetRef`, so any character that would confuse the parser is replaced
    /// with `?`.
    #[must_use]
    pub fn new(name: &str, why: Option<&str>, address: Option<&str>, node: Option<&str>) -> Self {
        let sanitize = |text: &str| match text {
            "" => "?".to_owned(),
            text => text.replace(|character| !is_name_character(character), "?"),
        };
        Self {
            name: sanitize(name),
            why: why.map(str::to_owned),
            address: address.map(sanitize),
            node: node.map(sanitize),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, rest) = text.split_at(text.find(' ').unwrap_or(text.len()));
        let (why, rest) = match rest.strip_prefix(" (") {
            Some(rest) => rest.split_once(')').map(|(why, rest)| (Some(why), rest))?,
            None => (None, rest),
        };
        let (rest, node) = split_suffix(rest, " on ");
        let (rest, address) = split_suffix(rest, " at ");
        let mut words = [Some(name), address, node].into_iter().flatten();
        let is_valid =
            rest.is_empty() && words.all(|word| !word.is_empty() && word.chars().all(is_name_character));
        is_valid.then(|| Self::new(name, why, address, node))
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.why.iter().try_for_each(|why| write!(f, " ({why})"))?;
        self.address.iter().try_for_each(|address| write!(f, " at {address}"))?;
        self.node.iter().try_for_each(|node| write!(f, " on {node}"))
    }
}

const fn is_name_character(character: char) -> bool {
    character.is_ascii_graphic() && !matches!(character, ',' | '(' | ')')
}

fn split_suffix<'a>(text: &'a str, separator: &str) -> (&'a str, Option<&'a str>) {
    text.rsplit_once(separator).map_or((text, None), |(start, suffix)| (start, Some(suffix)))
}

/// Joins printed entries. `more` is the number of further entries, which follow on continuation lines.
#[must_use]
pub fn print_entries(entries: &[&str], more: usize) -> String {
    let named = entries.join(SEPARATOR);
    if more == 0 { named } else { format!("{named} and {more} more") }
}

/// Returns the entries of a list, and the number of further entries on continuation lines. Returns `None` if the list is malformed.
#[must_use]
pub fn parse_entries(text: &str) -> Option<(Vec<Entry>, usize)> {
    let (named, more) = split_remaining_count(text);
    Some((named.split(SEPARATOR).map(Entry::parse).collect::<Option<_>>()?, more))
}

fn split_remaining_count(text: &str) -> (&str, usize) {
    let split = text.strip_suffix(" more").and_then(|text| text.rsplit_once(" and "));
    split.and_then(|(named, more)| Some((named, more.parse().ok()?))).unwrap_or((text, 0))
}

/// The state of an endpoint in its Service's slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointState {
    /// It is in no slice.
    Absent,
    /// It is ready and serving. With `publishNotReadyAddresses`, that includes a terminating pod.
    Ready,
    /// It is neither ready nor terminating.
    NotReady,
    /// It is terminating, and may still be serving.
    Terminating,
    /// It is ready only because of `publishNotReadyAddresses`. Releases up to 0.7.0 logged it as `Ready`.
    NotServing,
}

impl EndpointState {
    const ALL: [Self; 5] = [Self::Absent, Self::Ready, Self::NotReady, Self::Terminating, Self::NotServing];

    const fn name(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Ready => "ready",
            Self::NotReady => "not ready",
            Self::Terminating => "terminating",
            Self::NotServing => "not serving",
        }
    }
}

/// Prints the change of state, which is the `why` part of an entry in `transitions`.
#[must_use]
pub fn print_transition(from: EndpointState, to: EndpointState) -> String {
    format!("{} -> {}", from.name(), to.name())
}

/// Parses the change of state, which is the `why` part of an entry in `transitions`.
#[must_use]
pub fn parse_transition(text: &str) -> Option<(EndpointState, EndpointState)> {
    let state = |name| EndpointState::ALL.into_iter().find(|state| state.name() == name);
    let (from, to) = text.split_once(" -> ")?;
    state(from).zip(state(to))
}

/// The numbers of a Service's endpoints in one IP family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// The IP family. It is only logged if the Service has several families.
    pub family: Option<String>,
    /// The ready endpoints.
    pub ready: usize,
    /// All endpoints.
    pub total: usize,
    /// The ready endpoints that lack a port, because a named `targetPort` of the Service matches no container port of their pod.
    pub lacking: usize,
    /// The endpoints that are kept during a node disruption. Those of evicted pods are serving, but not ready.
    pub kept: usize,
    /// Whether only the mirrored slices were counted. The Service may also have other slices.
    pub is_mirrored: bool,
}

impl Readiness {
    fn parse(text: &str) -> Option<Self> {
        let (text, family) = split_suffix(text, " in ");
        let (text, is_mirrored) = text.strip_suffix(MIRRORED).map_or((text, false), |text| (text, true));
        let (text, kept) = text.strip_suffix(KEPT).map_or((text, None), |text| split_suffix(text, " ("));
        let (text, lacking) =
            text.strip_suffix(WITHOUT_TARGET_PORT).map_or((text, None), |text| split_suffix(text, " ("));
        let (ready, total) = text.strip_suffix(" ready")?.split_once(" of ")?;
        Some(Self {
            family: family.map(str::to_owned),
            ready: ready.parse().ok()?,
            total: total.parse().ok()?,
            lacking: lacking.map_or(Some(0), |lacking| lacking.parse().ok())?,
            kept: kept.map_or(Some(0), |kept| kept.parse().ok())?,
            is_mirrored,
        })
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} ready", self.ready, self.total)?;
        if self.lacking > 0 {
            write!(f, " ({}{WITHOUT_TARGET_PORT}", self.lacking)?;
        }
        if self.kept > 0 {
            write!(f, " ({}{KEPT}", self.kept)?;
        }
        if self.is_mirrored {
            f.write_str(MIRRORED)?;
        }
        self.family.iter().try_for_each(|family| write!(f, " in {family}"))
    }
}

/// Prints the field `endpoints`.
#[must_use]
pub fn print_readiness(families: &[Readiness]) -> String {
    families.iter().map(Readiness::to_string).collect::<Vec<_>>().join(SEPARATOR)
}

/// Parses the field `endpoints`.
#[must_use]
pub fn parse_readiness(text: &str) -> Option<Vec<Readiness>> {
    text.split(SEPARATOR).map(Readiness::parse).collect()
}

/// Prints the field `newest`: the highest resource version of a Service's slices before and after a reconcile.
#[must_use]
pub fn print_newest(before: u64, after: u64) -> String {
    format!("{before}->{after}")
}

/// Parses the field `versions` or `newest`. Returns the highest resource version before the writes and the highest after them. The words
/// `new` and `gone` count as 0.
#[must_use]
pub fn parse_versions(text: &str) -> (u64, u64) {
    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
    let writes = split_remaining_count(text).0.split(SEPARATOR).filter_map(|write| write.split_once("->"));
    writes.fold((0, 0), |(before, after), (old, new)| (before.max(number(old)), after.max(number(new))))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = Entry> {
        let word = || "(at|on|and|more|[0-9]|[a-z.:]|[ ,()é\n]){0,6}";
        let why = option::of("( at | on | and 2 more|[a-zA-Z: ]){1,8}");
        (word(), why, option::of(word()), option::of(word())).prop_map(|(name, why, address, node)| {
            Entry::new(&name, why.as_deref(), address.as_deref(), node.as_deref())
        })
    }

    fn readiness() -> impl Strategy<Value = Readiness> {
        (option::of("IPv[46]"), 0..20_usize, 0..20_usize, 0..3_usize, 0..3_usize, any::<bool>()).prop_map(
            |(family, ready, total, lacking, kept, is_mirrored)| Readiness {
                family,
                ready,
                total,
                lacking,
                kept,
                is_mirrored,
            },
        )
    }

    proptest! {
        #[test]
        fn parse_entries_returns_what_was_printed(entries in vec(entry(), 1..4), more in 0..3_usize) {
            let printed: Vec<String> = entries.iter().map(Entry::to_string).collect();
            let text = print_entries(&printed.iter().map(String::as_str).collect::<Vec<_>>(), more);
            prop_assert_eq!(parse_entries(&text), Some((entries, more)), "{}", text);
        }

        #[test]
        fn parse_readiness_returns_what_was_printed(families in vec(readiness(), 1..3)) {
            prop_assert_eq!(parse_readiness(&print_readiness(&families)), Some(families));
        }
    }

    #[test]
    fn parse_transition_returns_what_was_printed() {
        for from in EndpointState::ALL {
            for to in EndpointState::ALL {
                assert_eq!(parse_transition(&print_transition(from, to)), Some((from, to)));
            }
        }
    }

    #[test]
    fn parse_entries_rejects_a_truncated_list() {
        for text in ["", "web-1 (not re", "web-1 at ", "web-1 at 10.1.0.5, ", "web-1 at 10.1…"] {
            assert_eq!(parse_entries(text), None, "{text}");
        }
    }

    #[test]
    fn parse_versions_returns_the_highest() {
        assert_eq!(parse_versions(&print_newest(7, 9)), (7, 9));
        assert_eq!(parse_versions("new->31, 12->gone, 8->32 and 2 more"), (12, 32));
    }
}
