//! The parts of MetalLB's `metallb.io/v1beta1` kinds that this project reads. This project does not install their CRDs, which come with
//! MetalLB.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube_derive::CustomResource;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// MetalLB's API group.
pub const GROUP: &str = "metallb.io";
/// The version of MetalLB's API that this project reads.
pub const VERSION: &str = "v1beta1";

/// Addresses for LoadBalancer Services.
#[derive(CustomResource, Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[kube(
    group = "metallb.io",
    version = "v1beta1",
    kind = "IPAddressPool",
    plural = "ipaddresspools",
    namespaced,
    status = "IPAddressPoolStatus",
    schema = "disabled",
    derive = "PartialEq",
    crates(kube_core = "::kube_core", kube = "::kube_derive")
)]
#[non_exhaustive]
pub struct IPAddressPoolSpec {
    /// CIDRs, or ranges written as `first-last`.
    pub addresses: Vec<String>,
    /// Whether the pool is used for a Service that does not request a particular pool or address. Defaults to true.
    pub auto_assign: Option<bool>,
    /// Whether to skip addresses that end in `.0` or `.255`.
    #[serde(rename = "avoidBuggyIPs")]
    pub avoid_buggy_ips: bool,
    /// Which Services may use the pool. Defaults to all.
    pub service_allocation: Option<ServiceAllocation>,
}

/// Selects the Services that may use an IPAddressPool.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct ServiceAllocation {
    /// The precedence among pools. A lower number is tried first, except that 0 is tried last.
    pub priority: i64,
    /// The names of the namespaces whose Services may use the pool.
    pub namespaces: Vec<String>,
    /// Selects further namespaces by their labels.
    pub namespace_selectors: Vec<LabelSelector>,
    /// Selects the Services that may use the pool. A Service must match one of the selectors.
    pub service_selectors: Vec<LabelSelector>,
}

/// The usage of an IPAddressPool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct IPAddressPoolStatus {
    /// IPv4 addresses in use.
    #[serde(rename = "assignedIPv4")]
    pub assigned_v4: i64,
    /// IPv6 addresses in use.
    #[serde(rename = "assignedIPv6")]
    pub assigned_v6: i64,
    /// Free IPv4 addresses.
    #[serde(rename = "availableIPv4")]
    pub available_v4: i64,
    /// Free IPv6 addresses.
    #[serde(rename = "availableIPv6")]
    pub available_v6: i64,
}

/// Announces the addresses of IPAddressPools with ARP and NDP.
#[derive(CustomResource, Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, remote = "Self")]
#[kube(
    group = "metallb.io",
    version = "v1beta1",
    kind = "L2Advertisement",
    plural = "l2advertisements",
    namespaced,
    schema = "disabled",
    derive = "PartialEq",
    crates(kube_core = "::kube_core", kube = "::kube_derive")
)]
#[non_exhaustive]
pub struct L2AdvertisementSpec {
    /// The names of the pools to announce. If there are neither names nor pool selectors, all pools are announced.
    pub ip_address_pools: Vec<String>,
    /// Selects further pools by their labels.
    pub ip_address_pool_selectors: Vec<LabelSelector>,
    /// Selects the nodes that may announce the addresses. A node must match one of the selectors.
    pub node_selectors: Vec<LabelSelector>,
    /// The interfaces that respond to ARP and NDP requests.
    pub interfaces: Vec<String>,
    /// Selects the Services whose addresses are announced. A Service must match one of the selectors.
    pub service_selectors: Vec<LabelSelector>,
    /// Nodes with a higher sum of weights are elected first.
    pub preferred_node_selectors: Vec<NodePreference>,
}

/// An L2Advertisement usually has no `spec`. serde accepts a missing field only if it is read as an `Option`, so this implementation reads
/// an `Option` and falls back to the default.
impl<'de> Deserialize<'de> for L2AdvertisementSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Present(#[serde(with = "L2AdvertisementSpec")] L2AdvertisementSpec);

        Ok(Option::deserialize(deserializer)?.map_or_default(|Present(spec)| spec))
    }
}

impl Serialize for L2AdvertisementSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

/// A weight for the nodes that match a selector.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodePreference {
    /// The weight that each matching node gets.
    pub weight: i32,
    /// Selects the nodes that get the weight.
    pub preference: LabelSelector,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertisement_needs_no_spec() {
        let read = |text| serde_json::from_str::<L2Advertisement>(text).unwrap().spec;
        assert_eq!(read(r#"{"metadata": {"name": "all"}}"#), L2AdvertisementSpec::default());
        assert_eq!(
            read(r#"{"metadata": {}, "spec": {"ipAddressPools": ["lan"]}}"#).ip_address_pools,
            ["lan"]
        );
    }
}
