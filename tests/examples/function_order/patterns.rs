//! Turns Callgrind profiles into patterns of symbol names that stay valid in other builds.

use std::collections::{HashMap, HashSet};

use regex::Regex;

/// A pattern may select this many bytes of unwanted code, plus a quarter of what it selects on purpose.
const SLACK: usize = 256;

pub(crate) struct Function<'a> {
    /// The name, with `@` for the first crate's hash and `*` for the other parts that vary between builds.
    pattern: String,
    name: &'a str,
    size: usize,
}

/// The functions in the output of `nm --print-size`, sorted by pattern.
pub(crate) fn functions(symbols: &str) -> Result<Vec<Function<'_>>, regex::Error> {
    let hash = Regex::new("Cs[[:alnum:]]{10,11}_")?;
    // Crate hashes and back references of v0 mangling, and the compiler's suffixes.
    let varying = Regex::new(&format!(r"({hash}|B[[:alnum:]]{{0,3}}_)+|\.[[:graph:]]*"))?;
    let function = |line| {
        let [_, size, "t" | "T", name] = str::split(line, ' ').collect::<Vec<_>>()[..] else { return None };
        let size = usize::from_str_radix(size, 16).ok()?;
        let pattern = varying.replace_all(&hash.replace(name, "@"), "*").into_owned();
        Some(Function { pattern, name, size })
    };
    let mut functions: Vec<_> = symbols.lines().filter_map(function).collect();
    functions.sort_by(|a, b| a.pattern.cmp(&b.pattern));
    Ok(functions)
}

/// The functions that a profile shows as called at least `times`, and their callers.
pub(crate) fn called(profile: &str, times: usize) -> HashSet<&str> {
    let (mut caller, mut callee, mut calls) = ("", "", HashMap::new());
    for (key, value) in profile.lines().filter_map(|line| line.split_once('=')) {
        match key {
            "fn" => caller = value,
            "cfn" => callee = value,
            "calls" => {
                let count = value.split(' ').next().and_then(|count| count.parse().ok());
                *calls.entry([caller, callee]).or_default() += count.unwrap_or(0_usize);
            }
            _ => {}
        }
    }
    calls.into_iter().filter(|(_, count): &(_, usize)| *count >= times).flat_map(|(pair, _)| pair).collect()
}

/// Prefixes of patterns that select the `wanted` functions that are not yet `placed`, and few others.
pub(crate) fn covering<'a>(
    functions: &'a [Function<'_>],
    wanted: &HashSet<&str>,
    placed: &mut HashSet<&'a str>,
) -> Vec<&'a str> {
    let mut prefixes = Vec::new();
    for Function { pattern, name, .. } in functions.iter().filter(|function| wanted.contains(function.name)) {
        if placed.contains(name) {
            continue;
        }
        let is_selective = |prefix: &&str| {
            let (mut useful, mut wasted) = (0, 0);
            for function in selected(functions, prefix).filter(|function| !placed.contains(function.name)) {
                *(if wanted.contains(function.name) { &mut useful } else { &mut wasted }) += function.size;
            }
            wasted <= SLACK + useful / 4
        };
        let prefix = name_ends(pattern).find(is_selective).unwrap_or(pattern);
        placed.extend(selected(functions, prefix).map(|function| function.name));
        prefixes.push(prefix);
    }
    prefixes
}

/// The functions that the linker selects for a prefix.
fn selected<'a>(functions: &'a [Function<'a>], prefix: &str) -> impl Iterator<Item = &'a Function<'a>> {
    let (start, rest) = prefix.split_once('*').unwrap_or((prefix, ""));
    let first = functions.partition_point(|function| function.pattern.as_str() < start);
    functions[first..].iter().take_while(move |function| function.pattern.starts_with(start)).filter(
        move |function| {
            let after = |text: &'a str, part| Some(text.split_once(part)?.1);
            rest.split('*').try_fold(&function.pattern[start.len()..], after).is_some()
        },
    )
}

/// The prefixes that end with a whole identifier, shortest first. Other ones would match new names by accident.
fn name_ends(pattern: &str) -> impl Iterator<Item = &str> {
    let mut end = pattern.find('@').unwrap_or(pattern.len());
    std::iter::from_fn(move || {
        let start = end + pattern.get(end..)?.find(|c: char| c.is_ascii_digit())?;
        let digits = pattern[start..].bytes().take_while(u8::is_ascii_digit).count();
        end = start + digits + pattern[start..start + digits].parse::<usize>().ok()?;
        pattern.get(..end)
    })
}
