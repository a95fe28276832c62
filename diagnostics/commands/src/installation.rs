//! Finds out what enforces the rules of allocation in a cluster, and which node port range our components were given.

use crate::input::{self, FetchError, Fetched, Item, Query};
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::Client;
use service_allocators::admission::Enforcer;
use service_findings::input::Input;
use service_findings::installed::{DEPLOYMENTS, InstalledRange};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
/// An entry of our configuration, whatever that is called.
const WEBHOOK: &str = "system.service-control-plane.io";

/// Records the enforcer in `input`, or that it is unknown. Nothing is read unless it matters.
pub(crate) async fn find_enforcer(client: &Client, input: &mut Input) -> Result<(), FetchError> {
    if !input.depends_on_enforcer() {
        return Ok(());
    }
    if client.apiserver_version().await.is_ok_and(|version| version.git_version.ends_with("+service-lab")) {
        return Ok(());
    }
    let mut enforcer = Enforcer::Nothing;
    let mut read = |item: Item<'_>| {
        let configuration: MutatingWebhookConfiguration = serde_json::from_slice(item.json)?;
        if let Some(webhook) =
            configuration.webhooks.into_iter().flatten().find(|webhook| webhook.name == WEBHOOK)
        {
            let namespace = webhook.client_config.service.map_or_default(|service| service.namespace);
            enforcer = Enforcer::Webhook { namespace };
        }
        Ok(())
    };
    match input::fetch(client, &Query::list(CONFIGURATIONS), &mut read).await? {
        Fetched::Refused(reason) => input.mark_related_missing("MutatingWebhookConfiguration", reason),
        Fetched::Whole | Fetched::NotFound => input.snapshot().set_enforcer(enforcer),
    }
    Ok(())
}

/// Reads the Deployments that show the installed node port range, and the bindings that show whose they are. Few users may list them, and
/// the range can be assumed, so a failed request is not an error.
pub(crate) async fn find_node_port_range(client: &Client, installed: &mut InstalledRange) {
    let read = async |installed: &mut InstalledRange, query: Query| {
        let mut add = |item: Item<'_>| {
            installed.add(item.kind, item.json);
            Ok(())
        };
        let fetched = input::fetch(client, &query, &mut add).await;
        matches!(
            fetched.inspect_err(|error| tracing::debug!(%error, "skipped an optional request")),
            Ok(Fetched::Whole)
        )
    };
    for (name, _) in DEPLOYMENTS {
        let query = Query::list("/apis/apps/v1/deployments")
            .selected("fieldSelector", &format!("metadata.name={name}"));
        if !read(installed, query).await {
            break;
        }
    }
    // As for `logs`, the context's namespace replaces the bindings that the user may not read.
    if installed.needs_bindings() && !read(installed, Query::all::<ClusterRoleBinding>()).await {
        installed.trust(client.default_namespace());
    }
}
