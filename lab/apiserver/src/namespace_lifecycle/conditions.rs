//! Computes the five conditions of a terminating namespace, in upstream's order and wording. These functions are pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::object::{meta_list, time_text};

/// The remaining content of a namespace.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The number of remaining objects of each resource. Resources have names such as `pods.` or `deployments.apps`.
    pub(crate) remaining: Vec<(String, usize)>,
    /// For each finalizer, the number of objects that have it.
    pub(crate) finalizers: BTreeMap<String, usize>,
    /// The errors of failed deletions.
    pub(crate) failures: Vec<String>,
}

/// One condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Condition {
    kind: &'static str,
    is_true: bool,
    reason: &'static str,
    message: String,
}

impl Content {
    /// Counts the finalizers of an object.
    pub(super) fn count_finalizers(&mut self, object: &Value) {
        for finalizer in meta_list(object, "finalizers") {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    /// Returns all conditions. The first two would report failures of API discovery. They are always false, because the server knows its
    /// own kinds and needs no discovery.
    pub(super) fn conditions(&self) -> [Condition; 5] {
        let condition = |kind, is_true, reason, message: &str| Condition {
            kind,
            is_true,
            reason,
            message: message.to_owned(),
        };
        [
            condition(
                "NamespaceDeletionDiscoveryFailure",
                false,
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
            condition(
                "NamespaceDeletionGroupVersionParsingFailure",
                false,
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            self.deletion_failure(),
            self.content_remaining(),
            self.finalizers_remaining(),
        ]
    }

    fn deletion_failure(&self) -> Condition {
        let kind = "NamespaceDeletionContentFailure";
        if self.failures.is_empty() {
            let message = "All content successfully deleted, may be waiting on finalization".to_owned();
            return Condition { kind, is_true: false, reason: "ContentDeleted", message };
        }
        let (count, listed) = (self.failures.len(), self.failures.join(", "));
        let message = format!("Failed to delete all resource types, {count} remaining: {listed}");
        Condition { kind, is_true: true, reason: "ContentDeletionFailed", message }
    }

    fn content_remaining(&self) -> Condition {
        let kind = "NamespaceContentRemaining";
        if self.remaining.is_empty() {
            let message = "All content successfully removed".to_owned();
            return Condition { kind, is_true: false, reason: "ContentRemoved", message };
        }
        let listed =
            self.remaining.iter().map(|(kind, count)| format!("{kind} has {count} resource instances"));
        let message = format!("Some resources are remaining: {}", join_sorted(listed));
        Condition { kind, is_true: true, reason: "SomeResourcesRemain", message }
    }

    fn finalizers_remaining(&self) -> Condition {
        let kind = "NamespaceFinalizersRemaining";
        if self.finalizers.is_empty() {
            let message = "All content-preserving finalizers finished".to_owned();
            return Condition { kind, is_true: false, reason: "ContentHasNoFinalizers", message };
        }
        let listed =
            self.finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances"));
        let message =
            format!("Some content in the namespace has finalizers remaining: {}", join_sorted(listed));
        Condition { kind, is_true: true, reason: "SomeFinalizersRemain", message }
    }
}

fn join_sorted(texts: impl Iterator<Item = String>) -> String {
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts.join(", ")
}

impl Condition {
    /// Adds or updates the condition in `list`. Its transition time changes only with its status.
    pub(super) fn put(self, list: &mut Vec<Value>, now: Timestamp) {
        let status = if self.is_true { "True" } else { "False" };
        let existing = list.iter_mut().find(|existing| existing["type"] == self.kind);
        let transition_time = match &existing {
            Some(existing) if existing["status"] == status => existing["lastTransitionTime"].clone(),
            _ => json!(time_text(now)),
        };
        let condition = json!({
            "type": self.kind, "status": status, "reason": self.reason, "message": self.message,
            "lastTransitionTime": transition_time,
        });
        match existing {
            Some(existing) => *existing = condition,
            None => list.push(condition),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition_texts(content: &Content) -> Vec<(String, String, String)> {
        let mut list = Vec::new();
        for condition in content.conditions() {
            condition.put(&mut list, Timestamp::UNIX_EPOCH);
        }
        let text = |condition: &Value, field: &str| condition[field].as_str().unwrap().to_owned();
        list.iter()
            .map(|condition| {
                (text(condition, "status"), text(condition, "reason"), text(condition, "message"))
            })
            .collect()
    }

    fn expected_condition(status: &str, reason: &str, message: &str) -> (String, String, String) {
        (status.to_owned(), reason.to_owned(), message.to_owned())
    }

    #[test]
    fn an_empty_namespace_has_only_false_conditions() {
        assert_eq!(
            condition_texts(&Content::default()),
            [
                expected_condition("False", "ResourcesDiscovered", "All resources successfully discovered"),
                expected_condition(
                    "False",
                    "ParsedGroupVersions",
                    "All legacy kube types successfully parsed"
                ),
                expected_condition(
                    "False",
                    "ContentDeleted",
                    "All content successfully deleted, may be waiting on finalization"
                ),
                expected_condition("False", "ContentRemoved", "All content successfully removed"),
                expected_condition(
                    "False",
                    "ContentHasNoFinalizers",
                    "All content-preserving finalizers finished"
                ),
            ]
        );
    }

    #[test]
    fn conditions_list_the_remaining_content() {
        let mut content = Content {
            remaining: vec![("services.".to_owned(), 1), ("deployments.apps".to_owned(), 2)],
            failures: vec!["no".to_owned()],
            ..Content::default()
        };
        content.count_finalizers(&json!({"metadata": {"finalizers": ["example.com/hold"]}}));
        content
            .count_finalizers(&json!({"metadata": {"finalizers": ["example.com/hold", "a.example.com/b"]}}));
        assert_eq!(
            condition_texts(&content)[2..],
            [
                expected_condition(
                    "True",
                    "ContentDeletionFailed",
                    "Failed to delete all resource types, 1 remaining: no"
                ),
                expected_condition(
                    "True",
                    "SomeResourcesRemain",
                    "Some resources are remaining: deployments.apps has 2 resource instances, services. has 1 resource instances"
                ),
                expected_condition(
                    "True",
                    "SomeFinalizersRemain",
                    "Some content in the namespace has finalizers remaining: a.example.com/b in 1 resource instances, \
                     example.com/hold in 2 resource instances"
                ),
            ]
        );
    }

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let later = Timestamp::from_second(60).unwrap();
        let mut list = Vec::new();
        let two_pods = Content { remaining: vec![("pods.".to_owned(), 2)], ..Content::default() };
        two_pods.content_remaining().put(&mut list, Timestamp::UNIX_EPOCH);
        let one_pod = Content { remaining: vec![("pods.".to_owned(), 1)], ..Content::default() };
        one_pod.content_remaining().put(&mut list, later);
        assert_eq!(list[0]["lastTransitionTime"], json!("1970-01-01T00:00:00Z"));
        Content::default().content_remaining().put(&mut list, later);
        assert_eq!((list.len(), &list[0]["lastTransitionTime"]), (1, &json!("1970-01-01T00:01:00Z")));
    }
}
