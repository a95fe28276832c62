//! Finds out what enforces the rules of allocation in a cluster, and which node port range the ledger has published.

use crate::input::{self, FetchError, Fetched, Item, Query};
use k8s_openapi::api::admissionregistration::v1::{MutatingWebhookConfiguration, ServiceReference};
use kube::Client;
use serde_json::Value;
use service_allocators::admission::Enforcer;
use service_api::keys;
use service_client::objects::ObjectKind;
use service_findings::input::{Input, WEBHOOK_CONFIGURATIONS};
use service_findings::server_range::{CRDS, PUBLISHING_CRD, PublishedRange};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
/// An entry of our configuration, whatever that is called.
const WEBHOOK: &str = "system.service-control-plane.io";

/// Records the enforcer in `input`, or that it is unknown.
pub(crate) async fn find_enforcer(client: &Client, input: &mut Input) -> Result<(), FetchError> {
    if client.apiserver_version().await.is_ok_and(|version| version.git_version.ends_with("+service-lab")) {
        return Ok(());
    }
    let mut service = None;
    let mut read = |item: Item<'_>| {
        let configuration: MutatingWebhookConfiguration = serde_json::from_slice(item.json)?;
        let ours = configuration.webhooks.into_iter().flatten().filter(|webhook| webhook.name == WEBHOOK);
        service =
            ours.map(|webhook| webhook.client_config.service.unwrap_or_default()).next().or(service.take());
        Ok(())
    };
    match (input::fetch(client, &Query::list(CONFIGURATIONS), &mut read).await?, service) {
        (Fetched::Refused(reason), _) => input.mark_related_missing(WEBHOOK_CONFIGURATIONS, reason),
        (_, None) => input.snapshot().set_enforcer(Enforcer::Nothing),
        (_, Some(service)) => {
            if input.snapshot().has_reserving_pools() && is_down(client, &service).await? {
                input.snapshot().mark_webhook_down();
            }
            input.snapshot().set_enforcer(Enforcer::Webhook { namespace: service.namespace });
        }
    }
    Ok(())
}

/// Whether a Service has EndpointSlices that the user may read, and none has a ready endpoint.
async fn is_down(client: &Client, service: &ServiceReference) -> Result<bool, FetchError> {
    let selector = format!("{}={}", keys::SERVICE_NAME, service.name);
    let query = Query::of(ObjectKind::Slices, Some(&service.namespace)).selected("labelSelector", &selector);
    let mut are_ready = Vec::new();
    let mut read = |item: Item<'_>| {
        let slice: Value = serde_json::from_slice(item.json)?;
        let mut endpoints = slice["endpoints"].as_array().into_iter().flatten();
        are_ready.push(endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false));
        Ok(())
    };
    input::fetch(client, &query, &mut read).await?;
    Ok(!are_ready.is_empty() && !are_ready.contains(&true))
}

/// Reads the node port range that the ledger has published. Not every user may read CRDs, and the range can be assumed, so a failed request
/// is not an error.
pub(crate) async fn find_node_port_range(client: &Client, published: &mut PublishedRange) {
    let mut add = |item: Item<'_>| {
        published.add(item.kind, item.json);
        Ok(())
    };
    if let Err(error) = input::fetch(client, &Query::one(CRDS, PUBLISHING_CRD), &mut add).await {
        tracing::debug!(%error, "skipped an optional request");
    }
}
