//! Finds what would go wrong if commands were pasted into an interactive zsh without a configuration, as on macOS.

/// Returns the first part of `script` that zsh would not read as a script of bash does.
pub fn hazard(script: &str) -> Option<&'static str> {
    let script = without_here_documents(script);
    // The characters that close the open quotes and substitutions.
    let mut closers = Vec::new();
    let mut characters = script.char_indices();
    while let Some((index, character)) = characters.next() {
        let (before, after) = (&script[..index], &script[index + character.len_utf8()..]);
        let closer = closers.last().copied();
        let is_unquoted = matches!(closer, None | Some(')'));
        let starts_word = before.is_empty() || before.ends_with(char::is_whitespace);
        let name = before.trim_end_matches(|letter: char| letter.is_alphanumeric() || letter == '_');
        let follows_variable = name.len() < before.len() && name.ends_with('$');
        match character {
            _ if Some(character) == closer => drop(closers.pop()),
            _ if closer == Some('\'') => {}
            '\\' => drop(characters.next()),
            '(' if is_unquoted || before.ends_with('$') => closers.push(')'),
            '\'' | '"' if is_unquoted => closers.push(character),
            '#' if is_unquoted && starts_word => return Some("a comment"),
            '$' if is_unquoted && starts_word && after.starts_with(' ') => return Some("a prompt"),
            // The name of a release archive or its folder is meant to be a pattern.
            '*' if after.starts_with(".tar.gz") || (before.ends_with('-') && after.starts_with('/')) => {}
            '*' | '?' | '[' if is_unquoted => return Some("an unquoted pattern"),
            '!' if !after.starts_with([' ', '=']) => return Some("a history expansion"),
            '[' if follows_variable => return Some("a subscript"),
            ':' if follows_variable && after.starts_with(char::is_alphabetic) => return Some("a modifier"),
            _ => {}
        }
    }
    (!closers.is_empty()).then_some("an open quote")
}

fn without_here_documents(block: &str) -> String {
    let parts = block.split_inclusive("\nEND\n").map(|part| match part.split_once("<<") {
        Some((command, _)) if part.ends_with("\nEND\n") => command,
        _ => part,
    });
    parts.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
#[rstest::rstest]
#[case("cargo test    # the tests", "a comment")]
#[case("# 1. Draw the lab's log", "a comment")]
#[case("echo the lab's log", "an open quote")]
#[case("$ sleep 5", "a prompt")]
#[case("curl \"http://$(kubectl get -o jsonpath={.ports[0].port})/\"", "an unquoted pattern")]
#[case("run --controllers=*,-a", "an unquoted pattern")]
#[case("kubectl get pods -l \"!app\"", "a history expansion")]
#[case("docker pull \"$image:latest\"", "a modifier")]
#[case("apply <<END\na: [1]\nEND\ncurl http://[::1]/", "an unquoted pattern")]
#[case("jq . <<<\"$list\" # all", "a comment")]
fn what_zsh_misreads_is_found(#[case] block: &str, #[case] expected: &str) {
    assert_eq!(hazard(block), Some(expected));
}
