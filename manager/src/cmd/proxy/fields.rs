//! Holds the proxy's flags and the fields of its configuration file as one set of values. Reading a value removes it from the set. Any
//! value that is still in the set at the end has had no effect.

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use serde_json::{Value, json};

use crate::args::{GoDuration, ProxyFlag};

/// Valid fields of a KubeProxyConfiguration that [`ProxyFlag::fields`] does not list. Without this list, these fields would be reported
/// as unknown when they remain unread.
const OTHER_FIELDS: [&str; 18] = [
    "clientConnection.acceptContentTypes",
    "detectLocal.bridgeInterface",
    "detectLocal.interfaceNamePrefix",
    "iptables.masqueradeAll",
    "iptables.minSyncPeriod",
    "iptables.syncPeriod",
    "logging.vmodule",
    "nftables.masqueradeAll",
    "nftables.masqueradeBit",
    "nftables.minSyncPeriod",
    "nftables.syncPeriod",
    "udpIdleTimeout",
    "windowsRunAsService",
    "winkernel.enableDSR",
    "winkernel.forwardHealthCheckVip",
    "winkernel.networkName",
    "winkernel.rootHnsEndpointName",
    "winkernel.sourceVip",
];

const GATES: &str = "featureGates";

/// A flag or field with an unusable value.
#[derive(Debug, thiserror::Error)]
#[error("invalid value {value:?} for {name}: expected {expected}")]
pub(crate) struct InvalidValue {
    name: String,
    value: String,
    expected: &'static str,
}

#[derive(Debug)]
struct RawValue {
    text: String,
    flag: Option<&'static str>,
}

impl RawValue {
    fn name(&self, path: &str) -> String {
        self.flag.map_or_else(|| path.to_owned(), |flag| format!("--{flag}"))
    }
}

/// The values, keyed by field path, such as `conntrack.min`. If a flag has no matching field, its key is its name, such as `--master`.
#[derive(Debug)]
pub(super) struct Fields {
    unread: BTreeMap<String, RawValue>,
    ignored_gates: Vec<String>,
    /// The values that have been read, including defaults, as a KubeProxyConfiguration.
    pub(super) effective: Value,
}

impl Fields {
    pub(super) fn new(document: Option<&Value>) -> Self {
        let effective =
            json!({"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"});
        let mut fields = Self { unread: BTreeMap::new(), ignored_gates: Vec::new(), effective };
        for (name, value) in document.and_then(Value::as_object).into_iter().flatten() {
            // The configuration that `kind` (Kubernetes in Docker) generates has a `metadata` field.
            if !matches!(name.as_str(), "apiVersion" | "kind" | "metadata") {
                fields.flatten(name.escape_debug().to_string(), value);
            }
        }
        fields
    }

    fn flatten(&mut self, path: String, value: &Value) {
        let scalar = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let text = match value {
            Value::Object(members) if members.is_empty() || is_section(&path) => {
                for (name, value) in members {
                    self.flatten(format!("{path}.{}", name.escape_debug()), value);
                }
                return;
            }
            Value::Array(items) => items.iter().map(scalar).collect::<Vec<_>>().join(","),
            value => scalar(value),
        };
        if !text.is_empty() {
            self.unread.insert(path, RawValue { text, flag: None });
        }
    }

    pub(super) fn set(&mut self, path: String, flag: &'static str, text: String) {
        self.unread.insert(path, RawValue { text, flag: Some(flag) });
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.unread.contains_key(path)
    }

    /// Reads a value, or the default if it was not given.
    pub(super) fn read<T>(
        &mut self,
        path: &str,
        default: impl Into<Value>,
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, InvalidValue> {
        let default = default.into();
        let given = self.unread.remove(path).unwrap_or_else(|| RawValue {
            text: match &default {
                Value::String(text) => text.clone(),
                Value::Array(_) => String::new(),
                other => other.to_string(),
            },
            flag: None,
        });
        let text = given.text.trim();
        if !path.starts_with("--") {
            *path.split('.').fold(&mut self.effective, |parent, name| &mut parent[name]) = match default {
                Value::Bool(_) => json!(boolean(text)),
                Value::Number(_) => json!(text.parse::<i64>().ok()),
                Value::Array(_) if text.is_empty() => Value::Null,
                Value::Array(_) => items(text).collect(),
                _ => json!(text),
            };
        }
        parse(text).ok_or_else(|| InvalidValue { name: given.name(path), value: text.to_owned(), expected })
    }

    pub(super) fn text(&mut self, path: &str) -> Option<String> {
        self.read(path, "", "text", |text| (!text.is_empty()).then(|| text.to_owned())).ok()
    }

    pub(super) fn boolean(&mut self, path: &str, default: bool) -> Result<bool, InvalidValue> {
        self.read(path, default, "true or false", boolean)
    }

    pub(super) fn count<T: FromStr>(&mut self, path: &str, default: u32) -> Result<T, InvalidValue> {
        self.read(path, default, "a non-negative integer", |text| text.parse().ok())
    }

    pub(super) fn duration(&mut self, path: &str, default: &str) -> Result<Duration, InvalidValue> {
        self.read(path, default, "a duration such as 30s", |text| Some(text.parse::<GoDuration>().ok()?.0))
    }

    /// Reads the named feature gates, each with its default. Any other gate is recorded as a setting without effect.
    pub(super) fn gates<const N: usize>(
        &mut self,
        gates: [(&str, bool); N],
    ) -> Result<[bool; N], InvalidValue> {
        let Some(given) = self.unread.remove(GATES) else { return Ok(gates.map(|(_, default)| default)) };
        let parsed: Option<BTreeMap<String, bool>> = if given.flag.is_some() {
            let pairs = items(&given.text).map(|item| item.split_once('='));
            pairs
                .map(|pair| {
                    pair.and_then(|(name, value)| Some((name.trim().to_owned(), boolean(value.trim())?)))
                })
                .collect()
        } else {
            serde_json::from_str(&given.text).ok()
        };
        let Some(mut values) = parsed else {
            return Err(InvalidValue {
                name: given.name(GATES),
                value: given.text,
                expected: "true or false for each gate",
            });
        };
        self.effective[GATES] = json!(values);
        let found = gates.map(|(name, default)| values.remove(name).unwrap_or(default));
        self.ignored_gates =
            values.into_keys().map(|name| format!("{GATES}.{}", name.escape_debug())).collect();
        Ok(found)
    }

    /// Returns the names of the unread values in two lists: the settings without effect, and the unknown fields.
    ///
    /// Generated files contain every field, so a known field with a zero value is not listed.
    pub(super) fn unread(&self) -> Result<(Vec<String>, Vec<String>), InvalidValue> {
        let (mut ignored, mut unknown) = (self.ignored_gates.clone(), Vec::new());
        for (path, given) in &self.unread {
            if is_section(path) {
                return Err(InvalidValue {
                    name: path.clone(),
                    value: given.text.clone(),
                    expected: "a mapping",
                });
            } else if given.flag.is_none() && !known_fields().any(|field| field == path) {
                unknown.push(path.clone());
            } else if given.flag.is_some() || !matches!(given.text.as_str(), "0" | "0s" | "false") {
                ignored.push(given.name(path));
            }
        }
        Ok((ignored, unknown))
    }
}

fn known_fields() -> impl Iterator<Item = &'static str> {
    ProxyFlag::fields().chain(OTHER_FIELDS)
}

fn is_section(path: &str) -> bool {
    known_fields().any(|field| field.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}

/// The items of a comma-separated list.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}
