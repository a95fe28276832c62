//! Tests the web UI over HTTP: access control, data and live updates. Two commands serve the UI: `lab` and `run --page`.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::{Value, json};
use service_tests::servers::{
    http::{Client, HttpResponse, Target},
    lab::{Lab, SERVICES, service},
    launch::{kubeconfig_text, secure_port, start_controllers},
};
use tokio::{
    process::Command,
    time::{Instant, timeout_at},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const RANGES: &[&str] = &["10.96.0.0/16", "fd00:10:96::/112"];
/// How long to wait for the effect of a change.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The prefix of the link in the lab's output.
const LINK: &str = "Web UI: ";

async fn send(client: &Client, method: &str, path: &str, request_headers: &[(&str, &str)]) -> HttpResponse {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in request_headers {
        request = request.header(*name, *value);
    }
    client.send(request.body(Bytes::new()).unwrap()).await.unwrap()
}

/// A client without a token.
fn anonymous_client(target: &Target) -> Client {
    Client::new(Target { token: None, ..target.clone() })
}

/// The web UI's stream of server-sent events. An event stays buffered until a call to `until` consumes it.
pub(crate) struct Events {
    body: Incoming,
    text: String,
    buffered: Vec<(String, Value)>,
}

impl Events {
    pub(crate) async fn follow(client: &Client) -> Self {
        let request = Request::builder().uri("/page/events").body(Bytes::new()).unwrap();
        let response = client.open(request).await.unwrap();
        assert_eq!(response.status(), 200);
        Self { body: response.into_body(), text: String::new(), buffered: Vec::new() }
    }

    /// Waits for the first event of this name whose data satisfies `is_match`. Consumes the event, and returns its data.
    pub(crate) async fn until(&mut self, name: &str, is_match: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found =
                self.buffered.iter().position(|(event_name, data)| event_name == name && is_match(data));
            if let Some(at) = found {
                return self.buffered.remove(at).1;
            }
            let Ok(frame) = timeout_at(deadline, self.body.frame()).await else {
                panic!("no matching {name} event arrived; got {:#?}", self.buffered);
            };
            let frame = frame.expect("the web UI closed its event stream").unwrap();
            self.text += &String::from_utf8_lossy(frame.data_ref().unwrap());
            while let Some((event, rest)) = self.text.split_once("\n\n") {
                let line = |start: &str| event.lines().find_map(|line| line.strip_prefix(start));
                let data = line("data: ").and_then(|data| serde_json::from_str(data).ok());
                let event = (line("event: ").unwrap_or_default().to_owned(), data.unwrap_or(Value::Null));
                let rest = rest.to_owned();
                self.buffered.push(event);
                self.text = rest;
            }
        }
    }
}

/// Returns the web UI's data once the resources in `kinds` are up to date. This also waits until all other resources have loaded, because
/// the UI reloads all data whenever a resource finishes loading.
pub(crate) async fn wait_for_data(client: &Client, events: &mut Events, kinds: &[&str]) -> Value {
    loop {
        let (code, all) = client.get("/page/data").await.unwrap();
        assert_eq!(code, 200, "{all}");
        let is_loaded = |kind: &Value| kind["state"] != "reading";
        if kinds.iter().all(|kind| all["kinds"][kind]["state"] == "current")
            && all["kinds"].as_object().is_some_and(|kinds| kinds.values().all(is_loaded))
        {
            return all;
        }
        // The event `anew` tells the client to reload all data.
        events.until("anew", |_| true).await;
    }
}

