//! Formats counts and lists for messages.

/// The maximum number of items that a message lists.
const MAX_LISTED: usize = 8;

/// Formats a count with its noun, as in `1 pod`, `2 pods` or `3 addresses`.
#[must_use]
pub fn counted(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ if noun.ends_with('s') => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

/// Joins the distinct items in sorted order, and shortens the list if there are many.
pub(crate) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.sort();
    items.dedup();
    if items.len() > MAX_LISTED {
        format!("{} and {} more", items[..MAX_LISTED].join(", "), items.len() - MAX_LISTED)
    } else {
        items.join(", ")
    }
}
