//! Admission requests as an API server sends them, and the responses.
//!
//! A *claim* sets the values of a request aside until the Service is stored. A value is *leaked* if it stays allocated in the API server
//! although no Service has it.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Service;
use prometheus_client::registry::Registry;
use rstest::rstest;
use serde_json::{Value, json};
use service_allocators::ServiceKey;
use service_allocators::pools::Value as PoolValue;
use service_controller::report::metrics::WatchMetrics;

use super::attempt::Job;
use super::claim::{Claim, Outcome};
use super::*;
use crate::ledger::watch_cluster;

const OWN_NAMESPACE: &str = "netplane";

/// A webhook whose cache has one range and one pool: 10.96.0.128/28 and the ports 31000 to 31009 for the
/// namespaces of the team "gold", such as `shop`. The fields in `pool` override those of the pool's spec.
#[allow(clippy::needless_pass_by_value)] // `json!` returns an owned value
fn webhook(pool: Value) -> Webhook {
    let webhook = Webhook::new(&Settings::default(), WebhookMetrics::register(&mut Registry::default()));
    let mut spec = json!({
        "addresses": ["10.96.0.128/28"], "nodePorts": [{"firstPort": 31000, "lastPort": 31009}],
        "namespaceSelector": {"matchLabels": {"team": "gold"}},
    });
    for (key, value) in pool.as_object().cloned().unwrap_or_default() {
        spec[key] = value;
    }
    webhook.ledger.with(|cache| {
        let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16"]}});
        cache.set_cidr(&serde_json::from_value(cidr).unwrap());
        cache.set_namespace("shop", [("team".to_owned(), "gold".to_owned())].into());
        cache.set_pool(serde_json::from_value(json!({"metadata": {"name": "gold"}, "spec": spec})).unwrap());
    });
    webhook
}

fn service(namespace: &str, spec: &Value) -> Value {
    let mut service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": namespace},
        "spec": {"type": "ClusterIP", "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]},
    });
    for (key, value) in spec.as_object().unwrap() {
        service["spec"][key] = value.clone();
    }
    service
}

fn admission_review(uid: &str, new: &Value, old: Option<&Value>) -> Value {
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": uid, "kind": {"group": "", "version": "v1", "kind": "Service"},
        "resource": {"group": "", "version": "v1", "resource": "services"},
        "name": "web", "namespace": new["metadata"]["namespace"],
        "operation": if old.is_some() { "UPDATE" } else { "CREATE" },
        "object": new, "oldObject": old, "dryRun": false, "userInfo": {}, "options": null,
    }})
}

/// Decides like a `Replica` whose caches are synced, but without waiting or calling the API server.
fn decide_from_cache(webhook: &Webhook, request: &Request) -> Decision {
    match (webhook.cached_decision(request), &request.subject) {
        (Some(decision), _) => decision,
        (None, Subject::Change(change)) if !webhook.is_trivial(request.stage, change) => {
            let job = Job::new(request.stage, Arc::clone(change), request.arrived);
            let mut attempts = webhook
                .ledger
                .with(|cache| attempt::attempt(cache, &mut webhook.claims.lock(), [&job], &mut rand::rng()));
            attempts.remove(0).decision
        }
        (None, Subject::Undecodable { key, is_system, error }) => {
            webhook.decide_undecodable(key, *is_system, error)
        }
        (None, _) => Decision::default(),
    }
}

fn respond(webhook: &Webhook, stage: Stage, admission_review: &Value) -> Value {
    let request = Request::read(stage, admission_review.to_string().as_bytes(), OWN_NAMESPACE).unwrap();
    let review = webhook.respond(&request, decide_from_cache(webhook, &request));
    let mut review: Value = serde_json::from_slice(&review).unwrap();
    assert_eq!(review["response"]["uid"], admission_review["request"]["uid"]);
    if let Some(patch) = review["response"]["patch"].as_str() {
        review["response"]["patch"] = serde_json::from_slice(&STANDARD.decode(patch).unwrap()).unwrap();
    }
    review["response"].take()
}

