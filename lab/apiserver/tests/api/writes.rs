//! Tests creates, updates and patches: their validation, the fields that they keep, and that a rejected request writes nothing.

use super::support::*;
use axum::body::Body;
use http::Request;
use rstest::rstest;
use serde_json::{Value, json};

#[rstest]
#[case(
    "POST",
    SERVICES,
    "application/json",
    r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"A"}}"#,
    422
)]
#[case("POST", SERVICES, "application/json", "{", 400)]
#[case("POST", SERVICES, "application/json", r#"{"kind":"Pod","apiVersion":"v1"}"#, 400)]
#[case("POST", SERVICES, "text/plain", "a", 415)]
#[case("POST", SERVICES, "Application/JSON; charset=utf-8", "{", 400)]
#[case("PATCH", "/api/v1/namespaces/default/services/kubernetes", "Application/Merge-Patch+JSON", "{}", 415)]
#[case(
    "POST",
    "/api/v1/namespaces/none/services",
    "application/json",
    r#"{"metadata":{"name":"a"},"spec":{"ports":[{"port":80}]}}"#,
    404
)]
#[case("POST", "/api/v1/namespaces/default/nothings", "application/json", "{}", 404)]
#[case("POST", "/api/v1/services", "application/json", "{}", 405)]
#[case("POST", "/api/v1/namespaces/default/services?dryRun=x", "application/json", "{}", 422)]
#[case(
    "PUT",
    "/api/v1/namespaces/default/services/kubernetes",
    "application/json",
    r#"{"metadata":{"name":"other"}}"#,
    400
)]
#[case("PUT", SERVICES, "application/json", "{}", 405)]
#[case("PATCH", "/api/v1/namespaces/default/services/kubernetes", "application/json", "{}", 415)]
#[case(
    "PATCH",
    "/api/v1/namespaces/default/services/kubernetes",
    "application/merge-patch+json",
    r#"{"spec":{"ports":null}}"#,
    422
)]
#[case("PATCH", "/api/v1/namespaces/default/services/none", "application/merge-patch+json", "{}", 404)]
#[case("DELETE", "/api/v1/namespaces/default/services/none", "", "", 404)]
#[case("HEAD", SERVICES, "", "", 405)]
#[case("OPTIONS", SERVICES, "", "", 405)]
#[case("TRACE", "/version", "", "", 405)]
#[case("GET", "/api/v1/nothing", "", "", 404)]
#[tokio::test]
async fn a_rejected_request_writes_nothing(
    #[case] method: &str,
    #[case] path: &str,
    #[case] media: &str,
    #[case] body: &str,
    #[case] code: u16,
) {
    let client = client();
    let before = client.revision();
    let response = client.request(method, path, media, body).await;
    assert_eq!(response.code.as_u16(), code, "{}", response.text);
    if method != "HEAD" {
        let status = response.json();
        assert_eq!((&status["kind"], &status["code"]), (&json!("Status"), &json!(code)));
    }
    assert_eq!(client.revision(), before);
}

#[tokio::test]
async fn an_oversized_body_is_rejected() {
    let client = client();
    let request = Request::post(CONFIG_MAPS).body(Body::from(vec![b' '; 3 * 1024 * 1024 + 1])).unwrap();
    let status = client.send(request).await.expect(413);
    assert_eq!(status["message"], "Request entity too large: limit is 3145728");
}

#[tokio::test]
async fn an_update_needs_the_latest_version_or_none() {
    let client = client();
    let object_path = path(CONFIG_MAPS, "a");
    let first = client.post(CONFIG_MAPS, &config_map("a")).await.expect(201);
    let mut second = first.clone();
    second["data"] = json!({"n": "2"});
    let second = client.put(&object_path, &second).await.expect(200);
    let mut stale = first.clone();
    stale["data"] = json!({"n": "3"});
    client.put(&object_path, &stale).await.expect(409);
    let stale_patch = json!({"metadata": {"resourceVersion": version(&first)}, "data": {"n": "3"}});
    client.merge_patch(&object_path, &stale_patch).await.expect(409);
    let same = client.put(&object_path, &second).await.expect(200);
    assert_eq!(version(&same), version(&second), "an update without changes writes nothing");
    let mut unconditional = config_map("a");
    unconditional["data"] = json!({"n": "4"});
    let unconditional = client.put(&object_path, &unconditional).await.expect(200);
    assert_eq!(unconditional["metadata"]["uid"], first["metadata"]["uid"]);
    assert_eq!(unconditional["metadata"]["creationTimestamp"], first["metadata"]["creationTimestamp"]);
    let mut other = config_map("a");
    other["metadata"]["uid"] = json!("11111111-2222-3333-4444-555555555555");
    client.put(&object_path, &other).await.expect(409);
}

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const UNKNOWN: &str = r#"299 - "unknown field \"spec.x\"""#;
const IGNORED: &str = r#"299 - "spec.externalName is ignored when spec.type is not \"ExternalName\"""#;

