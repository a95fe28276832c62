//! Runs the `exec` credential plugin of a kubeconfig, and keeps its token until it expires, as client-go does.
//!
//! `docs/decisions/0058-plumbing.md` explains why kube's support for plugins is not used.

use std::{
    io::{self, IsTerminal as _},
    process::{Command, ExitStatus, Stdio},
    sync::Arc,
};

use http::HeaderValue;
use jiff::{Timestamp, civil::Date};
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::json;
use tokio::sync::Mutex;
use tower::BoxError;

use crate::error::single_line;

/// Why a plugin provided no credentials. Each message is worded to be printed after the name of the command.
#[derive(Debug, thiserror::Error)]
pub(super) enum PluginError {
    #[error("cannot be started: {source}{}", colon_suffix(hint))]
    Start { source: io::Error, hint: String },
    #[error("failed ({status}){}", colon_suffix(stderr))]
    Failed { status: ExitStatus, stderr: String },
    // The parser's error is omitted, because it could quote a secret.
    #[error("did not print an ExecCredential with a valid token or a client certificate")]
    Output,
}

/// Formats `text` as a one-line suffix for a message, with a leading colon. Returns an empty string if `text` is blank.
fn colon_suffix(text: &str) -> String {
    let line = single_line(text);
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
    #[serde(default, deserialize_with = "deserialize_expiry")]
    expiration_timestamp: Option<Timestamp>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
}

/// Go accepts times that jiff does not, such as `9999-12-31T23:59:59Z`. Credentials with such an expiry time are used until the server
/// rejects them.
fn deserialize_expiry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Timestamp>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let has_date = text.split_once('T').is_some_and(|(date, _)| date.parse::<Date>().is_ok());
    match text.parse() {
        Ok(time) => Ok(Some(time)),
        Err(_) if has_date => Ok(None),
        Err(error) => Err(D::Error::custom(error)),
    }
}

impl Credentials {
    fn parse(output: &[u8]) -> Option<Self> {
        let ExecCredential { status } = crate::settings_file::parse(str::from_utf8(output).ok()?).ok()?;
        (status.authorization().is_some() || status.certificate().is_some()).then_some(status)
    }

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
    let output =
        Command::new(exec.command.as_deref().unwrap_or_default())
            .args(exec.args.iter().flatten())
            .envs(exec.env.iter().flatten().filter_map(|entry| {
                Some((entry.get("name")?, entry.get("value").map_or("", String::as_str)))
            }))
            .env("KUBERNETES_EXEC_INFO", request.to_string())
            .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
            .stderr(if may_prompt { Stdio::inherit() } else { Stdio::piped() })
            .output()
            .map_err(|source| PluginError::Start {
                source,
                hint: exec.install_hint.clone().unwrap_or_default(),
            })?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy_owned(output.stderr);
        return Err(PluginError::Failed { status: output.status, stderr });
    }
    Credentials::parse(&output.stdout).ok_or(PluginError::Output)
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

    /// The value of `Authorization`. Concurrent requests share one run of the plugin, which continues even if a caller gives up.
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

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// `expires` is whether the parsed credentials have an expiry time, or `None` if parsing must fail.
    #[rstest]
    #[case::ordinary(r#""expirationTimestamp": "2099-01-01T00:00:00Z""#, Some(true))]
    #[case::never(r#""expirationTimestamp": "9999-12-31T23:59:59Z""#, Some(false))]
    #[case::long_fraction(r#""expirationTimestamp": "2099-01-01T00:00:00.1234567891234Z""#, Some(false))]
    #[case::null(r#""expirationTimestamp": null"#, Some(false))]
    #[case::duplicate_key(r#""token": "u""#, Some(false))]
    #[case::not_a_time(r#""expirationTimestamp": "soon""#, None)]
    fn parse_accepts_the_expiry_times_that_kubectl_accepts(
        #[case] field: &str,
        #[case] expires: Option<bool>,
    ) {
        let output = format!(r#"{{"status": {{"token": "t", {field}}}}}"#);
        let credentials = Credentials::parse(output.as_bytes());
        assert_eq!(credentials.map(|credentials| credentials.expiration_timestamp.is_some()), expires);
    }
}
