//! Tests the review APIs (such as `SubjectAccessReview` and `TokenReview`) and impersonation.

use axum::body::Body;
use http::Request;
use rstest::rstest;
use serde_json::{Value, json};

use crate::support::{Client, client, client_requiring_token};

const ACCESS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const SUBJECT: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
const LOCAL: &str = "/apis/authorization.k8s.io/v1/namespaces/shop/localsubjectaccessreviews";
const RULES: &str = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
const WHOAMI: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const TOKENS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

fn list_services() -> Value {
    json!({"verb": "list", "resource": "services", "namespace": "shop"})
}

/// Sends a request with the bearer token `secret` and the given impersonation headers.
async fn send_as(
    client: &Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> (u16, Value) {
    let mut request = Request::builder().method(method).uri(path);
    request = request.header("authorization", "Bearer secret").header("content-type", "application/json");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let response = client.send(request.body(Body::from(text)).unwrap()).await;
    (response.code.as_u16(), response.json())
}

/// Client libraries send neither `kind` nor `apiVersion`, so the server takes both from the path.
#[tokio::test]
async fn a_review_needs_no_kind() {
    let client = client();
    let response =
        client.post(ACCESS, &json!({"spec": {"resourceAttributes": list_services()}})).await.expect(201);
    assert_eq!(response["kind"], json!("SelfSubjectAccessReview"));
    assert_eq!(response["apiVersion"], json!("authorization.k8s.io/v1"));
    assert_eq!(response["status"], json!({"allowed": true}));
    assert_eq!(response["metadata"]["managedFields"][0]["manager"], json!("test"));
    let response = client.post(WHOAMI, &json!({})).await.expect(201);
    let user = json!({"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]});
    assert_eq!(response["status"]["userInfo"], user);
    let created =
        client.post("/api/v1/namespaces/default/configmaps", &json!({"metadata": {"name": "a"}})).await;
    assert_eq!(created.expect(201)["kind"], json!("ConfigMap"));
}

#[rstest]
#[case::no_attributes(ACCESS, json!({}),
    ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes: Invalid value: null: exactly one of \
     nonResourceAttributes or resourceAttributes must be specified")]
#[case::both(ACCESS, json!({"resourceAttributes": {}, "nonResourceAttributes": {"path": "/x", "verb": "get"}}),
    ".authorization.k8s.io \"\" is invalid: spec.nonResourceAttributes: Invalid value: {\"Path\":\"/x\",\"Verb\":\"get\"}: \
     cannot be specified in combination with resourceAttributes")]
#[case::no_subject(SUBJECT, json!({"resourceAttributes": list_services()}),
    ".authorization.k8s.io \"\" is invalid: spec.user: Invalid value: \"\": at least one of user or group must be specified")]
#[case::other_namespace(LOCAL, json!({"user": "bob", "resourceAttributes": {"namespace": "other"}}),
    ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes.namespace: Invalid value: \"other\": must match \
     metadata.namespace")]
#[case::path(LOCAL, json!({"user": "bob", "nonResourceAttributes": {"path": "/x"}}),
    ".authorization.k8s.io \"\" is invalid: spec.nonResourceAttributes: Invalid value: {\"Path\":\"/x\",\"Verb\":\"\"}: \
     disallowed on this kind of request")]
#[case::selector(ACCESS, json!({"resourceAttributes": {"labelSelector": {}}}),
    ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes.labelSelector.requirements: Required value: when \
     spec.resourceAttributes.labelSelector is specified, requirements or rawSelector is required")]
#[tokio::test]
async fn invalid_access_reviews_are_rejected(#[case] path: &str, #[case] spec: Value, #[case] message: &str) {
    let rejected = client().post(path, &json!({"spec": spec})).await.expect(422);
    assert_eq!(rejected["message"], json!(message));
}

#[tokio::test]
async fn an_access_review_with_metadata_is_rejected() {
    let body = json!({"metadata": {"name": "x"}, "spec": {"resourceAttributes": {}}});
    let rejected = client().post(ACCESS, &body).await.expect(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], json!("metadata"));
}

