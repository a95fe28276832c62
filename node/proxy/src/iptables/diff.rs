//! Computes the input for `iptables-restore --noflush` that turns one ruleset into another, without I/O.

use std::{collections::HashSet, fmt::Write as _};

use super::{
    effect::same_effect,
    ruleset::{Chains, Ruleset, is_built_in, is_proxy_chain, target},
};

/// Returns a script that rewrites only the chains that differ. The script is empty if no chain differs.
pub(super) fn script(current: &Ruleset, desired: &Ruleset) -> String {
    let (mut text, empty) = (String::new(), Chains::new());
    for (table, desired) in desired {
        let current = current.get(table).unwrap_or(&empty);
        // Declaring a chain creates or flushes it.
        let (mut declared, mut commands) = (String::new(), String::new());
        for (chain, rules) in desired {
            let present = current.get(chain);
            if is_built_in(chain) {
                let missing =
                    |rule: &&String| !present.into_iter().flatten().any(|old| target(old) == target(rule));
                for rule in rules.iter().rev().filter(missing) {
                    let _ = writeln!(commands, "-I {chain} {rule}");
                }
            } else if present != Some(rules) {
                let _ = writeln!(declared, ":{chain} - [0:0]");
                for rule in rules {
                    let _ = writeln!(commands, "-A {chain} {rule}");
                }
            }
        }
        let foreign = current.iter().filter(|(chain, _)| !is_proxy_chain(chain));
        let in_use: HashSet<&str> =
            foreign.flat_map(|(_, rules)| rules).filter_map(|rule| target(rule)).collect();
        for (chain, rules) in current {
            let deletable = !in_use.contains(chain.as_str());
            if is_proxy_chain(chain) && !desired.contains_key(chain) && (deletable || !rules.is_empty()) {
                let _ = writeln!(declared, ":{chain} - [0:0]");
                if deletable {
                    let _ = writeln!(commands, "-X {chain}");
                }
            }
        }
        if !declared.is_empty() || !commands.is_empty() {
            let _ = writeln!(text, "*{table}\n{declared}{commands}COMMIT");
        }
    }
    text
}

/// Compares the output of `iptables-save` with the rules that this proxy wrote, and returns the number of damaged chains.
///
/// `iptables-save` rewords rules, so a saved chain counts as intact if its rules have the same effect as the written rules. Each intact
/// chain in `saved` gets its wording from `written`, so that [`script`] does not rewrite it.
pub(super) fn normalize_intact_chains(saved: &mut Ruleset, written: &Ruleset) -> usize {
    let mut damaged = 0;
    for (table, chains) in written {
        for (chain, rules) in chains {
            match saved.get_mut(table).and_then(|chains| chains.get_mut(chain)) {
                Some(found) if is_built_in(chain) => {
                    let mut targets = rules.iter().map(|rule| target(rule));
                    damaged += usize::from(!targets.all(|to| found.iter().any(|rule| target(rule) == to)));
                }
                Some(found)
                    if found.len() == rules.len()
                        && rules.iter().zip(&*found).all(|(a, b)| same_effect(a, b)) =>
                {
                    found.clone_from(rules);
                }
                _ => damaged += 1,
            }
        }
    }
    damaged
}

#[cfg(test)]
mod tests {
    use super::{super::ruleset::parse, *};

    const BEFORE: &str = "*nat\n-A OUTPUT -j KUBE-SERVICES\n-A KUBE-SERVICES -j KUBE-SVC-A\n\
        -A KUBE-SVC-A -j KUBE-SEP-1\n-A KUBE-SEP-1 -j DNAT\nCOMMIT\n";

    #[test]
    fn only_changed_chains_are_written() {
        assert_eq!(script(&parse(BEFORE), &parse(BEFORE)), "");
        assert_eq!(
            script(&parse(BEFORE), &parse(&BEFORE.replace("SEP-1", "SEP-2"))),
            "*nat\n:KUBE-SEP-2 - [0:0]\n:KUBE-SVC-A - [0:0]\n:KUBE-SEP-1 - [0:0]\n\
             -A KUBE-SEP-2 -j DNAT\n-A KUBE-SVC-A -j KUBE-SEP-2\n-X KUBE-SEP-1\nCOMMIT\n"
        );
    }

    #[test]
    fn script_restores_a_missing_jump_and_keeps_rules_of_other_programs() {
        let foreign =
            "-A OUTPUT -m comment --comment \"not -j KUBE-SERVICES \" -j KUBE-ROUTER\n:KUBE-ROUTER - [0:0]";
        let text = BEFORE
            .replace("-A OUTPUT -j KUBE-SERVICES", foreign)
            .replace("-j DNAT", "-m comment --comment x -j DNAT");
        let mut saved = parse(&text);
        assert_eq!(normalize_intact_chains(&mut saved, &parse(BEFORE)), 1);
        assert_eq!(script(&saved, &parse(BEFORE)), "*nat\n-I OUTPUT -j KUBE-SERVICES\nCOMMIT\n");
    }
}
