//! Splits one JSON value into pieces by counting brackets. Each item of a Kubernetes list or a top-level array becomes a piece. Any other
//! document is a single piece.

use super::error::Problem;
use super::head::Head;
use super::limits;
use super::piece::{Piece, Role, Text};

/// The number of bytes before the first quote or bracket in `text`.
fn length_before_delimiter(text: &[u8]) -> usize {
    /// Spaces are skipped eight at a time, because most of kubectl's output is indentation.
    const SPACES: &[u8; 8] = b"        ";
    let mut at = 0;
    while at < text.len() && !matches!(text[at], b'"' | b'{' | b'}' | b'[' | b']') {
        at += 1;
        if text[at - 1] == b'\n' {
            while text[at..].first_chunk() == Some(SPACES) {
                at += SPACES.len();
            }
        }
    }
    at
}

/// The splitter's progress after it has read a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    NeedsMore,
    /// The value ended after this many bytes of the chunk.
    Ended(usize),
    /// Splitting failed, and the last piece holds the reason.
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct JsonSplitter {
    /// The document without its items.
    outer: Text,
    item: Option<Text>,
    /// The line of the first byte that has not been stored.
    pub(super) line: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// The depth inside the array of items, while it is open.
    items_depth: Option<usize>,
    is_list: bool,
    /// The `apiVersion` and `kind` of the items, if the list's own kind reveals them.
    item_head: Option<Head>,
    /// Whether the text contains `managedFields`. If so, levels that are nested too deeply are dropped instead of causing an error, because
    /// kube-apiserver accepts managed fields of any depth.
    has_managed_fields: bool,
    /// Whether the current position is inside such a dropped level.
    is_dropping: bool,
}

impl JsonSplitter {
    pub(super) fn new(line: usize) -> Self {
        Self { outer: Text { bytes: Vec::new(), line, is_json: true }, line, ..Self::default() }
    }

    pub(super) fn push(&mut self, chunk: &[u8], pieces: &mut Vec<Piece>) -> Step {
        self.scan(chunk, pieces).unwrap_or_else(|problem| {
            self.fail(problem, pieces);
            Step::Failed
        })
    }

    /// Stops splitting, and adds the unfinished text to `pieces` as a damaged piece.
    pub(super) fn fail(&mut self, problem: Problem, pieces: &mut Vec<Piece>) {
        let mut text = std::mem::take(&mut self.outer);
        if let Some(item) = self.item.take() {
            text.bytes.extend(item.bytes);
            text.line = item.line;
        } else if self.is_list {
            text.line = self.line;
        }
        pieces.push(Piece::Text(Role::Damaged(problem), text));
    }

    fn scan(&mut self, chunk: &[u8], pieces: &mut Vec<Piece>) -> Result<Step, Problem> {
        let (mut at, mut stored_up_to) = (0, 0);
        while at < chunk.len() {
            if self.in_string {
                at += self.advance_in_string(&chunk[at..]);
                continue;
            }
            at += length_before_delimiter(&chunk[at..]);
            let Some(&byte) = chunk.get(at) else { break };
            at += 1;
            if byte == b'"' {
                self.in_string = true;
                continue;
            }
            let opens = matches!(byte, b'{' | b'[');
            // The depth outside this bracket. Pieces start and end only near the top level.
            let outer_depth = if opens { self.depth } else { self.depth.saturating_sub(1) };
            self.depth = outer_depth + usize::from(opens);
            if outer_depth > 2 && outer_depth != limits::DEPTH {
                continue;
            }
            self.store(&chunk[stored_up_to..at - 1])?;
            stored_up_to = at;
            if opens {
                self.open(byte, outer_depth)?;
            } else {
                self.close(byte, pieces)?;
            }
            if self.depth == 0 {
                let role = if self.is_list { Role::ListEnd } else { Role::Document };
                pieces.push(Piece::Text(role, std::mem::take(&mut self.outer)));
                return Ok(Step::Ended(at));
            }
        }
        self.store(&chunk[stored_up_to..]).map(|()| Step::NeedsMore)
    }

    /// Advances inside a string; returns the number of bytes consumed.
    fn advance_in_string(&mut self, text: &[u8]) -> usize {
        if std::mem::take(&mut self.escaped) {
            return 1;
        }
        let Some(found) = memchr::memchr2(b'"', b'\\', text) else { return text.len() };
        self.escaped = text[found] == b'\\';
        self.in_string = self.escaped;
        found + 1
    }

    fn open(&mut self, bracket: u8, outer_depth: usize) -> Result<(), Problem> {
        if outer_depth == limits::DEPTH {
            return self.start_dropping(bracket);
        }
        if self.items_depth == Some(outer_depth) {
            self.item = Some(Text { bytes: Vec::new(), line: self.line, is_json: true });
        }
        let starts_items = bracket == b'['
            && !self.is_list
            && (outer_depth == 0 || (outer_depth == 1 && self.is_at_items()));
        self.store(&[bracket])?;
        if starts_items {
            (self.is_list, self.items_depth) = (true, Some(self.depth));
            self.item_head = Head::read(&self.outer.bytes).of_items().filter(Head::is_complete);
        }
        Ok(())
    }

    /// Opens a bracket at the depth limit, and drops the text up to the matching closing bracket.
    fn start_dropping(&mut self, bracket: u8) -> Result<(), Problem> {
        let text = &self.item.as_ref().unwrap_or(&self.outer).bytes;
        self.has_managed_fields =
            self.has_managed_fields || memchr::memmem::find(text, br#""fieldsV1""#).is_some();
        if !self.has_managed_fields {
            return Err(Problem::TooDeep);
        }
        self.store(&[bracket])?;
        self.is_dropping = true;
        Ok(())
    }

    fn is_at_items(&self) -> bool {
        let key = self.outer.bytes.trim_ascii_end().strip_suffix(b":");
        key.is_some_and(|key| key.trim_ascii_end().ends_with(br#""items""#))
    }

    fn close(&mut self, bracket: u8, pieces: &mut Vec<Piece>) -> Result<(), Problem> {
        self.is_dropping = false;
        if self.items_depth.take_if(|depth| *depth > self.depth).is_some() && bracket != b']' {
            return Err(Problem::Json("expected `,` or `]`".to_owned()));
        }
        self.store(&[bracket])?;
        if let Some(item) = self.item.take_if(|_| self.items_depth == Some(self.depth)) {
            pieces.push(Piece::Text(Role::Item(self.item_head.clone()), item));
        }
        Ok(())
    }

    fn store(&mut self, bytes: &[u8]) -> Result<(), Problem> {
        self.line += memchr::memchr_iter(b'\n', bytes).count();
        let text = match &mut self.item {
            _ if self.is_dropping => return Ok(()),
            Some(item) => item,
            None if self.items_depth.is_some() => return Ok(()),
            None => &mut self.outer,
        };
        text.bytes.extend_from_slice(bytes);
        if text.bytes.len() > limits::OBJECT_BYTES { Err(Problem::TooLarge) } else { Ok(()) }
    }
}
