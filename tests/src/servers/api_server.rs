//! The API server that a system test runs against.
//!
//! The environment selects the server. These rules are tried in order:
//!
//! 1. If `SCM_TEST_KUBECONFIG` is set, the test uses the cluster of that kubeconfig.
//! 2. If `KUBEBUILDER_ASSETS` is set, the test starts a real kube-apiserver from the binaries in that directory (etcd, kube-apiserver and
//!    kubectl, as in envtest).
//! 3. Otherwise, the test starts the lab.
//!
//! In each case, the test gets all permissions, our CRDs and its own namespace. When the test runs a program against the server, that
//! program has the permissions of a service account from `manifests/`.

use std::{env, ffi::OsString, fmt, path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, header};
use parking_lot::Mutex;
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

use crate::{
    case::ServerOptions,
    servers::{
        account::{self, Account, UnreadableManifest},
        http::{Client, HttpError, Target, request},
        launch::{LaunchError, Launcher, Server, kubeconfig_as},
        real_server::RealServer,
    },
};

/// The environment variable that holds the path of a cluster's kubeconfig.
pub const CLUSTER: &str = "SCM_TEST_KUBECONFIG";
/// The environment variable that holds the directory of a real API server's binaries.
pub const ASSETS: &str = "KUBEBUILDER_ASSETS";
/// The placeholder for the test's namespace in paths.
const NAMESPACE_PLACEHOLDER: &str = "{namespace}";
const SERVICE_CIDR: &str = "10.96.0.0/16";
const NODE_PORTS: &str = "30000-32767";
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CRDS: [&str; 3] = [
    include_str!("../../../manifests/crds/nodeportranges.yaml"),
    include_str!("../../../manifests/crds/nodeports.yaml"),
    include_str!("../../../manifests/crds/servicepools.yaml"),
];
/// A cluster is shared, so only one test may use it at a time.
static CLUSTER_LOCK: Semaphore = Semaphore::const_new(1);
/// Limits how many kube-apiservers run at a time.
static SERVER_PERMITS: Semaphore = Semaphore::const_new(3);

/// The kind of server to run against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerChoice {
    /// An existing cluster, identified by its kubeconfig. Its own endpoint controllers must be disabled.
    Cluster(PathBuf),
    /// A kube-apiserver that is started from the binaries in this directory.
    Assets(PathBuf),
    /// The lab.
    Lab,
}

impl ServerChoice {
    /// Returns the server that the environment variables select.
    pub fn from_environment() -> Self {
        Self::from_variables(|name| env::var_os(name))
    }

    fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let path_from = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        path_from(CLUSTER).map(Self::Cluster).or(path_from(ASSETS).map(Self::Assets)).unwrap_or(Self::Lab)
    }
}

impl fmt::Display for ServerChoice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(file) => write!(formatter, "the cluster of {CLUSTER}={}", file.display()),
            Self::Assets(dir) => write!(formatter, "the kube-apiserver in {ASSETS}={}", dir.display()),
            Self::Lab => write!(formatter, "the lab (neither {CLUSTER} nor {ASSETS} is set)"),
        }
    }
}

