//! Merges logs by time. Only one entry of each log is held at a time, so memory use does not grow with the length of the logs.

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use service_client::source::open_text;

use super::ReadError;
use crate::logs::{Entry, Reader};

struct Input<'a> {
    file: &'a Path,
    reader: Reader<Box<dyn Read>>,
}

pub(super) struct Merge<'a> {
    inputs: Vec<Input<'a>>,
    /// The next entry of each input. The key is the entry's time and the input's index. An unrecognized entry has no time and sorts first,
    /// so a stack trace stays with the line before it.
    next_entries: BTreeMap<(Option<Timestamp>, usize), Entry>,
    /// The inputs that have no entry in `next_entries`. They are read only when the next entry is requested, so that a line from a stream
    /// is printed without waiting for the line after it.
    to_read: Vec<usize>,
    /// The read errors. A failed input does not stop the others, because a log rotation can remove a file or leave a partial archive.
    pub(super) errors: Vec<ReadError>,
}

impl<'a> Merge<'a> {
    pub(super) fn open(files: &'a [PathBuf]) -> Self {
        let mut inputs: Vec<Input<'a>> = Vec::new();
        let mut errors = Vec::new();
        for file in files {
            // Two readers of standard input would each get pieces of its lines.
            if inputs.iter().all(|input| input.file != file) {
                match open_text(file) {
                    Ok(text) => inputs.push(Input { file, reader: Reader::new(text) }),
                    Err(source) => errors.push(ReadError { file: file.clone(), source }),
                }
            }
        }
        Self { to_read: (0..inputs.len()).collect(), next_entries: BTreeMap::new(), inputs, errors }
    }

    /// Returns the oldest remaining entry, with the index and the path of the input that it came from. Calls `before_waiting` before a read
    /// that may block.
    pub(super) fn next_entry(
        &mut self,
        mut before_waiting: impl FnMut(),
    ) -> Option<(usize, &'a Path, Entry)> {
        for index in self.to_read.drain(..) {
            let input = &mut self.inputs[index];
            match input.reader.next_entry(&mut before_waiting) {
                Ok(Some(entry)) => {
                    self.next_entries.insert((entry.as_ref().ok().map(|line| line.time), index), entry);
                }
                Ok(None) => {}
                Err(source) => self.errors.push(ReadError { file: input.file.to_owned(), source }),
            }
        }
        let ((_, index), entry) = self.next_entries.pop_first()?;
        self.to_read.push(index);
        Some((index, self.inputs[index].file, entry))
    }
}
