//! Reads the entries of one log from a stream, in constant memory.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};

use super::Line;
use super::records::{Joiner, MAX_RECORD_BYTES, Record};
use super::scan::find_lines;

/// A parsed log line of this program, or a record that contains no such line.
pub type Entry = Result<Line, Record>;

/// Reads a log in any of our formats, even if the log is embedded in the output of another program.
#[derive(Debug)]
pub struct Reader<R> {
    input: BufReader<R>,
    joiner: Joiner,
    entries: VecDeque<Entry>,
    /// Whether the last read stopped at the limit, before the end of a line.
    is_within_line: bool,
    at_end: bool,
}

impl<R: Read> Reader<R> {
    /// Creates a reader, which buffers `input`.
    pub fn new(input: R) -> Self {
        let input = BufReader::with_capacity(1 << 16, input);
        Self {
            input,
            joiner: Joiner::default(),
            entries: VecDeque::new(),
            is_within_line: false,
            at_end: false,
        }
    }

    /// Returns the next entry, or `None` at the end. Calls `before_waiting` before each read that may block, so that the
    /// caller can flush its output.
    pub fn next_entry(&mut self, mut before_waiting: impl FnMut()) -> io::Result<Option<Entry>> {
        while self.entries.is_empty() && !self.at_end {
            if !self.input.buffer().contains(&b'\n') {
                before_waiting();
            }
            for record in self.read_records()? {
                let text = String::from_utf8_lossy(&record.bytes);
                let mut lines = find_lines(&text);
                // Text that was copied from a web page or a chat has no-break spaces.
                if lines.is_empty() && text.contains('\u{a0}') {
                    lines = find_lines(&text.replace('\u{a0}', " "));
                }
                if lines.is_empty() {
                    self.entries.push_back(Err(record));
                }
                self.entries.extend(lines.into_iter().map(Ok));
            }
        }
        Ok(self.entries.pop_front())
    }