#[rstest]
#[case::invalid_create("POST", "", JSON, json!({"ports": [{"port": 0}], "x": 1}), 422, &[UNKNOWN])]
#[case::exists("POST", "", JSON, json!({"ports": [{"port": 80}], "x": 1, "externalName": "e"}), 409, &[UNKNOWN, IGNORED])]
#[case::invalid_update("PUT", "/a", JSON, json!({"ports": [{"port": 0}], "x": 1}), 422, &[UNKNOWN])]
#[case::another_name("PUT", "/b", JSON, json!({"ports": [{"port": 80}], "x": 1}), 400, &[UNKNOWN])]
#[case::invalid_patch("PATCH", "/a", MERGE, json!({"ports": [{"port": 0}], "x": 1}), 422, &[UNKNOWN])]
#[case::strict("POST", "?fieldValidation=Strict", JSON, json!({"ports": [{"port": 0}], "x": 1}), 400, &[])]
#[case::ignored("POST", "?fieldValidation=Ignore", JSON, json!({"ports": [{"port": 0}], "x": 1}), 422, &[])]
#[tokio::test]
async fn a_rejection_includes_the_earlier_warnings(
    #[case] method: &str,
    #[case] path_suffix: &str,
    #[case] media: &str,
    #[case] spec: Value,
    #[case] code: u16,
    #[case] warnings: &[&str],
) {
    let client = client();
    client.post(SERVICES, &service("a")).await.expect(201);
    let body = json!({"metadata": {"name": "a"}, "spec": spec});
    let response =
        client.request(method, &format!("{SERVICES}{path_suffix}"), media, &body.to_string()).await;
    let reported: Vec<_> =
        response.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect();
    assert_eq!((response.code.as_u16(), reported), (code, warnings.to_vec()), "{}", response.text);
}

#[rstest]
#[case("x", 422)]
#[case("+5", 422)]
#[case("5", 201)]
#[tokio::test]
async fn create_on_update_validates_the_resource_version(#[case] given: &str, #[case] code: u16) {
    let client = client();
    let mut wanted = service("a");
    wanted["metadata"]["resourceVersion"] = json!(given);
    client.put(&path(SERVICES, "a"), &wanted).await.expect(code);
}

#[tokio::test]
async fn an_apply_with_a_uid_does_not_create_an_object() {
    let client = client();
    let mut wanted = service("a");
    wanted["apiVersion"] = json!("v1");
    wanted["kind"] = json!("Service");
    wanted["metadata"]["uid"] = json!("u");
    let request_path = format!("{SERVICES}/a?fieldManager=m");
    let response =
        client.request("PATCH", &request_path, "application/apply-patch+yaml", &wanted.to_string()).await;
    assert_eq!(
        response.expect(409)["message"],
        "Operation cannot be fulfilled on services \"a\": uid mismatch: the provided object specified uid u, and no existing object was found"
    );
}

#[tokio::test]
async fn a_wrong_namespace_is_reported_before_a_wrong_name() {
    let client = client();
    let mut other = config_map("b");
    other["metadata"]["namespace"] = json!("other");
    let rejected = client.put(&path(CONFIG_MAPS, "a"), &other).await.expect(400);
    let reported = rejected["message"].as_str().unwrap().to_owned();
    assert!(reported.starts_with("the namespace of the provided object"), "{reported}");
}

