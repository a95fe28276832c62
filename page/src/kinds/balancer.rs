//! Load balancer pools: LoadBalancerPools and MetalLB's IPAddressPools.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use service_allocators::load_balancer::Pool;
use service_api::crds::servicepool::CoolingValue;
use service_api::crds::{LoadBalancerPool, loadbalancerpool::AddressReservation, metallb::IPAddressPool};

use super::{Kind, TableObject, json_text};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    ns: Option<&'a str>,
    name: &'a str,
    ranges: Vec<RangeRow>,
    reservations: &'a [AddressReservation],
    cool_down_seconds: i64,
    /// The released addresses that cannot be reused until their cool-down has passed.
    cooling_down: &'a [CoolingValue],
    /// The message of the `Ready` condition, if the pool is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_ready: Option<&'a str>,
}

#[derive(Serialize)]
struct RangeRow {
    text: String,
    first: String,
    last: String,
}

impl<'a> Row<'a> {
    /// Creates a row from the allocator's parsed `pools`, so invalid ranges are omitted.
    fn new(metadata: &'a ObjectMeta, pools: &[Pool]) -> Self {
        let ranges = pools.iter().flat_map(|pool| &pool.ranges).map(|range| RangeRow {
            text: range.to_string(),
            first: range.first.to_string(),
            last: range.last.to_string(),
        });
        Self {
            ns: metadata.namespace.as_deref(),
            name: metadata.name.as_deref().unwrap_or_default(),
            ranges: ranges.collect(),
            reservations: &[],
            cool_down_seconds: 0,
            cooling_down: &[],
            not_ready: None,
        }
    }
}

impl TableObject for LoadBalancerPool {
    const KIND: Kind = Kind::BalancerPools;

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn row(&self) -> String {
        let mut conditions = self.status.iter().flat_map(|status| &status.conditions);
        let not_ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status != "True");
        json_text(&Row {
            reservations: &self.spec.reservations,
            cool_down_seconds: self.spec.cool_down_seconds,
            cooling_down: self.status.as_ref().map_or(&[], |status| &status.cooling_down),
            not_ready: not_ready.map(|condition| condition.message.as_str()),
            ..Row::new(&self.metadata, &Pool::all([self], [], []))
        })
    }
}

impl TableObject for IPAddressPool {
    const KIND: Kind = Kind::MetalLbPools;

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn row(&self) -> String {
        json_text(&Row::new(&self.metadata, &Pool::all([], [self], [])))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_row_has_the_valid_ranges_of_a_pool() {
        let object = json!({
            "metadata": {"namespace": "metallb-system", "name": "lan"},
            "spec": {"addresses": ["192.0.2.0/30", "192.0.2.9-192.0.2.5"]},
        });
        let pool: IPAddressPool = serde_json::from_value(object).unwrap();
        let row: Value = serde_json::from_str(&pool.row()).unwrap();
        assert_eq!(row["ns"], "metallb-system");
        assert_eq!(row["ranges"].as_array().unwrap().len(), 1);
        assert_eq!(row["ranges"][0]["last"], "192.0.2.3");
    }
}
