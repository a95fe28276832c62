//! Confirms with the API server that a pool is full, before a Service is rejected.
//!
//! A value's *holder* is the Service or IPAddress that has it.
//!
//! The confirmation reads the Services and IPAddresses that hold the pool's values, one by one. So its cost grows with the size of the
//! pool, not with the size of the cluster. Such reads go to etcd even when the API server's own cache lags.

use std::collections::HashMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::IPAddress;
use kube::{Api, Client};
use service_allocators::ServiceKey;
use service_allocators::pools::Value;
use service_client::objects::Stored;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::ledger::{Ledger, RecordKind};

/// How long a confirmation is kept. A request can use only a confirmation that began after the request arrived. After this time, all
/// such requests have timed out.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(30);

/// For one pool, at most this many Services and this many IPAddresses are read.
const MAX_READS: usize = 256;
const CONCURRENT_READS: usize = 8;

pub(super) struct Confirmer {
    client: Client,
    ledger: Ledger,
    /// The last confirmation of each pool. Concurrent requests share a confirmation.
    confirmed: Mutex<HashMap<String, Confirmation>>,
}

#[derive(Clone, Copy)]
struct Confirmation {
    begun: Instant,
    /// Whether every holder was read.
    is_complete: bool,
}

impl Confirmer {
    pub(super) fn new(client: Client, ledger: Ledger) -> Self {
        Self { client, ledger, confirmed: Mutex::default() }
    }

    /// Refreshes the cached holders of these pools, so that the cache shows every release before `since`. Returns whether every holder
    /// could be read.
    pub(super) async fn confirm(&self, pools: &[String], since: Instant) -> bool {
        let mut confirmed = self.confirmed.lock().await;
        confirmed.retain(|_, confirmation| confirmation.begun.elapsed() < CONFIRMATION_LIFETIME);
        let mut is_complete = true;
        for pool in pools {
            let confirmation = match confirmed.get(pool) {
                Some(recent) if recent.begun > since => *recent,
                _ => self.read_holders(pool).await,
            };
            confirmed.insert(pool.clone(), confirmation);
            is_complete &= confirmation.is_complete;
        }
        is_complete
    }

    async fn read_holders(&self, pool: &str) -> Confirmation {
        let begun = Instant::now();
        let reads = stream::iter(self.services_in(pool)).map(|key| self.read_service(key));
        let services: Vec<bool> = reads.buffer_unordered(CONCURRENT_READS).collect().await;
        let reads = stream::iter(self.unbound_addresses_in(pool)).map(|name| self.read_address(name));
        let addresses: Vec<bool> = reads.buffer_unordered(CONCURRENT_READS).collect().await;
        let is_complete = |results: &[bool]| results.len() < MAX_READS && !results.contains(&false);
        Confirmation { begun, is_complete: is_complete(&services) && is_complete(&addresses) }
    }

    fn services_in(&self, pool: &str) -> Vec<ServiceKey> {
        self.ledger.with(|cache| {
            let is_in_pool = |value| cache.pool_state().pool_of(value) == Some(pool);
            let holders = cache.services().filter(|(_, cached)| cached.values().any(is_in_pool));
            holders.map(|(key, _)| key.clone()).take(MAX_READS).collect()
        })
    }

    /// The pool's addresses that have an IPAddress, but that no cached Service has.
    fn unbound_addresses_in(&self, pool: &str) -> Vec<String> {
        self.ledger.with(|cache| {
            let unbound = cache.unbound.addresses().map(|(address, _)| Value::Address(address));
            let in_pool = unbound.filter(|value| cache.pool_state().pool_of(*value) == Some(pool));
            in_pool.map(|value| value.to_string()).take(MAX_READS).collect()
        })
    }

    /// Returns whether the read succeeded.
    async fn read_service(&self, key: ServiceKey) -> bool {
        let version_before = self.ledger.with(|cache| cache.service_version(&key));
        let services = Api::<Stored<Service>>::namespaced(self.client.clone(), key.namespace());
        let Ok(found) = services.get_opt(key.name()).await else { return false };
        let now = Timestamp::now().as_second();
        self.ledger.with(|cache| match found {
            Some(Stored(service)) => cache.apply_service_response(&service, now),
            None => cache.service_not_found(&key, &version_before, now),
        });
        true
    }

    /// Returns whether the read succeeded.
    async fn read_address(&self, name: String) -> bool {
        let version_before = self.ledger.with(|cache| cache.record_version(RecordKind::Address, &name));
        let found = Api::<Stored<IPAddress>>::all(self.client.clone()).get_opt(&name).await;
        if let Ok(None) = found {
            let now = Timestamp::now().as_second();
            self.ledger
                .with(|cache| cache.record_not_found(RecordKind::Address, &name, &version_before, now));
        }
        found.is_ok()
    }
}