#[tokio::test]
async fn a_dry_run_returns_the_result_and_stores_nothing() {
    let client = client();
    let before = client.revision();
    let returned = client.post(&format!("{SERVICES}?dryRun=All"), &service("a")).await.expect(201);
    assert!(returned["spec"]["clusterIP"].is_string());
    assert_eq!(returned["metadata"].get("resourceVersion"), None);
    let patch = json!({"metadata": {"labels": {"x": "y"}}});
    client.merge_patch(&format!("{SERVICES}/kubernetes?dryRun=All"), &patch).await.expect(200);
    assert_eq!(client.revision(), before);
}

#[tokio::test]
async fn create_rejects_only_a_valid_nonzero_resource_version() {
    let client = client();
    let with_version = |name: &str, version: &str| {
        let mut map = config_map(name);
        map["metadata"]["resourceVersion"] = json!(version);
        map
    };
    for path in [CONFIG_MAPS.to_owned(), format!("{CONFIG_MAPS}?dryRun=All")] {
        let rejected = client.post(&path, &with_version("a", "5")).await.expect(422);
        assert_eq!(rejected["details"]["causes"][0]["field"], "metadata.resourceVersion");
    }
    for (name, version) in [("b", "0"), ("c", "x")] {
        client.post(CONFIG_MAPS, &with_version(name, version)).await.expect(201);
    }
}

#[tokio::test]
async fn names_are_generated_and_stay_unique() {
    let client = client();
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..200 {
        let map = json!({"metadata": {"generateName": "m-"}});
        let created = client.post(CONFIG_MAPS, &map).await.expect(201);
        let name = created["metadata"]["name"].as_str().unwrap().to_owned();
        let suffix = name.strip_prefix("m-").unwrap();
        assert!(
            suffix.len() == 5 && suffix.bytes().all(|b| b"bcdfghjklmnpqrstvwxz2456789".contains(&b)),
            "{name}"
        );
        assert!(seen.insert(name));
    }
}

/// A create that fails because the name is in use must not use up an address or a node port (see the bug report P03 in `tests/reports`).
#[tokio::test]
async fn a_duplicate_create_allocates_nothing() {
    let client = client_with_config(&config("10.97.0.0/28"));
    client.post(SERVICES, &service("a1")).await.expect(201);
    let before = client.revision();
    for _ in 0..3 {
        assert_eq!(client.post(SERVICES, &service("a1")).await.expect(409)["reason"], "AlreadyExists");
    }
    assert_eq!(client.revision(), before);
    for n in 0..12 {
        client.post(SERVICES, &service(&format!("f{n}"))).await.expect(201);
    }
    client.post(SERVICES, &service("one-too-many")).await.expect(500);
    client.post(SERVICES, &service("a1")).await.expect(409);
    let node_port = |name: &str, kind: &str| -> Value {
        json!({"metadata": {"name": name}, "spec": {"type": kind, "clusterIP": null, "ports": [{"port": 80, "nodePort": 30123}]}})
    };
    client.post(SERVICES, &node_port("a1", "NodePort")).await.expect(409);
    client.delete(&path(SERVICES, "f0")).await.expect(200);
    let created = client.post(SERVICES, &node_port("new", "NodePort")).await.expect(201);
    assert_eq!(created["spec"]["ports"][0]["nodePort"], 30123);
}

#[tokio::test]
async fn percent_encoded_names_in_paths_are_decoded_once() {
    let client = client();
    let response = client.get("/api/v1/namespaces/default/configmaps/%6bube%2Froot").await.expect(404);
    assert_eq!(response["message"], "configmaps \"kube/root\" not found");
    client.get("/api/v1/namespaces/default/configmaps/%zz%00").await.expect(404);
    client.get("/api/v1//configmaps").await.expect(404);
}

#[tokio::test]
async fn a_repeated_owner_is_stored_once_with_a_warning() {
    let client = client();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": "u"});
    let mut map = config_map("a");
    map["metadata"]["ownerReferences"] = json!([owner, owner]);
    let response = client.post(CONFIG_MAPS, &map).await;
    let warning = response.headers["warning"].to_str().unwrap().to_owned();
    assert!(warning.ends_with("duplicate UID(s) observed: u\""), "{warning}");
    assert_eq!(response.expect(201)["metadata"]["ownerReferences"], json!([owner]));
}

