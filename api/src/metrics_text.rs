//! Gives counters the names that they have upstream, where those lack the usual suffix `_total`.

/// If a counter's name ends with one of these suffixes, upstream serves it without `_total`.
const WITHOUT_TOTAL: [&str; 2] = ["_controller_changes", "_controller_syncs"];
/// Upstream serves this counter under two names: with `_total` and without it.
const COUNTER_WITH_TWO_NAMES: &str = "endpoint_slice_controller_changes";

/// Renames the counters in a whole scrape, which is in the Prometheus text format.
pub fn with_upstream_names(scrape: &str) -> String {
    let (mut text, mut second_names) = (String::with_capacity(scrape.len()), String::new());
    for line in scrape.split_inclusive('\n') {
        let name = line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").split([' ', '{']).next();
        match name.and_then(|name| name.strip_suffix("_total")) {
            Some(stem) if WITHOUT_TOTAL.iter().any(|end| stem.ends_with(end)) => {
                text += &line.replacen(&format!("{stem}_total"), stem, 1);
                if stem == COUNTER_WITH_TWO_NAMES {
                    second_names += line;
                }
            }
            _ => text += line,
        }
    }
    text + second_names.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_the_names_that_upstream_gives_them() {
        let counter = |name: &str| {
            format!("# HELP {name} Writes.\n# TYPE {name} counter\n{name}{{name=\"a_total\"}} 3\n")
        };
        let [changes, syncs] = ["endpoint_slice_controller_changes", "endpoint_slice_controller_syncs"];
        let (changes_total, adds) = (format!("{changes}_total"), "workqueue_adds_total");
        assert_eq!(
            with_upstream_names(&[&changes_total, &format!("{syncs}_total"), adds].map(counter).concat()),
            [changes, syncs, adds, &changes_total].map(counter).concat()
        );
    }
}