/// The object after a patch that only sets fields.
fn patched(object: &Value, response: &Value) -> Value {
    let mut object = object.clone();
    for operation in response["patch"].as_array().into_iter().flatten() {
        assert_eq!(operation["op"], "add");
        let path = operation["path"].as_str().unwrap();
        let (parent, field) = path.rsplit_once('/').unwrap();
        object.pointer_mut(parent).unwrap()[field] = operation["value"].clone();
    }
    object
}

#[test]
fn mutate_chooses_from_the_pool_that_selects_the_service() {
    let webhook = webhook(json!({}));
    let new = service(
        "shop",
        &json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": true,
        }),
    );
    let response = respond(&webhook, Stage::Mutate, &admission_review("1", &new, None));
    let after = patched(&new, &response);
    let ip: std::net::Ipv4Addr = after["spec"]["clusterIP"].as_str().unwrap().parse().unwrap();
    assert!((128..144).contains(&ip.octets()[3]) && after["spec"]["clusterIPs"] == json!([ip.to_string()]));
    for field in ["/spec/ports/0/nodePort", "/spec/healthCheckNodePort"] {
        let port = after.pointer(field).and_then(Value::as_i64).unwrap();
        assert!((31000..=31009).contains(&port), "{field}: {port}");
    }
    assert_eq!(
        respond(&webhook, Stage::Validate, &admission_review("1", &after, None)),
        json!({"uid": "1", "allowed": true})
    );
}

