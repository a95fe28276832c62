//! Macros that log with a controller's own tracing target, so that each controller can have its own log level.

use crate::controller::{Controller, ControllerId, Key, ObjectName};

/// The log fields that name the reconciled object.
#[derive(Clone, Copy, Debug, Default)]
pub struct Named<'a> {
    /// The name of the namespace.
    pub namespace: Option<&'a str>,
    /// The name of the Service.
    pub service: Option<&'a str>,
    /// The name of the ServiceCIDR.
    pub servicecidr: Option<&'a str>,
    /// The name of the NodePortRange.
    pub nodeportrange: Option<&'a str>,
    /// The name of the ServicePool.
    pub servicepool: Option<&'a str>,
}

impl<'a> Named<'a> {
    /// Returns the log fields that name the object of a key.
    pub fn of(key: &'a Key) -> Self {
        Self::new(key.controller.into(), &key.namespace, &key.name)
    }

    pub(crate) fn of_object(controller: ControllerId, object: &'a ObjectName) -> Self {
        Self::new(controller, &object.namespace, &object.name)
    }

    fn new(controller: ControllerId, namespace: &'a str, name: &'a str) -> Self {
        let (name, none) = (Some(name), Self::default());
        match controller {
            ControllerId::Original(Controller::Cidrs) => Self { servicecidr: name, ..none },
            ControllerId::Original(Controller::PortRanges) => Self { nodeportrange: name, ..none },
            ControllerId::Original(Controller::Pools) => Self { servicepool: name, ..none },
            ControllerId::LoadBalancerPool => none,
            _ => Self { namespace: Some(namespace), service: name, ..none },
        }
    }
}

/// The value of the log field `pool`. It is separate from [`Named`], which is part of the released API and cannot gain fields.
pub(crate) fn pool(controller: ControllerId, object: &ObjectName) -> Option<&str> {
    (controller == ControllerId::LoadBalancerPool).then_some(&*object.name)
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
        use $crate::controller::ControllerId as Id;
        match Id::from($controller) {
            Id::Original(Of::Slices) => $($called)::+!(target: Of::Slices.names().target, $($rest)*),
            Id::Original(Of::Endpoints) => $($called)::+!(target: Of::Endpoints.names().target, $($rest)*),
            Id::Original(Of::Mirrors) => $($called)::+!(target: Of::Mirrors.names().target, $($rest)*),
            Id::Original(Of::Cidrs) => $($called)::+!(target: Of::Cidrs.names().target, $($rest)*),
            Id::Original(Of::Allocation) => $($called)::+!(target: Of::Allocation.names().target, $($rest)*),
            Id::Original(Of::Addresses) => $($called)::+!(target: Of::Addresses.names().target, $($rest)*),
            Id::Original(Of::NodePorts) => $($called)::+!(target: Of::NodePorts.names().target, $($rest)*),
            Id::Original(Of::PortRanges) => $($called)::+!(target: Of::PortRanges.names().target, $($rest)*),
            Id::Original(Of::Pools) => $($called)::+!(target: Of::Pools.names().target, $($rest)*),
            Id::LoadBalancer => $($called)::+!(target: Id::LoadBalancer.names().target, $($rest)*),
            Id::LoadBalancerPool => $($called)::+!(target: Id::LoadBalancerPool.names().target, $($rest)*),
            Id::EndpointHealth => $($called)::+!(target: Id::EndpointHealth.names().target, $($rest)*),
            _ => $($called)::+!(target: Id::Announcer.names().target, $($rest)*),
        }
    }};
}

pub use {enabled_of, for_target, line_of, span_of};
