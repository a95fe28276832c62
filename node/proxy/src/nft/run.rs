//! The interface through which the proxy reads and writes the kernel's nftables, and the errors of that interface.

use std::io;

use service_api::address::Family;
use service_netlink::socket::SocketError;

use super::{features::Feature, model::Statement, op::Op, shared::Term, wire::Snapshot};
use crate::scheduler::Scheduler;

/// Access to the proxy's nftables tables in a kernel. There is one table for each IP family.
pub trait Kernel: Send {
    /// Applies all steps atomically, and returns their encoded size in bytes.
    fn apply(&mut self, ops: &[Op], family: Family) -> Result<usize, RunError>;

    /// Reads the contents of the table.
    fn read(&mut self, family: Family) -> Result<Snapshot, RunError>;

    /// Returns a counter that increases whenever any process changes any table.
    fn generation(&mut self) -> Result<u32, RunError>;

    /// Whether another process changed the table since the last call. Returns `None` if notifications are unavailable. In that case, only
    /// [`Self::generation`] can reveal such a change.
    fn interference(&mut self, _family: Family) -> Option<Interference> {
        None
    }

    /// The features that the kernel lacks for a family. The check changes no rule.
    fn missing_features(&mut self, _family: Family) -> Result<Vec<Feature>, RunError> {
        Ok(Vec::new())
    }

    /// Whether `route_localnet` is on, so that neighbours could reach 127.0.0.0/8.
    fn routes_loopback(&self) -> bool {
        false
    }
}

/// Whether another process changed the proxy's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interference {
    /// No other process changed the table.
    None,
    /// Notifications were lost, so another process may have changed the table.
    Possible,
    /// Another process changed the table.
    Certain,
}

/// The reason why a request to the kernel failed.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The process lacks the permission.
    #[error("access to nftables requires root or CAP_NET_ADMIN: {0}")]
    PermissionDenied(io::Error),
    /// The kernel lacks a feature.
    #[error("the kernel has no {feature}: {source}")]
    Unsupported {
        /// The missing feature.
        feature: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
    /// The table does not have the expected contents, because another process changed it.
    #[error("failed to {step}: {source}; {}", hint(*.needs))]
    Conflict {
        /// The step that failed.
        step: String,
        /// The kernel option that may be missing if the error persists.
        needs: Option<&'static str>,
        /// The kernel's error.
        source: io::Error,
    },
    /// The kernel rejected a step.
    #[error("failed to {step}: {source}")]
    Rejected {
        /// The step.
        step: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// The table belongs to another program.
    #[error(
        "table {family} kube-proxy belongs to another program: {evidence}; remove it with `nft delete table {family} kube-proxy`"
    )]
    Foreign {
        /// `ip` or `ip6`.
        family: &'static str,
        /// The evidence that another program owns the table.
        evidence: String,
    },
    /// Communication with the kernel failed.
    #[error("nftables request failed: {0}")]
    Socket(SocketError),
}

/// The Linux error numbers (`errno.h`) that are used to classify failures.
mod errno {
    pub(super) const EPERM: i32 = 1;
    pub(super) const ENOENT: i32 = 2;
    pub(super) const EACCES: i32 = 13;
    pub(super) const EBUSY: i32 = 16;
    pub(super) const EEXIST: i32 = 17;
    pub(super) const EINVAL: i32 = 22;
    pub(super) const EMSGSIZE: i32 = 90;
    pub(super) const EPROTONOSUPPORT: i32 = 93;
    pub(super) const EOPNOTSUPP: i32 = 95;
    pub(super) const EAFNOSUPPORT: i32 = 97;
}

/// Whether `error` can mean that the kernel was built without the requested family, chain type or expression.
pub(super) fn means_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(errno::ENOENT | errno::EOPNOTSUPP | errno::EAFNOSUPPORT))
}

