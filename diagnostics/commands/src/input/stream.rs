//! Splits a text stream into JSON values and YAML documents, and skips the messages and logs that kubectl and Helm print between them.

use std::io::{self, Read};

use super::error::Problem;
use super::json::{JsonSplitter, Step};
use super::limits;
use super::piece::{Entry, Piece};
use super::yaml::YamlSplitter;

/// Bytes per read.
const CHUNK_BYTES: u64 = 64 << 10;
/// Bytes examined to tell JSON from YAML.
const LOOKAHEAD: usize = 256;
/// In concatenated files, a byte order mark can appear at the start of each file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// The prefixes of messages from kubectl and Helm, and the Markdown fence around a pasted manifest.
const MESSAGE_PREFIXES: [&str; 9] = [
    "Warning: ",
    "WARNING: ",
    "level=",
    "```",
    "Pulled: ",
    "Digest: ",
    "MANIFEST:",
    "No resources found",
    "Cluster info dumped",
];
/// The prefixes of error messages, which mean that objects are missing from the input.
const ERROR_PREFIXES: [&str; 3] = ["Error from server", "Error: ", "error: "];

/// A callback that removes the finished pieces (documents and list items) from the vector and processes them. An error stops the reading.
pub(super) type Emit<'a> = dyn FnMut(&mut Vec<Piece>) -> io::Result<()> + 'a;

/// Splits the text of `reader` into pieces and passes them to `emit`. Stops early at text that cannot be split.
pub(super) fn split(reader: &mut dyn Read, emit: &mut Emit<'_>) -> io::Result<()> {
    let mut input = Input { reader, buffer: Vec::new(), at: 0, line: 1, ended: false };
    let (mut yaml, mut pieces, mut in_helm_notes) = (YamlSplitter::default(), Vec::new(), false);
    loop {
        if !pieces.is_empty() {
            emit(&mut pieces)?;
        }
        if yaml.is_idle() {
            let blank_lines = input.peek(1)?.iter().take_while(|byte| **byte == b'\n').count();
            input.at += blank_lines;
            input.line += blank_lines;
        }
        if input.peek(LOOKAHEAD)?.starts_with(BYTE_ORDER_MARK) {
            input.at += BYTE_ORDER_MARK.len();
        }
        if yaml.is_idle() && !in_helm_notes && starts_json(input.peek(LOOKAHEAD)?) {
            if split_json(&mut input, emit)? {
                continue;
            }
            return Ok(());
        }
        let line_number = input.line;
        let Some(line) = input.next_line()? else { break };
        let content = match classify(line) {
            Line::Separator(rest) => {
                yaml.finish(&mut pieces);
                in_helm_notes = false;
                rest
            }
            Line::LogStart(subject) => {
                let end = [b"==== END logs ", subject].concat();
                yaml.finish(&mut pieces);
                pieces.push(Piece::Entry(skip_log(&mut input, &end, line_number)?));
                continue;
            }
            Line::Content if !in_helm_notes => line,
            Line::Directive => &[],
            Line::ErrorMessage => {
                let message = format!("the input may be incomplete: {}", String::from_utf8_lossy(line));
                pieces.push(Piece::Entry(Entry::Warning { line: line_number, message }));
                &[]
            }
            kind @ (Line::Content | Line::Message | Line::HelmNotes) => {
                in_helm_notes |= kind == Line::HelmNotes;
                pieces.push(Piece::Entry(Entry::SkippedLine));
                &[]
            }
        };
        if !yaml.push(content, line_number, &mut pieces) {
            return emit(&mut pieces);
        }
    }
    yaml.finish(&mut pieces);
    emit(&mut pieces)
}

#[derive(Debug, PartialEq, Eq)]
enum Line<'a> {
    Content,
    /// `---` or `...`, and the rest of the line.
    Separator(&'a [u8]),
    Directive,
    /// The start of a log section of `kubectl cluster-info dump`. Holds the rest of the line, which is repeated in the end marker.
    LogStart(&'a [u8]),
    /// Helm's release notes follow, as free text.
    HelmNotes,
    Message,
    ErrorMessage,
}

fn classify(line: &[u8]) -> Line<'_> {
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| line.starts_with(prefix.as_bytes()));
    match line {
        [] | [b' ' | b'#', ..] => Line::Content,
        [b'-', b'-', b'-', rest @ ..] | [b'.', b'.', b'.', rest @ ..]
            if matches!(rest, [] | [b' ' | b'\t' | b'#', ..]) =>
        {
            Line::Separator(rest.trim_ascii_start())
        }
        b"NOTES:" => Line::HelmNotes,
        _ if has_prefix(&["%YAML "]) => Line::Directive,
        _ if has_prefix(&ERROR_PREFIXES) => Line::ErrorMessage,
        _ if has_prefix(&MESSAGE_PREFIXES) || is_go_log(line) => Line::Message,
        _ => line.strip_prefix(b"==== START logs ").map_or(Line::Content, Line::LogStart),
    }
}

