//! Tests that error messages and dry runs are accurate, and that no IP address or node port is allocated twice.

use rstest::rstest;
use serde_json::{Value, json};

use service_lab_apiserver::server::LabConfig;

use crate::support::{Client, TestResponse, client, client_with_config, config};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

fn service(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    if spec["ports"].is_null() {
        spec["ports"] = json!([{"port": 80}]);
    }
    json!({"metadata": {"name": name}, "spec": spec})
}

async fn create_service(client: &Client, name: &str, spec: Value) -> Value {
    client.post(SERVICES, &service(name, spec)).await.expect(201)
}

#[tokio::test]
async fn deleting_the_ip_address_object_does_not_free_the_cluster_ip() {
    let client = client();
    create_service(&client, "a", json!({"clusterIP": "10.96.0.77"})).await;
    let same_ip_service = service("b", json!({"clusterIP": "10.96.0.77"}));
    let address_path = format!("{ADDRESSES}/10.96.0.77");
    let uid = client.get(&address_path).await.expect(200)["metadata"]["uid"].clone();
    let before = client.revision();
    client.delete(&address_path).await.expect(200);
    client.post(SERVICES, &same_ip_service).await.expect(422);
    let recreated = client.get(&address_path).await.expect(200);
    assert_eq!(recreated["spec"]["parentRef"]["name"], json!("a"));
    assert_ne!(recreated["metadata"]["uid"], uid);
    let events = client.watch(&format!("{ADDRESSES}?watch=1&resourceVersion={before}"), 2).await;
    let reported: Vec<_> = events.iter().map(|event| event["type"].clone()).collect();
    assert_eq!(reported, [json!("DELETED"), json!("ADDED")]);
    client.delete(ADDRESSES).await.expect(200);
    client.post(SERVICES, &same_ip_service).await.expect(422);
    assert_eq!(client.get(&address_path).await.expect(200)["spec"]["parentRef"]["name"], json!("a"));
    let reparented = client.merge_patch(&address_path, &json!({"spec": {"parentRef": {"name": "b"}}})).await;
    assert_eq!(reparented.code, 422, "{}", reparented.text);
    // With a finalizer, the IPAddress is first marked for deletion, and is recreated when the finalizer is removed.
    client
        .merge_patch(&address_path, &json!({"metadata": {"finalizers": ["example.com/hold"]}}))
        .await
        .expect(200);
    client.delete(&address_path).await.expect(200);
    client.merge_patch(&address_path, &json!({"metadata": {"finalizers": null}})).await.expect(200);
    client.post(SERVICES, &same_ip_service).await.expect(422);
    assert!(client.get(&address_path).await.expect(200)["metadata"].get("deletionTimestamp").is_none());
}

/// Validation errors are reported even if no address is left.
#[tokio::test]
async fn a_full_range_does_not_hide_validation_errors() {
    let client = client_with_config(&config("10.97.0.0/30"));
    create_service(&client, "a", json!({})).await;
    let full = client.post(SERVICES, &service("b", json!({}))).await.expect(500);
    assert_eq!(
        full["message"],
        json!(
            "Internal error occurred: failed to allocate a serviceIP for Service \"b\": range is full: 10.97.0.0/30 \
             (ServiceCIDR kubernetes) has 2 of 2 addresses allocated; create a ServiceCIDR to add addresses"
        )
    );
    let invalid = client.post(SERVICES, &service("b", json!({"ports": [{"port": 0}]}))).await.expect(422);
    assert_eq!(invalid["details"]["causes"][0]["field"], json!("spec.ports[0].port"));
    let path = format!("{SERVICES}/x");
    let external = json!({"type": "ExternalName", "externalName": "x.example"});
    create_service(&client, "x", external).await;
    let change = json!({"spec": {"type": "ClusterIP", "externalName": null}});
    client.merge_patch(&path, &change).await.expect(500);
    let change = json!({"spec": {"type": "ClusterIP", "ports": [{"port": 70000}]}});
    client.merge_patch(&path, &change).await.expect(422);
}

