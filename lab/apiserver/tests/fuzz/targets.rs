//! The fuzz targets. Each target has an input generator and a function that consumes the input.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rand::rngs::StdRng;
use serde_json::{Value, json};
use service_lab_machinery::decode::{FieldValidation, Media, decode};
use service_lab_machinery::patch::apply::{ApplyContext, apply};
use service_lab_machinery::patch::{PatchForm, patch};
use service_lab_machinery::schema::{self, KindSchema};

use crate::{bodies, queries, requests};

/// A fuzz target, which exercises one decoder or one type of request.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    pub(crate) input: fn(&mut StdRng) -> Vec<u8>,
    pub(crate) run: fn(&[u8]),
    /// The memory that an empty request may use.
    pub(crate) base_memory: usize,
    /// The size of the existing object that the request changes.
    pub(crate) existing_object_bytes: usize,
}

pub(crate) fn targets() -> Vec<Target> {
    let existing_object_bytes = existing_service().to_string().len();
    let target = |name, input, run| Target { name, input, run, base_memory: 16 << 20, existing_object_bytes };
    vec![
        target("json", bodies::json_body, |body| fuzz_decode(body, Media::Json)),
        target("yaml", bodies::yaml_body, |body| fuzz_decode(body, Media::Yaml)),
        target("protobuf", bodies::protobuf_body, |body| fuzz_decode(body, Media::Protobuf)),
        Target {
            // As in upstream, `copy` operations may add 3 MiB of JSON regardless of the size of the patch.
            base_memory: 96 << 20,
            ..target("json-patch", bodies::json_patch, |body| fuzz_patch(body, PatchForm::Json))
        },
        target("merge-patch", bodies::json_body, |body| fuzz_patch(body, PatchForm::Merge)),
        target("strategic-merge-patch", bodies::strategic_patch, |raw| fuzz_patch(raw, PatchForm::Strategic)),
        target("apply", bodies::json_body, fuzz_apply),
        target("apply-yaml", bodies::yaml_body, fuzz_apply),
        target("label-selector", queries::label_selector, fuzz_label_selector),
        target("field-selector", queries::field_selector, fuzz_field_selector),
        target("continue-token", queries::continue_token, requests::list),
        target("query", queries::query, requests::list),
        target("accept", queries::accept, requests::accept),
        target("create", bodies::json_body, requests::create),
        target("create-yaml", bodies::yaml_body, requests::create_yaml),
        Target { base_memory: 96 << 20, ..target("change", bodies::json_patch, requests::change) },
        target("review", bodies::json_body, requests::review),
        target("delete-options", bodies::json_body, requests::delete),
    ]
}

fn kinds() -> [&'static KindSchema; 4] {
    let kind = |group, version, kind| schema::find(group, version, kind).unwrap();
    [
        kind("", "v1", "Service"),
        kind("", "v1", "ConfigMap"),
        kind("", "v1", "Pod"),
        kind("discovery.k8s.io", "v1", "EndpointSlice"),
    ]
}

/// Returns the existing Service that patches are applied to. It has two ports, an owner and two field managers.
pub(crate) fn existing_service() -> Value {
    let entry = |manager: &str| {
        json!({"manager": manager, "operation": "Update", "apiVersion": "v1", "time": "2026-01-01T00:00:00Z",
               "fieldsType": "FieldsV1",
               "fieldsV1": {"f:metadata": {"f:labels": {".": {}, "f:a": {}}}, "f:spec": {"f:ports": {".": {}, "k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}}}})
    };
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "a", "namespace": "default", "labels": {"a": "b"}, "annotations": {"x": "y".repeat(200)},
            "finalizers": ["a/b"], "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"}],
            "managedFields": [entry("one"), entry("two")],
        },
        "spec": {"ports": [{"name": "w", "port": 80, "protocol": "TCP"}, {"name": "u", "port": 80, "protocol": "UDP"}],
                 "selector": {"a": "b"}, "type": "ClusterIP"},
    })
}

fn fuzz_decode(body: &[u8], media: Media) {
    for kind in kinds() {
        for validation in [FieldValidation::Strict, FieldValidation::Warn] {
            assert_bounded_error(decode(kind, body, media, validation).err());
        }
    }
}

fn fuzz_patch(body: &[u8], form: PatchForm) {
    assert_bounded_error(patch(kinds()[0], &existing_service(), form, body, FieldValidation::Strict).err());
}

fn fuzz_apply(body: &[u8]) {
    let context = ApplyContext {
        manager: "kubectl",
        subresource: None,
        force: false,
        now: "2026-01-01T00:00:00Z".parse().unwrap(),
        validation: FieldValidation::Strict,
    };
    assert_bounded_error(apply(kinds()[0], Some(&existing_service()), body, &context).err());
    assert_bounded_error(apply(kinds()[0], None, body, &ApplyContext { force: true, ..context }).err());
}

fn fuzz_label_selector(body: &[u8]) {
    let text = String::from_utf8_lossy(body);
    match service_api::labels::Selector::parse(&text) {
        Ok(selector) => {
            selector.matches(&BTreeMap::from([("a0".to_owned(), "b".to_owned())]));
        }
        Err(error) => assert_bounded_selector_error(&error, body),
    }
}

fn fuzz_field_selector(body: &[u8]) {
    let text = String::from_utf8_lossy(body);
    let parsed = service_api::fields::Selector::parse(&text).and_then(|mut selector| {
        selector.check("Pod")?;
        Ok(selector)
    });
    match parsed {
        Ok(selector) => {
            selector.matches(|field| Cow::Owned(field.to_owned()));
        }
        Err(error) => assert_bounded_selector_error(&error, body),
    }
}

/// Asserts that a selector's error message is shorter than 64 KiB plus eight times the length of the selector.
fn assert_bounded_selector_error(error: &dyn std::fmt::Display, selector: &[u8]) {
    let length = error.to_string().len();
    assert!(length < (64 << 10) + 8 * selector.len(), "the error is too long: {length} bytes");
}

/// Asserts that the size of an error response, including its causes, is bounded.
fn assert_bounded_error<S: serde::Serialize>(rejected: Option<S>) {
    if let Some(status) = rejected {
        let length = serde_json::to_vec(&status).unwrap().len();
        assert!(length < 1 << 20, "the error is too long: {length} bytes");
    }
}
