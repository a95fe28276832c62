//! Detects the changes that a starting kube-proxy makes in nftables.
//!
//! kube-proxy cannot bind its ports while this proxy holds them, so these changes are the first sign that kube-proxy has started. The
//! kernel gives each new object a new handle, which shows whether a table or chain was recreated.

use netlink_bindings::nftables::PushChainAttrs;
use service_api::address::Family;
use service_netlink::{
    attributes::fixed,
    message::{ACK, family_number, netfilter_attributes},
    nftables::{self, Kind},
    socket::{Socket, SocketError, Subsystem},
};

use crate::{
    config::Backend,
    names::{CANARY, IPVS_CANARY, TABLE},
};

// From `linux/netfilter/nf_tables.h`.
const NFTA_CHAIN_HANDLE: u16 = 2;
const NFTA_TABLE_HANDLE: u16 = 4;

/// A change that kube-proxy makes when it starts. The variants are ordered from the weakest evidence to the strongest. A firewall that
/// reloads can cause each of these changes too.
///
/// The canary is a chain that kube-proxy creates when it starts in mode `iptables` or `ipvs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sign {
    /// Another program deleted our table, or wrote to it while we were creating it. kube-proxy deletes the table in the modes `iptables`
    /// and `ipvs`.
    Disturbed,
    /// The canary and the chains of a complete sync appeared together, as when a firewall loads saved rules.
    Restored,
    /// The canary appeared.
    Iptables,
    /// The base chains of our table were recreated. kube-proxy does this in its first sync in mode `nftables`.
    Nftables,
}

/// The nftables handles that can reveal a starting kube-proxy in one IP family. A handle is `None` if its table or chain is missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Handles {
    pub(super) table: Option<u64>,
    pub(super) base_chain: Option<u64>,
    pub(super) canary: Option<u64>,
    pub(super) ipvs_canary: Option<u64>,
    /// Only a complete sync creates this chain in the table `nat`.
    pub(super) iptables_node_ports: Option<u64>,
}

impl Handles {
    /// Compares these handles with `before`, and returns the sign of kube-proxy that the changes show, if any. `backend` is this proxy's
    /// back end, and `wrote` is whether this proxy has synced since `before` was read.
    pub(super) fn sign(self, before: Self, backend: Backend, wrote: bool) -> Option<Sign> {
        let uses_nftables = backend == Backend::Nftables;
        let deleted = before.table.is_some() && self.table != before.table;
        let restored = uses_nftables && (deleted || (wrote && before.base_chain.is_none()));
        if self.base_chain.is_some() && self.base_chain != before.base_chain && !restored {
            Some(Sign::Nftables)
        } else if self.canary.is_some() && self.canary != before.canary {
            let synced =
                self.iptables_node_ports.is_some() && self.iptables_node_ports != before.iptables_node_ports;
            Some(if synced { Sign::Restored } else { Sign::Iptables })
        } else if self.ipvs_canary.is_some() && self.ipvs_canary != before.ipvs_canary {
            // Only the iptables back end shares chains with mode `ipvs`, so only that back end must stop writing.
            Some(if uses_nftables { Sign::Restored } else { Sign::Iptables })
        } else {
            (uses_nftables && deleted).then_some(Sign::Disturbed)
        }
    }
}

/// Reads the nftables handles, each with one small request.
#[derive(Debug)]
pub(super) struct HandleReader(Socket);

impl HandleReader {
    pub(super) fn open() -> Result<Self, SocketError> {
        Socket::open(Subsystem::Netfilter).map(Self)
    }

    /// Returns the nftables generation, which every transaction increments.
    pub(super) fn generation(&mut self) -> Result<u32, SocketError> {
        nftables::generation(&mut self.0)
    }

    pub(super) fn read(&mut self, family: Family) -> Result<Handles, SocketError> {
        Ok(Handles {
            base_chain: self.handle(family, TABLE, Some("nat-prerouting"))?,
            table: self.handle(family, TABLE, None)?,
            canary: self.handle(family, "nat", Some(CANARY))?,
            ipvs_canary: self.handle(family, "nat", Some(IPVS_CANARY))?,
            iptables_node_ports: self.handle(family, "nat", Some("KUBE-NODEPORTS"))?,
        })
    }

    fn handle(
        &mut self,
        family: Family,
        table: &str,
        chain: Option<&str>,
    ) -> Result<Option<u64>, SocketError> {
        let (kind, attribute) = if chain.is_some() {
            (Kind::GetChain, NFTA_CHAIN_HANDLE)
        } else {
            (Kind::GetTable, NFTA_TABLE_HANDLE)
        };
        let request = kind.request(ACK, family_number(family), table, |body| {
            if let Some(chain) = chain {
                PushChainAttrs::new(body).push_name_bytes(chain.as_bytes());
            }
        });
        self.0.find(&request, |body| fixed(netfilter_attributes(body), attribute).map(u64::from_be_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The handles of the table, the base chain and the canary; zero if absent.
    fn with_handles(handles: [u64; 3]) -> Handles {
        let [table, base_chain, canary] = handles.map(|handle| (handle > 0).then_some(handle));
        Handles { table, base_chain, canary, ..Handles::default() }
    }

    #[rstest::rstest]
    #[case::unchanged([1, 5, 3], [1, 5, 3], false, None)]
    #[case::our_first_sync([0, 0, 3], [1, 5, 0], true, None)]
    #[case::kube_proxy_is_first([0, 0, 0], [1, 5, 0], false, Some(Sign::Nftables))]
    #[case::kube_proxy_follows([1, 5, 0], [1, 90, 0], true, Some(Sign::Nftables))]
    #[case::flushed([1, 5, 0], [0, 0, 0], false, Some(Sign::Disturbed))]
    #[case::reloaded_from_a_file([1, 5, 0], [2, 7, 0], false, Some(Sign::Disturbed))]
    #[case::canary([1, 5, 0], [0, 0, 1], false, Some(Sign::Iptables))]
    fn changes_of_handles_are_classified_as_signs(
        #[case] before: [u64; 3],
        #[case] after: [u64; 3],
        #[case] wrote: bool,
        #[case] sign: Option<Sign>,
    ) {
        assert_eq!(with_handles(after).sign(with_handles(before), Backend::Nftables, wrote), sign);
    }
}