/// A server failed, or did not reach an expected state in time.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The server failed to start or to stop.
    #[error(transparent)]
    Launch(#[from] LaunchError),
    /// A request got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A manifest that should be installed on the server cannot be read.
    #[error(transparent)]
    Manifest(#[from] UnreadableManifest),
    /// The server rejected a request.
    #[error("{method} {path}: {response}")]
    Rejected {
        /// The method of the request.
        method: String,
        /// The path of the request.
        path: String,
        /// The body of the response.
        response: Value,
    },
    /// A wait timed out.
    #[error("timed out waiting for: {what}; last seen: {seen}")]
    Timeout {
        /// A description of the expected state.
        what: String,
        /// The last state that was observed.
        seen: String,
    },
}

impl From<std::io::Error> for ServerError {
    fn from(error: std::io::Error) -> Self {
        Self::Launch(error.into())
    }
}

/// The server's processes. For an existing cluster, `Real` holds the `kubectl proxy` that connects to it.
#[derive(Debug)]
enum Backend {
    Lab(Box<Server>),
    Real(Box<RealServer>),
}

/// A server to run against.
#[derive(Debug)]
pub struct ApiServer {
    /// A client with all permissions.
    pub client: Client,
    /// The server's address and credentials.
    pub target: Target,
    /// The namespace of this test.
    pub namespace: String,
    choice: ServerChoice,
    /// The paths of the objects that the test created outside its namespace.
    created: Mutex<Vec<String>>,
    backend: Backend,
    /// This is the last field, so the permit is released after everything else is dropped.
    _permit: Option<SemaphorePermit<'static>>,
}

/// Returns the Service CIDR and the node port range of the servers that this module starts.
pub fn ranges() -> ServerOptions {
    ServerOptions { service_cidrs: vec![SERVICE_CIDR.to_owned()], node_port_range: NODE_PORTS.to_owned() }
}

impl ApiServer {
    /// Starts the server that the environment selects, and prints which server that is. By default, `binary` is started as a lab
    /// without controllers.
    pub async fn start(binary: &str) -> Result<Self, ServerError> {
        let choice = ServerChoice::from_environment();
        println!("this test runs against {choice}");
        let (permit, real) = match &choice {
            ServerChoice::Lab => {
                return Self::with_namespace_and_crds(Self::lab(binary, &["--controllers", "none"]).await?)
                    .await;
            }
            // The semaphores are never closed.
            ServerChoice::Cluster(file) => {
                (CLUSTER_LOCK.acquire().await.ok(), RealServer::reach(file).await?)
            }
            ServerChoice::Assets(dir) => {
                (SERVER_PERMITS.acquire().await.ok(), RealServer::start(dir, &ranges()).await?)
            }
        };
        let target = real.target.clone();
        Self::with_namespace_and_crds(Self {
            _permit: permit,
            ..Self::new(choice, target, Backend::Real(Box::new(real)))
        })
        .await
    }

    /// Starts the kube-apiserver in the directory `assets`, with these ranges.
    pub async fn real(assets: PathBuf, options: &ServerOptions) -> Result<Self, ServerError> {
        let (permit, real) =
            (SERVER_PERMITS.acquire().await.ok(), RealServer::start(&assets, options).await?);
        let target = real.target.clone();
        Self::with_namespace_and_crds(Self {
            _permit: permit,
            ..Self::new(ServerChoice::Assets(assets), target, Backend::Real(Box::new(real)))
        })
        .await
    }

    /// Starts a lab with these arguments, to test behaviour that only the lab has. The namespace is `default`.
    pub async fn lab(binary: &str, extra_flags: &[&str]) -> Result<Self, ServerError> {
        Self::lab_with_ranges(binary, &ranges(), extra_flags).await
    }

    /// Like [`Self::lab`], but with other Service CIDRs or node ports.
    pub async fn lab_with_ranges(
        binary: &str,
        ranges: &ServerOptions,
        extra_flags: &[&str],
    ) -> Result<Self, ServerError> {
        let server = Launcher::Binary(binary.into()).start(ranges, extra_flags).await?;
        Ok(Self::new(ServerChoice::Lab, server.target.clone(), Backend::Lab(Box::new(server))))
    }

    fn new(choice: ServerChoice, target: Target, backend: Backend) -> Self {
        let client = Client::new(target.clone());
        let (namespace, created) = ("default".to_owned(), Mutex::default());
        Self { client, target, namespace, choice, created, backend, _permit: None }
    }

    /// Creates the test's namespace, and installs our CRDs.
    async fn with_namespace_and_crds(mut self) -> Result<Self, ServerError> {
        self.namespace = format!("scm-test-{:08x}", rand::rng().random::<u32>());
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}});
        self.send("POST", "/api/v1/namespaces", &object).await?;
        if matches!(self.choice, ServerChoice::Cluster(_)) {
            // Pods need the default service account, which a controller creates in a cluster.
            let account = "/api/v1/namespaces/{namespace}/serviceaccounts/default";
            self.until("the default ServiceAccount", account, |object| object["metadata"].is_object())
                .await?;
        }
        if !self.is_lab() {
            self.install_crds().await?;
        }
        Ok(self)
    }

    async fn install_crds(&self) -> Result<(), ServerError> {
        for manifest in CRDS {
            for object in account::documents(manifest)? {
                self.apply(&object).await?;
                let spec = &object["spec"];
                let [group, version, plural] =
                    [&spec["group"], &spec["versions"][0]["name"], &spec["names"]["plural"]]
                        .map(|value| value.as_str().unwrap_or_default());
                let path = format!("/apis/{group}/{version}/{plural}");
                self.until("the CRD", &path, |list| list["items"].is_array()).await?;
            }
        }
        Ok(())
    }

    /// Whether the server is the lab, which has no RBAC and has our CRDs built in.
    pub fn is_lab(&self) -> bool {
        self.choice == ServerChoice::Lab
    }

    /// Returns the reason why the server cannot call an admission webhook on this machine, or `None` if it can.
    pub fn cannot_call_webhooks(&self) -> Option<&'static str> {
        match self.choice {
            ServerChoice::Lab => Some("the lab does not call admission webhooks"),
            ServerChoice::Cluster(_) => {
                Some("the API server of a cluster cannot reach a webhook on this machine")
            }
            ServerChoice::Assets(_) => None,
        }
    }

    /// Replaces `{namespace}` in a path with the test's namespace.
    pub fn at(&self, path: &str) -> String {
        path.replace(NAMESPACE_PLACEHOLDER, &self.namespace)
    }

    /// Returns the path of a resource in the test's namespace. An empty `group` means the core group.
    pub fn path(&self, group: &str, resource: &str) -> String {
        let prefix = if group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{group}") };
        format!("{prefix}/namespaces/{}/{resource}", self.namespace)
    }

    /// Sends a request that must succeed, and returns the response.
    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, ServerError> {
        let path = self.at(path);
        let (code, response) = self.client.call(method, &path, body).await?;
        if !(200..300).contains(&code) {
            return Err(ServerError::Rejected { method: method.to_owned(), path, response });
        }
        if method == "POST" && !path.contains("/namespaces") {
            let name = response["metadata"]["name"].as_str().unwrap_or_default();
            self.created.lock().push(format!("{path}/{name}"));
        }
        Ok(response)
    }

    /// Applies an object from a manifest, and returns its path.
    pub async fn apply(&self, object: &Value) -> Result<String, ServerError> {
        let path = account::path(object);
        let query = "?fieldManager=service-tests&force=true";
        let mut patch = request("PATCH", &format!("{path}{query}"), Bytes::from(object.to_string()))?;
        let kind = HeaderValue::from_static("application/apply-patch+yaml");
        patch.headers_mut().insert(header::CONTENT_TYPE, kind);
        let reply = self.client.send(patch).await?;
        if (200..300).contains(&reply.code) {
            return Ok(path);
        }
        Err(ServerError::Rejected { method: "PATCH".to_owned(), path, response: reply.json() })
    }

    /// Polls a path until the response satisfies `condition`.
    pub async fn until(
        &self,
        what: &str,
        path: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, ServerError> {
        let (start, path) = (Instant::now(), self.at(path));
        loop {
            let (_, seen) = self.client.get(&path).await?;
            if condition(&seen) {
                return Ok(seen);
            }
            check_timeout(start, what, || seen.to_string())?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a kubeconfig for the server, with all permissions.
    pub fn kubeconfig(&self) -> String {
        kubeconfig_as(&self.target.url(), None)
    }

    /// Creates a service account and its roles, and returns a kubeconfig that impersonates the account. `url` is the URL of the
    /// server, or of a proxy in front of the server.
    ///
    /// For the lab, which has no RBAC, this creates nothing and returns an administrator's kubeconfig.
    pub async fn kubeconfig_of(&self, account: Account, url: &str) -> Result<String, ServerError> {
        if self.is_lab() {
            return Ok(kubeconfig_as(url, None));
        }
        for object in account.objects()? {
            self.apply(&object).await?;
        }
        Ok(kubeconfig_as(url, account.user()?.as_deref()))
    }

    /// Saves a snapshot of a kube-apiserver's etcd.
    pub async fn snapshot(&mut self) -> Result<(), ServerError> {
        Ok(self.real_server()?.snapshot().await?)
    }

    /// Restores the saved snapshot and raises etcd's revision; see [`RealServer::restore`].
    pub async fn restore(&mut self) -> Result<(), ServerError> {
        Ok(self.real_server()?.restore().await?)
    }

    /// Returns the handle of the real kube-apiserver. Fails if the server is the lab.
    pub fn real_server(&mut self) -> std::io::Result<&mut RealServer> {
        match &mut self.backend {
            Backend::Real(server) => Ok(server),
            Backend::Lab(_) => Err(std::io::Error::other("the lab has no etcd")),
        }
    }

    /// Deletes the objects that the test created, and stops the server's processes.
    pub async fn stop(self) -> Result<(), ServerError> {
        let mut created = self.created.into_inner();
        if self.namespace != "default" {
            let namespace = format!("/api/v1/namespaces/{}", self.namespace);
            // The next test may need the same IP address or port, and deleting a namespace is slow, so delete the Services first.
            let services = format!("{namespace}/services");
            let (_, list) = self.client.get(&services).await?;
            let items = list["items"].as_array().into_iter().flatten();
            let names = items.filter_map(|service| service["metadata"]["name"].as_str());
            created.extend(names.map(|name| format!("{services}/{name}")));
            created.push(namespace);
        }
        for path in &created {
            // An object that is already deleted is not an error.
            self.client.call("DELETE", path, &Value::Null).await?;
        }
        match self.backend {
            Backend::Lab(server) => server.stop().await?,
            Backend::Real(server) => server.stop().await?,
        }
        Ok(())
    }
}

/// Fails if `TIMEOUT` has passed since `start`.
pub(crate) fn check_timeout(
    start: Instant,
    what: &str,
    seen: impl FnOnce() -> String,
) -> Result<(), ServerError> {
    if start.elapsed() < TIMEOUT {
        Ok(())
    } else {
        Err(ServerError::Timeout { what: what.to_owned(), seen: seen() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_selects_the_server_and_a_cluster_takes_precedence() {
        let choice_for = |set: &[(&str, &str)]| {
            ServerChoice::from_variables(|name| {
                set.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into())
            })
        };
        assert_eq!(choice_for(&[]), ServerChoice::Lab);
        assert_eq!(choice_for(&[(ASSETS, "")]), ServerChoice::Lab);
        assert_eq!(choice_for(&[(ASSETS, "/bin")]), ServerChoice::Assets("/bin".into()));
        assert_eq!(choice_for(&[(ASSETS, "/bin"), (CLUSTER, "/kc")]), ServerChoice::Cluster("/kc".into()));
        assert!(
            choice_for(&[]).to_string().contains(CLUSTER),
            "the description explains why the test runs against the lab"
        );
    }
}
