//! Removes the interface of kube-proxy's IPVS mode, and reports what else that mode left.

use super::proc_net;
use crate::addresses;

/// The interface that holds every Service address in mode `ipvs`.
const INTERFACE: &str = "kube-ipvs0";
const REMEDY: &str =
    "run `kube-proxy --cleanup` on the node, or `ipvsadm --clear && ip link delete kube-ipvs0`";

pub(crate) fn has_ipvs_interface() -> bool {
    proc_net("dev").lines().any(|line| line.split(':').next().map(str::trim) == Some(INTERFACE))
}

/// What the node loses with `kube-ipvs0`, if it has that interface.
pub(crate) fn ipvs_warning() -> Option<String> {
    has_ipvs_interface().then(|| {
        format!(
            "a takeover removes {INTERFACE}: the node then stops answering ARP for external IPs, which need a route or an \
             announcer instead, and it reaches cluster IPs only if it has a default route or a route to them"
        )
    })
}

/// For `--cleanup`, which leaves the interface because no other rules would serve its addresses.
pub(super) fn report_interface() {
    if has_ipvs_interface() {
        tracing::warn!(
            "found the interface of kube-proxy's IPVS mode, which intercepts Service traffic; {REMEDY}"
        );
    }
}

/// Deletes `kube-ipvs0` and its addresses, if it exists. IPVS needs them, so call this only once other rules serve the Services.
pub(crate) fn remove_ipvs_interface() {
    if !has_ipvs_interface() {
        return;
    }
    match addresses::delete_interface(INTERFACE) {
        Ok(()) => tracing::warn!(
            virtual_servers = virtual_servers(&proc_net("ip_vs")),
            "removed {INTERFACE}, but not the virtual servers and KUBE-* ipsets of kube-proxy's IPVS mode, which can keep the node \
             ports of deleted Services open; run `kube-proxy --cleanup` or `ipvsadm --clear` on the node, or reboot it"
        ),
        Err(error) => tracing::warn!(
            %error,
            "cannot remove {INTERFACE}, the interface of kube-proxy's IPVS mode, which intercepts Service traffic; {REMEDY}"
        ),
    }
}

/// Counts the virtual servers in `/proc/net/ip_vs`.
fn virtual_servers(listing: &str) -> usize {
    listing.lines().filter(|line| matches!(line.split(' ').next(), Some("TCP" | "UDP" | "SCTP"))).count()
}
