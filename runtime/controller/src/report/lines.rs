//! Macros that log with a controller's own tracing target, so that each controller can have its own log level.

use service_client::watch::cache::ObjectName;

use crate::controller::{ControllerId, Key};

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

    pub(crate) fn of_object(controller: ControllerId, object: &'a ObjectName) -> Self {
        Self::new(controller, &object.namespace, &object.name)
    }

    fn new(controller: ControllerId, namespace: &'a str, name: &'a str) -> Self {
        let (name, none) = (Some(name), Self::default());
        match controller {
            ControllerId::Cidrs => Self { servicecidr: name, ..none },
            ControllerId::PortRanges => Self { nodeportrange: name, ..none },
            ControllerId::Pools => Self { servicepool: name, ..none },
            ControllerId::LoadBalancerPool => Self { pool: name, ..none },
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
    (@call $target:expr, [$($called:ident)::+ ! ($($rest:tt)*)]) => {
        $($called)::+!(target: $target, $($rest)*)
    };
    ([$controller:expr, $call:tt] $($(#[$doc:meta])* $variant:ident: $($name:literal),*;)*) => {{
        use $crate::controller::ControllerId as Id;
        match $controller {
            $(Id::$variant => $crate::for_target!(@call Id::$variant.names().target, $call),)*
        }
    }};
    ($controller:expr, $($called:ident)::+ !, $rest:tt) => {{
        use $crate::for_target as match_each;
        $crate::controllers!(match_each![$controller, [$($called)::+ ! $rest]])
    }};
}

pub use enabled_of;
pub use for_target;
pub use line_of;
pub use span_of;
