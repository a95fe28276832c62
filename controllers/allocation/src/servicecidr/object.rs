//! A ServiceCIDR as it is read and written.

use ipnet::IpNet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use service_api::keys;
use service_client::objects::metadata::{Seconds, rfc3339};
use service_client::objects::{IdentityWire, ObjectKind, stored};
use service_client::text::Text;

/// The reason of the Ready condition of a range that is being deleted.
pub(crate) const TERMINATING: &str = "Terminating";

/// A ServiceCIDR. It decodes from any JSON, so that one bad object cannot fail a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Resource)]
#[resource(inherit = k8s_openapi::api::networking::v1::ServiceCIDR)]
pub(crate) struct ServiceCidr {
    /// Metadata.
    pub(crate) metadata: ObjectMeta,
    /// Spec, as it was written.
    pub(crate) spec: Value,
    /// Status, as it was written.
    pub(crate) status: Value,
    /// The error, if its metadata cannot be decoded.
    #[serde(skip)]
    pub(crate) unreadable: Option<String>,
}

impl<'de> Deserialize<'de> for ServiceCidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut whole = match Value::deserialize(deserializer)? {
            // After an object has failed to parse, the watch delivers objects as JSON strings that contain their text.
            Value::String(text) => stored::parse(text.as_bytes()).unwrap_or_default(),
            whole => whole,
        };
        let take = |whole: &mut Value, key: &str| whole.get_mut(key).map_or_default(Value::take);
        // `stored::repair` replaces the timestamps that cannot be decoded. The status is taken out first, because our status patch
        // includes the conditions of other clients and must leave them unchanged.
        let status = take(&mut whole, "status");
        stored::repair(&mut whole);
        let spec = take(&mut whole, "spec");
        let meta = take(&mut whole, "metadata");
        let name = meta["name"].as_str().map(ToOwned::to_owned);
        let version = meta["resourceVersion"].as_str().map(ToOwned::to_owned);
        let (metadata, unreadable) = match serde_json::from_value(meta) {
            Ok(metadata) => (metadata, None),
            Err(error) => {
                let metadata = ObjectMeta { name, resource_version: version, ..ObjectMeta::default() };
                (metadata, Some(error.to_string()))
            }
        };
        Ok(Self { metadata, spec, status, unreadable })
    }
}

/// The controller's watch reports invalid metadata as a decoding error, so that the cache skips the object.
impl service_client::objects::Watched for ServiceCidr {
    const KIND: ObjectKind = ObjectKind::Cidrs;

    fn version(&self) -> &str {
        self.version()
    }

    fn identity(&self) -> IdentityWire {
        IdentityWire::from(&self.metadata)
    }

    fn decode_inline<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut cidr = Self::deserialize(deserializer)?;
        cidr.unreadable.take().map_or(Ok(cidr), |error| Err(D::Error::custom(error)))
    }

    fn decode_text(text: &str) -> Result<Self, serde_json::Error> {
        Self::decode_inline(Value::from(text))
    }
}

/// The state of the Ready condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Whether the range can be used.
    pub usable: bool,
    /// The reason, which is empty if every prefix can be used.
    pub reason: &'static str,
    /// The message.
    pub message: String,
}

impl ServiceCidr {
    /// Its name.
    #[must_use]
    pub(crate) fn name(&self) -> Text {
        self.metadata.name.as_deref().unwrap_or_default().into()
    }

    /// Its resource version.
    #[must_use]
    pub(crate) fn version(&self) -> &str {
        self.metadata.resource_version.as_deref().unwrap_or_default()
    }

    /// Its valid prefixes.
    #[must_use]
    pub(crate) fn prefixes(&self) -> Vec<IpNet> {
        let listed = self.spec["cidrs"].as_array().into_iter().flatten();
        listed.filter_map(|prefix| prefix.as_str()?.parse().ok()).collect()
    }

    /// Its deletion timestamp.
    #[must_use]
    pub(crate) fn deleted(&self) -> Option<Seconds> {
        self.metadata.deletion_timestamp.as_ref().map(|time| time.0.as_second())
    }

