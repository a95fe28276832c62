//! Repairs and decodes objects that kube-apiserver accepts and stores, but that k8s-openapi's stricter types reject.
//!
//! | kube-apiserver stores | It is read as |
//! | --- | --- |
//! | A condition whose `lastTransitionTime` is `null` | Go's zero time, which is what `null` stands for |
//! | A time outside jiff's range, such as `9999-12-31T23:59:59Z` | The nearest time inside the range |
//! | A time in a custom resource with an impossible offset or fraction | Its date and time of day, in UTC |
//! | Managed fields that are nested too deeply for serde_json | Their upper levels |
//!
//! An object is repaired only after it has failed to decode, so ordinary objects cost nothing extra. Do not write a repaired
//! object back: patch the fields that you own.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Error, Value};

const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
const LATEST_TIME: &str = "9999-12-30T00:00:00Z";
/// The length of a date and a time of day, without a fraction or an offset.
const CIVIL_TIME_LENGTH: usize = "2006-01-02T15:04:05".len();

/// The paths of the time fields that clients can set, in the kinds that this project reads. `*` stands for each item of a list.
const TIME_FIELDS: &[&[&str]] = &[
    &["metadata", "creationTimestamp"],
    &["metadata", "deletionTimestamp"],
    &["metadata", "managedFields", "*", "time"],
    &["spec", "acquireTime"],
    &["spec", "renewTime"],
    &["spec", "reservations", "*", "until"],
    &["spec", "taints", "*", "timeAdded"],
    &["status", "conditions", "*", "lastHeartbeatTime"],
    &["status", "conditions", "*", "lastProbeTime"],
    &["status", "conditions", "*", "lastTransitionTime"],
    &["status", "startTime"],
    &["eventTime"],
    &["firstTimestamp"],
    &["lastTimestamp"],
];

/// The number of levels that are kept if a document is nested too deeply. They include the first four levels of `fieldsV1`.
const KEPT_LEVELS: usize = 8;

/// Decodes an object as kube-apiserver returns it.
///
/// # Errors
/// If the object does not decode even after its repair. The error comes from decoding the original text, so it has a position.
pub fn from_slice<K: DeserializeOwned>(json: &[u8]) -> Result<K, Error> {
    serde_json::from_slice(json).or_else(|error| from_repaired(json).map_err(|_| error))
}

/// Like [`from_slice`], but always repairs the object first. Use it when decoding the original text has already failed.
///
/// # Errors
/// If the object does not decode after its repair.
pub fn from_repaired<K: DeserializeOwned>(json: &[u8]) -> Result<K, Error> {
    let mut object = parse(json)?;
    repair(&mut object);
    serde_json::from_value(object)
}

/// Parses JSON of any depth.
///
/// # Errors
/// If the text is not JSON.
pub fn parse(json: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(json).or_else(|_| Ok(truncate_nesting(serde_json::from_slice(json)?, KEPT_LEVELS)))
}

/// Parses `raw`, and replaces each part that is too deeply nested to parse with `{}`. `levels` is the number of upper levels that are
/// always kept.
fn truncate_nesting(raw: &RawValue, levels: usize) -> Value {
    if let Ok(whole) = serde_json::from_str(raw.get()) {
        return whole;
    }
    if levels > 0 {
        if let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(raw.get()) {
            return fields
                .into_iter()
                .map(|(key, field)| (key, truncate_nesting(field, levels - 1)))
                .collect();
        }
        if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(raw.get()) {
            return items.into_iter().map(|item| truncate_nesting(item, levels - 1)).collect();
        }
    }
    Value::Object(serde_json::Map::new())
}

/// Replaces each time in `object` that k8s-openapi would reject.
pub fn repair(object: &mut Value) {
    for_each_at(object, &["status", "conditions", "*"], &|condition| {
        if condition.is_object() && condition["lastTransitionTime"].is_null() {
            condition["lastTransitionTime"] = ZERO_TIME.into();
        }
    });
    for path in TIME_FIELDS {
        for_each_at(object, path, &|time| {
            if let Some(replacement) = time.as_str().and_then(replacement_for) {
                *time = replacement.into();
            }
        });
    }
}

fn for_each_at(value: &mut Value, path: &[&str], change: &impl Fn(&mut Value)) {
    match path {
        [] => change(value),
        ["*", rest @ ..] => {
            for item in value.as_array_mut().into_iter().flatten() {
                for_each_at(item, rest, change);
            }
        }
        [key, rest @ ..] => {
            if let Some(field) = value.get_mut(key) {
                for_each_at(field, rest, change);
            }
        }
    }
}