#[rstest]
#[case("10.96.0.130")]
#[case("10.96.00.130")]
#[case("::ffff:10.96.0.130")]
fn an_exclusive_pool_applies_to_every_spelling_of_an_address(#[case] address: &str) {
    let webhook = webhook(json!({"exclusive": true}));
    for spec in [json!({"clusterIP": address}), json!({"clusterIP": address, "clusterIPs": [address]})] {
        assert_eq!(
            respond(&webhook, Stage::Mutate, &admission_review("1", &service("other", &spec), None))["allowed"],
            false
        );
    }
    let member = service("shop", &json!({"type": "NodePort", "clusterIP": address}));
    let after = patched(&member, &respond(&webhook, Stage::Mutate, &admission_review("2", &member, None)));
    assert!((31000..=31009).contains(&after["spec"]["ports"][0]["nodePort"].as_i64().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_recently_released_port_is_avoided_unless_no_other_port_is_free() {
    let new = service("shop", &json!({"type": "NodePort"}));
    // The choice is random, so the pool of ten ports is tried 100 times. In the final run, the pool has only the released port.
    for last in [31009; 100].into_iter().chain([31000]) {
        let webhook = webhook(json!({"nodePorts": [{"firstPort": 31000, "lastPort": last}]}));
        webhook.ledger.with(|cache| {
            cache.releases.note_release_by_service(service_allocators::pools::Value::Port(31000), 1);
        });
        // If the API server leaked the port, it is still allocated after nine minutes.
        tokio::time::advance(Duration::from_mins(9)).await;
        let after = patched(&new, &respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)));
        assert_eq!(after["spec"]["ports"][0]["nodePort"] == 31000, last == 31000);
    }
}

#[rstest]
#[case::free("10.96.0.6", true)]
#[case::allocated("10.96.0.5", false)]
#[case::out_of_range("10.1.1.1", false)]
fn a_second_address_is_chosen_only_if_the_first_is_available(#[case] first: &str, #[case] chosen: bool) {
    let webhook = webhook(json!({"addresses": ["fd00::100/124"]}));
    webhook.ledger.with(|cache| {
        let cidr =
            json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16", "fd00::/112"]}});
        cache.set_cidr(&serde_json::from_value(cidr).unwrap());
        cache.tracker.set_address("10.96.0.5", 0);
    });
    let new = service("shop", &json!({"clusterIP": first, "ipFamilyPolicy": "RequireDualStack"}));
    assert_eq!(
        respond(&webhook, Stage::Mutate, &admission_review("1", &new, None))["patch"].is_array(),
        chosen
    );
}

#[rstest]
#[case::second_address("RequireDualStack", true)]
#[case::nothing("SingleStack", false)]
fn a_system_service_is_warned_of_its_required_pool_if_it_gains_a_value(
    #[case] policy: &str,
    #[case] warns: bool,
) {
    let webhook = webhook(json!({}));
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16", "fd00::/112"]}});
    webhook.ledger.with(|cache| {
        cache.set_cidr(&serde_json::from_value(cidr).unwrap());
        cache.remove_pool("gold");
    });
    let stored = json!({"clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "ipFamilies": ["IPv4"]});
    let mut old = service("kube-system", &stored);
    old["metadata"]["annotations"] = json!({"service-control-plane.io/require-pool": "red"});
    let mut new = old.clone();
    new["spec"]["ipFamilyPolicy"] = json!(policy);
    let response = respond(&webhook, Stage::Mutate, &admission_review("1", &new, Some(&old)));
    assert_eq!(response["allowed"], true);
    assert_eq!(response["warnings"].to_string().contains("requires ServicePool red"), warns, "{response}");
}

#[test]
fn the_node_port_range_flag_applies_while_the_default_range_is_terminating() {
    let webhook = webhook(json!({}));
    let metadata = json!({"name": "kubernetes", "deletionTimestamp": "2026-01-01T00:00:00Z"});
    let range = json!({"metadata": metadata, "spec": {"firstPort": 20000, "lastPort": 60000}});
    webhook.ledger.with(|cache| cache.set_port_range(&serde_json::from_value(range).unwrap()));
    let new = service("other", &json!({"type": "NodePort"}));
    let after = patched(&new, &respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)));
    assert!((30000..=32767).contains(&after["spec"]["ports"][0]["nodePort"].as_i64().unwrap()));
}

#[test]
fn an_address_in_no_range_gets_a_warning_that_lists_the_ranges() {
    let new = service("other", &json!({"clusterIP": "10.1.1.1"}));
    let warning = "10.1.1.1 is not a usable address of any ServiceCIDR; usable ranges: 10.96.0.0/16";
    assert_eq!(
        respond(&webhook(json!({})), Stage::Mutate, &admission_review("1", &new, None)),
        json!({"uid": "1", "allowed": true, "warnings": [warning]})
    );
}

#[rstest]
#[case::another_namespace("other", json!({}))]
#[case::headless("shop", json!({"clusterIP": "None", "clusterIPs": ["None"]}))]
#[case::external("shop", json!({"type": "ExternalName", "externalName": "example.com"}))]
#[case::requested("shop", json!({"clusterIP": "10.96.0.130", "clusterIPs": ["10.96.0.130"]}))]
#[case::invalid_address("shop", json!({"clusterIP": "x", "clusterIPs": ["x"]}))]
fn a_service_that_needs_no_value_from_a_pool_is_admitted_unchanged(
    #[case] namespace: &str,
    #[case] spec: Value,
) {
    let webhook = webhook(json!({}));
    let new = service(namespace, &spec);
    for stage in [Stage::Mutate, Stage::Validate] {
        assert_eq!(
            respond(&webhook, stage, &admission_review("1", &new, None)),
            json!({"uid": "1", "allowed": true})
        );
    }
}

#[test]
fn an_undecodable_service_is_admitted_only_if_there_are_no_rules() {
    let webhook = webhook(json!({}));
    let review = admission_review("1", &service("shop", &json!({"ports": 7})), None);
    for stage in [Stage::Mutate, Stage::Validate] {
        let response = respond(&webhook, stage, &review);
        assert_eq!(response["allowed"], false);
        assert!(response["status"]["message"].as_str().unwrap().contains("cannot be decoded"), "{response}");
    }
    webhook.ledger.with(|cache| cache.remove_pool("gold"));
    assert_eq!(respond(&webhook, Stage::Validate, &review), json!({"uid": "1", "allowed": true}));
}

#[test]
fn mutate_admits_other_resources_and_operations() {
    let webhook = webhook(json!({"fallback": "Forbidden"}));
    let new = service("shop", &json!({"clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1"]}));
    let mut status = admission_review("1", &new, Some(&new));
    status["request"]["subResource"] = json!("status");
    let mut delete = admission_review("1", &new, Some(&new));
    delete["request"]["operation"] = json!("DELETE");
    delete["request"]["object"] = Value::Null;
    let mut pod = admission_review("1", &new, None);
    pod["request"]["resource"]["resource"] = json!("pods");
    for admission_review in [status, delete, pod] {
        assert_eq!(respond(&webhook, Stage::Mutate, &admission_review)["allowed"], json!(true));
    }
}