#[tokio::test]
async fn the_printed_link_works_once_and_grants_access_only_to_the_web_ui() {
    let lab = Lab::start(BINARY, RANGES, "30000-32767").await.unwrap();
    let output = lab.server.process.output();
    let link = output.lines().find_map(|line| line.strip_prefix(LINK)).unwrap().to_owned();
    let (page, key) = link.split_once("#key=").unwrap();
    assert_eq!(page, format!("{}/page/", lab.server.target.url()));
    assert!(!output.contains(lab.server.target.token.as_deref().unwrap()), "the token is not logged");
    let client = anonymous_client(&lab.server.target);
    let index = send(&client, "GET", "/page/", &[]).await;
    assert_eq!(index.code, 200);
    assert!(index.headers["content-security-policy"].to_str().unwrap().starts_with("default-src 'none'"));
    assert_eq!(send(&client, "GET", "/page/data", &[]).await.code, 401);
    let session_response = send(&client, "GET", "/page/session", &[("page-key", key)]).await;
    assert_eq!(session_response.code, 204);
    let session = ("page-session", session_response.headers["page-session"].to_str().unwrap());
    assert_eq!(send(&client, "GET", "/page/data", &[session]).await.code, 200);
    assert_eq!(
        send(&client, "GET", "/api/v1/services", &[session]).await.code,
        401,
        "the API requires the token"
    );
    assert_eq!(send(&client, "POST", "/page/data", &[session]).await.code, 405);
    assert_eq!(send(&client, "GET", "/page/session", &[("page-key", key)]).await.code, 401);
    // A client with the token can get a new link, as `kubectl get --raw /page/link` does.
    let another = send(&lab.client, "GET", "/page/link", &[]).await;
    assert!(String::from_utf8_lossy(&another.body).starts_with(page), "{another:?}");
    assert_eq!(send(&lab.client, "GET", "/pages", &[]).await.code, 404, "the API server handles other paths");
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn changes_and_reconciles_are_streamed_as_they_happen() {
    let lab = Lab::start_with(BINARY, RANGES, "30000-32767", &["--nodes=1", "--zones=a"]).await.unwrap();
    let mut events = Events::follow(&lab.client).await;
    let all = wait_for_data(
        &lab.client,
        &mut events,
        &["services", "ipaddresses", "servicecidrs", "nodeportranges", "nodes"],
    )
    .await;
    assert_eq!(all["rows"]["services"][0]["name"], "kubernetes");
    assert_eq!(all["rows"]["servicecidrs"][0]["ranges"][1]["usable"], "65535");
    assert_eq!(all["rows"]["nodeportranges"][0]["first"], 30000);
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.77", "selector": {"app": "web"}, "ports": [{"port": 80, "nodePort": 30080}]});
    lab.client.call("POST", SERVICES, &service("web", &spec)).await.unwrap();
    // The first batch of changes can also have rows from the initial lists.
    let row_of_web = |payload: &Value| {
        payload["set"]["services"].as_array()?.iter().find(|row| row["name"] == "web").cloned()
    };
    let change = events.until("changes", |payload| row_of_web(payload).is_some()).await;
    assert_eq!(row_of_web(&change).unwrap()["ips"], json!(["10.96.0.77"]));
    let (_, address) = lab.client.get("/page/object/ipaddresses/10.96.0.77").await.unwrap();
    assert_eq!(address["spec"]["parentRef"]["name"], "web");
    let (_, port) = lab.client.get("/page/object/nodeports/30080").await.unwrap();
    assert_eq!(port["spec"]["parentRef"]["name"], "web");

    let node = all["rows"]["nodes"][0]["name"].as_str().unwrap();
    assert_eq!(all["rows"]["nodes"][0]["zone"], "a");
    let pod = json!({"metadata": {"name": "web-1", "labels": {"app": "web"}}, "spec": {"nodeName": node, "containers": [{"name": "c", "image": "x"}]}});
    lab.client.call("POST", "/api/v1/namespaces/default/pods", &pod).await.unwrap();
    let is_reconcile =
        |line: &Value| line["fields"]["service"] == "web" && line["fields"]["controller"].is_string();
    events.until("reconciles", |lines| lines.as_array().unwrap().iter().any(is_reconcile)).await;
    let ready = |payload: &Value| {
        payload["set"]["endpointslices"]
            .as_array()
            .is_some_and(|rows| rows.iter().any(|row| row["service"] == "web" && row["counts"][0] == 1))
    };
    events.until("changes", ready).await;
    let (_, view) = lab.client.get("/page/service/default/web").await.unwrap();
    let endpoint = &view["slices"][0]["endpoints"][0];
    assert_eq!(
        (&endpoint["condition"], &endpoint["target"], &endpoint["zone"]),
        (&json!("ready"), &json!("default/web-1"), &json!("a"))
    );

    let (code, explanation) = lab.client.get("/page/explain/service/default/web").await.unwrap();
    assert_eq!(
        (code, &explanation["kind"], &explanation["pods"][0]["state"]),
        (200, &json!("ServiceExplanation"), &json!("Ready"))
    );
    let (_, explanation) = lab.client.get("/page/explain/ip/10.96.0.77").await.unwrap();
    assert_eq!(explanation["holding"], "Held", "{explanation}");
    let (code, explanation) = lab.client.get("/page/explain/service/default/wed").await.unwrap();
    assert_eq!(code, 404);
    assert!(explanation["error"].as_str().unwrap().contains("did you mean web?"), "{explanation}");

    lab.client.call("DELETE", &format!("{SERVICES}/web"), &Value::Null).await.unwrap();
    events.until("changes", |payload| payload["gone"]["services"] == json!(["default/web"])).await;
    lab.stop().await.unwrap();
}

#[tokio::test]
async fn the_web_ui_of_the_run_command_admits_only_users_that_the_api_server_authorizes() {
    let lab = Lab::start(BINARY, RANGES, "30000-32767").await.unwrap();
    let dir = lab.server.dir.path();
    let kubeconfig = dir.join("run.kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&lab.server.target.url())).unwrap();
    for (flags, code) in [(&["--page"][..], 200), (&[], 404)] {
        let mut command = Command::new(BINARY);
        command.arg("run").arg(format!("--kubeconfig={}", kubeconfig.display())).args(flags);
        let process = start_controllers(command, &dir.join("run.log")).await.unwrap();
        let target = secure_port(&process).unwrap();
        let authorized = Client::new(Target { token: lab.server.target.token.clone(), ..target.clone() });
        assert_eq!(send(&authorized, "GET", "/page/", &[]).await.code, code);
        assert_eq!(process.output().contains(&format!("{}/page/", target.url())), code == 200);
        if code == 200 {
            let mut events = Events::follow(&authorized).await;
            let all = wait_for_data(&authorized, &mut events, &["services", "servicecidrs"]).await;
            assert_eq!(all["rows"]["services"][0]["name"], "kubernetes");
            for path in [
                "app.js",
                "style.css",
                "icon.svg",
                "findings",
                "reconciles?after=0",
                "timeline/default/kubernetes",
                "link",
                "explain/service/default/kubernetes",
                "explain/servicecidr/kubernetes",
                "service/default/kubernetes",
                "object/services/default/kubernetes",
                "object/servicecidrs/kubernetes",
            ] {
                let response = send(&authorized, "GET", &format!("/page/{path}"), &[]).await;
                assert_eq!(response.code, 200, "{path}: {response:?}");
            }
            let client = anonymous_client(&target);
            assert_eq!(send(&client, "GET", "/page/data", &[]).await.code, 401);
            let wrong = send(&client, "GET", "/page/data", &[("authorization", "Bearer wrong")]).await;
            assert_eq!(wrong.code, 401, "{wrong:?}");
            assert_eq!(
                send(&client, "GET", "/other", &[]).await.code,
                403,
                "other paths still require authorization"
            );
            let token = format!("Bearer {}", lab.server.target.token.as_deref().unwrap());
            let session_response = send(&client, "GET", "/page/session", &[("authorization", &token)]).await;
            let session = ("page-session", session_response.headers["page-session"].to_str().unwrap());
            assert_eq!(send(&client, "GET", "/page/data", &[session]).await.code, 200);
            assert_eq!(
                send(&client, "GET", "/metrics", &[session]).await.code,
                403,
                "a session is valid only for the web UI"
            );
        }
        process.terminate().await.unwrap();
    }
    lab.stop().await.unwrap();
}
