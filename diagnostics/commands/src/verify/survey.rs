//! Finds out how a cluster allocates cluster IPs and node ports. kube-apiserver does not publish its flags, but when it rejects an invalid
//! request, the error message names the valid ranges.

use std::collections::BTreeMap;

use crate::input::Query;
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value as Json, json};
use service_allocators::pools::{Kind, Value, values_of};
use service_allocators::{Family, ServicePrefix};
use service_api::crds;

use super::api::{Api, NODE_PORT_RANGES, SERVICE_CIDRS, SERVICE_POOLS, items, text};
use super::bands::{Bands, MAX_HELD, Range, port_range};
use super::installed::Installed;
use super::outcome::{Outcome, Stop};
use super::services::{Services, headless_spec, values};

/// The beta API of ServiceCIDRs, which some providers enabled before Kubernetes 1.33.
const BETA_SERVICE_CIDRS: &str = "/apis/networking.k8s.io/v1beta1/servicecidrs";
/// A node port outside every possible range and pool. The API server tries to allocate a port before it validates the Service, so this
/// port causes an allocation error. That error names the node port range.
const IMPOSSIBLE_PORT: u32 = 70_000;

pub(super) struct Survey {
    /// The kind of a Service's first cluster IP.
    pub(super) primary: Kind,
    /// The API server's IP families, starting with the primary one.
    pub(super) families: Vec<Kind>,
    /// Empty before Kubernetes 1.33.
    pub(super) service_cidrs: Vec<Json>,
    /// Whether the API server stores Services without values, and leaves them to the allocation controller.
    pub(super) allocates_asynchronously: bool,
    pub(super) bands: Bands,
    /// Why the run cannot use node ports: `Stop::Skip` if a policy forbids them, or `Stop::Blocked` if too few are free. The steps then
    /// test only cluster IPs.
    pub(super) node_port_restriction: Option<Stop>,
}

impl Survey {
    pub(super) async fn discover(
        api: &Api,
        services: &Services<'_>,
        installed: &Installed,
        namespace: &Json,
    ) -> Outcome<Self> {
        let sample = services.dry_run(&services.manifest("survey", headless_spec("none"))).await?;
        let families: Vec<Kind> = items(&sample["spec"]["ipFamilies"])
            .filter_map(|family| Family::parse(text(family)))
            .map(Kind::of)
            .collect();
        let primary = *families.first().ok_or_else(|| Stop::fail("IP families in a new Service", "none"))?;
        let plain = services.dry_run(&services.manifest("survey", json!({}))).await;
        let allocates_asynchronously = plain.is_ok_and(|service| values(&service).is_empty());

        let service_cidrs: Vec<Json> = api.list(Query::list(SERVICE_CIDRS)).await?;
        let port_ranges: Vec<crds::NodePortRange> = api.list(Query::list(NODE_PORT_RANGES)).await?;
        let mut server_ranges = if service_cidrs.is_empty() {
            address_ranges_before_1_33(api, services, &families).await?
        } else {
            usable_ranges(&service_cidrs)
        };
        let mut denial = node_port_denial(services).await?;
        let ports = if allocates_asynchronously {
            port_ranges
                .iter()
                .filter(|range| range.metadata.deletion_timestamp.is_none())
                .filter_map(|range| port_range(range.spec.first_port, range.spec.last_port))
                .collect()
        } else {
            let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": IMPOSSIBLE_PORT}]});
            match ranges_in_rejection(services, spec, "ports").await {
                // A mutating webhook can deny the request before the API server checks the range.
                Err(Stop::Skip(reason)) => {
                    denial = Some(reason);
                    Vec::new()
                }
                ranges => ranges?,
            }
        };
        server_ranges.extend(ports.into_iter().map(|ports| Range::of_ports(ports, None)));

        let existing: Vec<Service> = api.list(Query::all::<Service>()).await?;
        let mut bands = Bands::new(server_ranges, existing.iter().flat_map(values_of).collect());
        if installed.enforces_pools() {
            let mut pools: Vec<crds::ServicePool> = api.list(Query::list(SERVICE_POOLS)).await?;
            if service_cidrs.is_empty() {
                // Without ServiceCIDRs, the webhook ignores the addresses of pools.
                for pool in &mut pools {
                    pool.spec.addresses.clear();
                }
            }
            // The labels come from the dry run's result, because admission may add labels that a pool's selector matches.
            bands.set_pools(&pools, &labels_of(&sample), &labels_of(namespace));
            bands.port_ranges = port_ranges;
        }
        let node_port_restriction =
            denial.map(Stop::Skip).or_else(|| bands.shortage(Kind::Port).map(Stop::Blocked));
        Ok(Self { primary, families, service_cidrs, allocates_asynchronously, bands, node_port_restriction })
    }

