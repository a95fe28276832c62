//! Checks whether the proxy would work on this node with these settings, without changing anything.

use std::{
    collections::BTreeSet,
    error::Error,
    io,
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use kube::{
    Api, Client,
    api::{ListParams, PostParams},
};
use service_client::objects::{Lenient, NodeWire, Watched};

use super::{Settings, backend::Dataplane, node_problem::NodeProblem, overlaps};
use crate::{
    addresses,
    config::{Mode, NodeView},
    conntrack,
    handover::Search,
    migrate::{self, Finding, Replacement},
    nft::run::RunError,
    objects::{ServiceCidrWire, ServiceWire, SliceWire},
    sync::PlanInputs,
    track::{Cluster, WatchEvent},
};

/// The timeout for listing one kind of object and checking the permission to watch that kind.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the proxy would not work.
#[derive(Debug, thiserror::Error)]
pub enum PreflightError {
    /// The kernel or the back end's programs do not support the rules.
    #[error(transparent)]
    Kernel(#[from] RunError),
    /// The proxy's account lacks an RBAC permission.
    #[error("{0}; grant the permissions of manifests/proxy/rbac.yaml")]
    Forbidden(String),
    /// The API server is unreachable, or rejects the credentials.
    #[error(
        "cannot list and watch {resource}: {cause}; check the API server's address and port, and the credentials"
    )]
    Api {
        /// The resource of the request.
        resource: String,
        /// Why the request failed.
        cause: String,
    },
    /// A server is configured to listen on an address that the node does not have.
    #[error("cannot listen on {address}: {source}; change --{flag}")]
    Address {
        /// The address.
        address: SocketAddr,
        /// The flag that sets the address.
        flag: &'static str,
        /// Why the address cannot be bound.
        source: io::Error,
    },
    /// The probe server would take the port of another server.
    #[error("cannot listen on {address}: --{flag} has that port; change --probe-bind-address")]
    SharedPort {
        /// The address of the probe server.
        address: SocketAddr,
        /// The flag of the other server.
        flag: &'static str,
    },
    /// The cluster has no Node of this name, so no endpoint would count as local.
    #[error("the Node {0:?} was not found; check --hostname-override")]
    NoNode(String),
    /// Replacing the node's rules would do harm. Each item is the message of a failed check.
    #[error("{}", .0.join(". "))]
    Takeover(Vec<String>),
}

/// The problems of a proxy that would run.
#[derive(Debug)]
pub struct PreflightReport {
    /// The individual features that would not work.
    pub warnings: BTreeSet<String>,
    /// The messages of the failed takeover checks.
    pub failed_checks: Vec<String>,
}

/// Checks the listen addresses, the API server, the RBAC permissions, the Node, the back end and the kernel.
///
/// Another proxy may serve the node during the check.
pub async fn preflight(client: &Client, settings: &Settings) -> Result<PreflightReport, PreflightError> {
    let mut warnings = BTreeSet::new();
    for (address, flag, is_required) in [
        (settings.probes, "probe-bind-address", true),
        (settings.health, "healthz-bind-address", settings.bind_hard_fail),
        (settings.metrics, "metrics-bind-address", settings.bind_hard_fail),
    ] {
        match address.map(|address| check_address(address, flag)) {
            Some(Err(error)) if is_required => return Err(error),
            Some(Err(error)) => drop(warnings.insert(error.to_string())),
            _ => {}
        }
    }
    for (other, flag) in
        [(settings.health, "healthz-bind-address"), (settings.metrics, "metrics-bind-address")]
    {
        if let Some((address, other)) = settings.probes.zip(other)
            && addresses_conflict(address, other)
        {
            return Err(PreflightError::SharedPort { address, flag });
        }
    }
    let mut dataplane = Dataplane::open(settings).await?;
    let cluster = read_cluster(client, settings).await?;
    let node = node_view(&cluster, settings)?;
    let rules = settings.rules_on(&node.info);
    let inputs = PlanInputs { cluster: &cluster, node: &node, settings: &rules };
    dataplane.check_support(inputs).await?;
    // These problems depend on the node that the check happens to run on. They must not stop an upgrade, so they are only warnings.
    warnings.extend(NodeProblem::of(inputs).map(|problem| problem.to_string()));
    warnings.extend(dataplane.warnings());
    warnings.extend(node_warnings(inputs, settings).await);
    let closed = closed_addresses(inputs, settings).await;
    warnings.extend(closed.map(|addresses| format!("{} ({addresses})", migrate::CLOSED_ADDRESSES)));
    let previous = Search::new(settings.health, settings.metrics).kube_proxy_mode().await;
    let (ignored, failed_checks) = takeover_checks(inputs, settings, previous).await;
    warnings.extend(ignored);
    Ok(PreflightReport { warnings, failed_checks })
}

