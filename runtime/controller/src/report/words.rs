//! Pure functions that describe the changes of a reconcile for the log.

use std::time::Duration;

use service_client::api::Verb;

use super::metrics::Planned;
use super::written::Written;

/// How many objects are named. The rest are only counted.
const MAX_NAMED: usize = 3;

/// Joins the first few texts and counts the rest, as in `a, b, c and 1 more`.
#[must_use]
pub fn few(texts: impl ExactSizeIterator<Item = String>) -> String {
    let more = texts.len().saturating_sub(MAX_NAMED);
    let named: Vec<String> = texts.take(MAX_NAMED).collect();
    let named = named.join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

/// Formats the resource versions before and after a write, as in `7->9`. A create starts with `new`, and a delete ends with `gone`.
#[must_use]
pub(super) fn versions(written: &Written) -> String {
    let version = |version: Option<u64>, otherwise: &str| {
        version.map_or_else(|| otherwise.to_owned(), |version| version.to_string())
    };
    let (before, after) = match written.verb {
        Verb::Create => ("new", "?"),
        Verb::Delete => ("?", "gone"),
        Verb::Update | Verb::Merge => ("?", "?"),
    };
    format!("{}->{}", version(written.before, before), version(written.after, after))
}

/// Describes the changes of endpoints and slices, as in `+2 endpoints, 1 no longer ready; 1 slice updated, 99/100 full`.
#[must_use]
pub(crate) fn of_slices(planned: &Planned, written: &[Written], max: usize) -> String {
    let endpoints = endpoint_changes(planned);
    let slices = slice_writes(written);
    let fill_levels: Vec<&Written> = written.iter().filter(|written| written.endpoints.is_some()).collect();
    let fill_levels =
        few(fill_levels.iter().map(|written| format!("{}/{max}", written.endpoints.unwrap_or_default())));
    let parts =
        [endpoints, if fill_levels.is_empty() { slices } else { format!("{slices}, {fill_levels} full") }];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join("; ")
}

/// Describes the changes of endpoints, as in `+2 endpoints, 1 no longer ready`.
fn endpoint_changes(planned: &Planned) -> String {
    let &Planned { added, updated, removed, readied, unready, .. } = planned;
    let changed = updated.saturating_sub(readied + unready);
    let parts = [
        (added, "+", ""),
        (removed, "-", ""),
        (unready, "", " no longer ready"),
        (readied, "", " now ready"),
        (changed, "", " modified"),
    ];
    let parts = parts.into_iter().filter(|(count, ..)| *count > 0).enumerate();
    let parts: Vec<String> = parts
        .map(|(position, (count, sign, suffix))| match (position, count) {
            (0, 1) => format!("{sign}1 endpoint{suffix}"),
            (0, count) => format!("{sign}{count} endpoints{suffix}"),
            (_, count) => format!("{sign}{count}{suffix}"),
        })
        .collect();
    parts.join(", ")
}

/// Describes the writes of slices, as in `1 slice updated, 2 created`.
fn slice_writes(written: &[Written]) -> String {
    let verbs = [Verb::Update, Verb::Create, Verb::Delete];
    let counted = verbs.map(|verb| (written.iter().filter(|written| written.verb == verb).count(), verb));
    let parts = counted.into_iter().filter(|(count, _)| *count > 0).enumerate();
    let parts: Vec<String> = parts
        .map(|(position, (count, verb))| match (position, count) {
            (0, 1) => format!("1 slice {}", past_tense(verb)),
            (0, count) => format!("{count} slices {}", past_tense(verb)),
            (_, count) => format!("{count} {}", past_tense(verb)),
        })
        .collect();
    parts.join(", ")
}

/// Describes the write of an `Endpoints` object, as in `updated: 3 addresses, 1 not ready`.
#[must_use]
pub(super) fn of_addresses(written: &[Written], ready: usize, not_ready: usize) -> String {
    let verb = written.first().map_or("not written", |written| past_tense(written.verb));
    if written.first().is_some_and(|written| written.verb == Verb::Delete) {
        return verb.to_owned();
    }
    let all = match ready + not_ready {
        0 => "no addresses".to_owned(),
        1 => "1 address".to_owned(),
        all => format!("{all} addresses"),
    };
    if not_ready == 0 { format!("{verb}: {all}") } else { format!("{verb}: {all}, {not_ready} not ready") }
}

/// The past tense of a verb.
const fn past_tense(verb: Verb) -> &'static str {
    match verb {
        Verb::Create => "created",
        Verb::Update => "updated",
        Verb::Merge => "patched",
        Verb::Delete => "deleted",
    }
}

