//! The identity of each controller, and the keys that it reconciles. The identity determines the names of the controller's flag, metrics,
//! log target and Event source.

use std::fmt;

pub use service_client::watch::cache::ObjectName;

use crate::text::Text;

/// A controller that existed in the first release. [`ControllerId`] also covers the newer controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Controller {
    /// endpointslice-controller
    Slices,
    /// endpoints-controller
    Endpoints,
    /// endpointslice-mirroring-controller
    Mirrors,
    /// service-cidr-controller
    Cidrs,
    /// service-allocation-controller
    Allocation,
    /// ip-address-audit-controller
    Addresses,
    /// node-port-audit-controller
    NodePorts,
    /// node-port-range-controller
    PortRanges,
    /// service-pool-controller
    Pools,
}

/// The names of a controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Names {
    /// Its name in `--controllers`, in the log and in the metrics of its work queue.
    pub flag: &'static str,
    /// The prefix of its own metrics.
    pub metrics: &'static str,
    /// The source of its Events. A controller that replaces an upstream controller uses upstream's name.
    pub component: &'static str,
    /// Its log target.
    pub target: &'static str,
}

impl Controller {
    /// All controllers that kube-controller-manager also has. The remaining variants are in [`Self::OF_THE_LEDGER`].
    pub const ALL: [Self; 4] = [Self::Slices, Self::Endpoints, Self::Mirrors, Self::Cidrs];
    /// The controllers that share the ledger, which tracks the allocated cluster IPs and node ports.
    pub const OF_THE_LEDGER: [Self; 5] =
        [Self::Allocation, Self::Addresses, Self::NodePorts, Self::PortRanges, Self::Pools];

    /// The number of variants.
    pub const COUNT: usize = Self::ALL.len() + Self::OF_THE_LEDGER.len();

    /// Its names.
    #[must_use]
    pub const fn names(self) -> Names {
        match self {
            Self::Slices => Names {
                flag: "endpointslice-controller",
                metrics: "endpoint_slice_controller",
                component: "endpoint-slice-controller",
                target: "service_controllers::endpointslice",
            },
            Self::Endpoints => Names {
                flag: "endpoints-controller",
                metrics: "endpoints_controller",
                component: "endpoint-controller",
                target: "service_controllers::endpoints",
            },
            Self::Mirrors => Names {
                flag: "endpointslice-mirroring-controller",
                metrics: "endpoint_slice_mirroring_controller",
                component: "endpoint-slice-mirroring-controller",
                target: "service_controllers::mirroring",
            },
            Self::Cidrs => Names {
                flag: "service-cidr-controller",
                metrics: "service_cidr_controller",
                component: "service-cidr-controller",
                target: "service_controllers::servicecidr",
            },
            Self::Allocation => Names {
                flag: "service-allocation-controller",
                metrics: "service_allocation_controller",
                component: "service-allocation-controller",
                target: "service_controllers::allocation::service",
            },
            Self::Addresses => Names {
                flag: "ip-address-audit-controller",
                metrics: "ip_address_audit_controller",
                component: "ip-address-audit-controller",
                target: "service_controllers::allocation::addresses",
            },
            Self::NodePorts => Names {
                flag: "node-port-audit-controller",
                metrics: "node_port_audit_controller",
                component: "node-port-audit-controller",
                target: "service_controllers::allocation::node_ports",
            },
            Self::PortRanges => Names {
                flag: "node-port-range-controller",
                metrics: "node_port_range_controller",
                component: "node-port-range-controller",
                target: "service_controllers::allocation::ranges",
            },
            Self::Pools => Names {
                flag: "service-pool-controller",
                metrics: "service_pool_controller",
                component: "service-pool-controller",
                target: "service_controllers::allocation::pools",
            },
        }
    }

    /// Its name in `--controllers`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.names().flag
    }
}

/// Generates [`ControllerId`] and its methods `all`, `optional` and `names` from one table.
macro_rules! controller_ids {
    ($($(#[$doc:meta])* $variant:ident { flag: $flag:literal, metrics: $metrics:literal, target: $target:literal, is_optional: $is_optional:literal })*) => {
        /// Any controller. [`Controller`] is an exhaustive enum in the released API and cannot gain variants, so newer controllers are
        /// listed here.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum ControllerId {
            /// A controller of the first release.
            Original(Controller),
            $($(#[$doc])* $variant,)*
        }

        impl ControllerId {
            /// Every controller.
            pub fn all() -> impl Iterator<Item = Self> + Clone {
                let original = Controller::ALL.into_iter().chain(Controller::OF_THE_LEDGER);
                original.map(Self::Original).chain([$(Self::$variant),*])
            }

            /// The newer controllers that `--controllers` can name. They run only if it does.
            pub fn optional() -> impl Iterator<Item = Self> {
                [$($is_optional.then_some(Self::$variant)),*].into_iter().flatten()
            }

            /// Its names.
            #[must_use]
            pub const fn names(self) -> Names {
                match self {
                    Self::Original(controller) => controller.names(),
                    $(Self::$variant => Names {
                        flag: $flag,
                        metrics: $metrics,
                        component: $flag,
                        target: concat!("service_controllers::", $target),
                    },)*
                }
            }
        }
    };
}

controller_ids! {
    /// load-balancer-controller
    LoadBalancer {
        flag: "load-balancer-controller", metrics: "load_balancer_controller", target: "load_balancer", is_optional: true
    }
    /// The part of load-balancer-controller that writes the status of pools.
    LoadBalancerPool {
        flag: "load-balancer-pool-controller", metrics: "load_balancer_pool_controller", target: "load_balancer_pool", is_optional: false
    }
    /// endpoint-health-controller
    EndpointHealth {
        flag: "endpoint-health-controller", metrics: "endpoint_health_controller", target: "endpoint_health", is_optional: true
    }
    /// The part of the `announce` command that writes the conditions of Services.
    Announcer { flag: "load-balancer-announcer", metrics: "load_balancer_announcer", target: "announcer", is_optional: false }
}

impl From<Controller> for ControllerId {
    fn from(controller: Controller) -> Self {
        Self::Original(controller)
    }
}

impl ControllerId {
    /// The name in the log and in the metrics of its work queue.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.names().flag
    }

    /// The same controller as a [`Controller`], if the first release had it.
    #[must_use]
    pub const fn original(self) -> Option<Controller> {
        if let Self::Original(controller) = self { Some(controller) } else { None }
    }
}

impl From<Key> for ObjectName {
    fn from(Key { namespace, name, .. }: Key) -> Self {
        Self::new(namespace, name)
    }
}

/// Identifies a unit of work: a controller, and the Service or other object that it reconciles.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    /// The controller.
    pub controller: Controller,
    /// Namespace; empty for cluster-scoped kinds.
    pub namespace: Text,
    /// Name.
    pub name: Text,
}

impl Key {
    /// The key of an object.
    #[must_use]
    pub fn new(controller: Controller, namespace: &Text, name: &Text) -> Self {
        Self { controller, namespace: namespace.clone(), name: name.clone() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.controller.name(), self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_controller_logs_to_its_own_target() {
        macro_rules! target {
            (target: $target:expr,) => {
                $target
            };
        }
        for id in ControllerId::all() {
            assert_eq!(crate::for_target!(id, target!, ()), id.names().target, "add {id:?} to `for_target`");
        }
    }
}