/// Fails if the takeover check `proxy-mode` does. This needs no API server.
pub fn check_mode(settings: &Settings) -> Result<(), PreflightError> {
    let finding = mode_finding(settings).filter(|_| settings.needs_mode());
    finding.map_or(Ok(()), |finding| Err(PreflightError::Takeover(vec![finding.to_string()])))
}

fn mode_finding(settings: &Settings) -> Option<Finding> {
    let Settings { is_mode_unset, families, proxy_name, .. } = settings;
    (*is_mode_unset && migrate::has_rules_of_mode_nftables(families, proxy_name.as_deref()))
        .then(Finding::missing_mode)
}

/// Runs the takeover checks. `previous` is the mode of kube-proxy, if it serves the node. Returns the warnings of the ignored checks that
/// fail, and the messages of the others.
pub(super) async fn takeover_checks(
    inputs: PlanInputs<'_>,
    settings: &Settings,
    previous: Option<Mode>,
) -> (Vec<String>, Vec<String>) {
    let mut findings = Vec::from_iter(mode_finding(settings));
    if let Some((replacement, previous)) = replacement(inputs, settings).zip(previous) {
        findings.extend(replacement.findings(previous).await);
    }
    let (ignored, failed): (Vec<_>, Vec<_>) =
        findings.into_iter().partition(|finding| settings.ignored_checks.contains(&finding.check));
    (
        ignored.into_iter().map(|finding| finding.warning).collect(),
        failed.iter().map(Finding::to_string).collect(),
    )
}

pub(super) fn node_view(cluster: &Cluster, settings: &Settings) -> Result<NodeView, PreflightError> {
    let mut info =
        cluster.node().cloned().ok_or_else(|| PreflightError::NoNode(settings.node_name.clone()))?;
    info.addresses.splice(0..0, settings.node_ip);
    Ok(NodeView { info, interfaces: addresses::of_interfaces().unwrap_or_default() })
}

/// Returns warnings about individual features that will not work on this node, even though the proxy itself runs.
pub(super) async fn node_warnings(inputs: PlanInputs<'_>, settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::from_iter(conntrack::load_module());
    if overlaps::drops_service_ranges(settings) {
        warnings.extend(overlaps::warnings(inputs));
    }
    if let Some(replacement) = replacement(inputs, settings) {
        warnings.extend(replacement.warnings().await);
    }
    warnings
}

/// Describes how this proxy replaces kube-proxy. Returns `None` for a proxy with `--service-proxy-name`, which runs alongside kube-proxy.
pub(super) fn replacement<'a>(inputs: PlanInputs<'a>, settings: &'a Settings) -> Option<Replacement<'a>> {
    settings.proxy_name.is_none().then_some(Replacement {
        inputs,
        families: &settings.families,
        backend: settings.backend,
        sysctls: &settings.sysctls,
        drain: &settings.ipvs,
        iptables: settings.iptables,
        opens_health_ports: settings.joins_iptables(),
        is_mode_unset: settings.is_mode_unset,
    })
}

/// Returns the addresses on which node ports stop working when this proxy takes over from kube-proxy.
pub(super) async fn closed_addresses(inputs: PlanInputs<'_>, settings: &Settings) -> Option<String> {
    replacement(inputs, settings)?.closed_addresses().await
}

