//! The tests of pools, and a small fake cluster that the tests share.

mod changes;
mod describe;
mod policy;
mod reservations;
mod reserving;
mod rules;
mod sequences;
mod shortages;
mod wide;

use k8s_openapi::api::core::v1::Service;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::json;

use super::*;
use crate::families::ClusterFamilies;
use crate::ip::RangeState;
use crate::plan::{Allocations, Plan, PlanOptions};
use crate::port::{NodePortRange, PortLedger, PortSharing};
use crate::{PlanError, prefix::Family};

/// Allocations with two ranges: 10.96.0.0/24 and 64 node ports from 30000 on.
fn ledger() -> Allocations {
    let ports = PortLedger::new(NodePortRange::new(30000, 30063).unwrap(), PortSharing::WithinService);
    let mut ledger = Allocations::new(ClusterFamilies::single(Family::V4), ports);
    let range = ["10.96.0.0/24".parse().unwrap()];
    ledger.addresses.set_range("kubernetes", &range, RangeState::Ready).unwrap();
    ledger
}

fn pool(name: &str, spec: serde_json::Value) -> ServicePool {
    ServicePool::new(name, serde_json::from_value(spec).unwrap())
}

#[allow(clippy::needless_pass_by_value)] // Callers pass the result of `json!`.
fn service(name: &str, spec: serde_json::Value) -> Service {
    let mut service = json!({
        "metadata": {"name": name, "namespace": "shop", "labels": {"tier": "gold"}},
        "spec": {"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP"}]},
    });
    for (key, value) in spec.as_object().cloned().unwrap_or_default() {
        service["spec"][key] = value;
    }
    serde_json::from_value(service).unwrap()
}

/// A small cluster: its allocations, and pools that are kept in step with them.
struct Cluster {
    ledger: Allocations,
    pools: Pools,
    now: Seconds,
    rng: StdRng,
    /// Whether the Services keep the label that the pools select.
    is_member: bool,
}

impl Cluster {
    fn new(objects: &[ServicePool]) -> Self {
        Self {
            ledger: ledger(),
            pools: Pools::new(objects),
            now: 1000,
            rng: StdRng::seed_from_u64(5),
            is_member: true,
        }
    }

    fn plan(&mut self, service: &mut Service) -> Result<Plan, PlanError> {
        if !self.is_member {
            service.metadata.labels = None;
        }
        let mut source = Chooser::new(&self.pools, service, &BTreeMap::new(), self.now, &mut self.rng);
        self.ledger.plan_create_from(service, &mut source, PlanOptions::default())
    }

    #[allow(clippy::needless_pass_by_value)] // Callers pass the result of `json!`.
    fn create(&mut self, name: &str, spec: serde_json::Value) -> Result<Service, String> {
        let mut service = service(name, spec);
        let plan = self.plan(&mut service).map_err(|error| error.to_string())?;
        self.commit(&plan);
        Ok(service)
    }

    fn policy(&self) -> Policy<'_> {
        Policy { pools: &self.pools, ledger: &self.ledger, now: self.now }
    }

    fn counts(&self, pool: &str, kind: Kind) -> Availability {
        self.pools.availability(pool, &self.ledger, self.now)[&kind]
    }

    fn delete(&mut self, service: &Service) {
        let plan = self.ledger.plan_delete(service);
        self.commit(&plan);
    }

    fn commit(&mut self, plan: &Plan) {
        self.ledger.commit(plan);
        for address in &plan.release_addresses {
            self.pools.mark_released(Value::Address(*address), Some(&plan.service), self.now);
        }
        for port in &plan.release_ports {
            self.pools.mark_released(Value::Port(*port), Some(&plan.service), self.now);
        }
        for address in &plan.take_addresses {
            self.pools.mark_allocated(Value::Address(*address));
        }
        for claim in &plan.take_ports {
            self.pools.mark_allocated(Value::Port(claim.port));
        }
    }
}

fn ip(service: &Service) -> String {
    service.spec.as_ref().unwrap().cluster_ip.clone().unwrap()
}

fn port(service: &Service) -> i32 {
    service.spec.as_ref().unwrap().ports.as_ref().unwrap()[0].node_port.unwrap()
}
