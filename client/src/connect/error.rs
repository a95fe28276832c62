//! Errors that prevent a connection, worded for the person who has to fix them.

use std::{path::PathBuf, time::Duration};

use kube::config::{InClusterError, KubeconfigError};

use super::{kubeconfig::FileError, tls, token_file::TokenFileError};
use crate::error::{in_a_line, with_causes};

/// How long to wait for the API server at start-up.
pub(super) const REACHABLE_WITHIN: Duration = Duration::from_secs(10);
/// The prefix of values in the manifests that the operator has to edit.
pub(super) const PLACEHOLDER: &str = "REPLACE-";
/// Where a pod finds its service account (kubernetes.io, "Accessing the Kubernetes API from a Pod").
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// An API server that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No usable kubeconfig.
    #[error("kubeconfig {file}: {}", describe_kubeconfig(source))]
    Kubeconfig {
        /// The file.
        file: PathBuf,
        /// Why not.
        source: Box<FileError>,
    },
    /// Not in a cluster.
    #[error("no kubeconfig found (set KUBECONFIG or use --kubeconfig), and in-cluster configuration failed: {}", missing_in_pod(.0))]
    InCluster(#[from] InClusterError),
    /// Not where a request can go: kube's client takes it and panics at the first one.
    #[error("{}", invalid_server(.0))]
    Url(String),
    /// The kubeconfig leads elsewhere by now, where nobody asked for these controllers.
    #[error("the kubeconfig's server changed from {before} to {now}; restart to use it")]
    Moved {
        /// The server at the start.
        before: String,
        /// The server now.
        now: String,
    },
    /// No token to begin with.
    #[error("no token for {url}: {source}")]
    Token {
        /// The server.
        url: String,
        /// Why not.
        source: TokenFileError,
    },
    /// The program that gets the credentials gets none.
    #[error("no credentials for {url}: the command {command:?} of the kubeconfig {reason}")]
    Plugin {
        /// The server.
        url: String,
        /// The program.
        command: String,
        /// What it says, or why it says nothing.
        reason: String,
    },
    /// Credentials that kube's client panics at.
    #[error("invalid credentials for {0}; check the token for a line ending or another control character")]
    Unsendable(String),
    /// No client for it.
    #[error("cannot use {url}: {}", describe(source))]
    Client {
        /// The server.
        url: String,
        /// Why not.
        source: Box<kube::Error>,
    },
    /// It does not answer.
    #[error("cannot reach the API server at {url}: {}{}", describe(source), address_hint(url))]
    Unreachable {
        /// The server.
        url: String,
        /// Why not.
        source: Box<kube::Error>,
    },
    /// It takes the connection, and says nothing.
    #[error("cannot reach the API server at {url}: no response within {} s{}", REACHABLE_WITHIN.as_secs(), address_hint(url))]
    Silent {
        /// The server.
        url: String,
    },
    /// It knows us, and does not let us in.
    #[error("{url} rejected the credentials: {message}")]
    Refused {
        /// The server.
        url: String,
        /// What it says.
        message: String,
    },
}

/// kube's own messages repeat the path in debug notation, and the parser's `error:` prefix.
fn describe_kubeconfig(error: &FileError) -> String {
    match error {
        FileError::Read(KubeconfigError::ReadConfig(source, _)) => {
            format!("{source}; check --kubeconfig or KUBECONFIG")
        }
        error => with_causes(error).replacen("YAML: error: ", "YAML: ", 1),
    }
}

/// What of a pod's environment is not there, by its name.
pub(super) fn missing_in_pod(error: &InClusterError) -> String {
    let file = |name: &str, source: &std::io::Error| {
        format!("{SERVICE_ACCOUNT}/{name}: {source}; set automountServiceAccountToken: true on the pod")
    };
    match error {
        InClusterError::ReadEnvironmentVariable(source) => {
            format!("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT must be set: {source}")
        }
        InClusterError::ParseClusterPort(source) => format!("KUBERNETES_SERVICE_PORT: {source}"),
        InClusterError::ReadDefaultNamespace(source) => file("namespace", source),
        InClusterError::ReadCertificateBundle(source) => file("ca.crt", source),
        InClusterError::ParseClusterUrl(source) => {
            format!(
                "KUBERNETES_SERVICE_HOST is not a valid host ({source}); set it to the API server's address"
            )
        }
        InClusterError::ParseCertificates(source) => format!("{SERVICE_ACCOUNT}/ca.crt: {source}"),
    }
}

fn invalid_server(server: &str) -> String {
    if server.starts_with(PLACEHOLDER) {
        format!(
            "KUBERNETES_SERVICE_HOST is still the placeholder {server:?}; \
             set it to the address of the API server in manifests/proxy/kustomization.yaml"
        )
    } else {
        format!("the server {server:?} is not a valid http or https URL")
    }
}

/// kube prints a `Status` in its debug form.
fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => format!("HTTP {}: {}", status.code, in_a_line(&status.message)),
        error => with_causes(error) + tls::limit(error),
    }
}

/// Advice for an unreachable address that came from the pod's environment.
fn address_hint(url: &str) -> &'static str {
    if std::env::var("KUBERNETES_SERVICE_HOST").is_ok_and(|host| !host.is_empty() && url.contains(&host)) {
        "; set KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT to an address that this pod can reach \
         (`kubectl cluster-info` prints one; a cluster IP works only once a Service proxy runs on the node)"
    } else {
        ""
    }
}