/// Whether two listen addresses conflict. An unspecified address stands for all addresses of both families.
fn addresses_conflict(one: SocketAddr, other: SocketAddr) -> bool {
    let share_an_address = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    share_an_address && one.port() == other.port() && one.port() != 0
}

/// Checks that the IP address can be bound. It binds a free port, because the running proxy holds the configured port.
fn check_address(address: SocketAddr, flag: &'static str) -> Result<(), PreflightError> {
    if address.ip().is_unspecified() {
        return Ok(());
    }
    TcpListener::bind((address.ip(), 0)).map(drop).map_err(|source| PreflightError::Address {
        address,
        flag,
        source,
    })
}

/// Reads the Services, the Node and, if the rules use them, the ServiceCIDRs. The Services determine which IP families must work.
async fn read_cluster(client: &Client, settings: &Settings) -> Result<Cluster, PreflightError> {
    let mut cluster = settings.empty_cluster();
    for service in list_and_watch::<ServiceWire>(client, ListParams::default().match_any()).await? {
        cluster.on_service(settings.drop_ignored_fields(WatchEvent::Object(service)));
    }
    list_and_watch::<SliceWire>(client, ListParams::default().limit(1)).await?;
    let own_node = ListParams::default().fields(&format!("metadata.name={}", settings.node_name));
    for node in list_and_watch::<NodeWire>(client, own_node).await? {
        cluster.on_node(WatchEvent::Object(node));
    }
    if overlaps::drops_service_ranges(settings) {
        // The proxy also runs without ServiceCIDRs, in which case it does not drop traffic to unallocated cluster IPs.
        let cidrs = list_and_watch::<ServiceCidrWire>(client, ListParams::default()).await;
        for cidr in cidrs.unwrap_or_default() {
            cluster.on_cidr(WatchEvent::Object(cidr));
        }
    }
    Ok(cluster)
}

/// Lists the objects, and checks the permission to watch them.
async fn list_and_watch<K: Watched>(client: &Client, params: ListParams) -> Result<Vec<K>, PreflightError> {
    let requests = async {
        let list = Api::<Lenient<K>>::all(client.clone()).list(&params).await?;
        let objects: Vec<K> = list.into_iter().filter_map(|item| item.read.whole()).collect();
        let name = params.field_selector.as_deref().and_then(|fields| fields.strip_prefix("metadata.name="));
        Ok::<_, kube::Error>((objects, is_watch_denied::<K>(client, name).await))
    };
    let cause = match tokio::time::timeout(REQUEST_TIMEOUT, requests).await {
        Ok(Ok((objects, false))) => return Ok(objects),
        Ok(Ok((_, true))) => {
            return Err(PreflightError::Forbidden(format!(
                "the proxy's account may not watch {}",
                K::KIND.resource()
            )));
        }
        Ok(Err(kube::Error::Api(status))) if status.code == 403 => {
            return Err(PreflightError::Forbidden(status.message.clone()));
        }
        Ok(Err(kube::Error::Api(status))) => status.message.clone(),
        Ok(Err(error)) => root_cause(&error),
        Err(_) => format!("no response within {} s", REQUEST_TIMEOUT.as_secs()),
    };
    Err(PreflightError::Api { resource: K::KIND.resource().to_owned(), cause })
}

/// Whether the API server reports that this account may not watch the kind. Returns false if the access review itself fails.
async fn is_watch_denied<K: Watched>(client: &Client, name: Option<&str>) -> bool {
    let attributes = ResourceAttributes {
        group: Some(K::KIND.group().to_owned()),
        resource: Some(K::KIND.resource().to_owned()),
        name: name.map(str::to_owned),
        verb: Some("watch".to_owned()),
        ..ResourceAttributes::default()
    };
    let spec = SelfSubjectAccessReviewSpec {
        resource_attributes: Some(attributes),
        ..SelfSubjectAccessReviewSpec::default()
    };
    let review = SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() };
    let response =
        Api::<SelfSubjectAccessReview>::all(client.clone()).create(&PostParams::default(), &review).await;
    response.is_ok_and(|review| review.status.is_some_and(|status| !status.allowed))
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
