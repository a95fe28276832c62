//! Lines of the log that are a controller's: each has the target of that controller, so that its level can be set by itself.

use crate::controller::{Controller, Key};

/// The fields that name the object of a line, by what a controller works for.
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
    /// The object of a key.
    pub fn of(key: &'a Key) -> Self {
        let (name, none) = (Some(&*key.name), Self::default());
        match key.controller {
            Controller::Cidrs => Self { servicecidr: name, ..none },
            Controller::PortRanges => Self { nodeportrange: name, ..none },
            Controller::Pools => Self { servicepool: name, ..none },
            _ => Self { namespace: Some(&*key.namespace), service: name, ..none },
        }
    }
}

/// Writes a line about what a controller does: the controller, the level, fields, message.
#[macro_export]
macro_rules! line_of {
    ($controller:expr, $level:ident, $($line:tt)*) => {
        $crate::for_target!($controller, tracing::$level!, ($($line)*))
    };
}

/// Whether somebody takes lines of a controller at a level.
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

/// A span about what a controller does: the controller, the level, the name, fields.
#[macro_export]
macro_rules! span_of {
    ($controller:expr, $level:ident, $($span:tt)*) => {
        $crate::for_target!($controller, tracing::$level!, ($($span)*))
    };
}

/// Calls a macro with the target of a controller, which has to be known when this is compiled.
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
        }
    }};
}

pub use {enabled_of, for_target, line_of, span_of};