#[tokio::test]
async fn a_pod_is_bound_once() {
    let client = client();
    client.post(PODS, &pod("p", "")).await.expect(201);
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    let request_path = format!("{PODS}/p/binding");
    assert_eq!(client.post(&request_path, &binding).await.expect(201)["status"], "Success");
    let bound = client.get(&path(PODS, "p")).await.expect(200);
    assert_eq!(bound["spec"]["nodeName"], "n");
    client.post(&request_path, &binding).await.expect(409);
    client.post(&request_path, &json!({"metadata": {"name": "p"}, "target": {}})).await.expect(422);
}

#[tokio::test]
async fn scale_and_events_v1_are_views_of_stored_objects() {
    let client = client();
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = json!({
        "metadata": {"name": "d"},
        "spec": {
            "replicas": 2, "selector": {"matchLabels": {"a": "b"}},
            "template": {
                "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]},
            },
        },
    });
    client.post(deployments, &deployment).await.expect(201);
    let request_path = format!("{deployments}/d/scale");
    let mut scale = client.get(&request_path).await.expect(200);
    assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(2)));
    scale["spec"]["replicas"] = json!(5);
    assert_eq!(client.put(&request_path, &scale).await.expect(200)["spec"]["replicas"], 5);
    client.merge_patch(&request_path, &json!({"spec": {"replicas": 7}})).await.expect(200);
    assert_eq!(client.get(&path(deployments, "d")).await.expect(200)["spec"]["replicas"], 7);
    let event = json!({
        "metadata": {"name": "e"}, "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "c",
        "reportingInstance": "i", "action": "A", "reason": "R", "type": "Normal", "note": "hello",
        "regarding": {"kind": "Service", "namespace": "default", "name": "kubernetes"},
    });
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    assert_eq!(client.post(events, &event).await.expect(201)["note"], "hello");
    let core = client.get("/api/v1/namespaces/default/events/e").await.expect(200);
    assert_eq!((&core["message"], &core["apiVersion"]), (&json!("hello"), &json!("v1")));
    assert_eq!(client.get(events).await.expect(200)["items"][0]["note"], "hello");
}

/// The field names `kind` and `apiVersion` are matched case-insensitively.
#[rstest]
#[case(json!({"KIND": "Pod", "metadata": {"name": "a"}}), 400)]
#[case(json!({"Kind": "ConfigMap", "metadata": {"name": "a"}}), 201)]
#[tokio::test]
async fn the_kind_field_is_case_insensitive(#[case] body: Value, #[case] code: u16) {
    client().post(CONFIG_MAPS, &body).await.expect(code);
}

#[tokio::test]
async fn only_the_first_yaml_document_is_read() {
    let text = "metadata: {name: a}\ndata: {x: z}\n---\nmetadata: {name: b}\n";
    let response = client().request("POST", CONFIG_MAPS, "application/yaml", text).await.expect(201);
    assert_eq!(response["metadata"]["name"], "a");
}

#[tokio::test]
async fn a_put_with_a_uid_does_not_create_a_missing_object() {
    let client = client();
    let wanted = json!({"metadata": {"name": "a", "uid": "u"}});
    client.put(&path(CONFIG_MAPS, "a"), &wanted).await.expect(404);
    let mut service = service("a");
    service["metadata"]["uid"] = json!("u");
    client.put(&path(SERVICES, "a"), &service).await.expect(409);
}

#[tokio::test]
async fn a_dropped_deletion_timestamp_has_no_field_manager() {
    let body =
        json!({"metadata": {"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z"}, "data": {"x": "y"}});
    let created = client().post(CONFIG_MAPS, &body).await.expect(201);
    let owned = &created["metadata"]["managedFields"][0]["fieldsV1"];
    assert_eq!(owned.get("f:metadata"), None, "{owned}");
}

/// A manager that applies the existing values becomes their owner, but its `managedFields` entry has no timestamp, because nothing changed.
#[tokio::test]
async fn a_no_op_apply_adds_a_managed_fields_entry_without_a_timestamp() {
    let client = client();
    let body =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"x": "y"}});
    for (manager, has_timestamp) in [("one", true), ("two", false)] {
        let request_path = format!("{}?fieldManager={manager}", path(CONFIG_MAPS, "a"));
        let response =
            client.request("PATCH", &request_path, "application/apply-patch+yaml", &body.to_string()).await;
        let returned = response.json();
        let entries = returned["metadata"]["managedFields"].as_array().unwrap();
        let entry = entries.iter().find(|entry| entry["manager"] == manager).unwrap();
        assert_eq!(entry.get("time").is_some(), has_timestamp, "{entry}");
    }
}

