//! Tests which planned writes shadow mode reports as differences, and when its comparison with the cluster is complete.

use http::{Method, Request, Response};
use kube::client::Body;
use serde_json::{Value, json};
use tower::service_fn;

use super::*;

const GRACE: Duration = Duration::from_secs(5);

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

#[tokio::test]
async fn a_create_in_a_terminating_namespace_is_not_a_difference() {
    let server = service_fn(|request: Request<Body>| async move {
        let deleted = (request.uri().path() == "/api/v1/namespaces/old").then_some("2026-01-01T00:00:00Z");
        let body = json!({"metadata": {"deletionTimestamp": deleted}}).to_string();
        Ok::<_, !>(Response::new(Body::from(body.into_bytes())))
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
        Ok::<_, !>(Response::new(Body::from(b"{}".to_vec())))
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
