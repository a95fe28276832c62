//! Names the anonymous sets of rules.

/// The digits of a set's number. The least significant digit is written first, so that consecutive names differ in their first character.
const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";

/// Generates names for the anonymous sets of rules, which `nft` does not display.
///
/// The kernel compares the name of each new set with the name of every set in the table, and does so again for the rule that uses the new
/// set. In a large table this is most of the cost of adding a rule, so the names are short and differ in their first characters. If the
/// kernel chose the names, it would search all sets for a free number, which costs more.
#[derive(Debug)]
pub(crate) struct AnonymousSetNames {
    suffix: String,
    next: u32,
}

impl AnonymousSetNames {
    /// Returns a generator whose names differ from all set names in `existing`.
    pub(crate) fn avoiding<'a>(existing: &(impl Iterator<Item = &'a str> + Clone)) -> Self {
        let mut suffix = String::new();
        loop {
            // Find a suffix that no existing name has. If every letter is taken, try again with a longer suffix.
            let free = ('A'..='Z').find(|letter| {
                let suffix = format!("{letter}{suffix}");
                !existing.clone().any(|name| name.ends_with(&suffix))
            });
            if let Some(letter) = free {
                return Self { suffix: format!("{letter}{suffix}"), next: 0 };
            }
            suffix.insert(0, 'Z');
        }
    }

    pub(super) fn next(&mut self) -> String {
        let mut number = self.next;
        // The counter eventually wraps around. If a set still has the same name then, the kernel rejects the new set, and the full sync
        // that follows chooses another suffix.
        self.next = self.next.wrapping_add(1);
        let mut name = String::with_capacity(8);
        loop {
            name.push(char::from(DIGITS[(number % 32) as usize]));
            number /= 32;
            if number == 0 {
                break;
            }
        }
        name + &self.suffix
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn avoiding(existing: &[&str]) -> AnonymousSetNames {
        AnonymousSetNames::avoiding(&existing.iter().copied())
    }

    #[test]
    fn names_are_short_and_differ_in_their_first_character() {
        let mut names = avoiding(&[]);
        let all: Vec<String> = (0..40_000).map(|_| names.next()).collect();
        assert_eq!(all[..2], ["0A", "1A"]);
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert!(all.iter().all(|name| name.len() <= 5));
        assert!(all.windows(2).all(|two| two[0].as_bytes()[0] != two[1].as_bytes()[0]));
    }

    #[test]
    fn new_names_differ_from_existing_ones() {
        let mut first = avoiding(&["service-ips", "__map0"]);
        let existing: Vec<String> = (0..100).map(|_| first.next()).collect();
        let mut second = AnonymousSetNames::avoiding(&existing.iter().map(String::as_str));
        let more: Vec<String> = (0..100).map(|_| second.next()).collect();
        assert!(more.iter().all(|name| !existing.contains(name)));
        // This also holds if every letter is already the suffix of a name.
        let letters: Vec<String> = ('A'..='Z').map(String::from).collect();
        assert_eq!(AnonymousSetNames::avoiding(&letters.iter().map(String::as_str)).next(), "0AZ");
    }
}
