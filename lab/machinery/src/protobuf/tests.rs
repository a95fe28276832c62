//! Tests that the message table (`messages.txt`) matches each kind's schema, that bodies survive a round trip, and that malformed input
//! is rejected.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rstest::rstest;
use serde_json::{Map, Value, json};

use crate::decode::{FieldValidation, Media, decode};
use crate::schema::{self as kinds, Scalar, StructType};

use super::schema::{Field, Message, Type, line_and_message_counts, named, of_kind};
use super::*;

/// The group, version and kind of each protobuf message that the property tests cover.
const WITH_PROTOBUF: &[(&str, &str, &str)] = &[
    ("", "v1", "Service"),
    ("", "v1", "Pod"),
    ("", "v1", "Node"),
    ("", "v1", "Namespace"),
    ("", "v1", "Endpoints"),
    ("", "v1", "Event"),
    ("", "v1", "ConfigMap"),
    ("", "v1", "ServiceAccount"),
    ("", "v1", "Binding"),
    ("events.k8s.io", "v1", "Event"),
    ("coordination.k8s.io", "v1", "Lease"),
    ("discovery.k8s.io", "v1", "EndpointSlice"),
    ("networking.k8s.io", "v1", "ServiceCIDR"),
    ("networking.k8s.io", "v1", "IPAddress"),
    ("apps", "v1", "Deployment"),
    ("apps", "v1", "ReplicaSet"),
    ("autoscaling", "v1", "Scale"),
    ("authorization.k8s.io", "v1", "SelfSubjectAccessReview"),
    ("authorization.k8s.io", "v1", "SelfSubjectRulesReview"),
    ("authentication.k8s.io", "v1", "SelfSubjectReview"),
    ("apps", "v1", "DeleteOptions"),
];

fn message_of(group: &str, kind: &str) -> &'static Message {
    of_kind(group, kind).unwrap_or_else(|| panic!("no message for {kind} of {group:?}"))
}

fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// Encodes a length-delimited field.
fn bytes(number: u64, content: &[u8]) -> Vec<u8> {
    let mut out = varint(number << 3 | 2);
    out.extend(varint(content.len() as u64));
    out.extend(content);
    out
}

