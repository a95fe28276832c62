//! Checks that every shell block of the documentation can be pasted into an interactive zsh without a configuration.

use service_tests::cli::zsh::hazard;

use crate::files::{read, sh};

#[test]
fn every_shell_block_can_be_pasted_into_zsh() {
    let pages = sh("find . -name target -prune -o -name '*.md' -print").unwrap();
    let (mut count, mut found) = (0, Vec::new());
    for page in pages.lines() {
        for block in read(page).split("```").skip(1).step_by(2) {
            let (fence, text) = block.split_once('\n').unwrap_or_default();
            let script = match fence.split(' ').next() {
                Some("sh" | "bash" | "zsh" | "shell" | "console") => text.to_owned(),
                // In the examples of `--help`, only the descriptions end in a colon.
                _ if text.starts_with("Examples:\n") => text
                    .lines()
                    .filter(|line| line.starts_with("  ") && !line.ends_with(':'))
                    .collect::<Vec<_>>()
                    .join("\n"),
                _ => continue,
            };
            count += 1;
            found.extend(hazard(&script).map(|hazard| format!("{page} has {hazard} in:\n{script}")));
        }
    }
    assert!(count > 80 && found.is_empty(), "{count} blocks: {}", found.join("\n"));
}
