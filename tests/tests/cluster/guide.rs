//! Follows `docs/kind.md`.
//!
//! Every `sh` block runs in order, and a command that ends in `# fails` must fail. A `text` block after it lists lines that
//! the output must contain, with `...` as a wildcard. Commands that only read are repeated until it does.

use crate::harness::Cluster;

pub(crate) fn follow(cluster: &Cluster) {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kind.md")).unwrap();
    assert!(page.contains("```sh\nkubectl"), "the guide has no commands");
    let mut blocks = page.split("```").skip(1).step_by(2).peekable();
    while let Some(block) = blocks.next() {
        if let Some(script) = block.strip_prefix("sh\n") {
            let expected = blocks.peek().and_then(|next| next.strip_prefix("text\n"));
            run_block(cluster, &commands(script), expected.unwrap_or_default());
        }
    }
}

fn run_block(cluster: &Cluster, commands: &[String], expected: &str) {
    let mut output = String::new();
    for command in commands {
        if only_reads(command) {
            output += &cluster.until(command, "");
        } else {
            let (succeeded, printed) = cluster.try_sh(command);
            assert_eq!(succeeded, !command.ends_with("# fails"), "$ {command}\n{printed}");
            output += &printed;
        }
    }
    if !shows(&output, expected) {
        cluster.retry(expected, || {
            let reads = commands.iter().filter(|command| only_reads(command));
            let output = reads.fold(output.clone(), |all, command| all + &cluster.try_sh(command).1);
            (shows(&output, expected), output)
        });
    }
}

/// Splits a block into commands, leaving out those that create or delete the cluster.
fn commands(script: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in script.lines() {
        match commands.last_mut() {
            Some(last) if last.ends_with('\\') || (last.contains("<<") && !last.ends_with("\nEND")) => {
                last.extend(["\n", line]);
            }
            _ => commands.push(line.to_owned()),
        }
    }
    commands.retain(|command| !command.starts_with("hack/") && !command.starts_with("kind "));
    commands
}

fn only_reads(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().collect();
    !command.ends_with("# fails")
        && matches!(
            words[..],
            ["kubectl", "get", ..] | ["kubectl", "-n", _, "get", ..] | ["service-controller-manager", ..]
        )
}

fn shows(output: &str, expected: &str) -> bool {
    let collapse = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    expected.lines().all(|pattern| {
        output.lines().map(collapse).any(|line| {
            let mut parts = pattern.split("...").map(collapse);
            parts.try_fold(line.as_str(), |rest, part| Some(rest.split_once(&part)?.1)).is_some()
        })
    })
}

#[test]
fn expected_output_matches_within_one_line() {
    assert!(shows("NAME  IP\nweb   10.96.16.7   80\n", "web 10.96.16... 80"));
    assert!(!shows("web 10.96.0.7\napi 10.96.16.7\n", "web ... 10.96.16."));
}