    pub(super) fn uses_node_ports(&self) -> bool {
        self.node_port_restriction.is_none()
    }

    pub(super) fn require_node_ports(&self) -> Outcome<()> {
        self.node_port_restriction.clone().map_or(Ok(()), Err)
    }

    /// The kinds of values that the run uses: the IP families, and then node ports.
    pub(super) fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.families.iter().copied().chain(self.uses_node_ports().then_some(Kind::Port))
    }

    /// The spec of a Service that gets one value of each kind that the run uses.
    pub(super) fn spec_needing_every_kind(&self) -> Json {
        let service_type = if self.uses_node_ports() { "NodePort" } else { "ClusterIP" };
        json!({"type": service_type, "ipFamilyPolicy": "PreferDualStack"})
    }

    pub(super) fn require_service_cidrs(&self) -> Outcome<()> {
        if self.service_cidrs.is_empty() {
            return Err(Stop::skip("ServiceCIDRs and IPAddresses need Kubernetes 1.33 or later"));
        }
        Ok(())
    }

    pub(super) fn is_in_server_range(&self, value: Value) -> bool {
        self.bands.server_ranges.iter().any(|range| range.contains(value))
    }
}

fn labels_of(object: &Json) -> BTreeMap<String, String> {
    serde_json::from_value(object["metadata"]["labels"].clone()).unwrap_or_default()
}

/// Tests whether policies and quotas allow the `MAX_HELD` node ports that a step may need. If not, returns the message of the denial.
async fn node_port_denial(services: &Services<'_>) -> Outcome<Option<String>> {
    let ports: Vec<Json> =
        (80..80 + MAX_HELD).map(|port| json!({"name": format!("tcp-{port}"), "port": port})).collect();
    match services
        .try_dry_run(&services.manifest("survey", json!({"type": "NodePort", "ports": ports})))
        .await
    {
        Err(Stop::Skip(denial)) => Ok(Some(denial)),
        response => response.map(|_| None),
    }
}

pub(super) fn prefixes(service_cidr: &Json) -> impl Iterator<Item = ServicePrefix> {
    items(&service_cidr["spec"]["cidrs"]).filter_map(|cidr| text(cidr).parse().ok())
}

fn usable_ranges(service_cidrs: &[Json]) -> Vec<Range> {
    let usable = service_cidrs.iter().filter(|cidr| cidr["metadata"]["deletionTimestamp"].is_null());
    usable.flat_map(prefixes).map(Range::of_prefix).collect()
}

async fn address_ranges_before_1_33(
    api: &Api,
    services: &Services<'_>,
    families: &[Kind],
) -> Outcome<Vec<Range>> {
    let mut ranges = usable_ranges(&api.list(Query::list(BETA_SERVICE_CIDRS)).await?);
    if ranges.is_empty() {
        for family in families {
            let outside = if *family == Kind::V4 { "0.0.0.1" } else { "100::1" };
            let found = ranges_in_rejection(services, json!({"clusterIP": outside}), "IPs").await?;
            ranges.extend(found.into_iter().map(Range::of_prefix));
        }
    }
    Ok(ranges)
}

/// Requests a value outside every range, and parses the valid ranges from the rejection. The request is not a dry run, because a dry run
/// would not check the range.
async fn ranges_in_rejection<T: std::str::FromStr>(
    services: &Services<'_>,
    spec: Json,
    noun: &str,
) -> Outcome<Vec<T>> {
    let expected = format!("a rejection that names the range of valid {noun}");
    let Err(rejection) = services.try_create("survey", spec).await? else {
        return Err(Stop::fail(expected, "that the Service was created"));
    };
    let ranges = rejection.message.split_once(&format!("The range of valid {noun} is "));
    ranges
        .and_then(|(_, ranges)| ranges.split(", ").map(|range| range.parse().ok()).collect())
        .ok_or_else(|| Stop::fail(expected, rejection.to_string()))
}
