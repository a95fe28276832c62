//! The log level of the process, and the levels of individual controllers. The module does no I/O.
//!
//! [`Level`] and `AllLevels` work for every controller ([`ControllerId`]). [`ControllerLevel`] and [`Levels`] are their older public
//! counterparts, which cover only the controllers of the first release ([`Controller`]).

use std::collections::BTreeMap;
use std::str::FromStr;

use service_controllers_runtime::controller::{Controller, ControllerId};

/// Filter directives that silence redundant library output.
///
/// The caller of a failed request logs the failure with more context than the client and TLS libraries provide. kube-runtime's span around
/// each reconcile would repeat the object's name in front of every line.
const SILENCED_LIBRARY_TARGETS: &str =
    "kube_client::client=off,rustls_platform_verifier=off,kube_runtime::controller=warn";
/// The prefixes of our own log targets.
const OWN_TARGET_PREFIXES: [&str; 8] = [
    "service_announcer",
    "service_client",
    "service_tls",
    "service_telemetry",
    "service_lab",
    "service_controllers",
    "service_nodeproxy",
    "service_controller_manager",
];

/// Looks up a controller of the first release by its name in `--controllers`.
///
/// # Errors
/// Fails if no controller of the first release has that name.
pub fn controller(name: &str) -> Result<Controller, UnknownController> {
    find(ControllerId::all().filter_map(ControllerId::original), name)
}

/// Returns the controller with this name among `candidates`.
pub(crate) fn find<C: Into<ControllerId> + Copy>(
    candidates: impl Iterator<Item = C> + Clone,
    name: &str,
) -> Result<C, UnknownController> {
    let name_of = |controller: C| controller.into().name();
    candidates.clone().find(|controller| name_of(*controller) == name).ok_or_else(|| {
        let names: Vec<&str> = candidates.map(name_of).collect();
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

    /// Converts to the older type. Returns `None` if the controller was added after the first release.
    pub(crate) fn to_first_release(self) -> Option<ControllerLevel> {
        Some(ControllerLevel { controller: self.controller.original()?, level: self.level })
    }
}

/// The [`Level`] of a controller that existed in the first release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerLevel {
    /// The controller.
    pub controller: Controller,
    /// Its level, on the same scale as `--v`.
    pub level: u8,
}

/// An invalid level of a controller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControllerLevelError {
    /// The text has no `=`, or no number after it.
    #[error("expected CONTROLLER=LEVEL, such as endpointslice-controller=4")]
    Form,
    /// There is no such controller.
    #[error(transparent)]
    Unknown(#[from] UnknownController),
}

fn split(text: &str) -> Result<(&str, u8), ControllerLevelError> {
    let (name, level) = text.split_once('=').ok_or(ControllerLevelError::Form)?;
    Ok((name, level.parse().map_err(|_| ControllerLevelError::Form)?))
}

impl FromStr for Level {
    type Err = ControllerLevelError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, level) = split(text)?;
        Ok(Self { controller: find(ControllerId::all(), name)?, level })
    }
}

impl FromStr for ControllerLevel {
    type Err = ControllerLevelError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, level) = split(text)?;
        Ok(Self { controller: controller(name)?, level })
    }
}

/// The level of the process, and the levels of the controllers that existed in the first release.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Levels {
    /// The global level, as set by `--v`.
    pub all: u8,
    /// The level of each controller that overrides the global level.
    pub of: BTreeMap<Controller, u8>,
}

impl Levels {
    /// The filter for `tracing-subscriber`. With `quiet`, level 0 logs only problems.
    #[must_use]
    pub fn filter(&self, quiet: bool) -> String {
        let by_controller =
            self.of.iter().map(|(controller, level)| ((*controller).into(), *level)).collect();
        AllLevels { global: self.all, by_controller }.filter(quiet)
    }
}

/// Like [`Levels`], but also covers the controllers that were added after the first release.
#[derive(Debug, Clone, Default)]
pub(crate) struct AllLevels {
    pub(crate) global: u8,
    pub(crate) by_controller: BTreeMap<ControllerId, u8>,
}

impl AllLevels {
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
    let project_levels: String = OWN_TARGET_PREFIXES
        .iter()
        .flat_map(|root| [",", root, "=", own_target_level(verbosity, quiet)])
        .collect();
    let silenced = if verbosity < 6 { format!(",{SILENCED_LIBRARY_TARGETS}") } else { String::new() };
    format!("{library_levels}{silenced}{project_levels}")
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::EnvFilter;

    use super::*;

    #[test]
    fn every_verbosity_has_a_filter() {
        for all in 0..=10 {
            for quiet in [false, true] {
                for of in [BTreeMap::new(), BTreeMap::from([(Controller::Endpoints, 4)])] {
                    let filter = Levels { all, of }.filter(quiet);
                    assert!(EnvFilter::try_new(&filter).is_ok(), "{filter}");
                }
            }
        }
    }

    #[test]
    fn a_failed_request_is_logged_once_below_level_six() {
        for (all, logged_twice) in [(0, false), (5, false), (6, true)] {
            let filter = Levels { all, of: BTreeMap::new() }.filter(false);
            assert_eq!(!filter.contains(SILENCED_LIBRARY_TARGETS), logged_twice, "{filter}");
        }
    }

    #[test]
    fn a_controller_level_does_not_affect_other_controllers() {
        let levels = Levels { all: 0, of: BTreeMap::from([(Controller::Endpoints, 4)]) };
        let filter = levels.filter(false);
        assert!(filter.contains(",service_controllers::endpoints=debug"), "{filter}");
        assert!(filter.contains(",service_controllers::endpointslice=info"), "{filter}");
    }

    #[test]
    fn a_level_is_read_by_the_name_of_the_controller() {
        let read = "service-cidr-controller=6".parse::<ControllerLevel>();
        assert_eq!(read, Ok(ControllerLevel { controller: Controller::Cidrs, level: 6 }));
        for (text, part) in [
            ("endpoints-controller", "CONTROLLER=LEVEL"),
            ("a=4", "expected one of endpointslice-controller"),
        ] {
            let error = text.parse::<ControllerLevel>().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