/// Returns a valid time to use instead of `time`. Returns `None` if `time` is already valid, or is so malformed that even kube-apiserver
/// would reject it.
fn replacement_for(time: &str) -> Option<String> {
    if time.parse::<Timestamp>().is_ok() {
        return None;
    }
    let (year, _) = time.trim_prefix('-').split_once('-')?;
    let year: u64 = year.parse().ok()?;
    if time.starts_with('-') {
        return Some(ZERO_TIME.to_owned());
    }
    let in_utc = format!("{}Z", time.get(..CIVIL_TIME_LENGTH)?);
    if in_utc.parse::<Timestamp>().is_ok() {
        return Some(in_utc);
    }
    (year >= 9999).then(|| LATEST_TIME.to_owned())
}

/// An object that is decoded with [`from_slice`]. Use `Api<Stored<K>>` for every request whose response is a whole object.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Stored<K>(pub K);

impl<'de, K: DeserializeOwned> Deserialize<'de> for Stored<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        from_slice(raw.get().as_bytes()).map(Self).map_err(D::Error::custom)
    }
}

impl<K: kube::Resource> kube::Resource for Stored<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{Namespace, Node, Service};
    use k8s_openapi::api::networking::v1::ServiceCIDR;
    use rstest::rstest;
    use serde_json::json;
    use service_api::crds::ServicePool;

    use super::*;

    fn decode<K: DeserializeOwned>(object: &Value) -> Result<K, Error> {
        serde_json::from_str(&object.to_string()).map(|Stored(object)| object)
    }

    #[rstest]
    #[case::null(json!(null), ZERO_TIME)]
    #[case::last_second(json!("9999-12-31T23:59:59Z"), LATEST_TIME)]
    #[case::five_digit_year(json!("10000-01-01T11:59:59Z"), LATEST_TIME)]
    #[case::negative_year(json!("-0001-12-31T23:00:00Z"), ZERO_TIME)]
    #[case::long_fraction(json!("2030-01-02T03:04:05.12345678901Z"), "2030-01-02T03:04:05Z")]
    #[case::impossible_offset(json!("2030-01-02T03:04:05+99:99"), "2030-01-02T03:04:05Z")]
    #[case::valid(json!("2030-01-02T03:04:05+01:00"), "2030-01-02T02:04:05Z")]
    fn every_kind_decodes_with_an_unusual_time(#[case] time: Value, #[case] expected: &str) {
        let object = json!({
            "metadata": {"labels": {"time": "9999-12-31T23:59:59Z"}, "managedFields": [{"time": time}]},
            "spec": {"taints": [{"timeAdded": time}], "reservations": [{"namespace": "a", "name": "b", "until": time}]},
            "status": {"conditions": [{"type": "Example", "lastTransitionTime": time, "lastHeartbeatTime": time}]},
        });
        let service: Service = decode(&object).unwrap();
        assert_eq!(
            service.status.unwrap().conditions.unwrap()[0].last_transition_time.0.to_string(),
            expected
        );
        assert_eq!(service.metadata.labels.unwrap()["time"], "9999-12-31T23:59:59Z");
        decode::<ServiceCIDR>(&object).unwrap();
        decode::<Node>(&object).unwrap();
        decode::<Namespace>(&object).unwrap();
        let pool: ServicePool = decode(&object).unwrap();
        assert_eq!(pool.spec.reservations[0].until.is_none(), time.is_null());
    }

    #[test]
    fn deep_managed_fields_keep_their_upper_levels() {
        let deep = format!("{}{{}}{}", r#"{"f:a":"#.repeat(9000), "}".repeat(9000));
        let fields = format!(r#"{{"f:deep":{deep},"f:status":{{"f:loadBalancer":{{}}}}}}"#);
        let text = format!(r#"{{"metadata":{{"name":"a","managedFields":[{{"fieldsV1":{fields}}}]}}}}"#);
        let service: Service = from_slice(text.as_bytes()).unwrap();
        let fields = service.metadata.managed_fields.unwrap().remove(0).fields_v1.unwrap().0;
        assert_eq!(fields["f:status"], json!({"f:loadBalancer": {}}));
    }

    #[rstest]
    #[case(r#"{"spec": {"ports": 7}}"#)]
    #[case(r#"{"metadata": {"creationTimestamp": "yesterday"}}"#)]
    #[case(r#"{"metadata": {"creationTimestamp": "2030-13-01T00:00:00Z"}}"#)]
    #[case(r#"{"status": {"conditions": [7]}}"#)]
    #[case(r#"{"metadata": "#)]
    fn errors_that_cannot_be_repaired_are_returned_with_their_position(#[case] text: &str) {
        assert_eq!(from_slice::<Service>(text.as_bytes()).unwrap_err().line(), 1);
    }
}
