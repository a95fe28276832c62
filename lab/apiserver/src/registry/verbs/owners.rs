//! Removes duplicate owner references and warns the client about them.

use std::collections::HashSet;

use serde_json::Value;

use crate::registry::object::meta_mut;

/// The stage at which upstream finds the duplicates. The text of upstream's warning depends on the stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// In the body of a create or an update.
    Sent,
    /// In the result of a patch, which upstream checks only after mutating admission.
    Patched,
}

/// Drops repeated owner references. Returns the text of the warning, if any reference was repeated.
pub(super) fn dedup(object: &mut Value, stage: Stage) -> Option<String> {
    let has_several_owners = |object: &Value| {
        let list = object.pointer("/metadata/ownerReferences").and_then(Value::as_array);
        list.is_some_and(|list| list.len() > 1)
    };
    if !has_several_owners(object) {
        return None;
    }
    let Some(Value::Array(list)) = meta_mut(object).get_mut("ownerReferences") else { return None };
    let mut seen: HashSet<Value> = HashSet::with_capacity(list.len());
    let mut dropped: Vec<String> = Vec::new();
    list.retain(|reference| {
        let is_first = seen.insert(reference.clone());
        if !is_first {
            dropped.push(reference["uid"].as_str().unwrap_or_default().to_owned());
        }
        is_first
    });
    let uids = (!dropped.is_empty()).then(|| dropped.join(", "))?;
    let when = if stage == Stage::Patched { " after mutating admission happens" } else { "" };
    Some(format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may \
         reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {uids}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_repeated_owner_is_kept_once() {
        let (one, two) = (json!({"uid": "1"}), json!({"uid": "2"}));
        let mut object = json!({"metadata": {"ownerReferences": [one, two, one]}});
        let patched = dedup(&mut object.clone(), Stage::Patched).unwrap();
        assert!(patched.contains("duplicate entries after mutating admission happens; API"), "{patched}");
        let warning = dedup(&mut object, Stage::Sent).unwrap();
        assert!(warning.contains("duplicate entries; API"), "{warning}");
        assert!(warning.ends_with("duplicate UID(s) observed: 1"), "{warning}");
        assert_eq!(object["metadata"]["ownerReferences"], json!([{"uid": "1"}, {"uid": "2"}]));
        assert_eq!(dedup(&mut object, Stage::Sent), None);
    }
}