/// Matches klog's `W0102 15:04:05...` and Helm's `coalesce.go:286: warning...`.
fn is_go_log(line: &[u8]) -> bool {
    match line.split(|byte| *byte == b' ').next().unwrap_or_default() {
        [b'I' | b'W' | b'E', date @ ..] => date.len() == 4 && date.iter().all(u8::is_ascii_digit),
        word => word.windows(5).any(|part| part.starts_with(b".go:") && part[4].is_ascii_digit()),
    }
}

/// Whether the text looks like JSON: it starts with a bracket, and its first key, if any, is quoted. An unquoted key means flow-style YAML.
fn starts_json(text: &[u8]) -> bool {
    let mut bytes = text.iter().take(LOOKAHEAD).skip_while(|byte| matches!(byte, b' ' | b'\t'));
    matches!(bytes.next(), Some(b'{' | b'['))
        && matches!(bytes.find(|byte| !b"{[ \t\r\n".contains(byte)), None | Some(b'"' | b'}' | b']'))
}

/// Splits one JSON value; returns whether reading can continue after it.
fn split_json(input: &mut Input<'_>, emit: &mut Emit<'_>) -> io::Result<bool> {
    let (mut splitter, mut pieces) = (JsonSplitter::new(input.line), Vec::new());
    loop {
        let step = match input.peek(1)? {
            [] => {
                splitter.fail(Problem::Truncated, &mut pieces);
                Step::Failed
            }
            chunk => splitter.push(chunk, &mut pieces),
        };
        emit(&mut pieces)?;
        match step {
            Step::NeedsMore => input.at = input.buffer.len(),
            Step::Failed => return Ok(false),
            Step::Ended(length) => {
                input.at += length;
                input.line = splitter.line;
                return Ok(true);
            }
        }
    }
}

fn skip_log(input: &mut Input<'_>, end: &[u8], start: usize) -> io::Result<Entry> {
    while let Some(line) = input.next_line()? {
        // The end marker may share a line with the log, because a log need not end with a line break.
        if line.ends_with(end) {
            return Ok(Entry::SkippedLog);
        }
    }
    Ok(Entry::Warning {
        line: start,
        message: "the input is incomplete: it ends inside this log section".to_owned(),
    })
}

/// A buffered reader that can look ahead and counts lines.
struct Input<'a> {
    reader: &'a mut dyn Read,
    buffer: Vec<u8>,
    at: usize,
    line: usize,
    ended: bool,
}

impl Input<'_> {
    /// The unread bytes: at least `wanted`, unless the input ends first.
    fn peek(&mut self, wanted: usize) -> io::Result<&[u8]> {
        while self.buffer.len() - self.at < wanted && !self.ended {
            self.buffer.drain(..std::mem::take(&mut self.at));
            self.ended =
                ((&mut self.reader).take(CHUNK_BYTES).read_to_end(&mut self.buffer)? as u64) < CHUNK_BYTES;
        }
        Ok(&self.buffer[self.at..])
    }

    /// The next line without its line break. A line that exceeds the size limit is returned in parts.
    fn next_line(&mut self) -> io::Result<Option<&[u8]>> {
        let mut length = 0;
        let has_break = loop {
            let unsearched = &self.peek(length + 1)?[length..];
            let found = memchr::memchr(b'\n', unsearched);
            length += found.unwrap_or(unsearched.len());
            if found.is_some() || unsearched.is_empty() || length > limits::OBJECT_BYTES {
                break found.is_some();
            }
        };
        let line = &self.buffer[self.at..self.at + length];
        self.at += length + usize::from(has_break);
        self.line += usize::from(has_break);
        Ok((has_break || length > 0).then(|| line.trim_suffix(b"\r")))
    }
}
