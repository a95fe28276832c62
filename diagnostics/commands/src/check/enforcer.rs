//! Finds out what enforces the annotation `require-pool` in a cluster.

use crate::input::{self, FetchError, Fetched, Item, Query};
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Client;
use service_findings::explain::Enforcer;
use service_findings::input::Input;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
/// The configurations of the releases that enforce the annotation have a webhook of this name.
const WEBHOOK: &str = "system.service-control-plane.io";

/// Records the enforcer in `input`, or that it is unknown. Nothing is read unless an object has the annotation.
pub(super) async fn find(client: &Client, input: &mut Input) -> Result<(), FetchError> {
    if !input.requires_pools() {
        return Ok(());
    }
    if client.apiserver_version().await.is_ok_and(|version| version.git_version.ends_with("+service-lab")) {
        input.snapshot().set_enforcer(Enforcer::Lab);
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
