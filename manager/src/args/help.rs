//! The layout of the help. `-h` fits a terminal of 80 by 24 and shows what a newcomer needs; `--help` shows everything.

use std::ffi::OsString;

use clap::{Arg, Command, builder::PossibleValue};

const WIDTH: usize = 80;
/// How far clap indents a flag's description in `--help`.
const INDENT: usize = 10;

/// The parts of a command's help that `-h` shows.
struct Summary {
    command: &'static str,
    about: &'static str,
    /// The long names of flags, each with a description that fits one line.
    arguments: &'static [(&'static str, &'static str)],
}

const KUBECONFIG: (&str, &str) = ("kubeconfig", "Kubeconfig of the cluster");
const CONTEXT: (&str, &str) = ("context", "Context of the kubeconfig");
const NAMESPACE: (&str, &str) = ("namespace", "Namespace of the Services");
const ALL_NAMESPACES: (&str, &str) = ("all-namespaces", "Include every namespace");
const OUTPUT: (&str, &str) = ("output", "Output format, such as json");
const DUMP: (&str, &str) = ("dump", "Read files, not a cluster");
const CONTROLLERS: (&str, &str) = ("controllers", "Controllers to run: *, NAME or -NAME");
const VERBOSITY: (&str, &str) = ("v", "Log level; 4 also logs decisions");

/// The summaries, in the order in which the commands are listed.
const SUMMARIES: &[Summary] = &[
    Summary {
        command: "lab",
        about: "Try everything on an embedded API server, without a cluster",
        arguments: &[
            ("demo", "Create example Services and show what happens"),
            ("nodes", "Simulate N nodes; without any, no pods run"),
            ("zones", "Spread the nodes over these zones"),
            ("network", "Carry real traffic (Linux, as root)"),
            ("kubeconfig-out", "Where to write the lab's kubeconfig"),
            ("data-dir", "Keep objects across restarts"),
            ("secure-port", "HTTPS port; 0 picks a free one"),
            CONTROLLERS,
        ],
    },
    Summary {
        command: "check",
        about: "Find problems with Services in manifests or a cluster",
        arguments: &[
            ("filename", "Manifests; - is standard input"),
            ("kustomize", "Render the kustomizations below DIR"),
            ALL_NAMESPACES,
            NAMESPACE,
            ("from-server", "Check the manifests against the cluster"),
            ("fail-on", "Lowest severity that fails the run"),
            OUTPUT,
            KUBECONFIG,
        ],
    },
    Summary {
        command: "explain",
        about: "Explain a Service, pod, address or node port",
        arguments: &[NAMESPACE, ALL_NAMESPACES, DUMP, OUTPUT, KUBECONFIG, CONTEXT],
    },
    Summary {
        command: "probe",
        about: "Connect to a Service and find the cause of each failure",
        arguments: &[
            NAMESPACE,
            ("inspect-backend", "Also check what a backend listens on"),
            ("image", "BusyBox image for the probe's pods"),
            ("dry-run", "Print the pods instead of creating them"),
            OUTPUT,
            KUBECONFIG,
        ],
    },
    Summary {
        command: "verify",
        about: "Test a cluster's allocation and EndpointSlices",
        arguments: &[
            ("steps", "Run only these steps"),
            ("pools", "Also create and fill a ServicePool"),
            ("service-cidrs", "Also add and remove a ServiceCIDR"),
            ("image", "BusyBox image for the pods"),
            ("cleanup", "Only remove leftovers of killed runs"),
            ("output", "Output format, such as json or junit"),
            KUBECONFIG,
        ],
    },
    Summary {
        command: "ranges",
        about: "Show how full the address and node port ranges are",
        arguments: &[NAMESPACE, DUMP, ("if-cidr", "Show the effect of another range"), OUTPUT, KUBECONFIG],
    },
    Summary {
        command: "simulate",
        about: "Predict the writes that manifests or a change would cause",
        arguments: &[
            ("filename", "Manifests or a cluster dump"),
            ("from-server", "Start from the cluster's objects"),
            ("with", "Manifests to apply on top"),
            ("set", "A setting or an event to simulate"),
            OUTPUT,
            KUBECONFIG,
        ],
    },
    Summary {
        command: "diff",
        about: "Print what the controllers would change in a cluster",
        arguments: &[NAMESPACE, CONTROLLERS, OUTPUT, KUBECONFIG, CONTEXT],
    },
    Summary {
        command: "logs",
        about: "Show what happened to a Service, from the controllers' log",
        arguments: &[
            ("object", "Only lines about this object or address"),
            ("timeline", "Draw that Service's endpoints over time"),
            NAMESPACE,
            ("since", "Only recent lines, such as 10m"),
            ("level", "Only lines of at least this level"),
            ("output", "Output format, such as wide or json"),
        ],
    },
    Summary {
        command: "run",
        about: "Run the controllers against a cluster",
        arguments: &[
            KUBECONFIG,
            CONTEXT,
            CONTROLLERS,
            ("shadow", "Write nothing, and report differences"),
            ("page", "Serve the web UI on the secure port"),
            ("leader-elect", "Set to false for a single process"),
            VERBOSITY,
        ],
    },
    Summary {
        command: "proxy",
        about: "Program a node's packet rules, in place of kube-proxy",
        arguments: &[
            ("config", "kube-proxy's configuration file"),
            KUBECONFIG,
            ("hostname-override", "Name of this node"),
            ("cluster-cidr", "Address ranges of the pods"),
            ("dry-run", "Print the rules instead of applying them"),
            ("cleanup", "Remove the rules and exit"),
            VERBOSITY,
        ],
    },
    Summary {
        command: "announce",
        about: "Answer ARP and NDP for load balancer addresses on a node",
        arguments: &[
            ("node-name", "Name of this node"),
            KUBECONFIG,
            ("load-balancer-class", "Serve only Services of this class"),
            VERBOSITY,
        ],
    },
    Summary {
        command: "webhook",
        about: "Run the admission webhook that applies ServicePools",
        arguments: &[KUBECONFIG, ("webhook-port", "Port for admission requests"), VERBOSITY],
    },
    Summary {
        command: "install-crds",
        about: "Create or update the CustomResourceDefinitions",
        arguments: &[("load-balancer", "Install only the LoadBalancerPool CRD"), KUBECONFIG, CONTEXT],
    },
    Summary { command: "completion", about: "Print a shell completion script", arguments: &[] },
    Summary { command: "man", about: "Write the manual pages", arguments: &[("dir", "Output directory")] },
];