#[test]
fn a_value_that_a_pool_forbids_is_rejected() {
    let webhook = webhook(json!({"fallback": "Forbidden", "exclusive": true}));
    let outside = service("shop", &json!({"clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1"]}));
    let inside = service("other", &json!({"clusterIP": "10.96.0.130", "clusterIPs": ["10.96.0.130"]}));
    for (service, text) in [(outside, "outside of ServicePool gold"), (inside, "exclusive to other Services")]
    {
        for stage in [Stage::Mutate, Stage::Validate] {
            let response = respond(&webhook, stage, &admission_review("1", &service, None));
            assert_eq!((&response["allowed"], &response["status"]["code"]), (&json!(false), &json!(403)));
            assert!(response["status"]["message"].as_str().unwrap().contains(text), "{response}");
        }
        let kept = respond(&webhook, Stage::Validate, &admission_review("2", &service, Some(&service)));
        assert_eq!(
            kept["allowed"],
            json!(true),
            "an update may keep the values that the Service already has"
        );
    }
    let other = service("other", &json!({}));
    let response = respond(&webhook, Stage::Mutate, &admission_review("3", &other, None));
    let after = patched(&other, &response);
    assert!(
        after["spec"]["clusterIP"].is_string(),
        "the webhook must choose, or the API server might use the exclusive pool"
    );
}

#[test]
fn a_service_created_during_an_outage_keeps_its_values() {
    let webhook = webhook(json!({"fallback": "Forbidden"}));
    let ports =
        |node_port: i32| json!([{"port": 80, "protocol": "TCP", "targetPort": 80, "nodePort": node_port}]);
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1"], "ports": ports(30080)});
    let old = service("shop", &spec);
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({"a": "b"});
    for stage in [Stage::Mutate, Stage::Validate] {
        let response = respond(&webhook, stage, &admission_review("1", &new, Some(&old)));
        assert_eq!((&response["allowed"], response["patch"].is_null()), (&json!(true), true), "{response}");
    }
    new["spec"]["ports"] = ports(30081);
    let response = respond(&webhook, Stage::Validate, &admission_review("2", &new, Some(&old)));
    assert_eq!(response["allowed"], json!(false), "a newly requested value is checked");
}

#[test]
fn a_full_pool_is_reported() {
    let webhook = webhook(json!({"fallback": "Forbidden", "nodePorts": []}));
    for i in 0..16 {
        let new = service("shop", &json!({}));
        assert_eq!(
            respond(&webhook, Stage::Mutate, &admission_review(&i.to_string(), &new, None))["allowed"],
            json!(true)
        );
    }
    let response =
        respond(&webhook, Stage::Mutate, &admission_review("late", &service("shop", &json!({})), None));
    assert!(
        response["status"]["message"].as_str().unwrap().contains("has no free IPv4 addresses"),
        "{response}"
    );
}

#[rstest]
#[case::address(json!({"clusterIP": "10.1.1.1"}), "failed to allocate IP 10.1.1.1")]
#[case::node_port(
    json!({"ports": [{"name": "a", "port": 80, "nodePort": 40000}, {"name": "b", "port": 81}]}),
    "provided port is not in the valid range"
)]
#[case::in_range(json!({"clusterIP": "10.96.0.5"}), "failed to allocate a nodePort")]
fn a_value_out_of_range_is_reported_before_the_lack_of_another(#[case] mut spec: Value, #[case] error: &str) {
    let webhook = webhook(json!({"exclusive": true, "nodePorts": [{"firstPort": 30000, "lastPort": 32767}]}));
    spec["type"] = json!("NodePort");
    let response = respond(&webhook, Stage::Mutate, &admission_review("1", &service("other", &spec), None));
    assert!(response["status"]["message"].as_str().unwrap().contains(error), "{response}");
}