/// A dry run returns a cluster IP and node ports that could be allocated, fails whenever the real request would fail, and allocates
/// nothing.
#[rstest]
#[case::free(json!({"type": "NodePort"}), 201)]
#[case::taken(json!({"clusterIP": "10.96.0.77"}), 422)]
#[case::out_of_range(json!({"clusterIP": "192.0.2.1"}), 422)]
#[case::port(json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30077}]}), 422)]
#[case::invalid(json!({"ports": [{"port": 0}]}), 422)]
#[tokio::test]
async fn a_dry_run_create_has_the_real_outcome_and_allocates_nothing(#[case] spec: Value, #[case] code: u16) {
    let client = client();
    let existing_spec =
        json!({"type": "NodePort", "clusterIP": "10.96.0.77", "ports": [{"port": 80, "nodePort": 30077}]});
    create_service(&client, "existing", existing_spec).await;
    let before = client.revision();
    let dry_run =
        client.post(&format!("{SERVICES}?dryRun=All"), &service("a", spec.clone())).await.expect(code);
    assert_eq!(client.revision(), before);
    if code == 201 {
        let port = dry_run["spec"]["ports"][0]["nodePort"].as_i64().unwrap();
        assert!((30000..=32767).contains(&port), "{dry_run}");
        assert_ne!(dry_run["spec"]["clusterIP"], json!("10.96.0.0"));
        let mut requested = service("a", dry_run["spec"].clone());
        requested["spec"]["clusterIP"] = dry_run["spec"]["clusterIP"].clone();
        client.post(SERVICES, &requested).await.expect(201);
    } else {
        let real = client.post(SERVICES, &service("a", spec)).await.expect(code);
        assert_eq!(dry_run["message"], real["message"]);
    }
}

#[tokio::test]
async fn a_dry_run_update_allocates_nothing() {
    let client = client();
    create_service(
        &client,
        "existing",
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30077}]}),
    )
    .await;
    create_service(&client, "a", json!({})).await;
    let path = format!("{SERVICES}/a?dryRun=All");
    let before = client.revision();
    let dry_run = client.merge_patch(&path, &json!({"spec": {"type": "NodePort"}})).await.expect(200);
    let port = dry_run["spec"]["ports"][0]["nodePort"].as_i64().unwrap();
    assert!((30000..=32767).contains(&port), "{dry_run}");
    let taken = json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30077}]}});
    client.merge_patch(&path, &taken).await.expect(422);
    assert_eq!(client.revision(), before);
}

#[tokio::test]
async fn requesting_an_ip_in_a_terminating_service_cidr_reports_that_cidr() {
    let client = client();
    let range = json!({"metadata": {"name": "extra", "finalizers": ["example.com/hold"]}, "spec": {"cidrs": ["10.200.0.0/24"]}});
    client.post("/apis/networking.k8s.io/v1/servicecidrs", &range).await.expect(201);
    client.delete("/apis/networking.k8s.io/v1/servicecidrs/extra").await;
    let rejected = client.post(SERVICES, &service("a", json!({"clusterIP": "10.200.0.9"}))).await.expect(422);
    let message = rejected["message"].as_str().unwrap();
    assert!(
        message.ends_with(
            "failed to allocate IP 10.200.0.9: the provided network does not match the current range: the address is \
             in 10.200.0.0/24, but ServiceCIDR extra is terminating"
        ),
        "{message}"
    );
}

/// The client can correct these mistakes, so the lab returns a 422 that names the field. Upstream returns a 500.
#[rstest]
#[case::unknown(json!({"spec": {"topologyKeys": ["*"]}}), "spec.topologyKeys")]
#[case::duplicate_port(json!({"spec": {"ports": [{"port": 80}, {"port": 80}]}}), "spec.ports")]
#[case::text(json!({"spec": {"ports": [{"port": "80"}]}}), "spec.ports[port=\"80\",protocol=\"TCP\"].port")]
#[case::fraction(json!({"spec": {"ports": [{"port": 80.5}]}}), "spec.ports.port")]
#[case::label(json!({"metadata": {"labels": {"a": 1}}}), "metadata.labels.a")]
#[case::finalizer(json!({"metadata": {"finalizers": ["a/b", "a/b"]}}), "metadata.finalizers")]
#[case::status(json!({"status": {"colour": "red"}}), "status.colour")]
#[tokio::test]
async fn an_invalid_apply_is_rejected_and_the_error_names_the_field(
    #[case] change: Value,
    #[case] field: &str,
) {
    let mut body = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "u"}});
    for (part, value) in change.as_object().unwrap() {
        for (name, value) in value.as_object().unwrap() {
            body[part][name] = value.clone();
        }
    }
    let path = format!("{SERVICES}/u?fieldManager=m");
    let sent = client().request("PATCH", &path, "application/apply-patch+yaml", &body.to_string()).await;
    let rejected = sent.expect(422);
    assert_eq!(rejected["reason"], json!("Invalid"));
    assert_eq!(rejected["details"]["causes"][0]["field"], json!(field), "{rejected}");
}

