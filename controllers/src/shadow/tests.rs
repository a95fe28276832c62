//! Tests which planned writes shadow mode reports as differences, and when its comparison with the cluster is complete.

use http::{Method, Request, Response};
use kube::client::Body;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tower::service_fn;

use super::*;
use crate::runtime::{ControllerSet, Settings};

const GRACE: Duration = Duration::from_secs(5);
use service_controllers_runtime::controller::Controller;

fn write(path: &str) -> Withheld {
    Withheld { method: Method::PUT, path: path.to_owned(), body: json!({}) }
}

#[test]
fn a_difference_lasts_until_a_plan_replaces_it() {
    let differences = Differences::new(&mut Registry::default(), GRACE);
    let start = Instant::now();
    assert_eq!(differences.replace("web", vec![write("/persistent"), write("/brief")], start), Some(GRACE));
    let much_later = start + 100 * GRACE;
    assert_eq!(differences.lasting(GRACE), []);
    assert_eq!(differences.undecided(GRACE, much_later), 2);

    differences.replace("web", vec![write("/persistent")], much_later);
    assert_eq!(differences.lasting(GRACE), [write("/persistent")]);
    assert_eq!(differences.lasting(GRACE), []);
    assert_eq!((differences.current.get(), differences.total.get()), (1, 1));

    assert_eq!(differences.replace("web", Vec::new(), much_later), None);
    assert_eq!(differences.lasting(GRACE), []);
    assert_eq!(differences.current.get(), 0);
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
        differences.all_planned(&Controller::UPSTREAM, |_| {}).await;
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
    let controllers = Controller::UPSTREAM;
    tokio::select! {
        () = differences.all_planned(&controllers, |_| {}) => panic!("the comparison completed although a key cannot be planned"),
        message = differences.lasting_failure(GRACE) => assert!(message.contains("shop/web") && message.contains("403"), "{message}"),
    }
}

/// Simulates one minute, and counts the reported differences. For each second, `state` returns the planned object and the live object.
fn count_reported(state: impl Fn(u64) -> (Value, Value)) -> u64 {
    let (differences, grace, start) = (Differences::default(), Duration::from_secs(10), Instant::now());
    for second in 0..60 {
        let ((body, live), now) = (state(second), start + Duration::from_secs(second));
        let path = format!("/{}", body["name"].as_str().unwrap_or("slice"));
        differences.replace("web", vec![Withheld { body, ..write(&path) }], now);
        for (key, id, write) in differences.take_unverified(grace) {
            differences.plans.lock().get_mut(&key).unwrap().compare(&id, write, &live);
        }
        differences.lasting(grace);
    }
    differences.total.get()
}

#[test]
fn a_series_of_brief_differences_is_not_reported() {
    assert_eq!(count_reported(|second| (json!({"pod": second + 1}), json!({"pod": second}))), 0);
}

#[test]
fn an_empty_diff_is_not_reported() {
    assert_eq!(count_reported(|_| (json!({"pod": 1}), json!({"pod": 1}))), 0);
}

#[test]
fn a_persistent_difference_in_a_busy_object_is_reported_once() {
    assert_eq!(
        count_reported(|second| (json!({"pod": second + 1, "port": 1}), json!({"pod": second, "port": 2}))),
        1
    );
}

fn endpoint(number: u64, ready: bool) -> Value {
    json!({"addresses": [format!("10.0.0.{number}")], "nodeName": "node",
        "conditions": {"ready": ready, "serving": ready, "terminating": false},
        "targetRef": {"kind": "Pod", "namespace": "shop", "name": format!("web-{number}"), "uid": "u"}})
}

#[test]
fn a_wrong_endpoint_is_reported_although_its_position_changes() {
    let slice = |first: u64, ready| {
        let others = (first..70).map(|number| endpoint(number, true));
        json!({"endpoints": others.chain([endpoint(99, ready)]).collect::<Value>()})
    };
    assert_eq!(count_reported(|second| (slice(second + second % 2, false), slice(second, true))), 1);
}

#[test]
fn a_missing_endpoint_is_reported_although_its_slice_changes() {
    let missing = |second: u64, number| {
        let name = format!("slice-{}", second % 3);
        (json!({"name": name, "endpoints": [endpoint(number, true)]}), json!({"name": name}))
    };
    assert_eq!(count_reported(|second| missing(second, 99)), 1);
    assert_eq!(count_reported(|second| missing(second, second)), 0);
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

#[tokio::test]
async fn a_create_in_a_terminating_namespace_is_not_a_difference() {
    let server = service_fn(|request: Request<Body>| async move {
        let deleted = (request.uri().path() == "/api/v1/namespaces/old").then_some("2026-01-01T00:00:00Z");
        let body = json!({"metadata": {"deletionTimestamp": deleted}}).to_string();
        Ok::<_, std::convert::Infallible>(Response::new(Body::from(body.into_bytes())))
    });
    let create = |namespace| Withheld {
        method: Method::POST,
        ..write(&format!("/api/v1/namespaces/{namespace}/endpoints"))
    };
    let (differences, now) = (Differences::default(), Instant::now());
    differences.replace("old", vec![create("old")], now);
    differences.replace("new", vec![create("new")], now);
    differences.verify(&Client::new(server, "default"), Duration::ZERO).await;
    assert_eq!(differences.lasting(Duration::ZERO), [create("new")]);
}

#[test]
fn the_namespace_of_a_write_comes_only_from_the_namespace_segment_of_its_path() {
    assert!(write("/api/v1/namespaces/demo/endpoints/hello").is_in("demo"));
    for path in [
        "/api/v1/namespaces/other/endpoints/demo",
        "/apis/networking.k8s.io/v1/servicecidrs/demo",
        "/api/v1/namespaces/demo2/endpoints",
    ] {
        assert!(!write(path).is_in("demo"), "{path}");
    }
}

#[tokio::test]
async fn no_write_reaches_the_server() {
    let server = service_fn(|request: Request<Body>| async move {
        assert_eq!(request.method(), Method::GET);
        Ok::<_, std::convert::Infallible>(Response::new(Body::from(b"{}".to_vec())))
    });
    let differences = Arc::new(Differences::default());
    let client = differences.withhold(&Client::new(server, "default"));
    for (method, path) in [
        ("GET", "/a"),
        ("POST", "/b"),
        ("PUT", "/b/c"),
        ("PATCH", "/b/c"),
        ("DELETE", "/b/d"),
        ("POST", "/x/events"),
    ] {
        let request = Request::builder().method(method).uri(path).body(Body::from(b"{}".to_vec())).unwrap();
        let code = client.send(request).await.unwrap().status().as_u16();
        assert_eq!(code, if method == "GET" { 200 } else { 429 }, "{method} {path}");
    }
    let all = differences.plans.lock();
    assert_eq!(
        all.keys().map(String::as_str).collect::<Vec<_>>(),
        ["DELETE /b/d", "PATCH /b/c", "POST /b", "PUT /b/c"]
    );
}
