//! Parses `--controllers`, which selects the controllers to run, with the same names and semantics as kube-controller-manager.

use std::{collections::BTreeSet, fmt, str::FromStr};

use clap::Args;
use service_controllers::controller::ControllerId;

/// The `--controllers` flag of `lab` and `run`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ControllersArg {
    /// Controllers to run: `*`, `name`, `-name`, or `none`. `*` stands for endpointslice-controller, endpoints-controller,
    /// endpointslice-mirroring-controller and service-cidr-controller. The following run only if named: service-allocation-controller,
    /// ip-address-audit-controller, node-port-audit-controller, node-port-range-controller, service-pool-controller,
    /// load-balancer-controller and endpoint-health-controller. In the lab, `*` also includes namespace, garbagecollector,
    /// serviceaccount, root-ca-cert-publisher, node-port-range-controller and service-pool-controller, plus service-allocation-controller
    /// (with --allocation=reconcile) and load-balancer-controller (with --demo).
    #[arg(
        long = "controllers",
        env = "SCM_CONTROLLERS",
        value_name = "LIST",
        default_value = "*",
        allow_hyphen_values = true
    )]
    pub selection: ControllerSelection,
}

/// A controller of this project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    /// Manages the EndpointSlices of Services with a selector.
    EndpointSlice,
    /// Manages the legacy Endpoints objects.
    Endpoints,
    /// Mirrors manually written Endpoints into EndpointSlices.
    EndpointSliceMirroring,
    /// Manages the finalizers and conditions of ServiceCIDRs.
    ServiceCidr,
    /// Allocates the addresses and ports of Services, if the API server does not.
    ServiceAllocation,
    /// Compares IPAddresses with Services and ServiceCIDRs.
    IpAddressAudit,
    /// Maintains a NodePort object for each node port of a Service.
    NodePortAudit,
    /// Manages the finalizers and conditions of NodePortRanges.
    NodePortRange,
    /// Reports how full ServicePools are.
    ServicePool,
    /// Deletes objects whose owners no longer exist. It runs only in the lab.
    GarbageCollector,
    /// Deletes the contents of terminating namespaces. It runs only in the lab.
    Namespace,
    /// Creates the ServiceAccount `default` in every namespace. It runs only in the lab.
    ServiceAccount,
    /// Creates the ConfigMap `kube-root-ca.crt` in every namespace. It runs only in the lab.
    RootCa,
}

impl Controller {
    /// Every variant.
    pub const ALL: [Self; 13] = [
        Self::EndpointSlice,
        Self::Endpoints,
        Self::EndpointSliceMirroring,
        Self::ServiceCidr,
        Self::ServiceAllocation,
        Self::IpAddressAudit,
        Self::NodePortAudit,
        Self::NodePortRange,
        Self::ServicePool,
        Self::GarbageCollector,
        Self::Namespace,
        Self::ServiceAccount,
        Self::RootCa,
    ];

    /// The controllers that `*` does not enable, because they need CRDs that must be installed first.
    const DISABLED_BY_DEFAULT: [Self; 5] = [
        Self::ServiceAllocation,
        Self::IpAddressAudit,
        Self::NodePortAudit,
        Self::NodePortRange,
        Self::ServicePool,
    ];

    /// The controllers that replace the endpoint controllers of kube-controller-manager.
    pub(crate) const ENDPOINTS: [Self; 3] =
        [Self::EndpointSlice, Self::Endpoints, Self::EndpointSliceMirroring];