/// Rounds a duration down for the log. A duration below a millisecond keeps its microseconds, and a longer one keeps about three
/// significant digits.
#[must_use]
pub(super) fn round_for_log(time: Duration) -> Duration {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let step = match micros {
        0..1_000 => 1,
        1_000..10_000 => 10,
        10_000..100_000 => 100,
        100_000..1_000_000 => 1_000,
        _ => 10_000,
    };
    Duration::from_micros(micros / step * step)
}

#[cfg(test)]
mod tests {
    use service_client::objects::ObjectKind;

    use super::*;

    fn written(verb: Verb, endpoints: Option<usize>) -> Written {
        let (sent, took, resource) = (Duration::ZERO, Duration::ZERO, ObjectKind::Slices);
        Written {
            verb,
            resource,
            name: "web-1".into(),
            before: None,
            after: None,
            endpoints,
            index: 0,
            sent,
            took,
        }
    }

    #[test]
    fn endpoint_changes_are_described() {
        let none = Planned::default();
        let one = [written(Verb::Update, Some(99))];
        for (planned, expected) in [
            (none, "1 slice updated, 99/100 full"),
            (Planned { added: 1, ..none }, "+1 endpoint; 1 slice updated, 99/100 full"),
            (Planned { removed: 2, ..none }, "-2 endpoints; 1 slice updated, 99/100 full"),
            (
                Planned { added: 2, updated: 1, unready: 1, ..none },
                "+2 endpoints, 1 no longer ready; 1 slice updated, 99/100 full",
            ),
            (
                Planned { updated: 1, unready: 1, ..none },
                "1 endpoint no longer ready; 1 slice updated, 99/100 full",
            ),
            (
                Planned { added: 1, removed: 1, updated: 4, readied: 3, ..none },
                "+1 endpoint, -1, 3 now ready, 1 modified; 1 slice updated, 99/100 full",
            ),
        ] {
            assert_eq!(of_slices(&planned, &one, 100), expected);
        }
    }

    #[test]
    fn the_description_of_many_slices_is_abbreviated() {
        let mut all = vec![written(Verb::Delete, None)];
        all.extend((0..5).map(|_| written(Verb::Create, Some(100))));
        let planned = Planned { added: 500, removed: 3, ..Planned::default() };
        assert_eq!(
            of_slices(&planned, &all, 100),
            "+500 endpoints, -3; 5 slices created, 1 deleted, 100/100, 100/100, 100/100 and 2 more full"
        );
        assert_eq!(
            of_slices(&Planned { removed: 3, ..Planned::default() }, &all[..1], 100),
            "-3 endpoints; 1 slice deleted"
        );
        assert_eq!(few(["a", "b", "c", "d"].into_iter().map(String::from)), "a, b, c and 1 more");
    }

    #[test]
    fn versions_mark_created_and_deleted_objects() {
        let describe = |verb, before, after| versions(&Written { before, after, ..written(verb, None) });
        assert_eq!(describe(Verb::Update, Some(7), Some(9)), "7->9");
        assert_eq!(describe(Verb::Create, None, Some(9)), "new->9");
        assert_eq!(describe(Verb::Delete, Some(7), None), "7->gone");
        assert_eq!(describe(Verb::Merge, Some(7), None), "7->?");
    }

    #[test]
    fn writes_of_an_endpoints_object_are_described() {
        let describe = |verb, ready, not_ready| of_addresses(&[written(verb, None)], ready, not_ready);
        assert_eq!(describe(Verb::Create, 0, 0), "created: no addresses");
        assert_eq!(describe(Verb::Update, 2, 1), "updated: 3 addresses, 1 not ready");
        assert_eq!(describe(Verb::Update, 1, 0), "updated: 1 address");
        assert_eq!(describe(Verb::Delete, 0, 0), "deleted");
    }

    #[test]
    fn durations_are_rounded() {
        let printed = |micros| format!("{:?}", round_for_log(Duration::from_micros(micros)));
        assert_eq!(printed(87), "87µs");
        assert_eq!(printed(1_234), "1.23ms");
        assert_eq!(printed(49_137), "49.1ms");
        assert_eq!(printed(15_427_508), "15.42s");
    }
}
