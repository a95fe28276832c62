//! Errors that prevent a connection, worded for the person who has to fix them.

use std::{path::PathBuf, time::Duration};

use kube::config::{InClusterError, KubeconfigError};

use super::{kubeconfig::FileError, tls, token_file::TokenFileError};
use crate::error::{single_line, with_causes};

/// How long to wait for the API server at start-up.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The prefix of values in the manifests that the operator has to edit.
pub(super) const PLACEHOLDER: &str = "REPLACE-";
/// Where a pod finds its service account (kubernetes.io, "Accessing the Kubernetes API from a Pod").
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Why the API server cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The kubeconfig is unusable.
    #[error("kubeconfig {file}: {}", describe_kubeconfig(source))]
    Kubeconfig {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        source: Box<FileError>,
    },
    /// There is no kubeconfig, and the in-cluster configuration failed.
    #[error("no kubeconfig found (set KUBECONFIG or use --kubeconfig), and in-cluster configuration failed: {}", describe_in_cluster_error(.0))]
    InCluster(#[from] InClusterError),
    /// The server's address is not a valid HTTP or HTTPS URL. kube's client would accept it and panic at the first request.
    #[error("{}", invalid_server(.0))]
    Url(String),
    /// The kubeconfig now names a different server than it did at startup.
    #[error("the kubeconfig's server changed from {before} to {now}; restart to use it")]
    Moved {
        /// The server at startup.
        before: String,
        /// The server that the kubeconfig names now.
        now: String,
    },
    /// The token file could not be read initially.
    #[error("no token for {url}: {source}")]
    Token {
        /// The server.
        url: String,
        /// The underlying error.
        source: TokenFileError,
    },
    /// The credential plugin provided no credentials.
    #[error("no credentials for {url}: the command {command:?} of the kubeconfig {reason}")]
    Plugin {
        /// The server.
        url: String,
        /// The plugin's command.
        command: String,
        /// The plugin's error output, or why it produced no credentials.
        reason: String,
    },
    /// The credentials cannot be sent in a header, which makes kube's client panic.
    #[error("invalid credentials for {0}; check the token for a line ending or another control character")]
    Unsendable(String),
    /// The client could not be built.
    #[error("cannot use {url}: {}", describe(source))]
    Client {
        /// The server.
        url: String,
        /// The underlying error.
        source: Box<kube::Error>,
    },
    /// The server is unreachable.
    #[error("cannot reach the API server at {url}: {}{}", describe(source), address_hint(url))]
    Unreachable {
        /// The server.
        url: String,
        /// The underlying error.
        source: Box<kube::Error>,
    },
    /// The server accepts the connection but does not respond.
    #[error("cannot reach the API server at {url}: no response within {} s{}", STARTUP_TIMEOUT.as_secs(), address_hint(url))]
    Silent {
        /// The server.
        url: String,
    },
    /// The server rejected the credentials.
    #[error("{url} rejected the credentials: {message}")]
    Refused {
        /// The server.
        url: String,
        /// The server's message.
        message: String,
    },
}

impl ClusterError {
    /// Whether the message already says how to correct an unreachable address.
    #[must_use]
    pub fn has_address_hint(&self) -> bool {
        matches!(self, Self::Unreachable { url, .. } | Self::Silent { url } if !address_hint(url).is_empty())
    }

    /// Appends `problems` to the message if invalid credentials can cause this error. Each entry describes an invalid credential,
    /// such as an expired certificate. The server gives no such detail: it only responds with "Unauthorized" or sends a TLS alert.
    pub(super) fn with_credential_problems(self, problems: &[String]) -> Self {
        if problems.is_empty() {
            return self;
        }
        let problems = problems.join("; ");
        match self {
            Self::Refused { url, message } => {
                Self::Refused { url, message: format!("{message}; {problems}") }
            }
            Self::Unreachable { url, source } if tls::cause(&*source).is_some() => {
                let message = format!("{}; {problems}", describe(&source));
                Self::Unreachable { url, source: Box::new(kube::Error::Service(message.into())) }
            }
            error => error,
        }
    }
}

/// Describes a kubeconfig error. kube's own messages repeat the path in debug notation.
fn describe_kubeconfig(error: &FileError) -> String {
    match error {
        FileError::Read(KubeconfigError::ReadConfig(source, _)) => {
            format!("{source}; check --kubeconfig or KUBECONFIG")
        }
        error => with_causes(error),
    }
}

/// Describes which variable or file of a pod's environment is missing or invalid.
pub(super) fn describe_in_cluster_error(error: &InClusterError) -> String {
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

/// Describes a client error. kube's own message would print a `Status` in its debug form.
fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => format!("HTTP {}: {}", status.code, single_line(&status.message)),
        // kube's message would print the proxy's password.
        kube::Error::ProxyProtocolUnsupported { proxy_url } => format!(
            "the proxy's scheme {:?} is not supported; use http, https, socks5 or socks5h",
            proxy_url.scheme_str().unwrap_or_default()
        ),
        error => {
            with_causes(error)
                + tls::rustls_limitation(error)
                + tls::server_expiry(error).unwrap_or_default().as_str()
        }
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
