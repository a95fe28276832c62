//! Joins input lines into records. A record is a log line or JSON object as it was before another program split it.
//!
//! Container runtimes split a line at 16 KiB, and `jq` and `journalctl -o json-pretty` spread an object over many lines.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::parse::{Header, leading_time};

/// A record that is longer than this is cut into pieces, so that a reader's memory use is bounded.
pub(super) const MAX_RECORD_BYTES: usize = 1 << 20;

/// One line of input, or several lines that were joined because they belong together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The content, without a line ending.
    pub bytes: Vec<u8>,
    /// Whether this continues a record that was cut because of its length.
    pub is_continuation: bool,
}

/// The sequence to which a fragment belongs. A runtime interleaves the fragments of a container's two streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stream {
    Stdout,
    Stderr,
    #[serde(skip)]
    IndentedJson,
}

struct Fragment {
    stream: Stream,
    /// A fragment can end in the middle of a character.
    content: Vec<u8>,
    is_last: bool,
}

impl Fragment {
    /// Reads the CRI's format: `TIME STREAM TAG CONTENT`, where the tag is `P` for a partial line and `F` for the final part of a line.
    fn parse_cri(line: &[u8]) -> Option<Self> {
        let mut words = line.splitn(4, |byte| *byte == b' ');
        let time = str::from_utf8(words.next()?).ok()?;
        let stream = match words.next()? {
            b"stdout" => Stream::Stdout,
            b"stderr" => Stream::Stderr,
            _ => return None,
        };
        let is_last = match words.next()? {
            b"F" => true,
            b"P" => false,
            _ => return None,
        };
        // grep may put a file name before the time, so a prefix is allowed. A quote in the prefix means that the CRI line is part of a
        // JSON string, so it is not read as a fragment.
        let has_time = time.char_indices().any(|(start, _)| leading_time(&time[start..]).is_some());
        (has_time && !time.contains('"')).then(|| Self {
            stream,
            content: words.next().unwrap_or_default().to_vec(),
            is_last,
        })
    }

    /// Reads Docker's `json-file` format, in which only the last fragment ends with a newline.
    fn parse_docker(line: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Docker {
            log: String,
            stream: Stream,
        }

        let json = &line[line.iter().position(|byte| *byte == b'{')?..];
        if !json.starts_with(br#"{"log""#) {
            return None;
        }
        let Docker { log, stream } = serde_json::from_slice(json).ok()?;
        Some(Self { stream, content: log.trim_end_matches('\n').into(), is_last: log.ends_with('\n') })
    }

    /// Reads a line that opens a JSON object or continues `open_object`. An object ends at a closing brace that is indented as far as its
    /// opening brace.
    fn parse_indented_json(line: &[u8], open_object: Option<&[u8]>) -> Option<Self> {
        let indentation = |text: &[u8]| text.len() - text.trim_ascii_start().len();
        let is_last = match open_object {
            Some(object) => line.get(indentation(object)) == Some(&b'}'),
            None if line.trim_ascii() == b"{" => false,
            None => return None,
        };
        Some(Self { stream: Stream::IndentedJson, content: line.to_vec(), is_last })
    }

    fn starts_a_log_line(&self) -> bool {
        self.content.starts_with(br#"{"timestamp":"#)
            || Header::read(&String::from_utf8_lossy(&self.content)).is_some()
    }
}

/// Holds the incomplete records of one input.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    incomplete: BTreeMap<Stream, Record>,
    /// The streams whose last record was cut.
    cut: BTreeSet<Stream>,
}

impl Joiner {
    /// Takes a line without its terminator, and returns the records that it completes.
    pub(super) fn push(&mut self, line: Record) -> Vec<Record> {
        let mut records = Vec::new();
        // An indented JSON object ends at the first line that is neither indented nor its closing brace.
        if !matches!(line.bytes[..], [b' ' | b'\t', ..] | [b'}']) {
            records.extend(self.incomplete.remove(&Stream::IndentedJson));
        }
        let fragment = Fragment::parse_indented_json(
            &line.bytes,
            self.incomplete.get(&Stream::IndentedJson).map(|record| record.bytes.as_slice()),
        )
        .or_else(|| Fragment::parse_cri(&line.bytes))
        .or_else(|| Fragment::parse_docker(&line.bytes));
        let is_continuation =
            fragment.as_ref().is_some_and(|part| self.cut.remove(&part.stream) && !part.starts_a_log_line());
        // A line that is complete on its own needs no joining.
        let Some(fragment) =
            fragment.filter(|part| !part.is_last || self.incomplete.contains_key(&part.stream))
        else {
            records.push(Record { is_continuation: line.is_continuation || is_continuation, ..line });
            return records;
        };
        // grep may have dropped the end of the previous record, and that incomplete record must not absorb this new log line.
        if fragment.starts_a_log_line() {
            records.extend(self.incomplete.remove(&fragment.stream));
        }
        let record =
            self.incomplete.entry(fragment.stream).or_insert(Record { bytes: Vec::new(), is_continuation });
        record.bytes.extend(fragment.content);
        if fragment.is_last || record.bytes.len() >= MAX_RECORD_BYTES {
            self.cut.extend((!fragment.is_last).then_some(fragment.stream));
            records.extend(self.incomplete.remove(&fragment.stream));
        }
        records
    }

    /// Returns the records that are still incomplete at the end of the input.
    pub(super) fn finish(&mut self) -> Vec<Record> {
        std::mem::take(&mut self.incomplete).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_without_an_end_does_not_grow_without_limit() {
        let fragment = format!("2026-01-01T00:00:00Z stderr P {}", "x".repeat(MAX_RECORD_BYTES / 2));
        let mut joiner = Joiner::default();
        let completed: Vec<usize> = (0..4)
            .map(|_| joiner.push(Record { bytes: fragment.clone().into(), is_continuation: false }).len())
            .collect();
        assert_eq!(completed, [0, 1, 0, 1]);
    }
}