    /// The name in `--controllers`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::EndpointSlice => "endpointslice-controller",
            Self::Endpoints => "endpoints-controller",
            Self::EndpointSliceMirroring => "endpointslice-mirroring-controller",
            Self::ServiceCidr => "service-cidr-controller",
            Self::ServiceAllocation => "service-allocation-controller",
            Self::IpAddressAudit => "ip-address-audit-controller",
            Self::NodePortAudit => "node-port-audit-controller",
            Self::NodePortRange => "node-port-range-controller",
            Self::ServicePool => "service-pool-controller",
            Self::GarbageCollector => "garbage-collector-controller",
            Self::Namespace => "namespace-controller",
            Self::ServiceAccount => "serviceaccount-controller",
            Self::RootCa => "root-ca-certificate-publisher-controller",
        }
    }

    /// The short name. For upstream's controllers, it is the legacy name that kube-controller-manager still accepts.
    const fn alias(self) -> &'static str {
        match self {
            Self::EndpointSlice => "endpointslice",
            Self::Endpoints => "endpoint",
            Self::EndpointSliceMirroring => "endpointslicemirroring",
            Self::ServiceCidr => "service-cidr",
            Self::ServiceAllocation => "service-allocation",
            Self::IpAddressAudit => "ip-address-audit",
            Self::NodePortAudit => "node-port-audit",
            Self::NodePortRange => "node-port-range",
            Self::ServicePool => "service-pool",
            Self::GarbageCollector => "garbagecollector",
            Self::Namespace => "namespace",
            Self::ServiceAccount => "serviceaccount",
            Self::RootCa => "root-ca-cert-publisher",
        }
    }

    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|controller| controller.name() == name || controller.alias() == name)
    }
}

/// These controllers have no variant in [`Controller`], because adding one to that public enum would be a breaking change.
fn optional_by_name(name: &str) -> Option<ControllerId> {
    ControllerId::optional()
        .find(|id| id.name() == name || id.name().strip_suffix("-controller") == Some(name))
}

/// Whether an unknown name may belong to a newer upstream controller. A name that resembles one of ours counts as a typo instead.
fn may_be_upstream_controller(name: &str) -> bool {
    let stem = name.trim_end_matches("-controller");
    let is_close = |ours: &str| {
        strsim::osa_distance(name, ours) <= 2
            || strsim::osa_distance(stem, ours.trim_end_matches("-controller")) <= 2
    };
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    name.split('-').all(is_word) && !name.starts_with("endpoint") && !names().into_iter().any(is_close)
}

/// The controllers of kube-controller-manager that this project does not implement. `--controllers` may enable them, which has no effect.
/// Enabling a name that is neither listed here nor implemented is an error.
const UPSTREAM_ONLY: &[&str] = &[
    "bootstrap-signer-controller",
    "certificatesigningrequest-approving-controller",
    "certificatesigningrequest-cleaner-controller",
    "certificatesigningrequest-signing-controller",
    "cloud-node-lifecycle-controller",
    "clusterrole-aggregation-controller",
    "cronjob-controller",
    "daemonset-controller",
    "deployment-controller",
    "device-taint-eviction-controller",
    "disruption-controller",
    "ephemeral-volume-controller",
    "horizontal-pod-autoscaler-controller",
    "job-controller",
    "kube-apiserver-serving-clustertrustbundle-publisher-controller",
    "legacy-serviceaccount-token-cleaner-controller",
    "node-ipam-controller",
    "node-lifecycle-controller",
    "node-route-controller",
    "persistentvolume-attach-detach-controller",
    "persistentvolume-binder-controller",
    "persistentvolume-expander-controller",
    "persistentvolume-protection-controller",
    "persistentvolumeclaim-protection-controller",
    "pod-garbage-collector-controller",
    "podcertificaterequest-cleaner-controller",
    "podgroup-protection-controller",
    "replicaset-controller",
    "replicationcontroller-controller",
    "resourceclaim-controller",
    "resourcequota-controller",
    "selinux-warning-controller",
    "service-ca-certificate-publisher-controller",
    "service-lb-controller",
    "serviceaccount-token-controller",
    "statefulset-controller",
    "storage-version-migrator-controller",
    "storageversion-garbage-collector-controller",
    "taint-eviction-controller",
    "token-cleaner-controller",
    "ttl-after-finished-controller",
    "ttl-controller",
    "validatingadmissionpolicy-status-controller",
    "volumeattributesclass-protection-controller",
];

