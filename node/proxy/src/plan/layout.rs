//! The choice of how rules are arranged in the table.

use std::str::FromStr;

/// How Services are arranged in the nftables table. Packets are treated the same in every layout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RuleLayout {
    /// Chains and a map for each Service port, named as kube-proxy names them.
    #[default]
    KubeProxy,
    /// A fixed number of maps for all Services. The cost of a change does not depend on the number of Services.
    Shared,
}

/// A name that is not a [`RuleLayout`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown rule layout {0:?}; expected kube-proxy or shared")]
pub struct UnknownLayout(String);

impl FromStr for RuleLayout {
    type Err = UnknownLayout;

    fn from_str(text: &str) -> Result<Self, UnknownLayout> {
        match text {
            "kube-proxy" => Ok(Self::KubeProxy),
            "shared" => Ok(Self::Shared),
            _ => Err(UnknownLayout(text.to_owned())),
        }
    }
}
