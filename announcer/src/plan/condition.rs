//! Decides what the `Announced` condition of a Service says, and which process writes it.
//!
//! The holder of the Service's first address writes it. If there is none, the reporter does.

use std::net::IpAddr;

use super::candidates::Obstacle;
use super::model::{Membership, NodeId, Standing};

pub(crate) const ANNOUNCED: &str = "Announced";
pub(crate) const ADDRESS_CONFLICT: &str = "AddressConflict";

/// One address of a Service.
#[derive(Debug)]
pub(crate) struct AddressState<'a> {
    pub(crate) address: IpAddr,
    pub(crate) obstacle: Option<&'a Obstacle>,
    pub(crate) standing: &'a Standing,
}

/// The content of the condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// Whether another host answers for an address that is announced.
    pub(crate) is_contested: bool,
}

/// The process that decides.
pub(crate) struct Writer<'a> {
    pub(crate) node_name: &'a str,
    pub(crate) membership: Membership,
    /// Whether the stored condition is true and was not written by this process.
    pub(crate) is_announced_elsewhere: bool,
    pub(crate) name_of: &'a dyn Fn(NodeId) -> Option<&'a str>,
}

/// The condition, unless another process writes it or an election is in progress.
pub(crate) fn verdict(addresses: &[AddressState<'_>], writer: &Writer<'_>) -> Option<Verdict> {
    let first = addresses.first()?;
    let Membership { peers, has_link, is_reporter, .. } = writer.membership;
    let writes = match first.standing {
        Standing::Held { .. } => true,
        Standing::Electing | Standing::HeldBy(_) => false,
        Standing::Vacant { has_candidate } if first.obstacle.is_none() && writer.is_announced_elsewhere => {
            // A node that lacks a link, or lacks an interface and hears nobody, would not hear the holder either.
            is_reporter && (peers > 0 || (has_link && !has_candidate))
        }
        Standing::Vacant { .. } | Standing::Conflict(_) => is_reporter,
    };
    if !writes {
        return None;
    }
    let parts = addresses.iter().map(|state| describe(state, writer)).collect::<Option<Vec<_>>>()?;
    Some(Verdict {
        reason: parts
            .iter()
            .map(|(reason, _)| *reason)
            .find(|reason| *reason != ANNOUNCED)
            .unwrap_or(ANNOUNCED),
        message: parts.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join("; "),
        is_contested: addresses
            .iter()
            .any(|state| matches!(state.standing, Standing::Held { rival: Some(_), .. })),
    })
}

fn describe(state: &AddressState<'_>, writer: &Writer<'_>) -> Option<(&'static str, String)> {
    let address = state.address;
    let (reason, cause) = match (state.obstacle, state.standing) {
        (Some(Obstacle::NodeAddress(node)), _) => (ADDRESS_CONFLICT, format!("it is an address of Node {node}")),
        (Some(Obstacle::NoAdvertisement), _) => {
            ("NoAdvertisement", "no L2Advertisement selects both its pool and this Service".to_owned())
        }
        (Some(Obstacle::NoEligibleNode), _) => (
            "NoEligibleNode",
            "every node fails the node selectors, has the condition NetworkUnavailable, or has the label \
             node.kubernetes.io/exclude-from-external-load-balancers"
                .to_owned(),
        ),
        (Some(Obstacle::NoLocalEndpoint), _) => (
            "NoLocalEndpoint",
            "externalTrafficPolicy is Local, and no eligible node has an endpoint that serves".to_owned(),
        ),
        (None, Standing::Electing) => return None,
        (None, Standing::Held { interfaces, rival }) => {
            let rival = rival.map(|mac| format!(", but the host {mac} answers for it too")).unwrap_or_default();
            let interfaces = interfaces.join(", ");
            return Some((ANNOUNCED, format!("node {} announces {address} on {interfaces}{rival}", writer.node_name)));
        }
        (None, Standing::HeldBy(node)) => {
            return Some((ANNOUNCED, format!("node {} announces {address}", (writer.name_of)(*node)?)));
        }
        (None, Standing::Conflict(mac)) => (ADDRESS_CONFLICT, format!("the host {mac} already answers for it")),
        (None, Standing::Vacant { has_candidate: true }) => (
            "NoInterface",
            "no eligible node has carrier on an interface that the pool names, that is in the address's subnet, or that \
             has the default route"
                .to_owned(),
        ),
        (None, Standing::Vacant { has_candidate: false }) => {
            ("NoEligibleNode", "no announcer is heard from any eligible node".to_owned())
        }
    };
    Some((reason, format!("{address} is not announced: {cause}")))
}
