//! Compares a written rule with the same rule as `iptables-save` prints it. That program reorders options, adds defaults and rewords
//! values. No I/O.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use service_api::address::Family;

use crate::conntrack::FrontendAddress;

/// Whether two rules match the same packets and take the same action on them. Only the options that the proxy writes are compared.
pub(super) fn same_effect(a: &str, b: &str) -> bool {
    a == b || effect(a) == effect(b)
}

/// The UDP address and port, or node port, that a rule matches.
pub(super) fn udp_frontend(rule: &str, family: Family) -> Option<FrontendAddress> {
    let options = effect(rule);
    let value = |wanted| options.iter().find(|(_, name, _)| *name == wanted).map(|(.., value)| value);
    let port =
        value("--dport").filter(|_| value("-p").is_some_and(|protocol| protocol == "udp"))?.parse().ok()?;
    Some(match value("-d") {
        Some(net) => FrontendAddress::Address(net.parse::<IpNet>().ok()?.addr(), port),
        None => FrontendAddress::NodePort(family, port),
    })
}

/// Returns the options that affect packets, sorted. Each is a tuple of whether it is negated, its name and its value.
fn effect(rule: &str) -> Vec<(bool, &str, String)> {
    // Quoted text is a comment.
    let words: Vec<&str> = rule.split('"').step_by(2).flat_map(str::split_whitespace).collect();
    let mut options = Vec::new();
    for (index, &[name, value]) in words.array_windows().enumerate() {
        if let Some((name, value)) = canonical(name, value) {
            options.push((words[..index].last() == Some(&"!"), name, value));
        }
    }
    options.sort_unstable();
    options
}

/// Returns the canonical form of an option and its value, or `None` if the comparison ignores them.
fn canonical<'a>(name: &'a str, value: &str) -> Option<(&'a str, String)> {
    Some(match name {
        "-m" if value == "comment" => return None,
        "-s" | "-d" | "--ctorigsrc" => {
            match value.parse().or_else(|_| value.parse::<IpAddr>().map(IpNet::from)) {
                Ok(net) if net.prefix_len() == 0 => return None,
                Ok(net) => (name, net.trunc().to_string()),
                Err(_) => (name, value.to_owned()),
            }
        }
        "--to-destination" => (name, value.parse().map_or(value.to_owned(), |to: SocketAddr| to.to_string())),
        // The kernel rounds a probability. All probabilities that the proxy writes have the form 1/n, so n is compared.
        "--probability" => (name, format!("{:.0}", value.parse().map_or(f64::NAN, f64::recip))),
        "--or-mark" => ("--set-xmark", format!("{value}/{value}")),
        "--xor-mark" => ("--set-xmark", format!("{value}/0x0")),
        "-m" | "-p" | "-i" | "-o" | "-j" | "-g" | "--dport" | "--sport" | "--src-type" | "--dst-type"
        | "--ctstate" | "--mark" | "--set-xmark" | "--name" | "--seconds" | "--every" => {
            (name, value.to_owned())
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case("-m tcp -p tcp -d 10.0.0.1 --dport 80 -j A", "-d 10.0.0.1/32 -p tcp -m tcp --dport 80 -j A", true)]
    #[case("-j REJECT", "-m comment --comment \"-d x\" -j REJECT --reject-with icmp-port-unreachable", true)]
    #[case("--probability 0.3333333333", "--probability 0.33333333349", true)]
    #[case("--probability 0.3333333333", "--probability 0.50000000000", false)]
    #[case("-j MARK --or-mark 0x4000", "-j MARK --set-xmark 0x4000/0x4000", true)]
    #[case("-j MARK --xor-mark 0x4000", "-j MARK --set-xmark 0x4000/0x4000", false)]
    #[case("--dport 30080 -j A", "--dport 30090 -j A", false)]
    #[case("-s 192.0.2.3/32 -j A", "-s 192.0.2.4/32 -j A", false)]
    #[case("-s 10.0.0.0/8 -j A", "! -s 10.0.0.0/8 -j A", false)]
    #[case("! --ctorigsrc 10.0.0.0/8 -j A", "! --ctorigsrc 10.0.0.0/9 -j A", false)]
    #[case("-j A", "-m limit --limit 1/sec -j A", false)]
    fn rules_are_compared_by_their_effect(#[case] written: &str, #[case] saved: &str, #[case] same: bool) {
        assert_eq!(same_effect(written, saved), same);
    }
}
