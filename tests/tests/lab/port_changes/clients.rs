//! Runs the real kubectl and Helm against kube-apiserver, and intercepts their writes of Services and Deployments.

use std::sync::Arc;

use axum::extract::State;
use bytes::Bytes;
use http::{Method, StatusCode, header::CONTENT_TYPE, request::Parts};
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_tests::servers::{
    api_server::ApiServer,
    http::{Client, request},
    launch::kubeconfig_as,
};
use tempfile::TempDir;
use tokio::process::Command;

/// A request that writes the object with this name.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) name: String,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) content_type: String,
    pub(super) body: String,
}

struct Interceptor {
    server: Client,
    writes: Mutex<Vec<Write>>,
}

/// Forwards a request, unless it writes a Service or a Deployment. Such a write is only recorded, and appears to succeed.
async fn intercept(
    State(state): State<Arc<Interceptor>>,
    parts: Parts,
    body: Bytes,
) -> (StatusCode, [(http::HeaderName, &'static str); 1], Bytes) {
    let (path, json) = (parts.uri.path(), [(CONTENT_TYPE, "application/json")]);
    let content_type = parts.headers.get(CONTENT_TYPE).cloned();
    let mut forwarded = request(parts.method.as_str(), &parts.uri.to_string(), body.clone()).unwrap();
    forwarded.headers_mut().extend(content_type.clone().map(|value| (CONTENT_TYPE, value)));
    if parts.method != Method::GET && (path.contains("/services") || path.contains("/deployments")) {
        let object: Value = serde_json::from_slice(&body).unwrap();
        state.writes.lock().push(Write {
            name: object["metadata"]["name"].as_str().or(path.rsplit('/').next()).unwrap().to_owned(),
            method: parts.method.clone(),
            path: parts.uri.to_string(),
            content_type: content_type.unwrap().to_str().unwrap().to_owned(),
            body: object.to_string(),
        });
        if parts.method == Method::POST {
            return (StatusCode::CREATED, json, body);
        }
        forwarded = request("GET", path, Bytes::new()).unwrap();
    }
    let response = state.server.send(forwarded).await.unwrap();
    (StatusCode::from_u16(response.code).unwrap(), json, response.body)
}

/// kubectl and Helm. Each method returns the requests that the program would send for a list of objects.
pub(super) struct Clients {
    interceptor: Arc<Interceptor>,
    namespace: String,
    home: TempDir,
}

impl Clients {
    pub(super) async fn start(server: &ApiServer) -> Self {
        let interceptor =
            Arc::new(Interceptor { server: Client::new(server.target.clone()), writes: Mutex::default() });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kubeconfig = kubeconfig_as(&format!("http://{}", listener.local_addr().unwrap()), None);
        let router = axum::Router::new().fallback(intercept).with_state(Arc::clone(&interceptor));
        tokio::spawn(axum::serve(listener, router).into_future());
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join("chart/templates")).unwrap();
        std::fs::write(home.path().join("chart/Chart.yaml"), "{apiVersion: v2, name: a, version: 1.0.0}")
            .unwrap();
        std::fs::write(home.path().join("kubeconfig"), kubeconfig).unwrap();
        Self { interceptor, namespace: server.namespace.clone(), home }
    }

    pub(super) async fn apply(&self, objects: &[Value]) -> Vec<Write> {
        self.write_list(objects);
        self.run("kubectl apply -f list.json --validate=false --openapi-patch=false").await
    }

    pub(super) async fn edit(&self, objects: &[Value]) -> Vec<Write> {
        self.write_list(objects);
        self.run("kubectl edit -f list.json -o json --validate=false").await
    }

    pub(super) async fn upgrade(&self, release: &str, objects: &[Value]) -> Vec<Write> {
        let documents: Vec<String> = objects.iter().map(|object| format!("{object:#}")).collect();
        std::fs::write(self.home.path().join("chart/templates/all.yaml"), documents.join("\n---\n")).unwrap();
        let options = "--server-side=false --take-ownership --disable-openapi-validation --qps=1000";
        self.run(&format!("helm upgrade --install {release} ./chart {options}")).await
    }

    fn write_list(&self, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        std::fs::write(self.home.path().join("list.json"), list.to_string()).unwrap();
    }

    async fn run(&self, line: &str) -> Vec<Write> {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap());
        command.args(words).args(["--namespace", &self.namespace]).current_dir(self.home.path());
        command
            .env("HOME", self.home.path())
            .env("KUBECONFIG", "kubeconfig")
            .env("KUBE_EDITOR", "cp list.json");
        let output = command.output().await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        // If the ports of one number are not adjacent, the client itself may fail to compute a patch. It then sends none for that object.
        assert!(
            output.status.success() || errors.contains("doesn't match $setElementOrder"),
            "{line}: {errors}"
        );
        std::mem::take(&mut self.interceptor.writes.lock())
    }
}
