//! The verdict on whether a Service is up, as the log fields `state` and `was` have it.

use std::fmt;

use serde::{Serialize, Serializer};
use service_api::address::Family;

/// Whether a Service can serve traffic, according to its slices. The variants from `Up` to `Down` are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceState {
    /// Every port has a ready endpoint.
    Up,
    /// The Service is an ExternalName, or depends on the slices of another manager.
    External,
    /// Traffic goes only to endpoints that are kept during a node disruption.
    Kept,
    /// No ready endpoint has one of the Service's ports.
    PortMismatch,
    /// The endpoints are ready only because of `publishNotReadyAddresses`.
    NoneServing,
    /// No endpoint is ready.
    Down,
    /// The Service no longer exists.
    Deleted,
    /// The log has a word that this release does not know.
    #[default]
    Unknown,
}

impl ServiceState {
    const KNOWN: [Self; 7] = [
        Self::Up,
        Self::External,
        Self::Kept,
        Self::PortMismatch,
        Self::NoneServing,
        Self::Down,
        Self::Deleted,
    ];

    /// Its word in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::External => "external",
            Self::Kept => "kept",
            Self::PortMismatch => "port-mismatch",
            Self::NoneServing => "none-serving",
            Self::Down => "down",
            Self::Deleted => "deleted",
            Self::Unknown => "unknown",
        }
    }

    /// Whether there is nothing to report about a Service in this state.
    #[must_use]
    pub const fn is_ordinary(self) -> bool {
        matches!(self, Self::Up | Self::External)
    }
}

impl Serialize for ServiceState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The state of a Service, as in `down` or `down in IPv6`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The worst state of the Service's IP families.
    pub state: ServiceState,
    /// The family that has this state, if the other one has a better state.
    pub family: Option<Family>,
}

impl Verdict {
    /// Combines the states of a Service's IP families. Returns `None` if there are none.
    #[must_use]
    pub fn worst_of(families: impl IntoIterator<Item = (Option<Family>, ServiceState)>) -> Option<Self> {
        families.into_iter().map(|(family, state)| Self { state, family }).reduce(|first, second| {
            if first.state == second.state {
                first.state.into()
            } else {
                std::cmp::max_by_key(first, second, |verdict| verdict.state)
            }
        })
    }

    /// Parses the field `state` or `was`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let (word, family) = text.split_once(" in ").unwrap_or((text, ""));
        Self {
            state: ServiceState::KNOWN.into_iter().find(|state| state.name() == word).unwrap_or_default(),
            family: [Family::V4, Family::V6].into_iter().find(|known| known.as_str() == family),
        }
    }
}

impl From<ServiceState> for Verdict {
    fn from(state: ServiceState) -> Self {
        Self { state, family: None }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.name())?;
        self.family.iter().try_for_each(|family| write!(f, " in {}", family.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_returns_what_was_printed_and_tolerates_a_later_release() {
        for state in ServiceState::KNOWN {
            for family in [None, Some(Family::V6)] {
                let verdict = Verdict { state, family };
                assert_eq!(Verdict::parse(&verdict.to_string()), verdict);
            }
        }
        assert_eq!(Verdict::parse("degraded in zone-a"), ServiceState::Unknown.into());
    }
}
