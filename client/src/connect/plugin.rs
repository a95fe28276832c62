//! Runs the `exec` credential plugin of a kubeconfig, and keeps its token until it expires, as client-go does.
//!
//! kube's own support runs the plugin for every request in a token's last minute, and does not reveal the expiry.

use std::{
    io::{self, IsTerminal as _},
    process::{Command, ExitStatus, Stdio},
    sync::Arc,
};

use http::HeaderValue;
use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use tower::BoxError;

use crate::error::in_a_line;

/// Why a plugin provided no credentials. Each message follows the name of the command.
#[derive(Debug, thiserror::Error)]
pub(super) enum PluginError {
    #[error("cannot be started: {source}{}", detail(hint))]
    Start { source: io::Error, hint: String },
    #[error("failed ({status}){}", detail(stderr))]
    Failed { status: ExitStatus, stderr: String },
    // The parser's message could quote a secret.
    #[error("did not print an ExecCredential with a valid token or a client certificate")]
    Output,
}

fn detail(text: &str) -> String {
    let line = in_a_line(text);
    if line.is_empty() { line } else { format!(": {line}") }
}

#[derive(Deserialize)]
struct ExecCredential {
    status: Credentials,
}

/// The `status` of an `ExecCredential`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Credentials {
    token: Option<String>,
    expiration_timestamp: Option<Timestamp>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
}

impl Credentials {
    /// The client certificate and its key, in PEM.
    pub(super) fn certificate(&self) -> Option<(&str, &str)> {
        let certificate = self.client_certificate_data.as_deref().filter(|pem| !pem.is_empty());
        certificate.zip(self.client_key_data.as_deref())
    }

    fn authorization(&self) -> Option<HeaderValue> {
        let token = self.token.as_deref().filter(|token| !token.is_empty())?;
        let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
        header.set_sensitive(true);
        Some(header)
    }
}

/// Runs a plugin, and blocks until it exits.
pub(super) fn run(exec: &ExecConfig) -> Result<Credentials, PluginError> {
    let may_prompt = exec.interactive_mode != Some(ExecInteractiveMode::Never);
    let interactive = may_prompt && io::stdin().is_terminal();
    let mut request = json!({"apiVersion": exec.api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if let Some(cluster) = &exec.cluster {
        request["spec"]["cluster"] = json!(cluster);
    }
    let output = Command::new(exec.command.as_deref().unwrap_or_default())
        .args(exec.args.iter().flatten())
        .envs(exec.env.iter().flatten().filter_map(|entry| entry.get("name").zip(entry.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
        .stderr(if may_prompt { Stdio::inherit() } else { Stdio::piped() })
        .output()
        .map_err(|source| PluginError::Start {
            source,
            hint: exec.install_hint.clone().unwrap_or_default(),
        })?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(PluginError::Failed { status: output.status, stderr });
    }
    let ExecCredential { status } =
        serde_saphyr::from_slice(&output.stdout).map_err(|_| PluginError::Output)?;
    if status.authorization().is_none() && status.certificate().is_none() {
        return Err(PluginError::Output);
    }
    Ok(status)
}

/// A plugin and its latest token. Clones share them.
#[derive(Clone)]
pub(super) struct PluginToken {
    exec: Arc<ExecConfig>,
    latest: Arc<Mutex<Credentials>>,
}

impl PluginToken {
    /// Returns `None` if the plugin provides only a certificate.
    pub(super) fn new(exec: ExecConfig, first: Credentials) -> Option<Self> {
        first.authorization()?;
        Some(Self { exec: Arc::new(exec), latest: Arc::new(Mutex::new(first)) })
    }

    /// The value of `Authorization`. Concurrent requests share one run of the plugin, which outlives a caller that gives up.
    pub(super) async fn authorization(self) -> Result<HeaderValue, BoxError> {
        let mut latest = self.latest.lock_owned().await;
        let is_valid = latest.expiration_timestamp.is_none_or(|expiry| Timestamp::now() < expiry);
        if is_valid && let Some(header) = latest.authorization() {
            return Ok(header);
        }
        let exec = Arc::clone(&self.exec);
        let renewal = tokio::task::spawn_blocking(move || {
            *latest = run(&exec)?;
            latest.authorization().ok_or(PluginError::Output)
        });
        let command = self.exec.command.as_deref().unwrap_or_default();
        renewal.await?.map_err(|error| format!("the command {command:?} of the kubeconfig {error}").into())
    }
}