#[tokio::test]
async fn invalid_resource_versions_are_rejected() {
    let client = client();
    let created = create_service(&client, "a", json!({})).await;
    let mut copy = created.clone();
    copy["metadata"]["name"] = json!("b");
    for path in [SERVICES.to_owned(), format!("{SERVICES}?dryRun=All")] {
        copy["spec"] = json!({"ports": [{"port": 80}]});
        let rejected = client.post(&path, &copy).await.expect(422);
        assert_eq!(rejected["details"]["causes"][0]["field"], json!("metadata.resourceVersion"));
        let expected_message = "resourceVersion should not be set on objects to be created";
        assert!(rejected["message"].as_str().unwrap().ends_with(expected_message), "{rejected}");
    }
    let path = format!("{SERVICES}/a");
    let rejected =
        client.merge_patch(&path, &json!({"metadata": {"resourceVersion": "abc"}})).await.expect(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], json!("metadata.resourceVersion"));
}

#[tokio::test]
async fn ranges_that_no_flag_specifies_are_resumed_from_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let defaults = LabConfig { data_dir: Some(dir.path().to_owned()), ..LabConfig::local() };
    let service_cidrs = ["fd00:96::/112", "10.200.0.0/16"].map(|range| range.parse().unwrap()).into();
    let node_ports = "20000-20999".parse().unwrap();
    drop(client_with_config(&LabConfig { service_cidrs, node_ports, ..defaults.clone() }));
    let client =
        client_with_config(&LabConfig { resume_service_cidrs: true, resume_node_ports: true, ..defaults });
    let spec = json!({"type": "NodePort", "ipFamilyPolicy": "PreferDualStack"});
    let created = client.post(SERVICES, &service("a", spec)).await;
    assert_eq!(created.headers.get("warning"), None);
    let spec = &created.expect(201)["spec"];
    assert_eq!(spec["ipFamilies"], json!(["IPv6", "IPv4"]));
    assert!((20000..21000).contains(&spec["ports"][0]["nodePort"].as_u64().unwrap()), "{spec}");
}

/// If `--service-cluster-ip-range` differs from the stored ranges, the lab keeps the stored ranges. It reports the difference in its
/// readiness check and in warnings.
#[tokio::test]
async fn a_range_flag_that_differs_from_the_store_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let config_with_range = |range| LabConfig { data_dir: Some(dir.path().to_owned()), ..config(range) };
    drop(client_with_config(&config_with_range("10.96.0.0/16")));
    let client = client_with_config(&config_with_range("10.200.0.0/16"));
    let difference = "The default ServiceCIDR has 10.96.0.0/16, not --service-cluster-ip-range 10.200.0.0/16";
    let ready = client.get("/readyz?verbose").await;
    assert_eq!(ready.code, 200);
    assert!(ready.text.contains(&format!("[+]service-ranges ok: {difference}")), "{}", ready.text);
    let has_warning = |created: &TestResponse| {
        let reported = created.headers.get("warning").map(|text| text.to_str().unwrap().to_owned());
        reported.is_some_and(|text| text.contains(difference))
    };
    let created = client.post(SERVICES, &service("a", json!({}))).await;
    assert!(has_warning(&created), "{:?}", created.headers);
    assert!(created.expect(201)["spec"]["clusterIP"].as_str().unwrap().starts_with("10.96."));
    let headless = client.post(SERVICES, &service("b", json!({"clusterIP": "None"}))).await;
    assert!(!has_warning(&headless), "{:?}", headless.headers);
}
