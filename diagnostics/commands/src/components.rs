//! How to find this project's components in a cluster. The chart and `manifests/` give them the same names and labels, in any namespace.

/// The kubelet shows a static pod in the API as a mirror pod, which has the manifest's namespace and labels.
pub(crate) const STATIC_POD_NAMESPACE: &str = "kube-system";
pub(crate) const STATIC_POD_SELECTOR: &str = "component=service-controller-manager";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Component {
    /// The name of its Deployment.
    pub(crate) name: &'static str,
    /// The label selectors of its pods, one for each way to install it.
    pub(crate) selectors: &'static [&'static str],
    /// The name of the main container.
    pub(crate) container: &'static str,
}

pub(crate) const CONTROLLERS: Component = Component {
    name: "service-controller-manager",
    selectors: &["app.kubernetes.io/name=service-controller-manager", STATIC_POD_SELECTOR],
    container: "service-controller-manager",
};

pub(crate) const SHADOW: Component =
    Component { name: "service-shadow", selectors: &["app=service-shadow"], container: "service-shadow" };

pub(crate) const ENDPOINT_HEALTH: Component = Component {
    name: "service-endpoint-health",
    selectors: &["app=service-endpoint-health"],
    container: "service-endpoint-health",
};

pub(crate) const WEBHOOK: Component =
    Component { name: "service-webhook", selectors: &["app=service-webhook"], container: "webhook" };

pub(crate) const LEDGER: Component =
    Component { name: "service-ledger", selectors: &["app=service-ledger"], container: "service-ledger" };

pub(crate) const LOAD_BALANCER: Component = Component {
    name: "service-load-balancer",
    selectors: &["app=service-load-balancer"],
    container: "service-load-balancer",
};