    /// Whether it carries our finalizer.
    #[must_use]
    pub(crate) fn has_finalizer(&self) -> bool {
        let finalizers = self.metadata.finalizers.iter().flatten();
        finalizers.into_iter().any(|finalizer| finalizer == keys::SERVICE_CIDR_FINALIZER)
    }

    fn conditions(&self) -> Vec<Value> {
        self.status["conditions"].as_array().cloned().unwrap_or_default()
    }

    /// Whether its Ready condition already has this state.
    #[must_use]
    pub(crate) fn has_condition(&self, desired: &Ready) -> bool {
        let conditions = self.conditions();
        let Some(ready) = conditions.iter().find(|c| c["type"] == "Ready") else { return false };
        ready["status"] == if desired.usable { "True" } else { "False" }
            && ready["reason"].as_str().unwrap_or_default() == desired.reason
            && ready["message"].as_str().unwrap_or_default() == desired.message
    }

    /// The status patch that sets the Ready condition. Other conditions, and other fields of the Ready condition, are kept. The
    /// transition time changes only if the condition's status changes.
    #[must_use]
    pub(crate) fn condition_patch(&self, desired: &Ready, now: jiff::Timestamp) -> Value {
        let mut conditions = self.conditions();
        let index = conditions.iter().position(|c| c["type"] == "Ready").unwrap_or_else(|| {
            conditions.push(json!({"type": "Ready"}));
            conditions.len() - 1
        });
        let ready = &mut conditions[index];
        let status = if desired.usable { "True" } else { "False" };
        if ready["status"] != status || !ready["lastTransitionTime"].is_string() {
            ready["lastTransitionTime"] = rfc3339(now.as_second()).into();
        }
        ready["status"] = status.into();
        ready["reason"] = desired.reason.into();
        ready["message"] = desired.message.as_str().into();
        json!({
            "metadata": {"uid": self.metadata.uid, "resourceVersion": self.metadata.resource_version},
            "status": {"conditions": conditions},
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servicecidr::plan;

    #[test]
    fn condition_patch_keeps_the_conditions_of_other_clients() {
        let mut cidr = ServiceCidr {
            status: json!({"conditions": [
                {"type": "Ready", "status": "False", "reason": "Made", "message": "up", "observedGeneration": 3},
                {"type": "Seen", "status": "True"},
            ]}),
            ..ServiceCidr::default()
        };
        let now = jiff::Timestamp::UNIX_EPOCH;
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "", "message": plan::READY, "observedGeneration": 3,
            "lastTransitionTime": "1970-01-01T00:00:00Z",
        });
        let seen = json!({"type": "Seen", "status": "True"});
        assert_eq!(
            cidr.condition_patch(&plan::usable(&[]), now)["status"]["conditions"],
            json!([ready, seen])
        );
        cidr.status["conditions"].as_array_mut().unwrap().remove(0);
        let appended = cidr.condition_patch(&plan::usable(&[]), now)["status"]["conditions"].clone();
        assert_eq!((&appended[0], &appended[1]["type"]), (&seen, &json!("Ready")));
    }

    #[test]
    fn condition_patch_changes_the_transition_time_only_with_the_status() {
        let (earlier, now) = ("1969-12-31T00:00:00Z", "1970-01-01T00:00:00Z");
        for (status, expected) in [("True", earlier), ("False", now)] {
            let ready =
                json!({"type": "Ready", "status": status, "message": "old", "lastTransitionTime": earlier});
            let cidr = ServiceCidr { status: json!({"conditions": [ready]}), ..ServiceCidr::default() };
            let patch = cidr.condition_patch(&plan::usable(&[]), jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(patch["status"]["conditions"][0]["lastTransitionTime"], expected, "{status}");
        }
    }

    #[test]
    fn decoding_accepts_a_malformed_object() {
        for malformed in [
            r#"{"metadata":{"name":"a","resourceVersion":"3","labels":7}}"#,
            r#"{"metadata":{"name":"a","resourceVersion":"3"},"spec":{"cidrs":[3,"x"]},"status":[]}"#,
        ] {
            let cidr: ServiceCidr = serde_json::from_str(malformed).unwrap();
            assert_eq!((&*cidr.name(), cidr.prefixes().len()), ("a", 0));
            assert!(!cidr.has_condition(&plan::usable(&[])));
        }
    }
}