/// Lays out the short help if `arguments` ask for it with `-h`, and the long help otherwise. Parsing is unaffected.
pub(crate) fn arrange(root: Command, arguments: &[OsString]) -> Command {
    let is_short =
        arguments.iter().find(|word| *word == "-h" || *word == "--help").is_some_and(|word| word == "-h");
    let program = root.get_bin_name().unwrap_or(root.get_name()).to_owned();
    let about = root.get_about().map_or_default(ToString::to_string);
    root.about(wrap(&about, WIDTH))
        .help_template("{about}\n\n{usage-heading} {usage}\nCommands:\n{subcommands}{after-help}")
        .after_help(format!("Start with: {program} lab --demo"))
        .mut_subcommands(|command| {
            let mut summaries = SUMMARIES.iter().enumerate();
            match summaries.find(|(_, summary)| summary.command == command.get_name()) {
                Some((order, summary)) if is_short => {
                    short_help_layout(command, summary).display_order(order)
                }
                Some((order, summary)) => long_help_layout(command, summary).display_order(order),
                None => command,
            }
        })
}

/// Lays out `-h`, which shows only the arguments in the summary, and two examples that each fit on one line.
fn short_help_layout(command: Command, summary: &Summary) -> Command {
    let all = command.get_after_help().map_or_default(ToString::to_string);
    let commands =
        all.lines().filter_map(|line| line.strip_prefix("  ")).filter(|line| line.starts_with("  "));
    let examples: Vec<&str> = commands.filter(|line| line.len() <= WIDTH).take(2).collect();
    let after = format!("Examples:\n{}\n\nUse --help for all flags and more examples.", examples.join("\n"));
    command.about(summary.about).after_help(after).mut_args(|argument| {
        let has_value = argument.get_action().takes_values();
        let argument = argument
            .hide_env(true)
            .hide_default_value(has_value)
            .hide_possible_values(has_value)
            .help_heading(None);
        if let Some((order, help)) = summary_entry(&argument, summary) {
            argument.help(help).display_order(order)
        } else if argument.is_positional() {
            let help = wrap(&positional_help(&argument), WIDTH - 20);
            argument.help(help)
        } else {
            argument.hide_short_help(true)
        }
    })
}

