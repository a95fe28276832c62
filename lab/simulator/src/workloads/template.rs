//! The pod template hash, which distinguishes the ReplicaSets of a Deployment.

use serde_json::Value;

/// The label with the hash, on ReplicaSets and pods.
pub(super) const HASH_LABEL: &str = "pod-template-hash";
/// The characters of generated names. They exclude vowels and easily confused characters.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Returns the hash of a pod template, ignoring its own hash label. If the resulting ReplicaSet name is taken, the caller increments
/// `collisions` to get a different hash.
pub(super) fn hash(template: &Value, collisions: i64) -> String {
    let mut text = without_hash(template).to_string();
    if collisions > 0 {
        text.push_str(&collisions.to_string());
    }
    // This is 32-bit FNV-1a, which upstream also uses. The input is serialized differently, so the names differ from upstream's.
    let sum =
        text.bytes().fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    sum.to_string().bytes().map(|digit| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()])).collect()
}

/// Returns the template without the hash label. A ReplicaSet's template has this label, but its Deployment's template does not.
pub(super) fn without_hash(template: &Value) -> Value {
    let mut out = template.clone();
    if let Some(labels) = out.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_hash_ignores_the_hash_label() {
        let plain = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"image": "i:1"}]}});
        let mut copy = plain.clone();
        copy["metadata"]["labels"][HASH_LABEL] = json!("xyz");
        assert_eq!(hash(&plain, 0), hash(&copy, 0));
        copy["spec"]["containers"][0]["image"] = json!("i:2");
        assert_ne!(hash(&plain, 0), hash(&copy, 0));
        assert!(hash(&plain, 0).len() >= 5);
        assert_ne!(hash(&plain, 0), hash(&plain, 1));
    }
}
