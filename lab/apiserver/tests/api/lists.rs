//! Tests lists: pagination, older revisions, selectors and response formats.

use super::support::*;
use rstest::rstest;
use serde_json::json;

async fn client_with_config_maps(names: &[&str]) -> Client {
    let client = client();
    for name in names {
        client.post(CONFIG_MAPS, &config_map(name)).await.expect(201);
    }
    client
}

#[tokio::test]
async fn all_pages_are_read_at_the_revision_of_the_first() {
    let client = client_with_config_maps(&["a", "b", "c", "d"]).await;
    let first = client.get(&format!("{CONFIG_MAPS}?limit=2")).await.expect(200);
    assert_eq!(names(&first), ["a", "b"]);
    assert_eq!(first["metadata"]["remainingItemCount"], 2);
    let token = first["metadata"]["continue"].as_str().unwrap().to_owned();
    client.delete(&path(CONFIG_MAPS, "c")).await.expect(200);
    client.post(CONFIG_MAPS, &config_map("cc")).await.expect(201);
    client.merge_patch(&path(CONFIG_MAPS, "d"), &json!({"data": {"new": "1"}})).await.expect(200);
    let second = client.get(&format!("{CONFIG_MAPS}?limit=2&continue={token}")).await.expect(200);
    assert_eq!(names(&second), ["c", "d"]);
    assert_eq!(second["items"][1]["data"], json!(null));
    assert_eq!(version(&second), version(&first));
    assert_eq!(second["metadata"]["continue"], json!(null));
}

#[rstest]
#[case("limit=2&labelSelector=x=1", &["b", "c"], true)]
#[case("limit=3&labelSelector=x=1", &["b", "c"], false)]
#[case("limit=1&fieldSelector=metadata.name=b", &["b"], false)]
#[case("limit=1&fieldSelector=metadata.name=b&resourceVersion=1", &["b"], false)]
#[case("limit=4", &["a", "b", "c", "d"], false)]
#[case("limit=2&resourceVersion=0", &["a", "b", "c", "d"], false)]
#[tokio::test]
async fn a_full_page_has_a_continue_token_if_any_object_follows(
    #[case] query: &str,
    #[case] expected: &[&str],
    #[case] continues: bool,
) {
    let client = client_with_config_maps(&["a", "b", "c", "d"]).await;
    for name in ["b", "c"] {
        client
            .merge_patch(&path(CONFIG_MAPS, name), &json!({"metadata": {"labels": {"x": "1"}}}))
            .await
            .expect(200);
    }
    let query = query.replace("resourceVersion=1", &format!("resourceVersion={}", client.revision()));
    let page = client.get(&format!("{CONFIG_MAPS}?{query}")).await.expect(200);
    assert_eq!(names(&page), expected);
    let Some(token) = page["metadata"]["continue"].as_str() else {
        assert!(!continues);
        return;
    };
    assert!(continues);
    assert_eq!(page["metadata"]["remainingItemCount"], json!(null));
    let rest = client.get(&format!("{CONFIG_MAPS}?{query}&continue={token}")).await.expect(200);
    assert_eq!((names(&rest), &rest["metadata"]["continue"]), (vec![], &json!(null)));
}