#[test]
fn a_repeated_request_gets_the_same_values_and_a_new_one_gets_others() {
    let webhook = webhook(json!({}));
    let new = service("shop", &json!({}));
    let first = respond(&webhook, Stage::Mutate, &admission_review("1", &new, None));
    assert_eq!(respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)), first);
    let mut seen = std::collections::BTreeSet::new();
    for i in 0..16 {
        let response = respond(&webhook, Stage::Mutate, &admission_review(&format!("q{i}"), &new, None));
        let ip = patched(&new, &response)["spec"]["clusterIP"].as_str().unwrap().to_owned();
        assert!(seen.insert(ip), "a value in flight was chosen again");
    }
    // A reinvocation changes nothing, although the pool is now full.
    let after = patched(&new, &first);
    assert_eq!(
        patched(&after, &respond(&webhook, Stage::Mutate, &admission_review("again", &after, None))),
        after
    );
}

/// Another webhook changes the Service after our webhook changed it, and the API server calls our webhook again with both changes.
#[test]
fn a_reinvocation_fills_in_new_fields_and_keeps_the_chosen_values() {
    let webhook = webhook(json!({"fallback": "Forbidden"}));
    let new = service("shop", &json!({}));
    let mut mutated_by_both =
        patched(&new, &respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)));
    let address = mutated_by_both["spec"]["clusterIP"].clone();
    mutated_by_both["spec"]["type"] = json!("NodePort");
    let again = patched(
        &mutated_by_both,
        &respond(&webhook, Stage::Mutate, &admission_review("1", &mutated_by_both, None)),
    );
    assert_eq!(again["spec"]["clusterIP"], address);
    let port = again["spec"]["ports"][0]["nodePort"].as_i64().unwrap();
    assert!((31000..=31009).contains(&port), "{port}");
    let response = respond(&webhook, Stage::Validate, &admission_review("1", &again, None));
    assert_eq!(response, json!({"uid": "1", "allowed": true}));
    // If the other webhook replaces a chosen value, the new value is checked like a user's request.
    mutated_by_both["spec"]["clusterIP"] = json!("10.96.1.1");
    mutated_by_both["spec"]["clusterIPs"] = json!(["10.96.1.1"]);
    assert_eq!(
        respond(&webhook, Stage::Validate, &admission_review("1", &mutated_by_both, None))["allowed"],
        json!(false)
    );
}

#[test]
fn another_replica_withdraws_only_the_values_that_the_webhook_chose() {
    let ports = json!([{"name": "a", "port": 80, "nodePort": 31000}, {"name": "b", "port": 81}]);
    let new = service("shop", &json!({"type": "LoadBalancer", "ports": ports}));
    let [first, second] = [(); 2].map(|()| webhook(json!({})));
    let mut object = patched(&new, &respond(&first, Stage::Mutate, &admission_review("1", &new, None)));
    let address = object["spec"]["clusterIP"].clone();
    object["spec"]["allocateLoadBalancerNodePorts"] = json!(false);
    let spec =
        patched(&object, &respond(&second, Stage::Mutate, &admission_review("2", &object, None)))["spec"]
            .take();
    assert_eq!(
        json!([spec["clusterIP"], spec["ports"][0]["nodePort"], spec["ports"][1]["nodePort"]]),
        json!([address, 31000, 0])
    );
}

#[test]
fn a_dry_run_claims_no_values() {
    let webhook = webhook(json!({"fallback": "Forbidden", "nodePorts": []}));
    for i in 0..100 {
        let mut admission_review = admission_review(&format!("d{i}"), &service("shop", &json!({})), None);
        admission_review["request"]["dryRun"] = json!(true);
        let response = respond(&webhook, Stage::Mutate, &admission_review);
        assert!(response["patch"].is_array(), "{response}");
    }
}

