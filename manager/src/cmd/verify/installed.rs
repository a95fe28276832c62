//! Finds out which of this project's components are installed in a cluster. It does not check whether they work.

use serde_json::Value as Json;
use service_allocators::NodePortRange;
use service_client::source::Query;

use super::api::{Api, items, name_of, text};
use super::outcome::Outcome;

pub(super) const CONTROLLERS: &str = "service-controller-manager";
pub(super) const WEBHOOK: &str = "service-webhook";
pub(super) const LEDGER: &str = "service-ledger";
const LOAD_BALANCER: &str = "service-load-balancer";
const ANNOUNCER: &str = "service-announcer";
const ENDPOINT_HEALTH: &str = "service-endpoint-health";

/// The workloads in `manifests/`. The chart gives them the same names, in any namespace.
const WORKLOADS: &[(&str, &str)] = &[
    ("daemonsets", ANNOUNCER),
    ("daemonsets", "service-node-proxy"),
    ("deployments", CONTROLLERS),
    ("deployments", ENDPOINT_HEALTH),
    ("deployments", LEDGER),
    ("deployments", LOAD_BALANCER),
    ("deployments", "service-shadow"),
    ("deployments", WEBHOOK),
    // The webhook was a StatefulSet before release 0.4.0.
    ("statefulsets", WEBHOOK),
];

pub(super) struct Installed {
    pub(super) version: String,
    pub(super) is_lab: bool,
    /// Whether the API server should call the webhook. This is false in the lab, whose embedded API server never calls webhooks.
    pub(super) has_webhook: bool,
    /// Whether the cluster has the ledger, the component that audits the allocation of addresses and node ports.
    pub(super) has_ledger: bool,
    pub(super) workloads: Vec<Json>,
    /// The optional controllers that have a workload or a ClusterRoleBinding.
    optional: Vec<&'static str>,
}

impl Installed {
    pub(super) async fn find(api: &Api) -> Outcome<Self> {
        let version = text(&api.get("/version").await?["gitVersion"]).to_owned();
        let is_lab = version.ends_with("+service-lab");
        let workloads = workloads(api).await?;
        let has_workload = |name: &str| workloads.iter().any(|workload| name_of(workload) == name);
        let configurations: Vec<Json> = api
            .list(Query::list("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"))
            .await?;
        let is_configured = configurations
            .iter()
            .flat_map(|configuration| items(&configuration["webhooks"]))
            .any(|webhook| webhook["name"] == "mutate.service-control-plane.io");
        let mut optional = Vec::new();
        for name in [LEDGER, LOAD_BALANCER, ENDPOINT_HEALTH] {
            // The ClusterRoleBinding also reveals a controller that runs outside the cluster. The controller's CRDs and Lease are not used
            // as evidence, because they remain after an uninstall.
            let binding =
                api.get(&format!("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/{name}")).await?;
            if has_workload(name) || !binding.is_null() {
                optional.push(name);
            }
        }
        Ok(Self {
            version,
            is_lab,
            has_webhook: !is_lab && (is_configured || has_workload(WEBHOOK)),
            has_ledger: is_lab || optional.contains(&LEDGER),
            workloads,
            optional,
        })
    }

    /// Whether the load balancer is installed. The announcer DaemonSet counts as evidence, because it needs the load balancer's controller.
    pub(super) fn has_load_balancer(&self) -> bool {
        self.optional.contains(&LOAD_BALANCER)
            || self.workloads.iter().any(|workload| name_of(workload) == ANNOUNCER)
    }

    pub(super) fn has_endpoint_health(&self) -> bool {
        self.optional.contains(&ENDPOINT_HEALTH)
    }

    /// Whether this project's Deployment is configured to run `controller` in place of kube-controller-manager.
    pub(super) fn replaces(&self, controller: &str) -> bool {
        let workloads = self.workloads.iter().filter(|workload| name_of(workload) == CONTROLLERS);
        workloads
            .flat_map(|workload| items(&workload["spec"]["template"]["spec"]["containers"][0]["args"]))
            .flat_map(|argument| text(argument).split(['=', ',']))
            .any(|word| word == controller)
    }

    pub(super) fn enforces_pools(&self) -> bool {
        self.is_lab || self.has_webhook
    }
}

pub(super) async fn workloads(api: &Api) -> Outcome<Vec<Json>> {
    let mut found = Vec::new();
    for (resource, name) in WORKLOADS {
        let all = Query::list(format!("/apis/apps/v1/{resource}"));
        let named: Vec<Json> =
            api.list(all.selected("fieldSelector", &format!("metadata.name={name}"))).await?;
        // The chart scales the webhook's StatefulSet to zero once the Deployment has replaced it.
        let has_successor =
            *resource == "statefulsets" && found.iter().any(|workload| name_of(workload) == *name);
        found
            .extend(named.into_iter().filter(|workload| !has_successor || workload["spec"]["replicas"] != 0));
    }
    Ok(found)
}

/// A workload's `--service-node-port-range`. Returns `None` if the manifest does not show the value, for example because the value comes
/// from a ConfigMap.
pub(super) fn node_port_range(workload: &Json) -> Option<NodePortRange> {
    let container = &workload["spec"]["template"]["spec"]["containers"][0];
    let arguments = items(&container["command"]).chain(items(&container["args"]));
    let words = arguments.flat_map(|argument| text(argument).split('='));
    let flag = words.skip_while(|word| *word != "--service-node-port-range").nth(1);
    let variable =
        items(&container["env"]).find(|variable| variable["name"] == "SCM_SERVICE_NODE_PORT_RANGE");
    match flag.or(variable.map(|variable| text(&variable["value"]))) {
        Some(value) => value.parse().ok(),
        None => container["envFrom"].is_null().then(NodePortRange::default),
    }
}