#[tokio::test]
async fn list_honours_the_resource_version_match() {
    let client = client_with_config_maps(&["a", "b"]).await;
    let old_version = version(&client.get(CONFIG_MAPS).await.expect(200)).to_owned();
    client.delete(&path(CONFIG_MAPS, "a")).await.expect(200);
    client.post(CONFIG_MAPS, &config_map("c")).await.expect(201);
    let exact = format!("{CONFIG_MAPS}?resourceVersion={old_version}&resourceVersionMatch=Exact");
    let list = client.get(&exact).await.expect(200);
    assert_eq!((names(&list), version(&list)), (vec!["a", "b"], old_version.as_str()));
    let newest = format!("{CONFIG_MAPS}?resourceVersion={old_version}&resourceVersionMatch=NotOlderThan");
    assert_eq!(names(&client.get(&newest).await.expect(200)), ["b", "c"]);
    let future = client.get(&format!("{CONFIG_MAPS}?resourceVersion=999999")).await.expect(504);
    assert_eq!(future["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
    let object_path = path(CONFIG_MAPS, "b");
    client.get(&format!("{object_path}?resourceVersion={old_version}")).await.expect(200);
    let future = client.get(&format!("{object_path}?resourceVersion=999999")).await.expect(504);
    assert_eq!(future["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
}

#[tokio::test]
async fn an_expired_continue_token_returns_a_new_one() {
    let client = client_with_config_maps(&["a", "b", "c"]).await;
    let first = client.get(&format!("{CONFIG_MAPS}?limit=1")).await.expect(200);
    let token = first["metadata"]["continue"].as_str().unwrap().to_owned();
    // Write more events than the store's event log keeps, so that the token's revision expires.
    for round in 0..8200 {
        let patch = json!({"data": {"round": round.to_string()}});
        client.merge_patch(&path(CONFIG_MAPS, "a"), &patch).await.expect(200);
    }
    let gone = client.get(&format!("{CONFIG_MAPS}?limit=1&continue={token}")).await.expect(410);
    assert_eq!(gone["reason"], "Expired");
    let fresh = gone["metadata"]["continue"].as_str().unwrap();
    let rest = client.get(&format!("{CONFIG_MAPS}?continue={fresh}")).await.expect(200);
    assert_eq!(names(&rest), ["b", "c"]);
    let old = version(&first).to_owned();
    let watch = client.watch(&format!("{CONFIG_MAPS}?watch=1&resourceVersion={old}"), 1).await;
    assert_eq!((&watch[0]["type"], &watch[0]["object"]["code"]), (&json!("ERROR"), &json!(410)));
}

#[tokio::test]
async fn a_streamed_list_is_complete() {
    let client = client();
    for n in 0..900 {
        let mut map = config_map(&format!("m{n:04}"));
        map["data"] = json!({"text": "x".repeat(400)});
        client.post(CONFIG_MAPS, &map).await.expect(201);
    }
    let list = client.get(CONFIG_MAPS).await.expect(200);
    assert_eq!(list["items"].as_array().unwrap().len(), 900);
    assert!(list["items"][0].get("kind").is_none() && list["items"][899].get("apiVersion").is_none());
    let everywhere = client.get("/api/v1/configmaps").await.expect(200);
    assert_eq!(everywhere["items"], list["items"]);
}

#[tokio::test]
async fn responses_have_the_requested_format() {
    let client = client_with_config_maps(&["a"]).await;
    let yaml = client.get_as(&path(CONFIG_MAPS, "a"), "application/yaml").await;
    assert!(yaml.text.contains("\n  name: a\n"), "{}", yaml.text);
    assert_eq!(yaml.headers["content-type"], "application/yaml");
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    for (include, object) in [("None", json!(null)), ("Object", json!("ConfigMap"))] {
        let list = client.get_as(&format!("{CONFIG_MAPS}?includeObject={include}"), table).await.expect(200);
        assert_eq!(list["rows"][0]["object"].get("kind").cloned().unwrap_or_default(), object);
    }
    let rejected = client.get_as(&format!("{CONFIG_MAPS}?includeObject=All"), table).await.expect(400);
    assert_eq!(
        rejected["message"],
        "Unable to convert to Table as requested: includeObject: Invalid value: \"All\": must be 'Metadata', 'Object', 'None', or empty"
    );
    client.get(&format!("{CONFIG_MAPS}?includeObject=All")).await.expect(200);
    let old = "application/json;as=Table;v=v1beta1;g=meta.k8s.io";
    let list = client.get_as(CONFIG_MAPS, old).await.expect(200);
    assert_eq!(list["apiVersion"], "meta.k8s.io/v1beta1");
    assert_eq!(list["rows"][0]["object"]["apiVersion"], "meta.k8s.io/v1beta1");
    let metadata = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
    let rejected = client.get_as(CONFIG_MAPS, metadata).await.expect(406);
    assert_eq!(
        rejected["message"],
        "you requested PartialObjectMetadata, but the requested object is a list (*core.ConfigMapList)"
    );
    client.get_as(&path(CONFIG_MAPS, "a"), metadata).await.expect(200);
    let metadata = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    client.get_as(&path(CONFIG_MAPS, "a"), metadata).await.expect(406);
    client.get_as(CONFIG_MAPS, metadata).await.expect(200);
    let pretty = client.get(&format!("{}?pretty=1", path(CONFIG_MAPS, "a"))).await;
    assert!(pretty.text.starts_with("{\n"), "{}", pretty.text);
    client.get_as(CONFIG_MAPS, "application/vnd.kubernetes.protobuf").await.expect(406);
    client.get_as(CONFIG_MAPS, "application/vnd.kubernetes.protobuf, application/json").await.expect(200);
}

#[tokio::test]
async fn invalid_and_conflicting_options_are_rejected() {
    let client = client();
    for (query, code) in [
        ("resourceVersionMatch=Exact", 422),
        ("resourceVersion=1&resourceVersionMatch=Other", 422),
        ("resourceVersion=0&resourceVersionMatch=Exact", 422),
        ("sendInitialEvents=true", 422),
        ("watch=1&sendInitialEvents=true", 422),
        ("watch=1&resourceVersionMatch=NotOlderThan", 422),
        ("continue=nonsense", 400),
        ("limit=x", 400),
        ("timeoutSeconds=x", 400),
        ("labelSelector=a%20in", 400),
        ("fieldSelector=spec.x%3D1", 400),
    ] {
        client.get(&format!("{CONFIG_MAPS}?{query}")).await.expect(code);
    }
}

#[rstest]
#[case("abc!", "continue key is not valid: illegal base64 data at input byte 3")]
#[case("abc", "continue key is not valid: expected value at line 1 column 1")]
#[case("e30", "continue key is not valid: server does not recognize this encoded version ")]
#[case(
    "eyJ2IjoibWV0YS5rOHMuaW8vdjEifQ",
    "continue key is not valid: incorrect encoded start resourceVersion (version meta.k8s.io/v1)"
)]
#[case(
    "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6NX0",
    "continue key is not valid: encoded start key empty (version meta.k8s.io/v1)"
)]
#[tokio::test]
async fn a_malformed_continue_token_is_rejected(#[case] token: &str, #[case] detail: &str) {
    for extra_query in ["", "&resourceVersion=5"] {
        let rejected =
            client().get(&format!("{CONFIG_MAPS}?limit=1&continue={token}{extra_query}")).await.expect(400);
        assert_eq!(rejected["message"], format!("invalid continue token: {detail}"));
    }
}

