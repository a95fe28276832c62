//! Macros that log with a controller's own tracing target, so that each controller can have its own log level.

use crate::controller::{Controller, Key};
use service_client::watch::cache::ObjectName;

/// The log fields that name the reconciled object.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Named<'a> {
    /// The name of the namespace.
    pub(crate) namespace: Option<&'a str>,
    /// The name of the Service.
    pub(crate) service: Option<&'a str>,
    /// The name of the ServiceCIDR.
    pub(crate) servicecidr: Option<&'a str>,
    /// The name of the NodePortRange.
    pub(crate) nodeportrange: Option<&'a str>,
    /// The name of the ServicePool.
    pub(crate) servicepool: Option<&'a str>,
    /// The name of the load balancer pool.
    pub(crate) pool: Option<&'a str>,
}

impl<'a> Named<'a> {
    /// Returns the log fields that name the object of a key.
    pub(crate) fn of(key: &'a Key) -> Self {
        Self::new(key.controller, &key.namespace, &key.name)
    }

    pub(crate) fn of_object(controller: Controller, object: &'a ObjectName) -> Self {
        Self::new(controller, &object.namespace, &object.name)
    }

    fn new(controller: Controller, namespace: &'a str, name: &'a str) -> Self {
        let (name, none) = (Some(name), Self::default());
        match controller {
            Controller::Cidrs => Self { servicecidr: name, ..none },
            Controller::PortRanges => Self { nodeportrange: name, ..none },
            Controller::Pools => Self { servicepool: name, ..none },
            Controller::LoadBalancerPool => Self { pool: name, ..none },
            _ => Self { namespace: Some(namespace), service: name, ..none },
        }
    }
}

/// Logs a line of a controller. The arguments are the controller, the level, fields and the message.
#[macro_export]
macro_rules! line_of {
    ($controller:expr, $level:ident, $($line:tt)*) => {
        $crate::for_target!($controller, tracing::$level!, ($($line)*))
    };
}

/// Whether a log level is enabled for a controller.
#[macro_export]
macro_rules! enabled_of {
    ($controller:expr, $level:ident) => {
        $crate::for_target!(
            $controller,
            tracing::event_enabled!,
            (tracing::Level::$level, controller)
        )
    };
}

/// Creates a span of a controller. The arguments are the controller, the level, the name and fields.
#[macro_export]
macro_rules! span_of {
    ($controller:expr, $level:ident, $($span:tt)*) => {
        $crate::for_target!($controller, tracing::$level!, ($($span)*))
    };
}

/// Calls a macro with the target of a controller, using one match arm per controller because a tracing target must be a constant.
#[macro_export]
macro_rules! for_target {
    ($controller:expr, $($called:ident)::+ !, ($($rest:tt)*)) => {{
        use $crate::controller::Controller as Of;
        match $controller {
            Of::Slices => $($called)::+!(target: Of::Slices.names().target, $($rest)*),
            Of::Endpoints => $($called)::+!(target: Of::Endpoints.names().target, $($rest)*),
            Of::Mirrors => $($called)::+!(target: Of::Mirrors.names().target, $($rest)*),
            Of::Cidrs => $($called)::+!(target: Of::Cidrs.names().target, $($rest)*),
            Of::Allocation => $($called)::+!(target: Of::Allocation.names().target, $($rest)*),
            Of::Addresses => $($called)::+!(target: Of::Addresses.names().target, $($rest)*),
            Of::NodePorts => $($called)::+!(target: Of::NodePorts.names().target, $($rest)*),
            Of::PortRanges => $($called)::+!(target: Of::PortRanges.names().target, $($rest)*),
            Of::Pools => $($called)::+!(target: Of::Pools.names().target, $($rest)*),
            Of::LoadBalancer => $($called)::+!(target: Of::LoadBalancer.names().target, $($rest)*),
            Of::LoadBalancerPool => $($called)::+!(target: Of::LoadBalancerPool.names().target, $($rest)*),
            Of::EndpointHealth => $($called)::+!(target: Of::EndpointHealth.names().target, $($rest)*),
            Of::Announcer => $($called)::+!(target: Of::Announcer.names().target, $($rest)*),
        }
    }};
}

pub use {enabled_of, for_target, line_of, span_of};
