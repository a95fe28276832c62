//! Counts how many values each namespace uses from each ServicePool.
//!
//! All Services are counted on first use and after the pools change. Otherwise the counts are adjusted whenever a Service changes.

use service_allocators::ServiceKey;
use service_allocators::pools::{Kind, PoolUsers, Pools};

use crate::ledger::service::CachedService;

#[derive(Debug, Default)]
pub(crate) struct Users {
    /// `None` until the values have been counted for the current pools.
    counted: Option<PoolUsers>,
    #[cfg(test)]
    recounts: usize,
}

impl Users {
    /// Updates the counts for a Service that changes from `old` to `new`.
    pub(super) fn update(
        &mut self,
        pools: &Pools,
        key: &ServiceKey,
        old: Option<&CachedService>,
        new: Option<&CachedService>,
    ) {
        let Some(users) = &mut self.counted else { return };
        if pools.is_empty() {
            return;
        }
        let for_each_pool_value = |cached: Option<&CachedService>, visit: &mut dyn FnMut(&str, Kind)| {
            for value in cached.into_iter().flat_map(CachedService::values) {
                if let Some(pool) = pools.pool_of(value) {
                    visit(pool, value.kind());
                }
            }
        };
        for_each_pool_value(old, &mut |pool, kind| users.remove(pool, kind, key.namespace()));
        for_each_pool_value(new, &mut |pool, kind| users.add(pool, kind, key.namespace()));
    }

    /// Must be called when the pools change.
    pub(super) fn invalidate(&mut self) {
        self.counted = None;
    }

    /// Counts all Services, unless the counts are current.
    pub(super) fn count<'a>(
        &mut self,
        pools: &Pools,
        services: impl Iterator<Item = (&'a ServiceKey, &'a CachedService)>,
    ) {
        if self.counted.is_some() {
            return;
        }
        self.counted = Some(PoolUsers::default());
        #[cfg(test)]
        {
            self.recounts += 1;
        }
        for (key, cached) in services {
            self.update(pools, key, None, Some(cached));
        }
    }

    /// The `limit` namespaces that use the most values of a pool, each with its count, largest first. `kind` restricts the count to one
    /// kind of value. The result is empty before `LedgerCache::count_users` is called.
    pub(crate) fn largest(
        &self,
        pool: &str,
        kind: Option<Kind>,
        limit: usize,
    ) -> impl Iterator<Item = (&str, u64)> {
        self.counted.iter().flat_map(move |users| users.largest(pool, kind, limit))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::json;
    use service_allocators::PortSharing;

    use super::*;
    use crate::ledger::{Changes, Ledger, LedgerCache};

    fn service(number: usize, namespace: usize, version: usize, ip: usize, port: usize) -> Service {
        let name = format!("s{number}");
        let object = json!({"metadata": {"name": name, "namespace": format!("n{namespace}"), "uid": name,
                "resourceVersion": version.to_string()},
            "spec": {"type": "NodePort", "clusterIP": format!("10.96.0.{ip}"), "clusterIPs": [format!("10.96.0.{ip}")],
                "ports": [{"port": 80, "nodePort": 30000 + port}]}});
        serde_json::from_value(object).unwrap()
    }

    fn set_pool(cache: &mut LedgerCache, addresses: &[&str], used: i64) {
        let pool = json!({"metadata": {"name": "gold"},
            "spec": {"addresses": addresses, "nodePorts": [{"firstPort": 30000, "lastPort": 30009}]},
            "status": {"ipv4": {"lower": {"used": used, "free": 0}, "upper": {"used": 0, "free": 0}}}});
        cache.set_pool(serde_json::from_value(pool).unwrap());
    }

    fn largest(cache: &mut LedgerCache) -> Vec<(String, u64)> {
        cache.count_users();
        cache.users.largest("gold", None, 3).map(|(namespace, count)| (namespace.to_owned(), count)).collect()
    }

    /// After any change of a Service, the counts equal the result of a full recount. Only a change of the pools causes a recount.
    #[test]
    fn incremental_counts_equal_a_full_recount() {
        let mut rng = StdRng::seed_from_u64(7);
        let ledger = Ledger::new("30000-30099".parse().unwrap(), PortSharing::WithinService, |_: Changes| {});
        ledger.with(|cache| {
            set_pool(cache, &["10.96.0.16/28"], 0);
            for version in 1..500 {
                let (number, ip, port) =
                    (rng.random_range(0..40), rng.random_range(1..64), rng.random_range(0..40));
                if rng.random_range(0..4) == 0 {
                    let key = ServiceKey::new(format!("n{}", number % 5), format!("s{number}"));
                    cache.remove_service(&key, 0);
                } else {
                    cache.set_service(&service(number, number % 5, version, ip, port), 0);
                }
                let found = largest(cache);
                let counted = cache.users.counted.take();
                let recounts = cache.users.recounts;
                assert_eq!(found, largest(cache));
                assert_eq!(counted, cache.users.counted, "after {version} changes");
                cache.users.recounts = recounts;
                // This changes only the pool's status, which must not cause a recount.
                set_pool(cache, &["10.96.0.16/28"], 7);
            }
            assert_eq!(cache.users.recounts, 1, "only the first use counts all Services");
            set_pool(cache, &["10.96.0.32/28"], 0);
            largest(cache);
            assert_eq!(cache.users.recounts, 2, "a change of the pool's spec causes a recount");
            cache.remove_pool("gold");
            assert_eq!(largest(cache), []);
        });
    }
}