/// The legacy names of the controllers in `UPSTREAM_ONLY`, which kube-controller-manager still accepts.
const UPSTREAM_ONLY_LEGACY_NAMES: &[&str] = &[
    "attachdetach",
    "bootstrapsigner",
    "cloud-node-lifecycle",
    "clusterrole-aggregation",
    "cronjob",
    "csrapproving",
    "csrcleaner",
    "csrsigning",
    "daemonset",
    "deployment",
    "disruption",
    "ephemeral-volume",
    "horizontalpodautoscaling",
    "job",
    "legacy-service-account-token-cleaner",
    "nodeipam",
    "nodelifecycle",
    "persistentvolume-binder",
    "persistentvolume-expander",
    "podgc",
    "pv-protection",
    "pvc-protection",
    "replicaset",
    "replicationcontroller",
    "resource-claim-controller",
    "resourcequota",
    "route",
    "service",
    "service-ca-cert-publisher",
    "serviceaccount-token",
    "statefulset",
    "storage-version-gc",
    "tokencleaner",
    "ttl",
    "ttl-after-finished",
];

/// Why a `--controllers` list is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    /// A name is unknown.
    #[error("unknown controller {0:?}; expected one of {known}", known = names().join(", "))]
    Unknown(String),
    /// `none` is combined with other names.
    #[error("`none` cannot be combined with other names")]
    NoneWithOthers,
    /// A name is empty.
    #[error("a name is empty; use `none` to run no controllers")]
    Empty,
}

fn names() -> Vec<&'static str> {
    Controller::ALL
        .into_iter()
        .map(Controller::name)
        .chain(ControllerId::optional().map(ControllerId::name))
        .collect()
}

/// A list of names: `*` for all, `name`, `-name`, or `none` alone. An earlier entry wins over a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerSelection {
    text: String,
    enabled: BTreeSet<Controller>,
    /// The names that cause a warning, because this project has no such controller.
    not_ours: Vec<String>,
}

impl ControllerSelection {
    /// Whether a controller is enabled.
    pub fn enables(&self, controller: Controller) -> bool {
        self.enabled.contains(&controller)
    }

    /// For an optional controller, returns `Some(true)` if the list has `name`, `Some(false)` if it has `-name`, and otherwise `None`.
    pub(crate) fn mention(&self, controller: ControllerId) -> Option<bool> {
        let mut entries = self.text.split(',').map(str::trim);
        entries
            .find(|entry| optional_by_name(entry.trim_start_matches('-')) == Some(controller))
            .map(|entry| !entry.starts_with('-'))
    }

    /// Whether the list enables a controller that only this project has. Such a list was not copied from kube-controller-manager's flags.
    pub(crate) fn enables_extension(&self) -> bool {
        Controller::DISABLED_BY_DEFAULT.into_iter().any(|controller| self.enables(controller))
            || ControllerId::optional().any(|controller| self.mention(controller) == Some(true))
    }

    /// Whether the list contains `*`.
    pub(crate) fn has_star(&self) -> bool {
        self.text.split(',').any(|entry| entry.trim() == "*")
    }

    /// The enabled controllers.
    pub fn enabled(&self) -> impl Iterator<Item = Controller> + '_ {
        self.enabled.iter().copied()
    }

    /// The names that cause a warning. The list either enables a controller that only upstream implements, or disables an unknown name.
    pub fn not_ours(&self) -> &[String] {
        &self.not_ours
    }

    /// Whether the list contains `*` and does not name the controller, so that `*` decides whether the controller runs.
    pub fn leaves_to_star(&self, controller: Controller) -> bool {
        let mut entries = self.text.split(',').map(str::trim);
        let named = |entry: &str| Controller::by_name(entry.strip_prefix('-').unwrap_or(entry));
        self.has_star() && entries.all(|entry| named(entry) != Some(controller))
    }

    /// Whether a controller is enabled by its name and not just by `*`.
    pub fn names(&self, controller: Controller) -> bool {
        self.text.split(',').any(|entry| Controller::by_name(entry.trim()) == Some(controller))
    }
}

impl FromStr for ControllerSelection {
    type Err = SelectionError;