/// The first sentence of a positional argument's description, and its possible values.
fn positional_help(argument: &Arg) -> String {
    let help = argument.get_help().map_or_default(ToString::to_string);
    let sentence = help.split(". ").next().unwrap_or_default();
    let values = argument.get_possible_values();
    let names: Vec<&str> = values.iter().map(PossibleValue::get_name).collect();
    if names.is_empty() { sentence.to_owned() } else { format!("{sentence}: {}", names.join(", ")) }
}

/// Lays out `--help`, which shows every argument with its wrapped description. The arguments in the summary come first.
fn long_help_layout(command: Command, summary: &Summary) -> Command {
    let about = command.get_long_about().or(command.get_about()).map_or_default(ToString::to_string);
    command.about(summary.about).long_about(wrap(&about, WIDTH)).mut_args(|argument| {
        let help = argument.get_long_help().or(argument.get_help()).map_or_default(ToString::to_string);
        let order = summary_entry(&argument, summary)
            .map_or(summary.arguments.len() + argument.get_display_order(), |(order, _)| order);
        argument.long_help(wrap(&help, WIDTH - INDENT)).display_order(order)
    })
}

/// The position and short description of a flag in a summary.
fn summary_entry(argument: &Arg, summary: &Summary) -> Option<(usize, &'static str)> {
    let order = summary.arguments.iter().position(|(name, _)| argument.get_long() == Some(name))?;
    Some((order, summary.arguments[order].1))
}

/// Breaks each line of a text at spaces.
fn wrap(text: &str, width: usize) -> String {
    text.lines()
        .flat_map(|line| service_commands::wrap::wrap(line, " ", width, width))
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    fn help(words: &[&str]) -> String {
        let arguments: Vec<OsString> = ["scm"].iter().chain(words).map(OsString::from).collect();
        arrange(Cli::command(), &arguments).try_get_matches_from(&arguments).unwrap_err().to_string()
    }

    fn assert_fits(text: &str) {
        assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= WIDTH), "{text}");
    }

    #[test]
    fn short_help_fits_a_terminal() {
        assert_fits(&help(&["-h"]));
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let text = help(&[name, "-h"]);
            assert_fits(&text);
            assert!(text.contains("Examples:\n  ") && text.contains(&format!("manager {name}")), "{text}");
            let summary = SUMMARIES.iter().find(|summary| summary.command == name).unwrap();
            for (flag, description) in summary.arguments {
                assert!(text.contains(&format!("--{flag}")) && text.contains(description), "{flag}: {text}");
            }
        }
    }

    #[test]
    fn long_help_has_every_flag_with_a_wrapped_description() {
        for command in Cli::command().get_subcommands() {
            let text = help(&[command.get_name(), "--help"]);
            for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(Arg::get_long) {
                assert!(text.contains(&format!("--{flag}")), "{flag}: {text}");
            }
            // The lists of possible values may exceed the width, because clap lays them out. So may the examples, because users copy them.
            let (flags, _) = text.split_once("Examples:").unwrap();
            let too_long = |line: &&str| line.len() > WIDTH && !line.trim_start().starts_with(['-', '[']);
            assert_eq!(flags.lines().find(too_long), None);
        }
    }

    #[test]
    fn the_lab_and_its_demo_come_first() {
        for flag in ["-h", "--help"] {
            assert!(help(&[flag]).contains("Commands:\n  lab "));
            let lab = help(&["lab", flag]);
            let mut flags = lab.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
            assert!(flags.next().unwrap().starts_with("--demo"), "{lab}");
            assert!(flags.next().unwrap().starts_with("--nodes"), "{lab}");
        }
    }
}
