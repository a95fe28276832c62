//! Parses `--controllers`, which selects the controllers to run, with the same names and semantics as kube-controller-manager.

use std::collections::BTreeMap;
use std::str::FromStr;

use crate::controller::ControllerId;

/// The controllers that replace the endpoint controllers of kube-controller-manager.
pub const ENDPOINT_CONTROLLERS: [ControllerId; 3] =
    [ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors];

/// The controller that deletes objects whose owner is gone.
pub const GARBAGE_COLLECTOR: &str = "garbage-collector-controller";
/// The controller that empties a deleted namespace.
pub const NAMESPACE: &str = "namespace-controller";
/// The controller that creates the default ServiceAccounts.
pub const SERVICE_ACCOUNT: &str = "serviceaccount-controller";
/// The controller that publishes the root certificate.
pub const ROOT_CA: &str = "root-ca-certificate-publisher-controller";
/// The controllers of kube-controller-manager that only the lab's API server implements.
pub const LAB_ONLY: [&str; 4] = [GARBAGE_COLLECTOR, NAMESPACE, SERVICE_ACCOUNT, ROOT_CA];

/// The full names of the controllers that `--controllers` can enable.
fn names() -> impl Iterator<Item = &'static str> {
    let names = ControllerId::UPSTREAM.into_iter().chain(ControllerId::LEDGER).map(ControllerId::name);
    names.chain(LAB_ONLY).chain(ControllerId::optional().map(ControllerId::name))
}

/// For upstream's controllers, the short name is the legacy name that kube-controller-manager still accepts.
fn short_name(name: &str) -> &str {
    match name {
        "endpoints-controller" => "endpoint",
        "endpointslice-mirroring-controller" => "endpointslicemirroring",
        GARBAGE_COLLECTOR => "garbagecollector",
        ROOT_CA => "root-ca-cert-publisher",
        _ => name.trim_end_matches("-controller"),
    }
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
    name.split('-').all(is_word) && !name.starts_with("endpoint") && !names().any(is_close)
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
    #[error("unknown controller {0:?}; expected one of {known}", known = names().collect::<Vec<_>>().join(", "))]
    Unknown(String),
    /// `none` is combined with other names.
    #[error("`none` cannot be combined with other names")]
    NoneWithOthers,
    /// A name is empty.
    #[error("a name is empty; use `none` to run no controllers")]
    Empty,
}

/// A list of names: `*` for all, `name`, `-name`, or `none` alone. An earlier entry wins over a later one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ControllerSelection {
    /// The full names in the list, and whether each is enabled.
    named: BTreeMap<&'static str, bool>,
    /// The names for which `*` stands. Empty if the list has no `*`.
    starred: Vec<&'static str>,
    /// The names that cause a warning. The list either enables a controller that only upstream implements, or disables an unknown name.
    pub foreign: Vec<String>,
}

impl ControllerSelection {
    /// Whether a controller is enabled.
    pub fn enables(&self, controller: ControllerId) -> bool {
        self.enables_name(controller.name())
    }

    /// Whether the controller with this full name is enabled.
    pub fn enables_name(&self, name: &str) -> bool {
        self.entry(name).unwrap_or_else(|| self.starred.contains(&name))
    }

    /// Returns `Some(true)` if the list has `name`, `Some(false)` if it has `-name`, and otherwise `None`.
    pub fn entry(&self, name: &str) -> Option<bool> {
        self.named.get(name).copied()
    }

    /// The enabled controllers, except those that only the lab has.
    pub fn enabled(&self) -> impl Iterator<Item = ControllerId> + '_ {
        ControllerId::all().filter(|controller| self.enables(*controller))
    }

    /// Whether the list enables a controller that only this project has. Such a list was not copied from kube-controller-manager's flags.
    pub fn enables_extension(&self) -> bool {
        self.enabled().any(|controller| !ControllerId::UPSTREAM.contains(&controller))
    }

    /// Whether the list contains `*`.
    pub fn has_star(&self) -> bool {
        !self.starred.is_empty()
    }

    /// Makes `*`, if the list has it, stand for more controllers.
    pub fn extend_star(&mut self, controllers: impl IntoIterator<Item = ControllerId>) {
        if self.has_star() {
            self.starred.extend(controllers.into_iter().map(ControllerId::name));
        }
    }
}

impl FromStr for ControllerSelection {
    type Err = SelectionError;

    fn from_str(text: &str) -> Result<Self, SelectionError> {
        let mut selection = Self::default();
        if text.trim() == "none" {
            return Ok(selection);
        }
        for entry in text.split(',').map(str::trim) {
            let (name, enable) = entry.strip_prefix('-').map_or((entry, true), |name| (name, false));
            match (name, names().find(|known| *known == name || short_name(known) == name)) {
                ("", _) => return Err(SelectionError::Empty),
                ("none", _) => return Err(SelectionError::NoneWithOthers),
                ("*", _) if enable => {
                    selection.starred = [ControllerId::UPSTREAM.map(ControllerId::name), LAB_ONLY].concat();
                }
                (_, Some(known)) => {
                    selection.named.entry(known).or_insert(enable);
                }
                _ if UPSTREAM_ONLY.contains(&name) || UPSTREAM_ONLY_LEGACY_NAMES.contains(&name) => {
                    selection.foreign.extend(enable.then(|| name.to_owned()));
                }
                _ if !enable && may_be_upstream_controller(name) => selection.foreign.push(name.to_owned()),
                _ => return Err(SelectionError::Unknown(name.to_owned())),
            }
        }
        Ok(selection)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn enabled(text: &str) -> Vec<&'static str> {
        let selection: ControllerSelection = text.parse().unwrap();
        names().filter(|name| selection.enables_name(name)).collect()
    }

    #[rstest]
    #[case("none", &[])]
    #[case("endpointslice-controller", &["endpointslice-controller"])]
    #[case("endpoint,endpointslice", &["endpointslice-controller", "endpoints-controller"])]
    #[case("endpointslicemirroring,garbagecollector,root-ca-cert-publisher,load-balancer",
        &["endpointslice-mirroring-controller", GARBAGE_COLLECTOR, ROOT_CA, "load-balancer-controller"])]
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
        assert_eq!(enabled("*"), [ControllerId::UPSTREAM.map(ControllerId::name), LAB_ONLY].concat());
        assert!(enabled("*,node-port-audit-controller").contains(&"node-port-audit-controller"));
    }

    #[rstest]
    #[case("*", true)]
    #[case("*,-endpoint", true)]
    #[case("endpoint", false)]
    #[case("*,-service-pool-controller", false)]
    fn a_star_can_stand_for_more_controllers(#[case] text: &str, #[case] is_enabled: bool) {
        let mut selection: ControllerSelection = text.parse().unwrap();
        selection.extend_star([ControllerId::Pools]);
        assert_eq!(selection.enables(ControllerId::Pools), is_enabled);
    }

    #[test]
    fn upstream_controller_names_are_kept_for_a_warning() {
        let selection: ControllerSelection =
            "endpoints-controller,job-controller,-ttl-controller,nodelifecycle".parse().unwrap();
        assert_eq!(selection.foreign, ["job-controller", "nodelifecycle"]);
        assert!(selection.enables(ControllerId::Endpoints));
        assert!(!selection.enables(ControllerId::Slices));
    }

    #[test]
    fn an_unknown_controller_can_be_disabled() {
        let selection: ControllerSelection = "*,-not-yet-invented-controller".parse().unwrap();
        assert_eq!(selection.foreign, ["not-yet-invented-controller"]);
        assert!(selection.enables(ControllerId::Slices));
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