    fn from_str(text: &str) -> Result<Self, SelectionError> {
        let entries: Vec<&str> = text.split(',').map(str::trim).collect();
        let mut selection = Self { text: text.to_owned(), enabled: BTreeSet::new(), not_ours: Vec::new() };
        if entries == ["none"] {
            return Ok(selection);
        }
        let (mut decided, mut has_star) = (BTreeSet::new(), false);
        for entry in entries {
            let (name, enable) = entry.strip_prefix('-').map_or((entry, true), |name| (name, false));
            match (name, Controller::by_name(name)) {
                ("", _) => return Err(SelectionError::Empty),
                ("none", _) => return Err(SelectionError::NoneWithOthers),
                ("*", _) if enable => has_star = true,
                (_, Some(controller)) => {
                    if decided.insert(controller) && enable {
                        selection.enabled.insert(controller);
                    }
                }
                _ if optional_by_name(name).is_some() => {}
                _ if UPSTREAM_ONLY.contains(&name) || UPSTREAM_ONLY_LEGACY_NAMES.contains(&name) => {
                    if enable {
                        selection.not_ours.push(name.to_owned());
                    }
                }
                _ if !enable && may_be_upstream_controller(name) => selection.not_ours.push(name.to_owned()),
                _ => return Err(SelectionError::Unknown(name.to_owned())),
            }
        }
        if has_star {
            let is_enabled_by_star = |controller: &Controller| {
                !decided.contains(controller) && !Controller::DISABLED_BY_DEFAULT.contains(controller)
            };
            selection.enabled.extend(Controller::ALL.into_iter().filter(is_enabled_by_star));
        }
        Ok(selection)
    }
}

impl fmt::Display for ControllerSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn enabled(text: &str) -> Vec<&'static str> {
        text.parse::<ControllerSelection>().unwrap().enabled().map(Controller::name).collect()
    }

    #[rstest]
    #[case("none", &[])]
    #[case("endpointslice-controller", &["endpointslice-controller"])]
    #[case("endpoint,endpointslice", &["endpointslice-controller", "endpoints-controller"])]
    #[case("-endpoints-controller", &[])]
    #[case("*,-endpoints-controller,-garbage-collector-controller,-namespace-controller,-service-cidr-controller,\
        -serviceaccount-controller,-root-ca-certificate-publisher-controller",
        &["endpointslice-controller", "endpointslice-mirroring-controller"])]
    #[case("endpoints-controller,-endpoints-controller", &["endpoints-controller"])]
    #[case("-endpoints-controller,endpoints-controller", &[])]
    fn a_list_enables_the_expected_controllers(#[case] text: &str, #[case] expected: &[&str]) {
        assert_eq!(enabled(text), expected);
    }

    #[test]
    fn a_star_enables_the_controllers_that_need_no_crds() {
        assert_eq!(enabled("*").len(), Controller::ALL.len() - Controller::DISABLED_BY_DEFAULT.len());
        assert!(enabled("*,node-port-audit-controller").contains(&"node-port-audit-controller"));
        let is_left_to_star =
            |text: &str| text.parse::<ControllerSelection>().unwrap().leaves_to_star(Controller::ServicePool);
        assert!(is_left_to_star("*") && is_left_to_star("*,-endpoint"));
        assert!(
            !is_left_to_star("endpoint")
                && !is_left_to_star("*,-service-pool-controller")
                && !is_left_to_star("*,service-pool")
        );
    }

    #[test]
    fn upstream_controller_names_are_kept_for_a_warning() {
        let selection: ControllerSelection =
            "endpoints-controller,job-controller,-ttl-controller,nodelifecycle".parse().unwrap();
        assert_eq!(selection.not_ours(), ["job-controller", "nodelifecycle"]);
        assert!(selection.names(Controller::Endpoints));
        assert!(!selection.names(Controller::EndpointSlice));
    }

    #[test]
    fn an_unknown_controller_can_be_disabled() {
        let selection: ControllerSelection = "*,-not-yet-invented-controller".parse().unwrap();
        assert_eq!(selection.not_ours(), ["not-yet-invented-controller"]);
        assert!(selection.enables(Controller::EndpointSlice));
    }

    #[rstest]
    #[case("not-yet-invented-controller")]
    #[case("*,-endpointslice-mirror")]
    #[case("*,-servicecidr")]
    #[case("*,-service-cidr-controler")]
    #[case("*,--endpoint")]
    #[case("endpoints-controler")]
    #[case("-*")]
    #[case("")]
    #[case("endpoints-controller,,endpointslice-controller")]
    #[case("none,endpoints-controller")]
    fn an_invalid_list_is_rejected(#[case] text: &str) {
        assert!(text.parse::<ControllerSelection>().is_err());
    }
}