fn number(field_number: u64, value: i64) -> Vec<u8> {
    [varint(field_number << 3), varint(value.cast_unsigned())].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value > 0x7f {
        out.push(u8::try_from(value & 0x7f).unwrap() | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap());
    out
}

fn body(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let meta = [bytes(1, api_version.as_bytes()), bytes(2, kind.as_bytes())].concat();
    [MAGIC.to_vec(), bytes(1, &meta), bytes(2, raw), bytes(3, b""), bytes(4, b"")].concat()
}

/// Encodes a JSON object as protobuf.
fn encode_message(message: &Message, object: &Map<String, Value>) -> Vec<u8> {
    let mut out = Vec::new();
    for field in &message.fields {
        if field.inline {
            let Type::Message(inner) = field.ty else { panic!("{} is not a message", field.name) };
            out.extend(bytes(field.number, &encode_message(named(inner).unwrap(), object)));
            continue;
        }
        match object.get(field.name) {
            None => {}
            Some(Value::Array(items)) if field.repeated => {
                out.extend(items.iter().flat_map(|item| encode_value(field.number, field.ty, item)));
            }
            Some(Value::Object(map)) if field.map => {
                for (key, value) in map {
                    let entry = [bytes(1, key.as_bytes()), encode_value(2, field.ty, value)].concat();
                    out.extend(bytes(field.number, &entry));
                }
            }
            Some(value) => out.extend(encode_value(field.number, field.ty, value)),
        }
    }
    out
}

fn encode_value(field_number: u64, ty: Type, value: &Value) -> Vec<u8> {
    match ty {
        Type::String => bytes(field_number, value.as_str().unwrap().as_bytes()),
        Type::Bytes => bytes(field_number, &STANDARD.decode(value.as_str().unwrap()).unwrap()),
        Type::Integer => number(field_number, value.as_i64().unwrap()),
        Type::Bool => number(field_number, i64::from(value.as_bool().unwrap())),
        Type::Time { .. } => {
            let Some(text) = value.as_str() else { return bytes(field_number, b"") };
            let time: jiff::Timestamp = text.parse().unwrap();
            let nanos = number(2, time.subsec_nanosecond().into());
            bytes(field_number, &[number(1, time.as_second()), nanos].concat())
        }
        Type::IntOrString => {
            let text = value.as_str().unwrap_or_default();
            let (is_text, integer) = (value.is_string(), value.as_i64().unwrap_or_default());
            let parts = [number(1, is_text.into()), number(2, integer), bytes(3, text.as_bytes())];
            bytes(field_number, &parts.concat())
        }
        Type::Quantity => bytes(field_number, &bytes(1, value.as_str().unwrap().as_bytes())),
        Type::Json => bytes(field_number, &bytes(1, value.to_string().as_bytes())),
        Type::StringList => {
            let texts =
                value.as_array().unwrap().iter().map(|text| bytes(1, text.as_str().unwrap().as_bytes()));
            bytes(field_number, &texts.collect::<Vec<_>>().concat())
        }
        Type::Message(name) => {
            bytes(field_number, &encode_message(named(name).unwrap(), value.as_object().unwrap()))
        }
    }
}

/// Generates a random object for a message.
fn fill_random_object(message: &Message, rng: &mut StdRng, out: &mut Map<String, Value>) {
    for field in &message.fields {
        if field.inline {
            let Type::Message(inner) = field.ty else { panic!("{} is not a message", field.name) };
            fill_random_object(named(inner).unwrap(), rng, out);
        } else if rng.random_bool(0.6) {
            let value = random_field(field, rng);
            out.insert(field.name.to_owned(), value);
        }
    }
}

fn random_field(field: &Field, rng: &mut StdRng) -> Value {
    let count = rng.random_range(1..3);
    if field.map {
        (0..count).map(|at| (format!("key-{at}"), random_value(field.ty, rng))).collect::<Map<_, _>>().into()
    } else if field.repeated {
        (0..count).map(|_| random_value(field.ty, rng)).collect()
    } else {
        random_value(field.ty, rng)
    }
}

fn random_value(ty: Type, rng: &mut StdRng) -> Value {
    match ty {
        Type::String => json!(["", "a", "ä€", "10.0.0.1"][rng.random_range(0..4)]),
        Type::Bytes => json!(STANDARD.encode(rng.random::<[u8; 5]>())),
        Type::Integer => json!(rng.random::<i32>()),
        Type::Bool => json!(rng.random::<bool>()),
        Type::Time { micros: false } => {
            [json!("2026-01-02T03:04:05Z"), Value::Null][rng.random_range(0..2)].clone()
        }
        Type::Time { micros: true } => json!("1969-12-31T23:59:59.250000Z"),
        Type::IntOrString => [json!(rng.random::<i32>()), json!("25%")][rng.random_range(0..2)].clone(),
        Type::Quantity => json!("100m"),
        Type::Json => json!({"f:spec": {".": {}}}),
        Type::StringList => json!(["a", ""]),
        Type::Message(name) => {
            let mut object = Map::new();
            fill_random_object(named(name).unwrap(), rng, &mut object);
            object.into()
        }
    }
}

/// Asserts that a field in the message table (`messages.txt`) has the same type as in the kind's schema, and recurses into messages.
fn assert_same_type(ty: Type, other: &kinds::Type, path: &str) {
    let fits = match (ty, other) {
        (Type::Message(name), kinds::Type::Struct(_)) => {
            return assert_same_fields(named(name).unwrap(), other.as_struct().unwrap(), path);
        }
        (Type::StringList, kinds::Type::List(list)) => list.item.as_scalar() == Some(Scalar::String),
        (_, kinds::Type::Scalar(scalar, _)) => matches!(
            (ty, scalar),
            (Type::String, Scalar::String)
                | (Type::Bytes, Scalar::Bytes)
                | (Type::Integer, Scalar::Int32 | Scalar::Int64)
                | (Type::Bool, Scalar::Bool)
                | (Type::Time { micros: false }, Scalar::Time)
                | (Type::Time { micros: true }, Scalar::MicroTime)
                | (Type::IntOrString, Scalar::IntOrString)
                | (Type::Quantity, Scalar::Quantity)
                | (Type::Json, Scalar::Any)
        ),
        _ => false,
    };
    assert!(fits, "{path} is {ty:?} in messages.txt, but {} in the kind's schema", other.go_name());
}

/// Feature-gated fields that are missing from `messages.txt` because they are newer than the published protobuf definitions.
const NEWER_FIELDS: &[&str] = &[
    "CSIDriverSpec.preventPodSchedulingIfMissing",
    "ClusterTrustBundleProjection.user",
    "ConfigMapVolumeSource.defaultUser",
    "DownwardAPIVolumeFile.user",
    "DownwardAPIVolumeSource.defaultUser",
    "EmptyDirVolumeSource.mode",
    "GRPCAction.mode",
    "HTTPGetAction.protocol",
    "HorizontalPodAutoscalerCondition.observedGeneration",
    "JobSpec.scheduling",
    "KeyToPath.user",
    "NodeSpec.podPreemptionPolicy",
    "NodeSystemInfo.runningInUserNamespace",
    "PersistentVolumeClaimStatus.healthStatus",
    "PodCertificateProjection.user",
    "PodSpec.evictionResponders",
    "PodSpec.schedulingGroup",
    "PodStatus.nodeAllocatableResourceClaimStatuses",
    "PodStatus.volumeHealth",
    "ProjectedVolumeSource.defaultUser",
    "ResourceHealth.message",
    "SecretVolumeSource.defaultUser",
    "ServiceAccountTokenProjection.user",
    "VolumeMount.bindMountOptions",
    "VolumeMountStatus.volumeStatus",
];

fn flattened_fields(message: &Message) -> Vec<&Field> {
    let flatten_field = |field| match field {
        &Field { inline: true, ty: Type::Message(name), .. } => flattened_fields(named(name).unwrap()),
        message_field => vec![message_field],
    };
    message.fields.iter().flat_map(flatten_field).collect()
}

fn assert_same_fields(message: &Message, struct_type: &'static StructType, path: &str) {
    let depth = path.matches('.').count();
    let fields = flattened_fields(message);
    for field in &fields {
        let path = format!("{path}.{}", field.name);
        match struct_type.field(field.name).map(|(_, found)| &found.ty) {
            Some(kinds::Type::List(list)) if field.repeated => assert_same_type(field.ty, &list.item, &path),
            Some(kinds::Type::Map(map)) if field.map => assert_same_type(field.ty, &map.value, &path),
            Some(other) if !field.repeated && !field.map => assert_same_type(field.ty, other, &path),
            Some(other) => {
                panic!("{path} is a list or map in messages.txt, but {other:?} in the kind's schema")
            }
            None => panic!("{path} is not in the schema"),
        }
    }
    for field in &struct_type.fields {
        let is_in_message = fields.iter().any(|message_field| message_field.name == field.name);
        let key = format!("{}.{}", struct_type.name, field.name);
        // A kind can be nested in another kind, such as the options of an Eviction or a PersistentVolumeClaim template.
        let is_kind = depth == 0 || matches!(struct_type.name, "DeleteOptions" | "PersistentVolumeClaim");
        let is_type_meta = is_kind && matches!(field.name, "apiVersion" | "kind");
        assert!(
            is_in_message || is_type_meta || NEWER_FIELDS.contains(&key.as_str()),
            "{key} is missing from messages.txt"
        );
    }
}

#[test]
fn the_table_and_the_schema_have_the_same_fields() {
    for kind in kinds::kinds() {
        if let Some(message) = of_kind(kind.group, kind.kind) {
            assert_same_fields(message, kind.root(), kind.kind);
        }
    }
}

#[test]
fn every_served_kind_can_be_decoded() {
    let (lines, messages) = line_and_message_counts();
    assert_eq!(lines, messages);
    for kind in kinds::kinds() {
        // This project's CRDs have no protobuf encoding, like all custom resources.
        let is_project_crd =
            !kind.group.is_empty() && !kind.group.ends_with("k8s.io") && kind.group.contains('.');
        // A Status only appears in responses.
        let is_status = kind.kind == "Status";
        // The schemas in a CRD are stored as plain JSON.
        let is_crd_kind = kind.kind == "CustomResourceDefinition";
        assert!(
            is_project_crd || is_status || is_crd_kind || of_kind(kind.group, kind.kind).is_some(),
            "messages.txt has no message for {} in group {:?}",
            kind.kind,
            kind.group
        );
    }
}

#[test]
fn a_service_is_read_as_kubectl_writes_it() {
    let port = json!({"name": "80-8080", "protocol": "TCP", "port": 80, "targetPort": "http", "nodePort": 0});
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "a", "generateName": "", "creationTimestamp": null},
        "spec": {"ports": [port], "selector": {"app": "a"}, "clusterIP": "", "type": "NodePort"},
        "status": {"loadBalancer": {}},
    });
    let raw = encode_message(message_of("", "Service"), service.as_object().unwrap());
    assert_eq!(to_json(&body("v1", "Service", &raw), "", "").unwrap(), service);
    let kind = kinds::find("", "v1", "Service").unwrap();
    let decoded =
        decode(kind, &body("v1", "Service", &raw), Media::Protobuf, FieldValidation::Strict).unwrap();
    // Empty fields are omitted, as in Go.
    let expected = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "a"},
        "spec": {
            "ports": [{"name": "80-8080", "protocol": "TCP", "port": 80, "targetPort": "http"}],
            "selector": {"app": "a"}, "type": "NodePort",
        },
        "status": {"loadBalancer": {}},
    });
    assert_eq!(decoded.value, expected);
}

