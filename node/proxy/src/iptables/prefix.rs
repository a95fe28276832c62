//! The chain names of a proxy with `--service-proxy-name`.
//!
//! Such a proxy has its own prefix in place of `KUBE-`. The iptables back end uses kube-proxy's chain names internally, so this module
//! translates the names in the input of `iptables-restore` and in the output of `iptables-save`.

use crate::names;

const MAIN: &str = "KUBE-";
/// Replaces `KUBE-` in the output of `iptables-save`, so that a proxy with `--service-proxy-name` leaves the main proxy's chains alone.
const FOREIGN: &str = "OTHER-";

/// The prefix that replaces `KUBE-`. It leaves room for the longest name within iptables' limit of 28 characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prefix([char; 6]);

impl Prefix {
    pub(crate) fn of(proxy_name: &str) -> Self {
        let hash = names::hash(proxy_name);
        let mut letters = hash.chars();
        Self(std::array::from_fn(|_| letters.next().unwrap_or('A')))
    }

    fn text(self) -> String {
        format!("K{}-", String::from_iter(self.0))
    }

    /// Translates input for `iptables-restore`.
    pub(crate) fn apply(self, script: &str) -> String {
        script.replace(MAIN, &self.text())
    }

    /// Translates the output of `iptables-save`.
    pub(super) fn remove(self, saved: &str) -> String {
        saved.replace(MAIN, FOREIGN).replace(&self.text(), MAIN)
    }
}
