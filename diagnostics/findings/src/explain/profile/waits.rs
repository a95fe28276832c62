//! The hosts that an init container's command waits for.

/// Programs that succeed only if a server responds.
const CONNECTING_PROGRAMS: [&str; 9] =
    ["curl", "dockerize", "mongosh", "mysqladmin", "nc", "ncat", "pg_isready", "redis-cli", "wget"];
/// Programs that succeed as soon as a name resolves.
const RESOLVING_PROGRAMS: [&str; 2] = ["getent", "nslookup"];
/// A script that contains one of these strings may finish even if a step fails.
const EARLY_EXIT_PATTERNS: [&str; 4] = ["if ", "|| true", "break", "exit 0"];

#[derive(Debug)]
pub(crate) struct Wait {
    pub(crate) host: String,
    /// Whether the wait ends as soon as the host has a DNS record, even if no server responds.
    pub(crate) resolves_only: bool,
}

pub(super) fn read(command: &str) -> Vec<Wait> {
    let is_loop = ["until ", "while ", "wait"].iter().any(|word| command.contains(word));
    if !is_loop || EARLY_EXIT_PATTERNS.iter().any(|sign| command.contains(sign)) {
        return Vec::new();
    }
    command.split([';', '\n', '&', '|']).filter_map(parse_step).collect()
}

fn parse_step(step: &str) -> Option<Wait> {
    let words = step.split([' ', '\t', '"', '\'', '=', '(', ')']).filter(|word| !word.is_empty());
    let mut words = words.take_while(|word| *word != "echo");
    let program = words.find_map(|word| {
        let name = word.rsplit('/').next()?;
        (CONNECTING_PROGRAMS.contains(&name)
            || RESOLVING_PROGRAMS.contains(&name)
            || name.starts_with("wait-for"))
        .then_some(name)
    })?;
    let (arguments, resolves_only) = (words.collect::<Vec<_>>(), RESOLVING_PROGRAMS.contains(&program));
    let is_port = |word: &str| word.parse::<u16>().is_ok();
    let host = arguments.iter().enumerate().find_map(|(position, word)| {
        let address = word.split_once("://").map_or(*word, |(_, rest)| rest);
        let is_host = word.contains(':')
            || matches!(arguments[..position], [.., "-h" | "--host"])
            || (program.starts_with("nc") && arguments.get(position + 1).is_some_and(|next| is_port(next)))
            || (resolves_only && *word != "hosts");
        let host = address.split('/').next()?.rsplit('@').next()?.split(':').next()?;
        (is_host && host.starts_with(|c: char| c.is_ascii_lowercase())).then_some(host)
    })?;
    Some(Wait { host: host.to_owned(), resolves_only })
}
