//! Runs the controllers as a separate process against a server, through a proxy that records their requests.

use bytes::Bytes;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::Command,
    time::{Duration, Instant, sleep},
};

use crate::servers::{
    account::Account,
    api_server::{ApiServer, ServerError, check_timeout},
    http::{Client, Target, request},
    launch::{LaunchError, secure_port, start_controllers},
    process::Process,
    proxy::Proxy,
};

/// The path of the Services in the test's namespace.
pub const SERVICES: &str = "/api/v1/namespaces/{namespace}/services";
/// The path of the Pods in the test's namespace.
pub const PODS: &str = "/api/v1/namespaces/{namespace}/pods";
/// The path of the Endpoints in the test's namespace.
pub const ENDPOINTS: &str = "/api/v1/namespaces/{namespace}/endpoints";
/// The path of the Events in the test's namespace.
pub const EVENTS: &str = "/api/v1/namespaces/{namespace}/events";
/// The path of the EndpointSlices in the test's namespace.
pub const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices";
/// The path of this project's own API group, which contains its CRDs.
pub const OWN: &str = "/apis/service-control-plane.io/v1alpha1";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A server, and controllers that run against it. In paths, `{namespace}` stands for the test's namespace.
#[derive(Debug)]
pub struct ExternalControllers {
    /// The server.
    pub server: ApiServer,
    /// The proxy that records the controllers' requests.
    pub proxy: Proxy,
    controllers: Process,
    _dir: TempDir,
}

impl ExternalControllers {
    /// Starts a server, creates each of `objects` at its path, and then starts the controllers with `binary run` and `extra_flags`. The
    /// controllers have the permissions of `account`.
    pub async fn start(
        binary: &str,
        account: Account,
        objects: &[(&str, Value)],
        extra_flags: &[&str],
    ) -> Result<Self, ServerError> {
        let server = ApiServer::start(binary).await?;
        for (path, object) in objects {
            server.send("POST", path, object).await?;
        }
        Self::on(server, binary, account, extra_flags).await
    }

    /// Starts controllers against a running server.
    pub async fn on(
        server: ApiServer,
        binary: &str,
        account: Account,
        extra_flags: &[&str],
    ) -> Result<Self, ServerError> {
        let proxy = Proxy::start(server.target.clone()).await?;
        let dir = tempfile::tempdir()?;
        let kubeconfig = dir.path().join("kubeconfig");
        std::fs::write(&kubeconfig, server.kubeconfig_of(account, &proxy.url()).await?)?;
        let mut command = Command::new(binary);
        command.arg("run").arg(format!("--kubeconfig={}", kubeconfig.display())).args(extra_flags);
        let controllers = start_controllers(command, &dir.path().join("log")).await?;
        Ok(Self { server, proxy, controllers, _dir: dir })
    }

    /// Sends the server a request that must succeed, and returns the response.
    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, ServerError> {
        self.server.send(method, path, body).await
    }

    /// Polls a path until the response satisfies `condition`.
    pub async fn until(
        &self,
        what: &str,
        path: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, ServerError> {
        self.server.until(what, path, condition).await
    }

    /// Waits until the controllers have sent a request with this verb and resource.
    pub async fn until_requested(&self, verb: &str, resource: &str) -> Result<(), ServerError> {
        let start = Instant::now();
        while !self
            .proxy
            .requests()
            .iter()
            .any(|request| request.verb == verb && request.resource == resource)
        {
            check_timeout(start, &format!("{verb} {resource}"), || self.controllers.output())?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until a line of the controllers' log has all of `words`.
    pub async fn until_logged(&self, words: &[&str]) -> Result<(), ServerError> {
        let start = Instant::now();
        let has_all_words = |line: &str| words.iter().all(|word| line.contains(word));
        while !self.controllers.output().lines().any(has_all_words) {
            check_timeout(start, &format!("a line with {words:?}"), || self.controllers.output())?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// What the controllers have logged.
    pub fn output(&self) -> String {
        self.controllers.output()
    }

    /// Sends a GET request to the controllers' secure port, with an optional token.
    pub async fn get_from_controllers(
        &self,
        path: &str,
        token: Option<&str>,
    ) -> Result<(u16, String), LaunchError> {
        self.send_to_controllers("GET", path, "", token).await
    }

    /// Sends a request with any method and body to the controllers' secure port.
    pub async fn send_to_controllers(
        &self,
        method: &str,
        path: &str,
        body: &str,
        token: Option<&str>,
    ) -> Result<(u16, String), LaunchError> {
        let target = Target { token: token.map(ToOwned::to_owned), ..secure_port(&self.controllers)? };
        let response = Client::new(target).send(request(method, path, Bytes::from(body.to_owned()))?).await?;
        Ok((response.code, String::from_utf8_lossy(&response.body).into_owned()))
    }

    /// Sends the controllers a signal, given by name.
    pub async fn signal(&self, name: &str) -> Result<(), LaunchError> {
        Ok(self.controllers.signal(name).await?)
    }

    /// Kills the controllers, and returns the server.
    pub async fn kill(self) -> Result<ApiServer, ServerError> {
        self.controllers.kill().await.map_err(LaunchError::from)?;
        Ok(self.server)
    }

    /// Stops the controllers gracefully, and then the server.
    pub async fn stop(self) -> Result<(), ServerError> {
        self.controllers.terminate().await.map_err(LaunchError::from)?;
        self.server.stop().await
    }
}