#[test]
fn an_update_gets_the_values_that_it_newly_needs() {
    let webhook = webhook(json!({}));
    let old = service("shop", &json!({"clusterIP": "10.96.0.130", "clusterIPs": ["10.96.0.130"]}));
    let mut new = old.clone();
    new["spec"]["type"] = json!("NodePort");
    // A PUT may omit the cluster IPs, because the API server copies them from the stored Service.
    new["spec"].as_object_mut().unwrap().remove("clusterIP");
    new["spec"].as_object_mut().unwrap().remove("clusterIPs");
    let response = respond(&webhook, Stage::Mutate, &admission_review("1", &new, Some(&old)));
    let paths: Vec<&str> =
        response["patch"].as_array().unwrap().iter().map(|o| o["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["/spec/ports/0/nodePort", "/status"]);
}

#[test]
fn a_service_stored_without_ip_families_gets_a_node_port_from_its_pool() {
    let webhook = webhook(json!({}));
    let old = service("shop", &json!({"clusterIP": "10.96.0.130"}));
    let new = service("shop", &json!({"clusterIP": "10.96.0.130", "type": "NodePort"}));
    let after = patched(&new, &respond(&webhook, Stage::Mutate, &admission_review("1", &new, Some(&old))));
    assert!((31000..=31009).contains(&after["spec"]["ports"][0]["nodePort"].as_i64().unwrap()));
}

#[test]
fn mutate_skips_addresses_that_are_already_allocated() {
    let webhook = webhook(json!({"fallback": "Forbidden", "addresses": ["10.96.0.128/30"]}));
    webhook.ledger.with(|cache| {
        for ip in ["10.96.0.128", "10.96.0.130"] {
            cache.tracker.set_address(ip, 0);
        }
        let stored =
            service("shop", &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 31000}]}));
        let stored: Service = serde_json::from_value(stored).unwrap();
        cache.set_service(&stored, 0);
        assert!(cache.tracker.ledger.ports.contains(31000));
        cache.remove_service(&ServiceKey::new("shop", "web"), 0);
        assert!(!cache.tracker.ledger.ports.contains(31000));
        cache.tracker.pools.hold(PoolValue::Port(31001), i64::MAX);
    });
    for i in 0..2 {
        let new = service("shop", &json!({}));
        let response = respond(&webhook, Stage::Mutate, &admission_review(&i.to_string(), &new, None));
        let ip = patched(&new, &response)["spec"]["clusterIP"].as_str().unwrap().to_owned();
        assert!(ip == "10.96.0.129" || ip == "10.96.0.131", "{ip}");
    }
}

#[rstest]
#[case("", "the body is not a valid AdmissionReview")]
#[case(r#"{"apiVersion": "admission.k8s.io/v1beta1", "request": {}}"#, "admissionReviewVersions")]
#[case(r#"{"apiVersion": "admission.k8s.io/v1"}"#, "has no request")]
fn a_malformed_admission_review_returns_an_error(#[case] body: &str, #[case] text: &str) {
    let error =
        Request::read(Stage::Mutate, body.as_bytes(), OWN_NAMESPACE).map(drop).unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

/// A server that has the built-in kinds but not our CRDs. Its watches deliver no events.
fn server_without_crds() -> kube::Client {
    use http_body_util::BodyExt as _;
    use kube::client::Body;
    let service = tower::service_fn(|request: http::Request<Body>| async move {
        let (path, query) =
            (request.uri().path().to_owned(), request.uri().query().unwrap_or_default().to_owned());
        let json_response = |code: u16, body: &Value| {
            let body = http_body_util::Full::new(bytes::Bytes::from(body.to_string()));
            let body = body.map_err(|never| -> std::io::Error { match never {} }).boxed();
            http::Response::builder().status(code).body(body).unwrap()
        };
        let response = if path.contains("service-control-plane.io") {
            json_response(
                404,
                &json!({"kind": "Status", "status": "Failure", "message": "the server could not find the requested resource", "reason": "NotFound", "code": 404}),
            )
        } else if query.contains("watch=true") {
            let silence =
                futures::stream::pending::<Result<http_body::Frame<bytes::Bytes>, std::io::Error>>();
            http::Response::new(http_body_util::StreamBody::new(silence).boxed())
        } else {
            json_response(200, &json!({"metadata": {"resourceVersion": "1"}, "items": []}))
        };
        Ok::<_, !>(response)
    });
    kube::Client::new(service, "default")
}

#[tokio::test(start_paused = true)]
async fn the_cache_syncs_without_the_crds() {
    let webhook = Webhook::new(&Settings::default(), WebhookMetrics::register(&mut Registry::default()));
    let shutdown = tokio_util::sync::CancellationToken::new();
    let (client, metrics) = (server_without_crds(), WatchMetrics::default());
    let (listed, work) =
        watch_cluster(&client, webhook.ledger(), None, metrics, Arc::default(), shutdown.clone());
    assert!(!webhook.ledger.with(|cache| cache.kinds.is_complete()));
    let work = tokio::spawn(work);
    listed.cancelled().await;
    let new = service("shop", &json!({}));
    assert_eq!(
        respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)),
        json!({"uid": "1", "allowed": true})
    );
    shutdown.cancel();
    work.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_not_ready_until_the_cache_is_synced() {
    let webhook = webhook(json!({}));
    webhook.ledger.with(|cache| cache.kinds.expect_list("services"));
    let (replica, _batcher) = Replica::new(webhook, server_without_crds(), "default", "webhook");
    let body = admission_review("1", &service("shop", &json!({})), None).to_string();
    let result = replica.review(Stage::Mutate, body.as_bytes(), Duration::from_secs(10)).await;
    std::assert_matches!(result, Err(ReviewError::NotReady));
}

