//! Converts OpenMetrics text to the Prometheus text format 0.0.4, which Kubernetes components serve.

/// If a counter's name ends with one of these suffixes, upstream serves it without the usual `_total`.
const WITHOUT_TOTAL: [&str; 2] = ["_controller_changes", "_controller_syncs"];
/// Upstream serves this counter under two names: with `_total` and without it.
const COUNTER_WITH_TWO_NAMES: &str = "endpoint_slice_controller_changes";

/// Converts a whole scrape to the Prometheus text format, and gives counters their upstream names.
pub fn plain(open_metrics: &str) -> String {
    let text = convert(open_metrics);
    let renamed = text.lines().filter(|line| family_of(line) == Some(COUNTER_WITH_TWO_NAMES));
    let copy: String = renamed
        .map(|line| {
            line.replacen(COUNTER_WITH_TWO_NAMES, &format!("{COUNTER_WITH_TWO_NAMES}_total"), 1) + "\n"
        })
        .collect();
    text + copy.as_str()
}

/// Returns the metric name in a comment or sample line.
fn family_of(line: &str) -> Option<&str> {
    line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").split([' ', '{']).next()
}

fn convert(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut push_line = |parts: &[&str]| {
        for part in parts {
            text.push_str(part);
        }
        text.push('\n');
    };
    let mut lines = open_metrics.lines().peekable();
    // If the current family is a counter, this holds its OpenMetrics name and its name in the output.
    let mut counter: Option<(String, String)> = None;
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let name = help.split(' ').next().unwrap_or_default();
            let is_counter = lines.peek().is_some_and(|next| *next == format!("# TYPE {name} counter"));
            counter = is_counter.then(|| (name.to_owned(), name_of_counter(name)));
            let output_name = counter.as_ref().map_or(name, |(_, output_name)| output_name);
            push_line(&["# HELP ", output_name, &help[name.len()..]]);
        } else if line.starts_with("# TYPE ") {
            match &counter {
                Some((_, output_name)) => push_line(&["# TYPE ", output_name, " counter"]),
                None => push_line(&[line]),
            }
        } else if line.starts_with('#') {
            // The Prometheus format has no `# UNIT` or `# EOF` lines.
        } else if let Some((name, output_name)) = &counter
            && let Some(rest) = line.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix("_total"))
        {
            push_line(&[output_name, rest]);
        } else {
            push_line(&[line]);
        }
    }
    text
}

fn name_of_counter(name: &str) -> String {
    let omits_total = WITHOUT_TOTAL.iter().any(|end| name.ends_with(end));
    if omits_total { name.to_owned() } else { format!("{name}_total") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_the_names_that_upstream_gives_them() {
        let open_metrics = "# HELP endpoint_slice_controller_changes Writes.\n# TYPE endpoint_slice_controller_changes counter\nendpoint_slice_controller_changes_total{operation=\"create\"} 3\n\
            # HELP workqueue_adds Keys.\n# TYPE workqueue_adds counter\nworkqueue_adds_total{name=\"endpoint\"} 4\n\
            # HELP workqueue_depth Keys.\n# TYPE workqueue_depth gauge\n# UNIT workqueue_depth keys\nworkqueue_depth{name=\"a_total\"} 1\n# EOF\n";
        assert_eq!(
            plain(open_metrics),
            "# HELP endpoint_slice_controller_changes Writes.\n# TYPE endpoint_slice_controller_changes counter\nendpoint_slice_controller_changes{operation=\"create\"} 3\n\
            # HELP workqueue_adds_total Keys.\n# TYPE workqueue_adds_total counter\nworkqueue_adds_total{name=\"endpoint\"} 4\n\
            # HELP workqueue_depth Keys.\n# TYPE workqueue_depth gauge\nworkqueue_depth{name=\"a_total\"} 1\n\
            # HELP endpoint_slice_controller_changes_total Writes.\n# TYPE endpoint_slice_controller_changes_total counter\nendpoint_slice_controller_changes_total{operation=\"create\"} 3\n"
        );
    }
}