impl RunError {
    /// Converts a socket error. `step` is the step that caused the error, if any did.
    pub(crate) fn from_socket(error: SocketError, step: Option<&Op>) -> Self {
        let SocketError::Rejected { source, .. } = error else {
            return match error {
                SocketError::Io(source) if source.raw_os_error() == Some(errno::EPROTONOSUPPORT) => {
                    Self::Unsupported { feature: "netfilter over netlink (CONFIG_NETFILTER_NETLINK)", source }
                }
                error => Self::Socket(error),
            };
        };
        let text = step.map_or_else(|| "read the nftables ruleset".to_owned(), Op::to_string);
        match source.raw_os_error() {
            Some(errno::EPERM | errno::EACCES) => Self::PermissionDenied(source),
            // The kernel reports a missing module as `ENOENT`, just like a missing chain, so only the step can distinguish them.
            Some(errno::ENOENT | errno::EOPNOTSUPP) if step.and_then(required_feature).is_some() => {
                Self::Unsupported { feature: step.and_then(required_feature).unwrap_or_default(), source }
            }
            // No kernel subsystem handles requests of this kind.
            Some(errno::EINVAL | errno::EOPNOTSUPP) if step.is_none() => {
                Self::Unsupported { feature: "nftables (CONFIG_NF_TABLES, module nf_tables)", source }
            }
            Some(code @ (errno::ENOENT | errno::EEXIST | errno::EBUSY)) => {
                let needs = step.filter(|_| code == errno::ENOENT).and_then(kernel_option_of_step);
                Self::Conflict { step: text, needs, source }
            }
            _ => Self::Rejected { step: text, source },
        }
    }

    /// Whether the error calls for a resync, because reading the table again may resolve the error.
    pub(crate) const fn needs_resync(&self) -> bool {
        matches!(self, Self::Conflict { .. })
    }

    /// Whether the transaction did not fit into the socket's send buffer.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Socket(SocketError::Io(source)) if source.raw_os_error() == Some(errno::EMSGSIZE))
    }

    /// The error's label value in metrics.
    pub(crate) const fn category(&self) -> &'static str {
        match self {
            Self::PermissionDenied(_) => "NotAllowed",
            Self::Unsupported { .. } => "Lacks",
            Self::Conflict { .. } => "Differs",
            Self::Rejected { .. } => "Refused",
            Self::Foreign { .. } => "Foreign",
            Self::Socket(_) => "Socket",
        }
    }
}

/// Returns the kernel feature to blame if the kernel rejects this step as unsupported.
fn required_feature(step: &Op) -> Option<&'static str> {
    match step {
        Op::AddTable => Some("nftables for this family (CONFIG_NF_TABLES_IPV4, CONFIG_NF_TABLES_IPV6)"),
        Op::AddChain(chain) => chain.base.map(|_| "base chains of this kind (CONFIG_NFT_NAT)"),
        _ => None,
    }
}

/// Returns the kernel option that a step uses in addition to tables and chains. The kernel reports the same error for a missing option as
/// for a missing chain.
fn kernel_option_of_step(step: &Op) -> Option<&'static str> {
    match step {
        Op::AddRule { rule, scheduler: Scheduler::Random, .. } => {
            rule.statements.iter().find_map(kernel_option_of_statement)
        }
        Op::AddRule { .. } => Some("CONFIG_NFT_NAT, CONFIG_NFT_NUMGEN or CONFIG_NFT_HASH"),
        Op::AddSharedRule { terms, .. } => terms.iter().find_map(|term| match term {
            Term::Plain(statement) => kernel_option_of_statement(statement),
            Term::FrontendIn(_) => None,
            _ => Some("CONFIG_NFT_NAT or CONFIG_NFT_NUMGEN"),
        }),
        _ => None,
    }
}

const fn kernel_option_of_statement(statement: &Statement) -> Option<&'static str> {
    match statement {
        Statement::SendTo(_) => Some("CONFIG_NFT_NAT"),
        Statement::SendToOneOf(_) => Some("CONFIG_NFT_NAT or CONFIG_NFT_NUMGEN"),
        Statement::GotoOneOf(_) => Some("CONFIG_NFT_NUMGEN"),
        Statement::Masquerade => Some("CONFIG_NFT_MASQ"),
        Statement::RedirectPing => Some("CONFIG_NFT_REDIR"),
        Statement::Reject => Some("CONFIG_NFT_REJECT"),
        Statement::AddressIsLocal(_) => Some("CONFIG_NFT_FIB_IPV4 or CONFIG_NFT_FIB_IPV6"),
        Statement::ConnectionIsNew | Statement::ConnectionIsRewritten => Some("CONFIG_NFT_CT"),
        _ => None,
    }
}

