//! Tests when shadow mode's comparison with the cluster is complete, with the real controllers.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use service_commands::shadow::Differences;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::{ControllerSet, Settings};
use tokio_util::sync::CancellationToken;
use tower::service_fn;

const GRACE: Duration = Duration::from_secs(5);

fn endpoint(number: u64, ready: bool) -> Value {
    json!({"addresses": [format!("10.0.0.{number}")], "nodeName": "node",
        "conditions": {"ready": ready, "serving": ready, "terminating": false},
        "targetRef": {"kind": "Pod", "namespace": "shop", "name": format!("web-{number}"), "uid": "u"}})
}

/// Runs the controllers with a limit of one request per second. `lists` maps each resource to the objects that the mock server lists.
/// The server denies every read within a namespace.
fn start_shadow(lists: Value) -> (Arc<Differences>, Client) {
    let server = service_fn(move |request: Request<Body>| {
        let items =
            lists[request.uri().path().rsplit('/').next().unwrap()].as_array().cloned().unwrap_or_default();
        let code = if request.uri().path().contains("/namespaces/") { 403 } else { 200 };
        let is_watch = request.uri().to_string().contains("watch=true");
        async move {
            if is_watch {
                std::future::pending::<()>().await;
            }
            let list = json!({"metadata": {"resourceVersion": "1"}, "items": items});
            Response::builder().status(code).body(Body::from(list.to_string().into_bytes()))
        }
    });
    let client = Client::new(server, "default");
    let differences = Differences::new(&mut Registry::default(), GRACE);
    let settings = Settings { kube_api_qps: 1.0, kube_api_burst: 1, ..Settings::default() };
    tokio::spawn(ControllerSet::new(settings).run(differences.withhold(&client), CancellationToken::new()));
    (differences, client)
}

#[tokio::test(start_paused = true)]
async fn every_write_is_reported_despite_a_low_rate_limit() {
    let service = |number| {
        json!({"metadata": {"namespace": "shop", "name": format!("web-{number}"), "uid": "u"},
            "spec": {"selector": {"app": "web"}, "ipFamilies": ["IPv4", "IPv6"], "ports": [{"port": 80}]}})
    };
    let (differences, client) = start_shadow(json!({"services": (0..300).map(service).collect::<Value>()}));
    let comparison = async {
        differences.all_planned(&ControllerId::UPSTREAM, |_| {}).await;
        differences.all_decided(&client, |_| {}).await;
    };
    tokio::time::timeout(2 * GRACE, comparison).await.unwrap();
    assert_eq!(
        differences.lasting(GRACE).len(),
        900,
        "each Service needs two slices and one Endpoints object"
    );
    assert_eq!([None, Some("other")].map(|namespace| differences.services(namespace)), [Some(300), Some(0)]);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_cannot_be_planned_is_named_in_the_failure_message() {
    // The mirroring controller reads an Endpoints object with this label from the API server, and the test's server denies that read.
    let objects = json!([{"metadata": {"namespace": "shop", "name": "web", "uid": "u",
        "labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}}, "spec": {}}]);
    let (differences, _) = start_shadow(json!({"services": objects, "endpoints": objects}));
    let controllers = ControllerId::UPSTREAM;
    tokio::select! {
        () = differences.all_planned(&controllers, |_| {}) => panic!("the comparison completed although a key cannot be planned"),
        message = differences.lasting_failure(GRACE) => assert!(message.contains("shop/web") && message.contains("403"), "{message}"),
    }
}

#[tokio::test(start_paused = true)]
async fn slices_that_could_be_merged_are_not_a_difference() {
    let pod = |number: u64| {
        let address = format!("10.0.0.{number}");
        json!({"metadata": {"namespace": "shop", "name": format!("web-{number}"), "uid": "u", "labels": {"app": "web"}},
            "spec": {"nodeName": "node"},
            "status": {"podIP": address, "podIPs": [{"ip": address}], "conditions": [{"type": "Ready", "status": "True"}]}})
    };
    let slice = |number: u64| {
        json!({"metadata": {"namespace": "shop", "name": format!("web-{number}"), "uid": "u",
                "labels": {"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
                    "kubernetes.io/service-name": "web"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "web", "uid": "u", "controller": true}]},
            "addressType": "IPv4", "ports": [{"name": "", "port": 80, "protocol": "TCP"}], "endpoints": [endpoint(number, true)]})
    };
    let service = json!({"metadata": {"namespace": "shop", "name": "web", "uid": "u"},
        "spec": {"selector": {"app": "web"}, "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"],
            "ports": [{"port": 80, "targetPort": 80, "protocol": "TCP"}]}});
    let (differences, _) =
        start_shadow(json!({"services": [service], "nodes": [{"metadata": {"name": "node"}}],
        "pods": [pod(1), pod(2)], "endpointslices": [slice(1), slice(2)]}));
    tokio::time::sleep(Duration::from_mins(2)).await;
    let lasting = differences.lasting(GRACE);
    let paths: Vec<&str> = lasting.iter().map(|write| write.path.as_str()).collect();
    assert_eq!(paths, ["/api/v1/namespaces/shop/endpoints"]);
}