#[test]
fn split_messages_and_packed_numbers_are_decoded() {
    let metadata = [bytes(1, &bytes(1, b"a")), bytes(1, &bytes(3, b"demo"))].concat();
    assert_eq!(
        to_json(&body("", "", &metadata), "v1", "Service").unwrap(),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a", "namespace": "demo"}})
    );
    let groups = bytes(4, &[varint(1), varint(300)].concat());
    let pod = bytes(2, &bytes(14, &groups));
    assert_eq!(
        to_json(&body("v1", "Pod", &pod), "", "").unwrap()["spec"]["securityContext"]["supplementalGroups"],
        json!([1, 300])
    );
}

#[rstest]
#[case::nothing(b"".to_vec(), "the object provided is unrecognized (must be of type Service): invalid protobuf: \
    expected the prefix k8s\\0, followed by an object (<empty>)")]
#[case::json(b"{}".to_vec(), "the object provided is unrecognized (must be of type Service): invalid protobuf: \
    expected the prefix k8s\\0, followed by an object ({})")]
#[case::only_the_prefix(MAGIC.to_vec(), "the object provided is unrecognized (must be of type Service): invalid protobuf: \
    expected the prefix k8s\\0, followed by an object (6b387300)")]
#[case::truncated_envelope([MAGIC, &[0x0a, 5]].concat(),
    "the object provided is unrecognized (must be of type Service): invalid protobuf: the data ends too early (6b3873000a05)")]
