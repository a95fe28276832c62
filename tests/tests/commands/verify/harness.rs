//! Starts a lab, and runs `verify` against it through an HTTP proxy that can change the responses.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::response::AppendHeaders;
use axum::{Json, Router};
use bytes::Bytes;
use http::{
    HeaderMap, Method, StatusCode, Uri,
    header::{CONTENT_TYPE, WARNING},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_tests::case::ServerOptions;
use service_tests::eventually::eventually;
use service_tests::servers::external_controllers::OWN;
use service_tests::servers::http::{Client, request};
use service_tests::servers::launch::{Launcher, Server, kubeconfig_as};
use service_tests::servers::process::clear_settings;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::time::timeout;

fn binary() -> String {
    std::env::var("SCM_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_control-plane-under-test").into())
}

/// A request, and the response that the command will get.
pub(super) struct Exchange {
    pub(super) method: Method,
    pub(super) uri: Uri,
    pub(super) request: Value,
    pub(super) code: u16,
    pub(super) response: Value,
    pub(super) warning: Option<String>,
}

impl Exchange {
    pub(super) fn is(&self, method: &str, part_of_path: &str) -> bool {
        self.method == method && self.uri.to_string().contains(part_of_path)
    }

    pub(super) fn creates(&self, name_prefix: &str) -> bool {
        self.request["metadata"]["name"].as_str().is_some_and(|name| name.starts_with(name_prefix))
    }

    pub(super) fn reject(&mut self, code: u16, message: &str) {
        self.code = code;
        self.response = json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "message": message});
    }

    /// Sets the field of the response at the JSON pointer `pointer`. Does nothing if the field does not exist.
    pub(super) fn replace(&mut self, pointer: &str, value: Value) {
        if let Some(field) = self.response.pointer_mut(pointer) {
            *field = value;
        }
    }
}

/// A change that the proxy makes to each response before it passes the response to the command.
pub(super) type Fault = fn(&mut Exchange);
pub(super) const NO_FAULT: Fault = |_| ();

pub(super) struct Lab {
    server: Server,
    pub(super) client: Client,
}

impl Lab {
    /// A dual-stack lab with two nodes.
    pub(super) async fn start() -> Self {
        let lab = Self::with(&["--nodes=2", "--zones=a,b"]).await;
        eventually("the nodes", async || (lab.names("/api/v1/nodes").await.len() == 2).then_some(())).await;
        lab
    }

    pub(super) async fn with(flags: &[&str]) -> Self {
        Self::with_node_ports("30000-32767", flags).await
    }

    pub(super) async fn with_node_ports(range: &str, flags: &[&str]) -> Self {
        let service_cidrs = vec!["10.96.0.0/16".into(), "fd00:96::/112".into()];
        let options = ServerOptions { service_cidrs, node_port_range: range.into() };
        let server = Launcher::Binary(binary().into()).start(&options, flags).await.unwrap();
        Self { client: Client::new(server.target.clone()), server }
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: Value) {
        let (code, response) = self.client.call(method, path, &body).await.unwrap();
        assert!(code < 300, "{response}");
    }

    pub(super) async fn names(&self, collection: &str) -> Vec<String> {
        let (_, list) = self.client.get(collection).await.unwrap();
        let items = list["items"].as_array().unwrap().iter();
        items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    }

    pub(super) async fn scratch_namespaces(&self) -> Vec<String> {
        self.names("/api/v1/namespaces?labelSelector=service-control-plane.io/verify-run").await
    }

    pub(super) async fn assert_nothing_is_left(&self) {
        assert_eq!(self.names("/api/v1/services").await, ["kubernetes"]);
        assert_eq!(self.names(&format!("{OWN}/servicepools")).await, [""; 0]);
        eventually("the removal of the namespaces and ServiceCIDRs", async || {
            let cidrs = self.names("/apis/networking.k8s.io/v1/servicecidrs").await;
            (self.scratch_namespaces().await.is_empty() && cidrs == ["kubernetes"]).then_some(())
        })
        .await;
    }

