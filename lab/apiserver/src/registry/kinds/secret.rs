//! Validates the keys, size and immutability of Secrets, and checks that each Secret has the keys that its type requires.
//!
//! Values are base64-encoded. `stringData` is a write-only field that sets values as plain text. The rules follow the API reference
//! of Secret v1.

use serde_json::{Map, Value, json};
use service_api::errors::{self, FieldErrors, Path};
use service_api::meta::Naming;
use service_api::names::config_map_key;

use super::meta;
use crate::decode::scan;
use crate::registry::fields::{flag, text};
use crate::registry::strategy::{Strategy, Subresource};

/// The maximum total size of the values, in bytes.
const MAX_SIZE: usize = 1 << 20;
const ACCOUNT_ANNOTATION: &str = "kubernetes.io/service-account.name";
const REDACTED: &str = "<secret contents redacted>";

/// The rules of Secret.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Secret;

impl Strategy for Secret {
    fn default(&self, obj: &mut Value) {
        merge_string_data(obj);
        if text(obj, "/type").is_empty() {
            obj["type"] = json!("Opaque");
        }
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::SUBDOMAIN);
        field_errors.extend(data_errors(obj));
        field_errors.extend(type_errors(obj));
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, _sub: Subresource) -> Vec<String> {
        tls_warning(new).into_iter().collect()
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        let mut field_errors = meta::update_errors(new, old);
        if text(new, "/type") != text(old, "/type") {
            field_errors.push(errors::invalid("type", text(new, "/type"), "field is immutable"));
        }
        if flag(old, "/immutable") {
            let detail = "field is immutable when `immutable` is set";
            if !flag(new, "/immutable") {
                field_errors.push(errors::forbidden("immutable", detail));
            }
            if !data(new).eq(data(old)) {
                field_errors.push(errors::forbidden("data", detail));
            }
        }
        field_errors.extend(self.validate_create(new));
        field_errors
    }
}

/// Merges `stringData` into `data`, overwriting existing keys.
fn merge_string_data(obj: &mut Value) {
    let Some(Value::Object(texts)) = obj.as_object_mut().and_then(|obj| obj.remove("stringData")) else {
        return;
    };
    if texts.is_empty() {
        return;
    }
    if !obj["data"].is_object() {
        obj["data"] = Value::Object(Map::new());
    }
    for (key, value) in texts {
        obj["data"][key] = json!(base64(value.as_str().unwrap_or_default().as_bytes()));
    }
}

fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn decode_base64(encoded: &str) -> Vec<u8> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.decode(encoded).unwrap_or_default()
}

fn data(obj: &Value) -> impl Iterator<Item = (&String, &str)> {
    let data = obj.get("data").and_then(Value::as_object);
    data.into_iter().flatten().map(|(key, value)| (key, value.as_str().unwrap_or_default()))
}

fn value<'a>(obj: &'a Value, key: &str) -> Option<&'a str> {
    data(obj).find(|(name, _)| *name == key).map(|(_, value)| value)
}

fn data_errors(obj: &Value) -> FieldErrors {
    let path = Path::root("data");
    let mut field_errors = FieldErrors::new();
    let mut size = 0;
    for (key, value) in data(obj) {
        let reasons = config_map_key(key).into_iter();
        field_errors.extend(reasons.map(|detail| errors::invalid(path.key(key), key.as_str(), detail)));
        size += decoded_length(value);
    }
    if size > MAX_SIZE {
        field_errors.push(errors::too_long(&path, MAX_SIZE));
    }
    field_errors
}

/// Returns the number of bytes that a base64 string decodes to.
fn decoded_length(encoded: &str) -> usize {
    let padding = encoded.bytes().rev().take_while(|byte| *byte == b'=').count();
    (encoded.len() / 4 * 3).saturating_sub(padding)
}

/// Checks that the Secret has the keys that its type requires.
fn type_errors(obj: &Value) -> FieldErrors {
    let path = Path::root("data");
    let missing = |key: &str| errors::required(path.key(key), "");
    let has = |key: &str| value(obj, key).is_some();
    match text(obj, "/type") {
        "kubernetes.io/service-account-token" => {
            let annotations = obj.pointer("/metadata/annotations");
            let account = annotations.and_then(|all| all.get(ACCOUNT_ANNOTATION)).and_then(Value::as_str);
            let path = Path::root("metadata").child("annotations").key(ACCOUNT_ANNOTATION);
            match account.unwrap_or_default() {
                "" => errors::required(path, "").into(),
                _ => FieldErrors::new(),
            }
        }
        "kubernetes.io/dockercfg" => json_errors(obj, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => json_errors(obj, ".dockerconfigjson"),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            [missing("username"), missing("password")].into()
        }
        "kubernetes.io/ssh-auth" if value(obj, "ssh-privatekey").unwrap_or_default().is_empty() => {
            missing("ssh-privatekey").into()
        }
        "kubernetes.io/tls" => {
            ["tls.crt", "tls.key"].into_iter().filter(|key| !has(key)).map(missing).collect()
        }
        _ => FieldErrors::new(),
    }
}

