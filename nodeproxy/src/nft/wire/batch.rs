//! Builds a transaction as one buffer of netlink messages.

use netlink_bindings::{
    builtin::Nlmsghdr,
    nftables::{Nfgenmsg, PushBatchAttrs},
};

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NLM_F_REQUEST: u16 = 1;
/// `NLM_F_EXCL`: fail if the object already exists.
pub(crate) const EXCLUSIVE: u16 = 0x200;
/// `NLM_F_CREATE`: create the object if it does not exist.
pub(crate) const CREATE: u16 = 0x400;
/// `NLM_F_APPEND`: add the object at the end of its list.
pub(crate) const APPEND: u16 = 0x800;

/// The kinds of messages (`enum nf_tables_msg_types`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    NewTable = 0,
    GetTable = 1,
    DeleteTable = 2,
    NewChain = 3,
    GetChain = 4,
    DeleteChain = 5,
    NewRule = 6,
    GetRule = 7,
    DeleteRule = 8,
    NewSet = 9,
    GetSet = 10,
    DeleteSet = 11,
    NewElement = 12,
    GetElement = 13,
    DeleteElement = 14,
    NewGeneration = 15,
    GetGeneration = 16,
}

impl Kind {
    /// The type in a message's header.
    pub(crate) const fn number(self) -> u16 {
        SUBSYSTEM << 8 | self as u16
    }
}

/// Appends a message of the type `number` to a buffer.
pub(crate) fn message(
    buffer: &mut Vec<u8>,
    number: u16,
    flags: u16,
    sequence: u32,
    header: &Nfgenmsg,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let start = buffer.len();
    buffer.extend_from_slice(Nlmsghdr::new().as_slice());
    buffer.extend_from_slice(header.as_slice());
    body(buffer);
    buffer.resize(buffer.len().next_multiple_of(4), 0);
    let length = u32::try_from(buffer.len() - start).unwrap_or(u32::MAX);
    let head = Nlmsghdr { len: length, r#type: number, flags: flags | NLM_F_REQUEST, seq: sequence, pid: 0 };
    buffer[start..start + Nlmsghdr::len()].copy_from_slice(head.as_slice());
}

/// The header of a message about a family.
pub(crate) fn of_family(number: u8) -> Nfgenmsg {
    let mut header = Nfgenmsg::new();
    header.nfgen_family = number;
    header
}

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

    fn next(&mut self) -> String {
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

/// A reference to a set that was created in this transaction.
#[derive(Debug, Clone)]
pub(crate) struct AnonymousSetRef {
    /// The set's ID within the transaction.
    pub(crate) id: u32,
    /// The set's name.
    pub(crate) name: String,
}

/// A transaction, which the kernel applies atomically.
#[derive(Debug)]
pub(crate) struct Batch<'a> {
    /// The messages.
    pub(crate) buffer: Vec<u8>,
    /// The table that the messages are about.
    pub(crate) table: &'a [u8],
    family: u8,
    sequence: u32,
    /// Maps the sequence number of each message to the index of the transaction step that produced it. The first message opens the batch.
    steps: Vec<u32>,
    step: u32,
    set_count: u32,
    names: &'a mut AnonymousSetNames,
}

impl<'a> Batch<'a> {
    /// Begins a transaction for one table.
    pub(crate) fn begin(family: u8, table: &'a str, names: &'a mut AnonymousSetNames) -> Self {
        let mut batch = Self {
            buffer: Vec::with_capacity(4096),
            table: table.as_bytes(),
            family,
            sequence: 0,
            steps: Vec::new(),
            step: 0,
            set_count: 0,
            names,
        };
        batch.add_batch_marker(BATCH_BEGIN);
        batch
    }

    fn add_batch_marker(&mut self, number: u16) {
        let mut header = Nfgenmsg::new();
        header.set_res_id(SUBSYSTEM);
        message(&mut self.buffer, number, 0, self.sequence, &header, |buffer| {
            let _ = PushBatchAttrs::new(buffer);
        });
        self.steps.push(self.step);
        self.sequence += 1;
    }

    /// Assigns the messages that follow to this step.
    pub(crate) fn step(&mut self, step: usize) {
        self.step = u32::try_from(step).unwrap_or(u32::MAX);
    }

    /// Allocates an ID for a new set.
    pub(crate) fn set_id(&mut self) -> u32 {
        self.set_count += 1;
        self.set_count
    }

    /// Allocates an ID and a name for a new anonymous set.
    pub(crate) fn allocate_anonymous_set(&mut self) -> AnonymousSetRef {
        AnonymousSetRef { id: self.set_id(), name: self.names.next() }
    }

    /// Adds a message.
    pub(crate) fn add(&mut self, kind: Kind, flags: u16, body: impl FnOnce(&mut Vec<u8>)) {
        message(&mut self.buffer, kind.number(), flags, self.sequence, &of_family(self.family), body);
        self.steps.push(self.step);
        self.sequence += 1;
    }

    /// Finishes the transaction. Returns its bytes, and the step of each message.
    pub(crate) fn end(mut self) -> (Vec<u8>, Vec<u32>) {
        self.add_batch_marker(BATCH_END);
        (self.buffer, self.steps)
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
