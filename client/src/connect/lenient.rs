//! Accepts the kubeconfigs and `ExecCredential`s that kubectl accepts but the strict parsers reject.
//!
//! kubectl reads only the first YAML document, takes the last of duplicate keys, and treats a missing or null field as empty. It
//! validates only the entries that it uses. Callers try the strict parser first, because its errors include a line number.

use kube::config::Kubeconfig;
use serde_json::{Map, Value};
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

/// Parses the first document of a YAML or JSON text, without its null fields.
pub(super) fn first_document(text: &str) -> Option<Value> {
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
    };
    let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(text, options).ok()?;
    let mut document = documents.into_iter().next()?;
    remove_null_fields(&mut document);
    Some(document)
}

/// Parses a kubeconfig, and supplies the fields that kube requires.
pub(super) fn kubeconfig(text: &str) -> Option<Kubeconfig> {
    let mut document = first_document(text)?;
    remove_incomplete_extensions(&mut document);
    if let Some(preferences) = document.get_mut("preferences") {
        remove_incomplete_extensions(preferences);
    }
    for (list, section) in [("clusters", "cluster"), ("contexts", "context"), ("users", "user")] {
        for entry in items(&mut document, list) {
            default_to_empty(entry, "name");
            let Some(settings) = entry.get_mut(section) else { continue };
            remove_incomplete_extensions(settings);
            match section {
                "context" => default_to_empty(settings, "cluster"),
                "user" => complete_user(settings),
                _ => {}
            }
        }
    }
    serde_json::from_value(document).ok()
}

fn complete_user(user: &mut Value) {
    if let Some(provider) = user.get_mut("auth-provider") {
        default_to_empty(provider, "name");
    }
    fill_null_strings(items(user, "as-groups"));
    if let Some(Value::Object(extra)) = user.get_mut("as-user-extra") {
        for values in extra.values_mut().filter_map(Value::as_array_mut) {
            fill_null_strings(values);
        }
    }
    let Some(exec) = user.get_mut("exec") else { return };
    fill_null_strings(items(exec, "args"));
    for variable in items(exec, "env") {
        default_to_empty(variable, "value");
        if let Some(fields) = variable.as_object_mut() {
            fields.retain(|name, _| name == "name" || name == "value");
        }
    }
    if let Some(fields) = exec.as_object_mut() {
        let is_known = |mode: &Value| matches!(mode.as_str(), Some("Never" | "IfAvailable" | "Always"));
        fields.retain(|name, value| name != "interactiveMode" || is_known(value));
    }
}

fn remove_null_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_null_fields),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            // The value of an extension can be passed to a credential plugin, so its null fields are kept.
            for (_, value) in fields.iter_mut().filter(|(name, _)| *name != "extension") {
                remove_null_fields(value);
            }
        }
        _ => {}
    }
}

fn remove_incomplete_extensions(section: &mut Value) {
    if let Some(Value::Array(extensions)) = section.get_mut("extensions") {
        extensions.retain(|entry| entry.get("name").is_some() && entry.get("extension").is_some());
    }
}

fn items<'a>(section: &'a mut Value, list: &str) -> &'a mut [Value] {
    section.get_mut(list).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

fn fill_null_strings(list: &mut [Value]) {
    for item in list.iter_mut().filter(|item| item.is_null()) {
        *item = "".into();
    }
}

/// Adds a missing field as an empty string. A null section counts as an empty one.
fn default_to_empty(section: &mut Value, field: &str) {
    if section.is_null() {
        *section = Map::new().into();
    }
    if let Some(fields) = section.as_object_mut() {
        fields.entry(field).or_insert_with(|| "".into());
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// kubectl 1.32 accepts each of these additions to a kubeconfig whose current context is complete.
    #[rstest]
    #[case::context_without_cluster("contexts: [{name: old, context: {namespace: x}}]")]
    #[case::entries_without_names("clusters: [{cluster: {}}, null]")]
    #[case::null_provider_config("users: [{name: a, user: {auth-provider: {name: oidc, config: null}}}]")]
    #[case::provider_without_name("users: [{name: a, user: {auth-provider: {config: {a: null}}}}]")]
    #[case::empty_interactive_mode(
        "users: [{name: a, user: {exec: {interactiveMode: '', provideClusterInfo: null}}}]"
    )]
    #[case::null_argument("users: [{name: a, user: {exec: {args: [null]}, as-user-extra: {a: null}}}]")]
    #[case::null_extra_value("users: [{name: a, user: {as-user-extra: {a: [null]}}}]")]
    #[case::unknown_field_of_a_variable(
        "users: [{name: a, user: {exec: {env: [{name: A, valueFrom: {a: b}}]}}}]"
    )]
    #[case::incomplete_extensions(
        "extensions: [{name: a}, null]\npreferences: {extensions: [{extension: 1}]}"
    )]
    #[case::duplicate_key("kind: Config\nkind: Config")]
    #[case::second_document("---\n- a")]
    fn kubeconfig_accepts_what_kubectl_accepts(#[case] addition: &str) {
        let text = format!("current-context: work\n{addition}\n");
        assert!(Kubeconfig::from_yaml(&text).is_err(), "the strict parser must reject this test case");
        assert_eq!(kubeconfig(&text).unwrap().current_context.unwrap(), "work");
    }

    #[rstest]
    #[case("clusters: 7")]
    #[case("users: [7]")]
    #[case("users: [{name: a, user: {exec: []}}, {name: b, user: {token: {}}}]")]
    #[case("{")]
    fn kubeconfig_rejects_a_value_of_the_wrong_type(#[case] text: &str) {
        assert!(kubeconfig(text).is_none());
    }
}
