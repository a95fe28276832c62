//! The log level of the process, and the levels of individual controllers. The module does no I/O.

use std::collections::BTreeMap;
use std::str::FromStr;

use service_controller::controller::ControllerId;

/// Filter directives that silence redundant library output.
///
/// The caller of a failed request logs the failure with more context than the client and TLS libraries provide. kube-runtime's span around
/// each reconcile would repeat the object's name in front of every line.
const SILENCED_LIBRARY_TARGETS: &str =
    "kube_client::client=off,rustls_platform_verifier=off,kube_runtime::controller=warn";
/// The name of every package starts with `service-`, so this is the prefix of all our log targets.
const OWN_TARGETS: &str = "service_";

/// Looks up a controller by its name.
pub(crate) fn controller(name: &str) -> Result<ControllerId, UnknownController> {
    ControllerId::all().find(|controller| controller.name() == name).ok_or_else(|| {
        let names: Vec<&str> = ControllerId::all().map(ControllerId::name).collect();
        UnknownController { name: name.to_owned(), valid_names: names.join(", ") }
    })
}

/// A name that no controller has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown controller {name:?}; expected one of {valid_names}")]
pub struct UnknownController {
    name: String,
    valid_names: String,
}

/// The log level of one controller, written as `endpoints-controller=4`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level {
    pub(crate) controller: ControllerId,
    pub(crate) level: u8,
}

impl Level {
    /// Creates the level of a controller. `level` uses the same scale as `--v`.
    #[must_use]
    pub const fn new(controller: ControllerId, level: u8) -> Self {
        Self { controller, level }
    }
}

/// An invalid level of a controller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// The text has no `=`, or no number after it.
    #[error("expected CONTROLLER=LEVEL, such as endpointslice-controller=4")]
    Form,
    /// There is no such controller.
    #[error(transparent)]
    Unknown(#[from] UnknownController),
}

impl FromStr for Level {
    type Err = LevelError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, level) = text.split_once('=').ok_or(LevelError::Form)?;
        let level = level.parse().map_err(|_| LevelError::Form)?;
        Ok(Self { controller: controller(name)?, level })
    }
}

/// The level of the process, and the levels of the controllers that override it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Levels {
    pub(crate) global: u8,
    pub(crate) by_controller: BTreeMap<ControllerId, u8>,
}

impl Levels {
    /// The filter for `tracing-subscriber`. With `quiet`, level 0 logs only problems.
    pub(crate) fn filter(&self, quiet: bool) -> String {
        let mut filter = global_filter(self.global, quiet);
        if !self.by_controller.is_empty() {
            // Directives match by prefix, so the level of `endpoints` would also apply to `endpointslice`. To prevent that, every
            // controller gets its own directive.
            for controller in ControllerId::all() {
                let level = self.by_controller.get(&controller).map_or_else(
                    || own_target_level(self.global, quiet),
                    |controller_level| own_target_level(*controller_level, false),
                );
                filter.extend([",", controller.names().target, "=", level]);
            }
        }
        filter
    }
}

/// The level of our own targets.
const fn own_target_level(verbosity: u8, quiet: bool) -> &'static str {
    match verbosity {
        0 if quiet => "warn",
        0..=3 => "info",
        4..=5 => "debug",
        _ => "trace",
    }
}

/// The filter for a verbosity. Libraries are one step quieter than our own code.
fn global_filter(verbosity: u8, quiet: bool) -> String {
    let library_levels = match verbosity {
        0..=3 => "warn",
        4..=5 => "info",
        // HTTP and TLS frames are logged only at the highest levels.
        6..=7 => "debug,h2=info,hyper=info,hyper_util=info,rustls=info,tower=info",
        _ => return "trace".to_owned(),
    };
    let own_level = own_target_level(verbosity, quiet);
    let silenced = if verbosity < 6 { format!(",{SILENCED_LIBRARY_TARGETS}") } else { String::new() };
    format!("{library_levels}{silenced},{OWN_TARGETS}={own_level}")
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::EnvFilter;

    use super::*;

    #[test]
    fn every_verbosity_has_a_filter() {
        for global in 0..=10 {
            for quiet in [false, true] {
                for by_controller in [BTreeMap::new(), BTreeMap::from([(ControllerId::Endpoints, 4)])] {
                    let filter = Levels { global, by_controller }.filter(quiet);
                    assert!(EnvFilter::try_new(&filter).is_ok(), "{filter}");
                }
            }
        }
    }

    #[test]
    fn a_failed_request_is_logged_once_below_level_six() {
        for (global, logged_twice) in [(0, false), (5, false), (6, true)] {
            let filter = Levels { global, by_controller: BTreeMap::new() }.filter(false);
            assert_eq!(!filter.contains(SILENCED_LIBRARY_TARGETS), logged_twice, "{filter}");
        }
    }

    #[test]
    fn a_controller_level_does_not_affect_other_controllers() {
        let levels = Levels { global: 0, by_controller: BTreeMap::from([(ControllerId::Endpoints, 4)]) };
        let filter = levels.filter(false);
        assert!(filter.contains(",service_controllers::endpoints=debug"), "{filter}");
        assert!(filter.contains(",service_controllers::endpointslice=info"), "{filter}");
    }

    #[test]
    fn a_level_is_read_by_the_name_of_the_controller() {
        let read = "service-cidr-controller=6".parse::<Level>();
        assert_eq!(read, Ok(Level { controller: ControllerId::Cidrs, level: 6 }));
        for (text, part) in [
            ("endpoints-controller", "CONTROLLER=LEVEL"),
            ("a=4", "expected one of endpointslice-controller"),
        ] {
            let error = text.parse::<Level>().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
