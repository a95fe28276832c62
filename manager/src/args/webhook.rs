//! `webhook`: the admission webhook in front of a real API server.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches as _};
use service_allocators::NodePortRange;
use service_allocators::pools::{Share, ShareError};
use service_controllers::webhook::server::SHUTDOWN_DELAY;

use super::{GoDuration, LoggingArgs, ServingArgs};

/// Flags of `webhook`.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct WebhookArgs {
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then to the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Port for admission requests; 0 picks a free port.
    #[arg(long, env = "SCM_WEBHOOK_PORT", value_name = "PORT", default_value_t = 9443)]
    pub webhook_port: u16,
    /// Index of this replica, from 0. Optional: it only keeps replicas from picking the same address or port while they cannot write their
    /// shared Lease.
    #[arg(long, env = "SCM_REPLICA_INDEX", value_name = "N", default_value_t = 0)]
    pub replica_index: u32,
    /// Number of replicas, for --replica-index.
    #[arg(long, env = "SCM_REPLICAS", value_name = "N", default_value_t = 1)]
    pub replicas: u32,
    /// The API server's node port range.
    #[arg(
        long,
        env = "SCM_SERVICE_NODE_PORT_RANGE",
        value_name = "FIRST-LAST",
        default_value = "30000-32767"
    )]
    pub service_node_port_range: NodePortRange,
    /// The webhook's Service. Its name is also used for the generated certificate, and for the Lease in which replicas reserve addresses
    /// and ports. In a pod, the default namespace is the pod's own.
    #[arg(
        long,
        env = "SCM_WEBHOOK_SERVICE",
        value_name = "NAMESPACE/NAME",
        default_value = "kube-system/service-webhook"
    )]
    pub webhook_service: ServiceName,
    /// Name of the MutatingWebhookConfiguration and the ValidatingWebhookConfiguration whose caBundle receives the
    /// generated CA.
    #[arg(
        long,
        env = "SCM_WEBHOOK_CONFIGURATION",
        value_name = "NAME",
        default_value = "service-control-plane"
    )]
    pub webhook_configuration: String,
    /// The port for metrics and readiness. The webhook's port uses the same address and certificate.
    #[command(flatten)]
    pub serving: ServingArgs,
    /// Logging.
    #[command(flatten)]
    pub logging: LoggingArgs,
}

impl WebhookArgs {
    /// Returns this replica's share of the free addresses and ports. Replicas use different shares to avoid collisions.
    pub fn share(&self) -> Result<Share, ShareError> {
        Share::new(self.replica_index, self.replicas)
    }
}

// The flags that the binary adds to `webhook`. This is not a doc comment, because clap would use it as the command's description.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = None::<&str>)]
pub(crate) struct WebhookFlags {
    /// How long to keep serving after SIGTERM, while the pod's endpoint is removed. A second signal ends the wait.
    #[arg(long, env = "SCM_SHUTDOWN_DELAY_DURATION", value_name = "DURATION", default_value_t = GoDuration(SHUTDOWN_DELAY))]
    pub(crate) shutdown_delay_duration: GoDuration,
    /// Whether `--webhook-service` was left at its default.
    #[arg(skip)]
    pub(crate) uses_default_service: bool,
}

impl Default for WebhookFlags {
    fn default() -> Self {
        Self { shutdown_delay_duration: GoDuration(SHUTDOWN_DELAY), uses_default_service: false }
    }
}

impl WebhookFlags {
    pub(crate) fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let uses_default_service = matches.value_source("webhook_service") == Some(ValueSource::DefaultValue);
        Ok(Self { uses_default_service, ..Self::from_arg_matches(matches)? })
    }
}

/// The namespace and name of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceName {
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
}

/// The error for text that is not a valid `NAMESPACE/NAME` of a Service.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid NAMESPACE/NAME of a Service, such as kube-system/service-webhook")]
pub struct ServiceNameError(String);

impl std::str::FromStr for ServiceName {
    type Err = ServiceNameError;

    fn from_str(text: &str) -> Result<Self, ServiceNameError> {
        let is_label = |part: &str| service_api::names::dns_label(part).is_empty();
        match text.split_once('/') {
            Some((namespace, name)) if is_label(namespace) && is_label(name) => {
                Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() })
            }
            _ => Err(ServiceNameError(text.to_owned())),
        }
    }
}

impl ServiceName {
    /// Returns the DNS name by which the API server calls the webhook.
    pub fn for_the_api_server(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// Returns the names for the serving certificate: the Service's DNS names in the cluster, and this machine's loopback names.
    pub fn names(&self) -> Vec<String> {
        let Self { namespace, name } = self;
        let short = format!("{name}.{namespace}");
        vec![
            short.clone(),
            self.for_the_api_server(),
            format!("{short}.svc.cluster.local"),
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
            "::1".to_owned(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_name_requires_a_namespace_and_a_name() {
        let name: ServiceName = "kube-system/service-webhook".parse().unwrap();
        assert_eq!(name.for_the_api_server(), "service-webhook.kube-system.svc");
        assert!(name.names().contains(&name.for_the_api_server()));
        for text in ["", "web", "a/b/c", "/web", "A/b"] {
            assert_eq!(text.parse::<ServiceName>(), Err(ServiceNameError(text.to_owned())));
        }
    }
}