/// The version of the newest listed object would be too low. A newer Service may have been deleted before this replica started, and
/// another replica may have seen that Service.
#[tokio::test]
async fn a_new_replica_starts_from_the_resource_versions_of_its_lists() {
    let server = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
        if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
            std::future::pending::<()>().await;
        }
        let list = json!({"metadata": {"resourceVersion": "50"}, "items": []});
        http::Response::builder().body(kube::client::Body::from(list.to_string().into_bytes()))
    });
    let (webhook, client) = (webhook(json!({})), kube::Client::new(server, "default"));
    let (metrics, failures, shutdown) = Default::default();
    let (listed, watches) = watch_cluster(&client, &webhook.ledger, None, metrics, failures, shutdown);
    listed.run_until_cancelled(watches).await;
    let seen = webhook.ledger.with(|cache| cache.releases.seen);
    assert_eq!((seen.services, seen.addresses), (50, 50));
}

/// A request to the mutating stage that has time to wait.
fn job_with_distant_deadline(new: &Value, old: Option<&Value>) -> Job {
    let request =
        Request::read(Stage::Mutate, admission_review("1", new, old).to_string().as_bytes(), OWN_NAMESPACE)
            .unwrap();
    let Subject::Change(change) = request.subject else { panic!("the review must contain a Service") };
    Job::new(Stage::Mutate, change, request.arrived + Duration::from_hours(1))
}

/// Decides an update that changes the Service's type to NodePort. For each earlier update of the Service, `earlier` has the port that
/// the update claimed, and the age of that claim in milliseconds.
fn attempt_update_after_claims(namespace: &str, earlier: &[(u16, i64)]) -> attempt::Attempt {
    let webhook = webhook(json!({"exclusive": true}));
    let old = service(namespace, &json!({"clusterIP": "10.96.1.1"}));
    let new = service(namespace, &json!({"clusterIP": "10.96.1.1", "type": "NodePort"}));
    let job = job_with_distant_deadline(&new, Some(&old));
    let mut claims = Claims::new(1);
    for (port, age) in earlier {
        let at = Timestamp::now().as_millisecond() - age;
        claims.add(Claim::parse(&format!("{at} 0 0 {namespace}/web {port} base=1")).unwrap());
    }
    webhook.ledger.with(|cache| attempt::attempt(cache, &mut claims, [&job], &mut rand::rng()).remove(0))
}

/// This negative age dates a claim in the near future. Such a claim counts as brand new, however slowly the test runs.
const JUST_NOW: i64 = -10_000;