#[case::truncated_object(body("v1", "Service", &[0x0a, 5, 1]),
    "Service in version \"v1\" cannot be handled as a Service: invalid protobuf: the data ends too early")]
#[case::wrong_wire_type(body("v1", "Service", &number(1, 1)),
    "Service in version \"v1\" cannot be handled as a Service: invalid protobuf: a field has the wrong wire type")]
#[case::field_number_zero(body("v1", "Service", &[0, 0]),
    "Service in version \"v1\" cannot be handled as a Service: invalid protobuf: a field has the number 0")]
#[case::invalid_wire_type(body("v1", "Service", &[0xfe, 1]),
    "Service in version \"v1\" cannot be handled as a Service: invalid protobuf: a wire type is invalid")]
#[case::group_end(body("v1", "Service", &[0xfc, 1]),
    "Service in version \"v1\" cannot be handled as a Service: invalid protobuf: a wire type is invalid")]
#[case::another_kind(
    body("v1", "Pod", b""),
    "Pod in version \"v1\" cannot be handled as a Service: converting \
    (v1.Pod) to (core.Service): unknown conversion"
)]
#[case::unknown_kind(
    body("v1", "Nothing", b"?"),
    "Nothing in version \"v1\" cannot be handled as a Service: no \
    kind \"Nothing\" is registered for version \"v1\" in scheme \"pkg/api/legacyscheme/scheme.go:30\""
)]
fn a_malformed_body_is_rejected(#[case] body: Vec<u8>, #[case] expected: &str) {
    let kind = kinds::find("", "v1", "Service").unwrap();
    let status = decode(kind, &body, Media::Protobuf, FieldValidation::Ignore).unwrap_err();
    assert_eq!(status.code, Some(400));
    assert_eq!(status.message.as_deref(), Some(expected));
}