    pub(super) async fn verify(&self, flags: &str, fault: Fault) -> Finished {
        self.spawn(&format!("verify {flags}"), fault).await.finish().await
    }

    pub(super) async fn spawn(&self, arguments: &str, fault: Fault) -> Running {
        let exchanges = Arc::new(Mutex::new(Vec::new()));
        let (client, log) = (Arc::new(Client::new(self.server.target.clone())), Arc::clone(&exchanges));
        let relay = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
            let mut forwarded = request(method.as_str(), &uri.to_string(), body.clone()).unwrap();
            forwarded
                .headers_mut()
                .extend(headers.get(CONTENT_TYPE).map(|value| (CONTENT_TYPE, value.clone())));
            // The request runs in its own task, so that killing the command midway does not break the shared connection to the lab.
            let response = tokio::spawn(async move { client.send(forwarded).await.unwrap() }).await.unwrap();
            let request = serde_json::from_slice(&body).unwrap_or_default();
            let mut exchange = Exchange {
                method,
                uri,
                request,
                code: response.code,
                response: response.json(),
                warning: None,
            };
            fault(&mut exchange);
            let warning =
                AppendHeaders(exchange.warning.as_ref().map(|text| (WARNING, format!("299 - {text:?}"))));
            let response =
                (StatusCode::from_u16(exchange.code).unwrap(), warning, Json(exchange.response.clone()));
            log.lock().push(exchange);
            response
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, Router::new().fallback(relay)).into_future());

        let kubeconfig = self.server.dir.path().join(address.port().to_string());
        std::fs::write(&kubeconfig, kubeconfig_as(&format!("http://{address}"), None)).unwrap();
        let mut command = Command::new(binary());
        clear_settings(&mut command).args(arguments.split_whitespace()).arg("--kubeconfig").arg(kubeconfig);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        Running { child, exchanges }
    }
}

pub(super) struct Running {
    child: Child,
    exchanges: Arc<Mutex<Vec<Exchange>>>,
}

impl Running {
    /// Waits until the command has sent a matching request, and returns the response to that request.
    pub(super) async fn wait_for(&self, method: &str, part_of_path: &str) -> Value {
        eventually(part_of_path, async || {
            let exchanges = self.exchanges.lock();
            exchanges
                .iter()
                .find(|exchange| exchange.is(method, part_of_path))
                .map(|exchange| exchange.response.clone())
        })
        .await
    }

    pub(super) async fn signal(self, name: &str) -> Finished {
        let script = format!("kill -s {name} {}", self.child.id().unwrap());
        assert!(Command::new("sh").args(["-c", &script]).status().await.unwrap().success());
        self.finish().await
    }

    pub(super) async fn finish(self) -> Finished {
        let output = timeout(Duration::from_mins(10), self.child.wait_with_output()).await.unwrap().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        let exchanges = std::mem::take(&mut *self.exchanges.lock());
        Finished { status: output.status.code(), out, err, exchanges }
    }
}

pub(super) struct Finished {
    status: Option<i32>,
    pub(super) out: String,
    pub(super) err: String,
    pub(super) exchanges: Vec<Exchange>,
}

impl Finished {
    /// Asserts that the command exited with `status`, and that its output contains each of `parts`.
    #[track_caller]
    pub(super) fn assert(&self, status: i32, parts: &[&str]) {
        let output = format!("{}{}", self.out, self.err);
        assert_eq!(self.status, Some(status), "{output}");
        service_tests::cli::user::has(&output, parts);
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap()
    }

    /// Returns the names of the steps whose result in the JSON output is `result`.
    pub(super) fn steps(&self, result: &str) -> Vec<String> {
        let report = self.json();
        let steps = report["steps"].as_array().unwrap().iter().filter(|step| step["result"] == result);
        steps.map(|step| step["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Returns the write requests of the command. Access reviews do not count, because they store nothing.
    pub(super) fn writes(&self) -> impl Iterator<Item = &Exchange> {
        self.exchanges
            .iter()
            .filter(|exchange| exchange.method != "GET" && !exchange.is("POST", "accessreviews"))
    }
}
