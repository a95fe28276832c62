//! `webhook`: the admission webhook in front of a real API server.

use std::path::PathBuf;

use clap::Args;
use service_allocation::webhook::server::SHUTDOWN_DELAY;
use service_allocators::NodePortRange;

use super::{ConnectionArgs, GoDuration, LoggingArgs, ServingArgs};

/// Flags of `webhook`.
#[derive(Debug, Args)]
#[command(mut_arg("secure_port", |port| port.default_value("10257")))]
pub struct WebhookArgs {
    /// Path to a kubeconfig file. Defaults to `KUBECONFIG`, then to the pod's service account.
    #[arg(long, env = "SCM_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Port for admission requests; 0 picks a free port.
    #[arg(long, env = "SCM_WEBHOOK_PORT", value_name = "PORT", default_value_t = 9443)]
    pub webhook_port: u16,
    /// The node port range to use while the API server has not named its own. A NodePortRange named `kubernetes` overrides both.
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
    /// Check the flags, the variables and the certificate files, and exit. Binds no port, and does not contact the API server.
    #[arg(long, env = "SCM_PREFLIGHT")]
    pub preflight: bool,
    /// The port for metrics and readiness. The webhook's port uses the same address and certificate.
    #[command(flatten)]
    pub serving: ServingArgs,
    /// Logging.
    #[command(flatten)]
    pub logging: LoggingArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    /// How long to keep serving after SIGTERM, while the pod's endpoint is removed. A second signal ends the wait.
    #[arg(long, env = "SCM_SHUTDOWN_DELAY_DURATION", value_name = "DURATION", default_value_t = GoDuration(SHUTDOWN_DELAY))]
    pub(crate) shutdown_delay_duration: GoDuration,
}

impl WebhookArgs {
    /// Moves the Service to the pod's namespace, unless a kubeconfig is used, which may point to another cluster.
    pub(super) fn use_pod_namespace(&mut self) {
        let has_kubeconfig = self.kubeconfig.is_some()
            || self.connection.context.is_some()
            || std::env::var_os("KUBECONFIG").is_some_and(|files| !files.is_empty());
        if !has_kubeconfig && let Ok(pod) = kube::Config::incluster() {
            self.webhook_service.namespace = pod.default_namespace;
        }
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
    pub(crate) fn dns_name(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// Returns the names for the serving certificate: the Service's DNS names in the cluster, and this machine's loopback names.
    pub(crate) fn names(&self) -> Vec<String> {
        let Self { namespace, name } = self;
        let short = format!("{name}.{namespace}");
        vec![
            short.clone(),
            self.dns_name(),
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
        assert_eq!(name.dns_name(), "service-webhook.kube-system.svc");
        assert!(name.names().contains(&name.dns_name()));
        for text in ["", "web", "a/b/c", "/web", "A/b"] {
            assert_eq!(text.parse::<ServiceName>(), Err(ServiceNameError(text.to_owned())));
        }
    }
}