    /// Reads one line of input, and returns the records that it completes.
    fn read_records(&mut self) -> io::Result<Vec<Record>> {
        let mut line = Vec::new();
        if self.input.by_ref().take(MAX_RECORD_BYTES as u64).read_until(b'\n', &mut line)? == 0 {
            self.at_end = true;
            return Ok(self.joiner.finish());
        }
        let mut is_continuation =
            std::mem::replace(&mut self.is_within_line, !matches!(line.last(), Some(b'\n' | b'\r')));
        while matches!(line.last(), Some(b'\n' | b'\r')) {
            line.pop();
        }
        let record = |line: &[u8]| Record {
            bytes: line.to_vec(),
            is_continuation: std::mem::take(&mut is_continuation),
        };
        Ok(line
            .split(|byte| *byte == b'\r')
            .map(record)
            .flat_map(|record| self.joiner.push(record))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rstest::rstest;
    use serde_json::json;

    use super::super::parse;
    use super::super::parse::tests::{JSON, LOGFMT, TEXT};
    use super::*;

    fn read(input: impl AsRef<[u8]>) -> Vec<Entry> {
        let mut reader = Reader::new(input.as_ref());
        std::iter::from_fn(|| reader.next_entry(|| ()).unwrap()).collect()
    }

    fn entry(line: &str) -> Entry {
        parse(line).ok_or_else(|| panic!("not a log line: {line}"))
    }

    fn unrecognized(bytes: &[u8]) -> Entry {
        Err(Record { bytes: bytes.to_vec(), is_continuation: false })
    }

    fn cri(stream_and_tag: &str, content: &[u8]) -> Vec<u8> {
        [format!("2026-11-30T14:59:58.1+01:00 {stream_and_tag} ").as_bytes(), content, b"\n"].concat()
    }

    /// In a template, `LINE` stands for the log line, `STRING` for the line as a JSON string, and `BYTES` for the line as a JSON array
    /// of bytes.
    #[rstest]
    #[case::journal_short("Nov 30 13:59:58 cp-1 scm[812]: LINE")]
    #[case::journal_host_named_like_a_level("2026-11-30T13:59:58+0000 debug scm[81]: LINE")]
    #[case::journal_monotonic("[    5.000001 <    0.000001 >] cp-1 scm[812]: LINE")]
    #[case::journal_verbose("    MESSAGE=LINE")]
    #[case::journal_json(r#"{"_PID":"812","MESSAGE":STRING,"PRIORITY":"6"}"#)]
    #[case::journal_bytes(r#"{"MESSAGE":BYTES,"_PID":"812"}"#)]
    #[case::journal_sse(r#"data: {"MESSAGE":STRING}"#)]
    #[case::journal_pretty("{\n\t\"_PID\" : \"812\",\n\t\"MESSAGE\" :\n\t\tBYTES\n}")]
    #[case::cri("2026-11-30T13:59:58.000000001Z stderr F LINE")]
    #[case::docker(r#"{"log":STRING,"stream":"stderr","time":"2026-11-30T13:59:58Z"}"#)]
    #[case::kubectl_prefix("[pod/scm-0/manager] LINE")]
    #[case::kubectl_timestamps("2026-11-30T13:59:58.000000001Z LINE")]
    #[case::kubectl_both("[pod/scm-0/manager] 2026-11-30T13:59:58Z LINE")]
    #[case::stern("\u{1b}[32mscm-0\u{1b}[0m \u{1b}[36mmanager\u{1b}[0m LINE")]
    #[case::stern_json(r#"{"message":STRING,"podName":"scm-0"}"#)]
    #[case::grep("\u{1b}[35m\u{1b}[Kgröße.log\u{1b}[m\u{1b}[K:12:LINE")]
    #[case::grep_context("2026-11-30T13:00:00Z.log-12-LINE")]
    #[case::grep_over_json(r#"a.json:{"MESSAGE":STRING}"#)]
    #[case::collector(r#"{"timestamp":"2026-11-30T13:59:58Z","line":STRING,"original":STRING}"#)]
    fn each_format_is_found_in_the_output_of_another_program(#[case] template: &str) {
        for line in [TEXT, JSON, LOGFMT] {
            for text in [line.to_owned(), line.replace("ell", "\u{1b}[01;31m\u{1b}[Kell\u{1b}[m\u{1b}[K")] {
                let record = template
                    .replace("LINE", &text)
                    .replace("STRING", &json!(format!("{text}\n")).to_string())
                    .replace("BYTES", &json!(text.as_bytes()).to_string());
                assert_eq!(read(format!("{record}\r\n{record}")), [entry(line), entry(line)], "{record}");
            }
        }
    }

    #[test]
    fn partial_lines_are_joined_wherever_they_were_split() {
        for line in [TEXT, JSON, LOGFMT] {
            for split in 1..=line.len() {
                let (start, end) = line.as_bytes().split_at(split);
                let input = [cri("stderr P", start), cri("stdout F", TEXT.as_bytes()), cri("stderr F", end)];
                assert_eq!(read(input.concat()), [entry(TEXT), entry(line)], "{split}");
                if let Some((start, end)) = line.split_at_checked(split) {
                    let docker = |log: &str| format!("{}\n", json!({"log": log, "stream": "stderr"}));
                    assert_eq!(read(docker(start) + &docker(&format!("{end}\n"))), [entry(line)], "{split}");
                }
            }
        }
    }

    #[test]
    fn a_record_without_its_end_is_kept_and_does_not_affect_the_next() {
        let start = &JSON.as_bytes()[..50];
        let input = [cri("stderr P", start), cri("stderr F", JSON.as_bytes()), cri("stderr P", start)];
        assert_eq!(read(input.concat()), [unrecognized(start), entry(JSON), unrecognized(start)]);
        assert_eq!(read(format!("{{\n{TEXT}")), [unrecognized(b"{"), entry(TEXT)]);
    }

    #[rstest]
    fn the_later_pieces_of_a_long_line_are_continuations(#[values(false, true)] is_cri: bool) {
        let piece = vec![b'x'; MAX_RECORD_BYTES / 2];
        let long = if is_cri {
            [cri("stderr P", &piece).repeat(4), cri("stderr F", b"x")].concat()
        } else {
            [&piece.repeat(4)[..], b"x\n"].concat()
        };
        let entries = read([&long[..], &long, TEXT.as_bytes()].concat());
        let continues: Vec<_> =
            entries.into_iter().map(|entry| entry.err().map(|record| record.is_continuation)).collect();
        let pieces = [Some(false), Some(true), Some(true)];
        assert_eq!(continues, [&pieces[..], &pieces, &[None]].concat());
    }

    #[test]
    fn a_log_line_quoted_in_a_field_is_not_parsed_as_a_separate_line() {
        let entries = read(format!("2026-01-01T00:00:00Z  WARN rejected why={JSON:?}"));
        std::assert_matches!(&entries[..], [Ok(line)] if line.field("why") == Some(JSON));
    }

    #[test]
    fn a_json_document_can_hold_several_lines() {
        let later = TEXT.replace("13:59", "14:00");
        assert_eq!(read(json!({"lines": [TEXT, later]}).to_string()), [entry(TEXT), entry(&later)]);
    }

    #[test]
    fn a_reformatted_log_is_read() {
        let object: serde_json::Value = serde_json::from_str(JSON).unwrap();
        let array = read(format!("{:#}", json!([object, object])));
        assert_eq!(array, [unrecognized(b"["), entry(JSON), entry(JSON), unrecognized(b"]")]);
        assert_eq!(read(format!("{TEXT}\r{LOGFMT}\r")), [entry(TEXT), entry(LOGFMT)]);
        assert_eq!(read(TEXT.replace(' ', "\u{a0}")), [entry(TEXT)]);
    }

    proptest! {
        #[test]
        fn other_input_does_not_hide_the_next_line(noise in r#"([{}\[\]"\\ \n\x1b,:é1]|ts=|2026-11-30T13:59:58Z| INFO | stderr P ){0,30}"#) {
            let input = format!("{noise}\n{TEXT}\n");
            prop_assert!(read(input).contains(&entry(TEXT)));
        }
    }
}
