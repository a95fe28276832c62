//! Tests that no route of the web UI reveals a pod's environment or arguments. Annotations and messages can contain copies of that data,
//! so the tests cover them too.

use serde_json::{Value, json};
use service_tests::{
    cli::user::has,
    servers::lab::{Lab, SERVICES},
};

use crate::routes::{Events, wait_for_data};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const PASSWORD: &str = "hunter2";
const PODS: &str = "/api/v1/namespaces/default/pods";
const OWN_GROUP: &str = "service-control-plane.io/v1alpha1";

/// Each route that returns data, with a string that its response must contain. The string proves that the route has read the objects.
const ROUTES: [(&str, &str); 24] = [
    ("data", "10.96.0.77"),
    ("ranges", "gold"),
    ("reconciles", "web-1"),
    ("timeline/default/web", "web-1"),
    ("outages", "rows"),
    ("findings", "ClientPortMismatch"),
    ("service/default/web", "10.1.0.5"),
    ("explain/service/default/web", "RunContainerError"),
    ("explain/pod/default/web-1", "Unhealthy"),
    ("explain/endpointslice/default/manual", "manual"),
    ("explain/ip/10.1.0.5", "web-1"),
    ("explain/ip/10.96.0.77", "default/web"),
    ("explain/node-port/30080", "default/web"),
    ("explain/servicecidr/kubernetes", "10.96.0.0/16"),
    ("object/pods/default/web-1", r#""containerPort":8080"#),
    ("object/services/default/web", "10.96.0.77"),
    ("object/endpointslices/default/manual", "192.0.2.7"),
    ("object/nodes/node-a", "node-a"),
    ("object/ipaddresses/10.96.0.77", "parentRef"),
    ("object/servicecidrs/kubernetes", "10.96.0.0/16"),
    ("object/nodeports/30080", "parentRef"),
    ("object/nodeportranges/kubernetes", "30000"),
    ("object/servicepools/gold", "10.96.16.0/24"),
    ("object/loadbalancerpools/public", "198.51.100.0/24"),
];

/// Returns a pod that has the password in every field through which an application can receive a password.
fn pod() -> Value {
    let command = json!(["app", format!("--password={PASSWORD}")]);
    let url = format!("postgres://admin:{PASSWORD}@web:5432/shop?password={PASSWORD}");
    let env = json!([{"name": "PASSWORD", "value": PASSWORD}, {"name": "DATABASE_URL", "value": url}]);
    json!({"metadata": {"name": "web-1", "labels": {"app": "web"}}, "spec": {
        "nodeName": "node-a",
        "initContainers": [{"name": "init", "image": "app", "command": command, "env": env}],
        "containers": [{
            "name": "app", "image": "app", "ports": [{"containerPort": 8080}],
            "command": command, "args": ["--database", url], "env": env,
            "readinessProbe": {"exec": {"command": command}},
            "livenessProbe": {"httpGet": {"port": 8080, "httpHeaders": [{"name": "Authorization", "value": PASSWORD}]}},
            "lifecycle": {"preStop": {"exec": {"command": command}}},
        }],
        "volumes": [{"name": "data", "csi": {"driver": "example.test", "volumeAttributes": {"key": PASSWORD}}}],
    }})
}

/// The objects to create, each with the path of its collection.
fn objects() -> Vec<(String, Value)> {
    let service = json!({"metadata": {"name": "web"}, "spec": {"type": "NodePort", "clusterIP": "10.96.0.77",
        "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080, "nodePort": 30080}]}});
    let check = format!("httpGet: {{port: 80, headers: [{{name: Authorization, value: {PASSWORD}}}]}}");
    let slice = json!({
        "metadata": {"name": "manual", "labels": {"kubernetes.io/service-name": "web"},
            "annotations": {"service-control-plane.io/health-check": check}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["192.0.2.7"], "conditions": {"ready": false}}],
    });
    let event = json!({
        "metadata": {"name": "web-1.1"}, "type": "Warning", "reason": "Unhealthy",
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "web-1"},
        "message": format!("Readiness probe failed: command \"app --password={PASSWORD}\" timed out"),
    });
    let pool = |kind: &str, name: &str, cidr: &str| {
        let spec = json!({"namespaceSelector": {"matchLabels": {"team": "a"}}, "addresses": [cidr]});
        let pool = json!({"apiVersion": OWN_GROUP, "kind": kind, "metadata": {"name": name}, "spec": spec});
        (format!("/apis/{OWN_GROUP}/{}s", kind.to_lowercase()), pool)
    };
    vec![
        ("/api/v1/nodes".to_owned(), json!({"metadata": {"name": "node-a"}})),
        (SERVICES.to_owned(), service),
        (PODS.to_owned(), pod()),
        ("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices".to_owned(), slice),
        ("/api/v1/namespaces/default/events".to_owned(), event),
        pool("ServicePool", "gold", "10.96.16.0/24"),
        pool("LoadBalancerPool", "public", "198.51.100.0/24"),
    ]
}

async fn send(lab: &Lab, method: &str, path: &str, body: &Value) {
    let (code, response) = lab.client.call(method, path, body).await.unwrap();
    assert!(code < 300, "{method} {path}: {response}");
}

async fn store_password_everywhere(lab: &Lab) {
    let mut paths = vec![
        "/apis/networking.k8s.io/v1/ipaddresses/10.96.0.77".to_owned(),
        "/apis/networking.k8s.io/v1/servicecidrs/kubernetes".to_owned(),
        format!("/apis/{OWN_GROUP}/nodeports/30080"),
        format!("/apis/{OWN_GROUP}/nodeportranges/kubernetes"),
    ];
    for (collection, object) in objects() {
        send(lab, "POST", &collection, &object).await;
        paths.push(format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap()));
    }
    let annotations = json!({
        "kubectl.kubernetes.io/last-applied-configuration": pod().to_string(),
        "example.test/arguments": PASSWORD,
    });
    for path in paths {
        send(lab, "PATCH", &path, &json!({"metadata": {"annotations": annotations}})).await;
    }
    let message = format!("exec: \"app --password={PASSWORD}\": executable file not found");
    let status = json!({"status": {
        "phase": "Running", "podIP": "10.1.0.5", "podIPs": [{"ip": "10.1.0.5"}], "message": message,
        "conditions": [{"type": "Ready", "status": "False"}],
        "containerStatuses": [{"name": "app", "state": {"waiting": {"reason": "RunContainerError", "message": message}}}],
    }});
    send(lab, "PATCH", &format!("{PODS}/web-1/status"), &status).await;
}

/// This test uses the UI of the lab. That UI may read every object, so a missing permission cannot hide a leak.
#[tokio::test]
async fn no_route_reveals_a_password() {
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &[]).await.unwrap();
    let mut events = Events::follow(&lab.client).await;
    wait_for_data(&lab.client, &mut events, &["services"]).await;
    store_password_everywhere(&lab).await;

    let has_web = |rows: &Vec<Value>| rows.iter().any(|row| row["name"] == "web");
    let changes =
        events.until("changes", |changes| changes["set"]["services"].as_array().is_some_and(has_web)).await;
    let is_published =
        |line: &Value| line["fields"]["slices"].is_string() && line["fields"]["unready"].is_string();
    let reconciles =
        events.until("reconciles", |lines| lines.as_array().unwrap().iter().any(is_published)).await;
    let mut responses = vec![("events", format!("{changes}{reconciles}"))];
    for (route, expected) in ROUTES {
        let (code, response) = lab.client.get(&format!("/page/{route}")).await.unwrap();
        assert_eq!(code, 200, "{route}: {response}");
        has(&response.to_string(), &[expected]);
        responses.push((route, response.to_string()));
    }
    let leaks: Vec<&str> = responses
        .iter()
        .filter(|(_, response)| response.contains(PASSWORD))
        .map(|(route, _)| *route)
        .collect();
    assert!(leaks.is_empty(), "these routes reveal the password: {leaks:?}");
    lab.stop().await.unwrap();
}

/// A user name is often the same as a Service's name, so `USER:PASSWORD` can look like `HOST:PORT`.
#[tokio::test]
async fn a_numeric_password_is_not_reported_as_a_port() {
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &[]).await.unwrap();
    let service =
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    send(&lab, "POST", SERVICES, &service).await;
    let client = json!({"metadata": {"name": "client"}, "spec": {"containers": [{
        "name": "app", "image": "app",
        "command": ["curl", "-u", "web:54321", "--user=web:54321"],
        "env": [
            {"name": "BASIC_AUTH", "value": "web:54321"},
            {"name": "DB_CREDENTIALS", "value": "web:54321"},
            {"name": "AUTH_SERVER", "value": "web:9000"},
        ],
    }]}});
    send(&lab, "POST", PODS, &client).await;
    let findings = lab.client.get("/page/findings").await.unwrap().1.to_string();
    assert!(!findings.contains("54321"), "{findings}");
    has(&findings, &["web:9000"]);
    lab.stop().await.unwrap();
}
