//! Runs the commands of a guide under `docs/`.
//!
//! Every `sh` block runs in order. If its fence says `sh fails`, its last command must fail. An `sh` block may be followed by a `text`
//! block. The output must then contain each line of the `text` block, in which `...` is a wildcard. Read-only commands are repeated until
//! the output contains those lines.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

/// The time limit for one step. A watch with a dead connection times out by itself after five minutes. This limit is shorter, so a step
/// that depends on such a watch passes only if the product detects the dead connection.
pub const TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads a page under `docs/`.
///
/// # Panics
/// If it cannot be read.
pub fn page(name: &str) -> String {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name));
    assert!(text.is_ok(), "docs/{name}: {text:?}");
    text.unwrap_or_default()
}

/// The text under a second-level heading.
///
/// # Panics
/// If the page has no such heading.
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    assert!(section.is_some(), "the page has no section {heading:?}");
    section.unwrap_or_default()
}

/// Follows the guide in `text` by passing each of its commands to `run`. `run` returns a success flag and the command's output.
///
/// # Panics
/// If there are no commands, or a command does not behave as documented.
pub fn follow(text: &str, mut run: impl FnMut(&str) -> (bool, String)) {
    assert!(text.contains("```sh\n"), "the guide has no commands");
    let mut blocks = text.split("```").skip(1).step_by(2).peekable();
    while let Some(block) = blocks.next() {
        if let Some((fence @ ("sh" | "sh fails"), script)) = block.split_once('\n') {
            let mut commands = commands(script);
            let failing = commands.pop_if(|_| fence == "sh fails");
            let expected = blocks.peek().and_then(|next| next.strip_prefix("text\n"));
            run_block(&mut run, &commands, failing.as_deref(), expected.unwrap_or_default());
        }
    }
}

/// Repeats `attempt` until it returns true, and returns its last output.
///
/// # Panics
/// On a timeout. The panic message includes `goal`, which describes what the caller is waiting for.
pub fn retry(goal: &str, mut attempt: impl FnMut() -> (bool, String)) -> String {
    let start = Instant::now();
    loop {
        let (done, output) = attempt();
        if done {
            return output;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for: {goal}\nlast output:\n{output}");
        thread::sleep(POLL_INTERVAL);
    }
}

fn run_block(
    run: &mut impl FnMut(&str) -> (bool, String),
    commands: &[String],
    failing: Option<&str>,
    expected: &str,
) {
    let mut output = String::new();
    for command in commands {
        if is_read_only(command) {
            output += &retry(command, || run(command));
        } else {
            let (succeeded, printed) = run(command);
            assert!(succeeded, "$ {command}\n{printed}");
            output += &printed;
        }
    }
    if let Some(command) = failing {
        let (succeeded, printed) = run(command);
        assert!(!succeeded, "this command should fail: {command}\n{printed}");
        output += &printed;
    }
    if !shows(&output, expected) {
        retry(expected, || {
            let reads = commands.iter().filter(|command| is_read_only(command));
            let output = reads.fold(output.clone(), |all, command| all + &run(command).1);
            (shows(&output, expected), output)
        });
    }
}

/// Splits a block into commands, leaving out the commands that create or delete the cluster.
fn commands(script: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in script.lines() {
        match commands.last_mut() {
            Some(last) if last.ends_with('\\') || (last.contains("<<") && !last.ends_with("\nEND")) => {
                // The line continues the previous command, or belongs to its here-document.
                last.extend(["\n", line]);
            }
            _ => commands.push(line.to_owned()),
        }
    }
    commands.retain(|command| !command.starts_with("hack/") && !command.starts_with("kind "));
    commands
}

fn is_read_only(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().collect();
    matches!(
        words[..],
        ["kubectl", "get" | "logs" | "exec", ..]
            | ["kubectl", "-n", _, "get" | "logs", ..]
            | ["curl", ..]
            | ["service-controller-manager", "proxy", "--dry-run", ..]
            | [
                "service-controller-manager",
                "check" | "diff" | "explain" | "logs" | "ranges" | "simulate",
                ..
            ]
    )
}

/// Whether each line of `expected` matches a line of `output`.
pub fn shows(output: &str, expected: &str) -> bool {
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