/// Validates that the key exists and that its value is a JSON object.
fn json_errors(obj: &Value, key: &str) -> FieldErrors {
    let path = Path::root("data").key(key);
    let Some(encoded) = value(obj, key) else { return errors::required(path, "").into() };
    let text = decode_base64(encoded);
    let error = match scan::check(&text) {
        Err(error) => Some(error.to_string()),
        Ok(()) => match serde_json::from_slice::<Value>(&text) {
            Ok(Value::Object(_) | Value::Null) => None,
            Ok(other) => {
                let kind = match other {
                    Value::Array(_) => "array",
                    Value::String(_) => "string",
                    Value::Bool(_) => "bool",
                    _ => "number",
                };
                Some(format!("json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"))
            }
            Err(error) => Some(error.to_string()),
        },
    };
    error.into_iter().map(|detail| errors::invalid(&path, REDACTED, detail)).collect()
}

/// Warns about a certificate or key that is not PEM. The Secret is stored anyway.
fn tls_warning(obj: &Value) -> Option<String> {
    if text(obj, "/type") != "kubernetes.io/tls" {
        return None;
    }
    let is_pem = |key: &str| {
        let text = decode_base64(value(obj, key).unwrap_or_default());
        String::from_utf8_lossy(&text).contains("-----BEGIN ")
    };
    let not_pem = [("tls.crt", "certificate"), ("tls.key", "key")].into_iter().find(|(key, _)| !is_pem(key));
    not_pem.map(|(_, what)| format!("tls: failed to find any PEM data in {what} input"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn messages(field_errors: &FieldErrors) -> Vec<String> {
        field_errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn string_data_is_merged_into_data() {
        let mut secret = json!({"data": {"a": "eA==", "b": "eQ=="}, "stringData": {"b": "new", "c": ""}});
        Secret.default(&mut secret);
        assert_eq!(secret, json!({"type": "Opaque", "data": {"a": "eA==", "b": "bmV3", "c": ""}}));
    }

    #[rstest]
    #[case::custom_type(json!({"type": "helm.sh/release.v1", "data": {"release": "eA=="}}), &[])]
    #[case::invalid_key(json!({"data": {"a/b": "eA=="}}), &["data[a/b]: Invalid value"])]
    #[case::too_large(json!({"data": {"a": base64(&vec![0; MAX_SIZE + 1])}}), &["data: Too long"])]
    #[case::largest(json!({"data": {"a": base64(&vec![0; MAX_SIZE])}}), &[])]
    #[case::token(json!({"type": "kubernetes.io/service-account-token"}),
        &["metadata.annotations[kubernetes.io/service-account.name]: Required value"])]
    #[case::basic(json!({"type": "kubernetes.io/basic-auth"}),
        &["data[username]: Required value", "data[password]: Required value"])]
    #[case::basic_with_username_only(json!({"type": "kubernetes.io/basic-auth", "data": {"username": ""}}), &[])]
    #[case::ssh(json!({"type": "kubernetes.io/ssh-auth", "data": {"ssh-privatekey": ""}}),
        &["data[ssh-privatekey]: Required value"])]
    #[case::tls(json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}}), &["data[tls.key]: Required value"])]
    #[case::docker(json!({"type": "kubernetes.io/dockerconfigjson"}), &["data[.dockerconfigjson]: Required value"])]
    #[case::invalid_json(json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": base64(b"{")}}),
        &["data[.dockerconfigjson]: Invalid value: \"<secret contents redacted>\": unexpected end of JSON input"])]
    fn invalid_secrets_are_rejected(#[case] secret: Value, #[case] expected: &[&str]) {
        let mut found = data_errors(&secret);
        found.extend(type_errors(&secret));
        let found = messages(&found);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[test]
    fn an_immutable_secret_rejects_changes_of_data_and_type() {
        let meta = json!({"name": "s", "namespace": "default", "resourceVersion": "1"});
        let old = json!({"metadata": meta, "type": "Opaque", "immutable": true, "data": {"a": "eA=="}});
        assert_eq!(Secret.validate_update(&old, &old, Subresource::None), []);
        let new = json!({"metadata": meta, "type": "example.com/x", "data": {"a": "eQ=="}});
        let detail = "field is immutable when `immutable` is set";
        assert_eq!(
            messages(&Secret.validate_update(&new, &old, Subresource::None)),
            [
                "type: Invalid value: \"example.com/x\": field is immutable".to_owned(),
                format!("immutable: Forbidden: {detail}"),
                format!("data: Forbidden: {detail}"),
            ]
        );
    }

    #[test]
    fn a_key_that_is_not_pem_produces_a_warning() {
        let pem = base64(b"-----BEGIN CERTIFICATE-----");
        let secret = json!({"type": "kubernetes.io/tls", "data": {"tls.crt": pem, "tls.key": "eA=="}});
        assert_eq!(tls_warning(&secret).unwrap(), "tls: failed to find any PEM data in key input");
    }
}
