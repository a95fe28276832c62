//! The text format of `iptables-save` and `iptables-restore`.

use std::collections::BTreeMap;

/// Rules by chain name.
pub(crate) type Chains = BTreeMap<String, Vec<String>>;
/// Chains by table name.
pub(crate) type Ruleset = BTreeMap<String, Chains>;

/// Parses tables, chains and appended rules.
pub(crate) fn parse(text: &str) -> Ruleset {
    let mut tables = Ruleset::new();
    for section in text.split("\nCOMMIT") {
        let Some(name) = section.lines().find_map(|line| line.strip_prefix('*')) else { continue };
        let chains = tables.entry(name.to_owned()).or_default();
        let mut last_chain = "";
        for line in section.lines() {
            if let Some((chain, _)) = line.strip_prefix(':').and_then(|rest| rest.split_once(' ')) {
                chains.entry(chain.to_owned()).or_default();
            } else if let Some(rest) = line.strip_prefix("-A ") {
                let (chain, rule) = rest.split_once(' ').unwrap_or((rest, ""));
                chains.entry(chain.to_owned()).or_default().push(rule.to_owned());
                last_chain = chain;
            } else if let Some(rule) = chains.get_mut(last_chain).and_then(|rules| rules.last_mut()) {
                // The rule's comment has a line break.
                rule.extend(["\n", line]);
            }
        }
    }
    tables
}

/// The words of a rule, without the text of its comments. A quoted text is one word.
pub(crate) fn words(rule: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped, mut is_comment) = (false, false, false);
    let ends_word = move |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    };
    rule.split(ends_word).filter(|word| !word.is_empty()).filter(move |word| {
        let is_text = is_comment;
        is_comment = !is_text && *word == "--comment";
        !is_text
    })
}

/// The chain or target that a rule jumps to.
pub(crate) fn target(rule: &str) -> Option<&str> {
    words(rule).skip_while(|word| !matches!(*word, "-j" | "-g")).nth(1)
}

pub(crate) fn is_built_in(chain: &str) -> bool {
    matches!(chain, "PREROUTING" | "INPUT" | "FORWARD" | "OUTPUT" | "POSTROUTING")
}

/// Whether kube-proxy owns a chain. The kubelet and network plugins use the prefix `KUBE-` too.
pub(crate) fn is_proxy_chain(chain: &str) -> bool {
    const SHARED: [&str; 8] = [
        "SERVICES",
        "EXTERNAL-SERVICES",
        "NODEPORTS",
        "FORWARD",
        "POSTROUTING",
        "MARK-MASQ",
        "PROXY-FIREWALL",
        "PROXY-CANARY",
    ];
    const IPVS_CHAINS: [&str; 5] =
        ["NODE-PORT", "LOAD-BALANCER", "SOURCE-RANGES-FIREWALL", "IPVS-FILTER", "IPVS-OUT-FILTER"];
    const PER_SERVICE: [&str; 6] = ["SVC-", "SVL-", "SEP-", "EXT-", "FW-", "XLB-"];
    chain.strip_prefix("KUBE-").is_some_and(|name| {
        SHARED.contains(&name)
            || IPVS_CHAINS.contains(&name)
            || PER_SERVICE.iter().any(|prefix| name.starts_with(prefix))
    })
}
