//! Parses a Prometheus scrape into metric families, each with its name, type, labels and buckets.

use std::collections::{BTreeMap, BTreeSet};

/// A metric family in a scrape.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Family {
    /// The metric type, such as `counter`.
    pub kind: String,
    /// The names of its labels, except a histogram's `le`.
    pub labels: BTreeSet<String>,
    /// The upper bounds of a histogram's buckets, except `+Inf`.
    pub buckets: Vec<f64>,
}

impl Family {
    /// Whether both families have the same type, labels and buckets. If `self` has neither labels nor buckets, only the types
    /// are compared, because a family looks like that until it gets its first sample.
    pub fn agrees(&self, other: &Self) -> bool {
        let nearly_equal = |(one, other): (&f64, &f64)| (one - other).abs() <= one.abs() * 1e-9;
        let same_buckets = self.buckets.len() == other.buckets.len()
            && self.buckets.iter().zip(&other.buckets).all(nearly_equal);
        let has_no_samples = self.labels.is_empty() && self.buckets.is_empty();
        self.kind == other.kind && (has_no_samples || (self.labels == other.labels && same_buckets))
    }
}

/// Parses a scrape in Prometheus' text format, and returns its metric families by name.
pub fn families(text: &str) -> BTreeMap<String, Family> {
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kind.clone_into(&mut families.entry(name.to_owned()).or_default().kind);
        } else if !line.starts_with('#') {
            let (series, labels) = line.split_once('{').map_or((line, ""), |(name, rest)| {
                (name, rest.rsplit_once('}').map_or("", |(labels, _)| labels))
            });
            let series = series.split(' ').next().unwrap_or_default();
            let histogram = ["_bucket", "_sum", "_count"].iter().find_map(|end| series.strip_suffix(end));
            let histogram =
                histogram.filter(|name| families.get(*name).is_some_and(|f| f.kind == "histogram"));
            let Some(family) = families.get_mut(histogram.unwrap_or(series)) else { continue };
            for (label, value) in labels.split("\",").filter_map(|label| label.split_once("=\"")) {
                let value = value.trim_end_matches('"');
                if label != "le" || histogram.is_none() {
                    family.labels.insert(label.to_owned());
                } else if let Ok(bound) = value.parse::<f64>()
                    && bound.is_finite()
                    && !family.buckets.contains(&bound)
                {
                    family.buckets.push(bound);
                }
            }
        }
    }
    families
}
