//! Describes the writes of a reconcile for the log. This module does no I/O.

use service_controller::report::words::few;

/// Joins verbs and their names, as in `record 10.96.0.5, 30005; release 30006`. A verb without names is omitted.
pub(crate) fn summarize<const N: usize>(steps: [(&str, Vec<&str>); N]) -> String {
    let steps = steps.into_iter().filter(|(_, names)| !names.is_empty());
    let steps = steps.map(|(verb, names)| format!("{verb} {}", few(names.into_iter().map(str::to_owned))));
    steps.collect::<Vec<_>>().join("; ")
}
