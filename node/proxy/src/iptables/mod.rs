//! The iptables back end, for nodes without usable nftables. Its rules have the layout of kube-proxy's iptables mode.

mod diff;
mod effect;
mod prefix;
mod render;
mod ruleset;
mod syncer;
mod tool;

pub use syncer::IptablesSyncer;
pub use tool::IptablesVariant;

pub(crate) use prefix::Prefix;
pub(crate) use render::{Variant, render};
pub(crate) use ruleset::{is_built_in, is_proxy_chain, parse, target, words};
pub(crate) use tool::Tool;
