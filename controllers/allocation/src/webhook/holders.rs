//! Warns a client if a value that it requests is taken. The API server then rejects the request, but does not say who has the value.

use futures::future::join_all;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::IPAddress;
use kube::{Api, Client};
use service_allocators::ServiceKey;
use service_allocators::pools::{Value, taken_warning, values_of};
use service_client::objects::Stored;
use tokio::time::{Instant, timeout_at};

use super::batch::call_deadline;
use super::decide::{Decision, Reason};
use super::review::Change;
use crate::ledger::{Ledger, LedgerCache, RecordKind};

/// At most this many holders are read for one request.
const MAX_READS: usize = 8;

/// Adds a warning for each requested value that another object has. The cache may lag, so each holder is read first.
pub(super) async fn warn(
    decision: &mut Decision,
    change: &Change,
    ledger: &Ledger,
    client: &Client,
    deadline: Instant,
) {
    let suspects: Vec<_> = ledger.with(|cache| {
        let with_holder = |(value, service): (Value, Option<ServiceKey>)| {
            Some((
                value,
                service.map(Holder::Service).or_else(|| parent_of_address(cache, value, &change.key))?,
            ))
        };
        cache
            .tracker
            .taken(&change.new, change.old.as_ref())
            .into_iter()
            .filter_map(with_holder)
            .take(MAX_READS)
            .collect()
    });
    let reads = suspects
        .iter()
        .map(|(value, holder)| timeout_at(call_deadline(deadline), holds(client, holder, *value)));
    for ((value, holder), is_confirmed) in suspects.iter().zip(join_all(reads).await) {
        if is_confirmed != Ok(true) {
            continue;
        }
        let service = if let Holder::Service(key) = holder { Some(key) } else { None };
        decision.warnings.push(taken_warning(*value, change.key.namespace(), service));
        // The request will fail, so the log must not say that it allocated anything.
        decision.descriptions.clear();
        decision.reasons.push(match value {
            Value::Address(_) => {
                Reason { value: Some(*value), pool: None, rule: "ClusterIPAlreadyAllocated" }
            }
            Value::Port(_) => Reason { value: Some(*value), pool: None, rule: "PortAlreadyAllocated" },
        });
    }
}

enum Holder {
    Service(ServiceKey),
    /// An IPAddress whose parent is not a Service.
    IpAddress,
}

/// The parent of the cached IPAddress, unless that is `requester` itself.
fn parent_of_address(cache: &LedgerCache, address: Value, requester: &ServiceKey) -> Option<Holder> {
    match &cache.record(RecordKind::Address, &address.to_string())?.parent {
        Some(parent) => (parent != requester).then(|| Holder::Service(parent.clone())),
        None => Some(Holder::IpAddress),
    }
}

/// Whether a read shows that the holder still has the value.
async fn holds(client: &Client, holder: &Holder, value: Value) -> bool {
    match holder {
        Holder::Service(key) => {
            let found =
                Api::<Stored<Service>>::namespaced(client.clone(), key.namespace()).get(key.name()).await;
            found.is_ok_and(|Stored(service)| values_of(&service).contains(&value))
        }
        Holder::IpAddress => {
            Api::<Stored<IPAddress>>::all(client.clone()).get(&value.to_string()).await.is_ok()
        }
    }
}