#[test]
fn unknown_fields_are_skipped() {
    let group = [varint(999 << 3 | 3), number(1, 7), varint(999 << 3 | 4)].concat();
    let fixed = [varint(998 << 3 | 1), vec![0; 8], varint(997 << 3 | 5), vec![0; 4]].concat();
    let raw = [group, fixed, bytes(996, b"x"), bytes(1, &bytes(1, b"a"))].concat();
    assert_eq!(to_json(&body("v1", "Service", &raw), "", "").unwrap()["metadata"], json!({"name": "a"}));
}

proptest! {
    #[test]
    fn objects_survive_a_round_trip(at in 0..WITH_PROTOBUF.len(), seed: u64) {
        let (group, version, kind) = WITH_PROTOBUF[at];
        let message = message_of(group, kind);
        let mut object = Map::new();
        fill_random_object(message, &mut StdRng::seed_from_u64(seed), &mut object);
        let raw = encode_message(message, &object);
        let read = to_json(&body(&api_version(group, version), kind, &raw), "", "").unwrap();
        object.insert("apiVersion".to_owned(), api_version(group, version).into());
        object.insert("kind".to_owned(), kind.into());
        prop_assert_eq!(read, Value::Object(object));
    }

    #[test]
    fn a_truncated_or_corrupted_body_causes_no_panic(at in 0..WITH_PROTOBUF.len(), seed: u64, cut: prop::sample::Index, flipped_bits: u8) {
        let (group, version, kind) = WITH_PROTOBUF[at];
        let message = message_of(group, kind);
        let mut object = Map::new();
        fill_random_object(message, &mut StdRng::seed_from_u64(seed), &mut object);
        let mut body = body(&api_version(group, version), kind, &encode_message(message, &object));
        let at = cut.index(body.len());
        let _ = to_json(&body[..at], "v1", "Service");
        body[at] ^= flipped_bits;
        let _ = to_json(&body, "v1", "Service");
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes: Vec<u8>) {
        for (group, version, kind) in WITH_PROTOBUF {
            let _ = to_json(&body(&api_version(group, version), kind, &bytes), "", "");
        }
        let _ = to_json(&[MAGIC, &bytes].concat(), "v1", "Service");
    }
}
