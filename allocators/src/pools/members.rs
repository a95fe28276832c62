//! Finds the pools that may select a Service, without testing the selectors of all pools.
//!
//! Most selectors require a label. Each pool is filed under one such label, so the labels of a Service and of its namespace lead to it.

use std::collections::BTreeMap;

use service_api::crds::servicepool::ServicePoolSpec;

use super::PoolId;

type Labels = BTreeMap<String, String>;

/// A label that a selected Service or its namespace must have, with one of several values.
#[derive(Debug, Clone)]
pub(super) struct RequiredLabel {
    /// 0 for the Service, and 1 for its namespace.
    object: usize,
    key: String,
    values: Vec<String>,
}

/// The labels that the selectors of a pool require.
pub(super) fn required_labels(spec: &ServicePoolSpec) -> Vec<RequiredLabel> {
    let mut required = Vec::new();
    for (object, selector) in [&spec.service_selector, &spec.namespace_selector].into_iter().enumerate() {
        let Some(selector) = selector else { continue };
        for (key, value) in selector.match_labels.iter().flatten() {
            required.push(RequiredLabel { object, key: key.clone(), values: vec![value.clone()] });
        }
        for term in selector.match_expressions.iter().flatten().filter(|term| term.operator == "In") {
            let values = term.values.clone().unwrap_or_default();
            required.push(RequiredLabel { object, key: term.key.clone(), values });
        }
    }
    required
}

#[derive(Debug, Clone, Default)]
pub(super) struct SelectorIndex {
    /// The pools by the key and the value of a label: first for the labels of Services, and then for those of namespaces.
    by_label: [BTreeMap<String, BTreeMap<String, Vec<PoolId>>>; 2],
    /// The pools that require no label.
    others: Vec<PoolId>,
}

impl SelectorIndex {
    /// Files a pool under the required label that has the fewest pools so far.
    pub(super) fn add(&mut self, id: PoolId, required: &[RequiredLabel]) {
        let count = |label: &&RequiredLabel| -> usize {
            label.values.iter().map(|value| self.filed_under(label.object, &label.key, value).len()).sum()
        };
        let Some(RequiredLabel { object, key, values }) = required.iter().min_by_key(count) else {
            return self.others.push(id);
        };
        let by_value = self.by_label[*object].entry(key.clone()).or_default();
        for value in values {
            by_value.entry(value.clone()).or_default().push(id);
        }
    }

    /// The pools that may select a Service with these labels, in no particular order. A pool can appear more than once.
    pub(super) fn candidates<'a>(
        &'a self,
        service: &'a Labels,
        namespace: &'a Labels,
    ) -> impl Iterator<Item = PoolId> + 'a {
        let labelled = [service, namespace].into_iter().enumerate().flat_map(move |(object, labels)| {
            labels.iter().flat_map(move |(key, value)| self.filed_under(object, key, value))
        });
        labelled.chain(&self.others).copied()
    }

    /// The pools that may select every Service that has the `required` labels.
    pub(super) fn wider_than<'a>(
        &'a self,
        required: &'a [RequiredLabel],
    ) -> impl Iterator<Item = PoolId> + 'a {
        let labelled = required.iter().filter_map(|RequiredLabel { object, key, values }| {
            Some(self.filed_under(*object, key, values.first()?))
        });
        labelled.flatten().chain(&self.others).copied()
    }

    fn filed_under(&self, object: usize, key: &str, value: &str) -> &[PoolId] {
        self.by_label[object].get(key).and_then(|by_value| by_value.get(value)).map_or(&[], Vec::as_slice)
    }
}