/// Events are stored as core/v1, but the events.k8s.io/v1 API still applies its own, stricter validation.
#[tokio::test]
async fn events_v1_is_validated_strictly() {
    let client = client();
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    let incomplete =
        json!({"metadata": {"name": "e"}, "regarding": {"kind": "Pod", "namespace": "default", "name": "p"}});
    let rejected = client.post(events, &incomplete).await.expect(422);
    assert_eq!(
        rejected["message"],
        json!(
            "Event \"e\" is invalid: [eventTime: Required value, type: Invalid value: \"\": has invalid value: ]"
        )
    );
    let mut event = incomplete.clone();
    for (field, value) in [
        ("eventTime", "2026-01-01T00:00:00.000000Z"),
        ("type", "Normal"),
        ("reason", "R"),
        ("action", "A"),
        ("reportingController", "example.com/c"),
        ("reportingInstance", "c-1"),
    ] {
        event[field] = json!(value);
    }
    let created = client.post(events, &event).await.expect(201);
    let mut changed = created.clone();
    changed["note"] = json!("new");
    let rejected = client.put(&path(events, "e"), &changed).await.expect(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], json!("message"));
    // As in upstream, core/v1 allows the change.
    let core = "/api/v1/namespaces/default/events";
    client.merge_patch(&path(core, "e"), &json!({"message": "new"})).await.expect(200);
    client
        .post(core, &json!({"metadata": {"name": "f"}, "involvedObject": incomplete["regarding"]}))
        .await
        .expect(201);
}

/// The server drops a `managedFields` entry if the kind does not exist in the entry's API version.
#[tokio::test]
async fn managers_of_an_unknown_version_are_dropped() {
    let client = client();
    let entry = |manager: &str, version: &str| {
        json!({
            "manager": manager, "operation": "Update", "apiVersion": version, "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {"f:a": {}}},
        })
    };
    let mut object =
        client.post(CONFIG_MAPS, &json!({"metadata": {"name": "m"}, "data": {"a": "b"}})).await.expect(201);
    object["metadata"]["managedFields"] =
        json!([entry("one", "v9"), entry("two", "v1"), entry("three", "apps/v1")]);
    let updated = client.put(&path(CONFIG_MAPS, "m"), &object).await.expect(200);
    assert_eq!(updated["metadata"]["managedFields"], json!([entry("two", "v1")]));
    object["metadata"]["managedFields"] = json!([entry("one", "v9")]);
    object["metadata"]["resourceVersion"] = updated["metadata"]["resourceVersion"].clone();
    let updated = client.put(&path(CONFIG_MAPS, "m"), &object).await.expect(200);
    assert_eq!(updated["metadata"].get("managedFields"), None);
}

/// Without the limit on the number of objects and lists, a 3 MB body that repeats `{}` takes 2 GB of memory.
#[rstest]
#[case::create("POST", SERVICES, "application/json", 400)]
#[case::yaml("POST", SERVICES, "application/yaml", 400)]
#[case::merge("PATCH", "/api/v1/namespaces/default/services/kubernetes", "application/merge-patch+json", 400)]
#[case::apply(
    "PATCH",
    "/api/v1/namespaces/default/services/a?fieldManager=m",
    "application/apply-patch+yaml",
    400
)]
#[tokio::test]
async fn a_body_with_too_many_objects_is_rejected(
    #[case] method: &str,
    #[case] path: &str,
    #[case] media: &str,
    #[case] code: u16,
) {
    let ports = vec!["{}"; 131_072].join(",");
    let body = format!(
        r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"a"}},"spec":{{"ports":[{ports}]}}}}"#
    );
    let response = client().request(method, path, media, &body).await;
    let response_text = response.text.clone();
    response.expect(code);
    assert!(
        response_text.contains("more than 131072 objects and lists") || media.contains("yaml"),
        "{response_text}"
    );
}