#[test]
fn an_update_in_a_pool_waits_for_a_recent_claim_and_reuses_the_newer_of_two_claims() {
    assert!(attempt_update_after_claims("shop", &[(31000, JUST_NOW)]).must_wait);

    let second = attempt_update_after_claims("shop", &[(31000, 1300)]);
    assert_ne!(second.claim.unwrap().values, [PoolValue::Port(31000)]);

    let third = attempt_update_after_claims("shop", &[(31000, 1400), (31001, 1300)]);
    assert_eq!(third.claim.unwrap().values, [PoolValue::Port(31001)]);
}

#[test]
fn outside_the_pools_concurrent_updates_neither_wait_nor_share_a_port() {
    let third = attempt_update_after_claims("other", &[(32000, JUST_NOW), (32001, JUST_NOW)]);
    assert!(!third.must_wait);
    std::assert_matches!(third.decision.chosen[..], [PoolValue::Port(..32000 | 32002..)]);
}

/// A loop of denied updates leaves many apparent leaks, and one of them could expire during every exchange of claims.
#[test]
fn a_decision_is_repeated_if_a_leak_was_disproved_but_not_if_it_expired() {
    let webhook = webhook(json!({}));
    let job = job_with_distant_deadline(&service("shop", &json!({"type": "NodePort"})), None);
    let late = Job { deadline: job.arrived, ..job.clone() };
    let now = Timestamp::now().as_millisecond();
    let leak = Claim::parse(&format!("{} 1 1 shop/deleted 31000 base=1 conflicted", now - 300_000)).unwrap();

    webhook.ledger.with(|cache| {
        cache.releases.seen.services = 2;
        let mut claims = Claims::new(1);
        claims.add(leak.clone());
        let attempt = attempt::attempt(cache, &mut claims, [&job], &mut rand::rng()).remove(0);
        claims.withdraw(attempt.claim.as_ref().unwrap());

        let expired = now + 300_000;
        assert_eq!(claims.leaked(cache, now), leak.values);
        assert_eq!(claims.leaked(cache, expired), []);
        assert!(!attempt.is_contested(&job, cache, &claims, expired));

        claims.add(Claim { outcome: Outcome::Rejected, ..leak });
        assert!(attempt.is_contested(&job, cache, &claims, now));
        assert!(
            !attempt.is_contested(&late, cache, &claims, now),
            "a request at its deadline is not decided again"
        );
    });
}

#[test]
fn mutate_warns_if_a_reserved_node_port_could_go_to_several_ports() {
    let reservations = json!([{"nodePort": 31003, "namespace": "shop", "name": "web"}]);
    let ports = json!([{"name": "admin", "port": 8443}, {"name": "https", "port": 443}]);
    let webhook = webhook(json!({"reservations": reservations}));
    let new = service("shop", &json!({"type": "NodePort", "ports": ports}));
    let response = respond(&webhook, Stage::Mutate, &admission_review("1", &new, None));
    assert_eq!(patched(&new, &response)["spec"]["ports"][0]["nodePort"], 31003);
    assert!(
        response["warnings"].to_string().contains("port admin got the reserved node port 31003"),
        "{response}"
    );
}

#[rstest]
fn a_system_service_falls_back_from_a_full_pool_but_avoids_exclusive_values(
    #[values("kube-system", OWN_NAMESPACE)] namespace: &str,
) {
    let pool = json!({"namespaceSelector": null, "fallback": "Forbidden", "nodePorts": [{"firstPort": 31000, "lastPort": 31000}]});
    let webhook = webhook(pool);
    let spec = json!({"serviceSelector": {"matchLabels": {"a": "b"}}, "exclusive": true, "nodePorts": [{"firstPort": 30001, "lastPort": 32767}], "priority": -1});
    webhook.ledger.with(|cache| {
        cache
            .set_pool(serde_json::from_value(json!({"metadata": {"name": "others"}, "spec": spec})).unwrap());
    });
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}]);
    let new = service(namespace, &json!({"type": "NodePort", "ports": ports, "clusterIP": "10.96.0.10"}));
    let spec =
        patched(&new, &respond(&webhook, Stage::Mutate, &admission_review("1", &new, None)))["spec"].take();
    assert_eq!([&spec["ports"][0]["nodePort"], &spec["ports"][1]["nodePort"]], [31000, 30000]);
}