fn hint(needs: Option<&str>) -> String {
    match needs {
        Some(option) => format!("if this persists, the kernel lacks {option}"),
        None => "another process may have changed the table".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::nft::model::{Base, BaseKind, Chain, Container, Hook, Rule};

    fn nat_chain() -> Op {
        let base = Some(Base { kind: BaseKind::Nat, hook: Hook::Prerouting, priority: -100 });
        Op::AddChain(Chain { base, ..Chain::new("nat-prerouting", []) })
    }

    fn kernel_error(code: i32, step: &[Op]) -> RunError {
        let source = io::Error::from_raw_os_error(code);
        RunError::from_socket(SocketError::Rejected { sequence: 1, source }, step.first())
    }

    #[rstest]
    #[case::no_ipv6(errno::EOPNOTSUPP, Op::AddTable, "CONFIG_NF_TABLES_IPV6")]
    #[case::no_module(errno::ENOENT, nat_chain(), "CONFIG_NFT_NAT")]
    fn a_feature_that_the_kernel_lacks_is_named(#[case] code: i32, #[case] step: Op, #[case] name: &str) {
        let error = kernel_error(code, &[step]);
        std::assert_matches!(error, RunError::Unsupported { .. });
        assert!(error.to_string().contains(name), "{error}");
        assert!(!error.needs_resync(), "a missing feature must not trigger a resync");
    }

    #[test]
    fn without_netfilter_the_kernel_option_is_named() {
        let error = io::Error::from_raw_os_error(errno::EPROTONOSUPPORT);
        let error = RunError::from_socket(SocketError::Io(error), None);
        assert!(error.to_string().contains("CONFIG_NETFILTER_NETLINK"), "{error}");
    }

    #[rstest]
    #[case(errno::EINVAL)]
    #[case(errno::EOPNOTSUPP)]
    fn without_nftables_the_module_is_named(#[case] code: i32) {
        let error = kernel_error(code, &[]);
        assert!(error.to_string().contains("the kernel has no nftables (CONFIG_NF_TABLES"), "{error}");
    }

    #[rstest]
    #[case(Statement::Masquerade, Some("CONFIG_NFT_MASQ"))]
    #[case(Statement::Reject, Some("CONFIG_NFT_REJECT"))]
    #[case(Statement::ConnectionIsNew, Some("CONFIG_NFT_CT"))]
    #[case(Statement::SendToOneOf(Vec::new()), Some("CONFIG_NFT_NUMGEN"))]
    #[case(Statement::Drop, None)]
    fn the_error_for_a_rejected_rule_names_the_kernel_option_that_it_uses(
        #[case] statement: Statement,
        #[case] name: Option<&str>,
    ) {
        let step = [Op::rule("services".into(), Rule::new([statement]), Scheduler::Random)];
        let error = kernel_error(errno::ENOENT, &step);
        assert!(
            error.needs_resync(),
            "ENOENT must trigger a resync, because another process may have removed the chain"
        );
        let text = error.to_string();
        assert_eq!(text.contains("the kernel lacks"), name.is_some(), "{text}");
        assert!(name.is_none_or(|name| text.contains(name)), "{text}");
        assert!(!kernel_error(errno::EEXIST, &step).to_string().contains("lacks"));
    }

    #[test]
    fn other_kernel_errors_are_classified() {
        std::assert_matches!(kernel_error(errno::EPERM, &[Op::AddTable]), RunError::PermissionDenied(_));
        let add = [Op::AddContainer(Container::ServiceIps)];
        assert!(kernel_error(errno::EEXIST, &add).needs_resync());
        std::assert_matches!(kernel_error(22, &add), RunError::Rejected { .. });
    }
}
