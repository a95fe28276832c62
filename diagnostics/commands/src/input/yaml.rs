//! Splits one YAML document into pieces by indentation. Each item of a Kubernetes list becomes a piece. Any other document is a single
//! piece.

use service_yaml::locate;

use super::error::Problem;
use super::limits;
use super::piece::{Entry, Piece, Role, Text};

/// The top-level keys that occur exactly once in every object.
const TYPE_KEYS: [&[u8]; 2] = [b"apiVersion:", b"kind:"];

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Document,
    /// After the line `items:`.
    BeforeItems,
    /// Inside the list of items. Holds the indentation of the dash that starts each item.
    Items(usize),
    AfterItems,
    /// The rest of the document is not split, because later items may refer to an anchor.
    Unsplit,
}

#[derive(Debug, Default)]
pub(super) struct YamlSplitter {
    /// The document without the items that were split off.
    outer: Text,
    item: Text,
    state: State,
    seen_type_keys: [bool; TYPE_KEYS.len()],
    /// Whether the document has `metadata` or `items`. After that, a repeated `apiVersion` or `kind` starts another object.
    has_body: bool,
}

impl YamlSplitter {
    /// Whether no document is open.
    pub(super) fn is_idle(&self) -> bool {
        self.outer.bytes.is_empty()
    }

    /// Takes a line without its line break. Returns false if the document is too large.
    pub(super) fn push(&mut self, line: &[u8], line_number: usize, pieces: &mut Vec<Piece>) -> bool {
        let content = line.trim_ascii_start();
        if !is_blank_or_comment(content) {
            self.advance(content, line.len() - content.len(), line_number, pieces);
        } else if self.is_idle() {
            return true;
        }
        let text = if matches!(self.state, State::Items(_)) { &mut self.item } else { &mut self.outer };
        if text.bytes.is_empty() {
            text.line = line_number;
        }
        text.bytes.extend_from_slice(line);
        text.bytes.push(b'\n');
        let fits = text.bytes.len() <= limits::OBJECT_BYTES;
        if !fits {
            pieces.push(Piece::Text(Role::Damaged(Problem::TooLarge), std::mem::take(text)));
        }
        fits
    }

    /// Ends the document.
    pub(super) fn finish(&mut self, pieces: &mut Vec<Piece>) {
        self.end_item(State::AfterItems, pieces);
        let Self { outer, state, .. } = std::mem::take(self);
        if !outer.bytes.is_empty() {
            pieces.push(Piece::Text(
                if state == State::AfterItems { Role::ListEnd } else { Role::Document },
                outer,
            ));
        }
    }

    /// Decides which piece a line belongs to. It is not called for blank lines and comments.
    fn advance(&mut self, content: &[u8], indent: usize, line_number: usize, pieces: &mut Vec<Piece>) {
        let is_dash = matches!(content, [b'-'] | [b'-', b' ', ..]);
        match self.state {
            State::BeforeItems if is_dash && !locate::has_anchor(&self.outer.bytes) => {
                self.state = State::Items(indent);
            }
            State::BeforeItems => self.state = State::Unsplit,
            State::Items(item_indent) if is_dash && item_indent == indent => {
                self.end_item(self.state, pieces);
            }
            _ => {}
        }
        if indent > 0 || is_dash || !content.contains(&b':') {
            return;
        }
        if matches!(self.state, State::Items(_)) {
            self.end_item(State::AfterItems, pieces);
            self.continue_outer_at(line_number);
        }
        if let Some(key) = TYPE_KEYS.iter().position(|key| content.starts_with(key)) {
            if self.seen_type_keys[key] && self.has_body {
                // A missing `---` is not reported after a list, because `kubectl get -o yaml >> file` appends lists without a separator.
                if self.state == State::Document {
                    pieces.push(Piece::Entry(Entry::MergedAt(line_number)));
                }
                self.finish(pieces);
            }
            self.seen_type_keys[key] = true;
        }
        let items = content.strip_prefix(b"items:");
        self.has_body |= items.is_some() || content.starts_with(b"metadata:");
        if let Some(rest) = items.filter(|_| self.state == State::Document) {
            self.state = if is_blank_or_comment(rest.trim_ascii_start()) {
                State::BeforeItems
            } else {
                State::Unsplit
            };
        }
    }

    fn end_item(&mut self, next: State, pieces: &mut Vec<Piece>) {
        let State::Items(indent) = self.state else { return };
        let mut item = std::mem::take(&mut self.item);
        if locate::has_anchor(&item.bytes) {
            self.continue_outer_at(item.line);
            self.outer.bytes.extend(item.bytes);
            self.state = State::Unsplit;
        } else {
            // Without its dash, the item is a document.
            item.bytes[indent] = b' ';
            pieces.push(Piece::Text(Role::Item(None), item));
            self.state = next;
        }
    }

    /// Corrects the line numbers of `outer` after items were split off, so that the next line added to `outer` counts as `line_number`.
    fn continue_outer_at(&mut self, line_number: usize) {
        self.outer.line = line_number.saturating_sub(memchr::memchr_iter(b'\n', &self.outer.bytes).count());
    }
}

fn is_blank_or_comment(content: &[u8]) -> bool {
    matches!(content, [] | [b'#', ..])
}