/// Syntax errors are reported before invalid combinations of options, and an empty string is not a valid number.
#[rstest]
#[case("limit=", 400)]
#[case("timeoutSeconds=", 400)]
#[case("labelSelector=a%3D%3D%3Db&resourceVersionMatch=Exact", 400)]
#[case("resourceVersionMatch=Exact", 422)]
#[case("watch=1&continue=x", 422)]
#[case("fieldSelector=%3D", 200)]
#[tokio::test]
async fn options_are_validated_in_order(#[case] query: &str, #[case] code: u16) {
    let response = client().get(&format!("{CONFIG_MAPS}?{query}")).await;
    assert_eq!(response.code.as_u16(), code, "{}", response.text);
}

#[rstest]
#[case("watch=1", "application/yaml")]
#[case("limit=1", "application/*")]
#[tokio::test]
async fn unsupported_formats_are_rejected(#[case] query: &str, #[case] accept: &str) {
    assert_eq!(client().get_as(&format!("{CONFIG_MAPS}?{query}"), accept).await.code, 406);
}

#[tokio::test]
async fn both_event_apis_have_the_same_cells_and_select_by_their_own_field_names() {
    let client = client();
    let (core, events) =
        ("/api/v1/namespaces/default/events", "/apis/events.k8s.io/v1/namespaces/default/events");
    for name in ["db", "web"] {
        let event = json!({
            "metadata": {"name": name}, "message": "hello", "count": 4, "reportingComponent": "c",
            "firstTimestamp": "2000-01-01T00:00:00Z", "lastTimestamp": "2001-01-01T00:00:00Z",
            "involvedObject": {"kind": "Service", "namespace": "default", "name": name},
        });
        client.post(core, &event).await.expect(201);
    }
    let accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let expected = client.get_as(&format!("{core}/web"), accept).await.expect(200);
    assert_eq!(expected["rows"][0]["cells"][3], "service/web");
    let selected = "?fieldSelector=regarding.name=web,reportingController=c&";
    for request in ["/web?", selected, &format!("{selected}watch=true&timeoutSeconds=1&")] {
        let response =
            client.get_as(&format!("{events}{request}includeObject=Object"), accept).await.expect(200);
        let row = &response.get("object").unwrap_or(&response)["rows"][0];
        assert_eq!(row["cells"], expected["rows"][0]["cells"], "{request}");
        assert_eq!(row["object"]["note"], "hello", "{request}");
    }
    client.get(&format!("{core}{selected}")).await.expect(400);
}