#[rstest]
#[case("secret", json!({"authenticated": true, "audiences": ["a"],
    "user": {"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]}}))]
#[case("wrong", json!({"user": {}, "error": "invalid bearer token"}))]
#[tokio::test]
async fn a_token_review_authenticates_only_the_valid_token(#[case] token: &str, #[case] expected: Value) {
    let client = client_requiring_token("secret");
    let body = json!({"spec": {"token": token, "audiences": ["a"]}});
    let (code, response) = send_as(&client, "POST", TOKENS, &[], &body).await;
    assert_eq!((code, &response["status"]), (201, &expected));
    let (code, response) = send_as(&client, "POST", TOKENS, &[], &json!({"spec": {}})).await;
    assert_eq!(
        (code, &response["message"]),
        (400, &json!("token is required for TokenReview in authentication"))
    );
}

#[rstest]
#[case::master(json!({"groups": ["system:masters"], "resourceAttributes": list_services()}), true)]
#[case::bob(json!({"user": "bob", "groups": ["system:authenticated"], "resourceAttributes": list_services()}), false)]
#[case::metrics(json!({"user": "kubernetes-admin", "groups": ["system:masters"],
    "nonResourceAttributes": {"path": "/metrics", "verb": "get"}}), true)]
#[case::bob_metrics(json!({"user": "bob", "nonResourceAttributes": {"path": "/metrics", "verb": "get"}}), false)]
#[tokio::test]
async fn subject_access_reviews_check_other_users(#[case] spec: Value, #[case] allowed: bool) {
    let response = client().post(SUBJECT, &json!({"spec": spec})).await.expect(201);
    assert_eq!(response["status"]["allowed"], json!(allowed));
}

/// An impersonated request has exactly the permissions of the impersonated user.
#[tokio::test]
async fn impersonation_uses_the_permissions_of_the_impersonated_user() {
    let client = client_requiring_token("secret");
    let bob = [("impersonate-user", "bob"), ("impersonate-group", "dev"), ("impersonate-uid", "7")];
    let (_, identity) = send_as(&client, "POST", WHOAMI, &bob, &json!({})).await;
    let expected = json!({"username": "bob", "uid": "7", "groups": ["dev", "system:authenticated"]});
    assert_eq!(identity["status"]["userInfo"], expected);
    let access_review = json!({"spec": {"resourceAttributes": list_services()}});
    let (_, review_response) = send_as(&client, "POST", ACCESS, &bob, &access_review).await;
    assert_eq!(review_response["status"], json!({"allowed": false}));
    let (_, rules) = send_as(&client, "POST", RULES, &bob, &json!({"spec": {"namespace": "shop"}})).await;
    assert_eq!(rules["status"]["resourceRules"][0]["verbs"], json!(["create"]));
    let services = "/api/v1/namespaces/shop/services";
    for (method, path, verb) in [("GET", services, "list"), ("POST", services, "create")] {
        let (code, rejected) = send_as(&client, method, path, &bob, &Value::Null).await;
        let detail = format!(
            "services is forbidden: User \"bob\" cannot {verb} resource \"services\" in API group \"\" in the namespace \
             \"shop\""
        );
        assert_eq!((code, &rejected["message"]), (403, &json!(detail)));
    }
    let (code, _) = send_as(&client, "GET", "/api/v1", &bob, &Value::Null).await;
    assert_eq!(code, 200);
    let root = [("impersonate-user", "root"), ("impersonate-group", "system:masters")];
    assert_eq!(send_as(&client, "GET", services, &root, &Value::Null).await.0, 200);
    let (code, rejected) =
        send_as(&client, "GET", services, &[("impersonate-group", "dev")], &Value::Null).await;
    assert_eq!(code, 400, "{rejected}");
}

#[tokio::test]
async fn discovery_lists_the_review_apis() {
    let client = client();
    let groups = client.get("/apis").await.expect(200);
    let names: Vec<&str> =
        groups["groups"].as_array().unwrap().iter().filter_map(|group| group["name"].as_str()).collect();
    assert!(names.contains(&"authentication.k8s.io") && names.contains(&"authorization.k8s.io"), "{names:?}");
    let listed = client.get("/apis/authorization.k8s.io/v1").await.expect(200);
    let rows: Vec<_> =
        listed["resources"].as_array().unwrap().iter().map(|row| (&row["name"], &row["verbs"])).collect();
    assert_eq!(rows.len(), 4);
    assert!(rows.iter().all(|(_, verbs)| **verbs == json!(["create"])), "{rows:?}");
    assert_eq!(client.get(ACCESS).await.code, 405);
}
