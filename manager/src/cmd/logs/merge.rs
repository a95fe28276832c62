//! Merges logs by time. It holds one entry of each, so its memory does not grow with their length.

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
    /// The next entry of each input, by its time and the input's index. An unrecognized entry has no time and sorts
    /// first, so a stack trace stays with the line before it.
    heads: BTreeMap<(Option<Timestamp>, usize), Entry>,
    /// The inputs that lack a head. Reading them is deferred, so that a stream's line is printed before the next arrives.
    to_read: Vec<usize>,
}

impl<'a> Merge<'a> {
    pub(super) fn open(files: &'a [PathBuf]) -> Result<Self, ReadError> {
        let mut inputs: Vec<Input<'a>> = Vec::new();
        for file in files {
            // Two readers of standard input would each get pieces of its lines.
            if inputs.iter().all(|input| input.file != file) {
                let text = open_text(file).map_err(|source| ReadError { file: file.clone(), source })?;
                inputs.push(Input { file, reader: Reader::new(text) });
            }
        }
        Ok(Self { to_read: (0..inputs.len()).collect(), heads: BTreeMap::new(), inputs })
    }

    /// Returns the oldest remaining entry with its file. Calls `before_waiting` before a read that may block.
    pub(super) fn next_entry(
        &mut self,
        mut before_waiting: impl FnMut(),
    ) -> Result<Option<(&'a Path, Entry)>, ReadError> {
        for index in self.to_read.drain(..) {
            let input = &mut self.inputs[index];
            let entry = input.reader.next_entry(&mut before_waiting);
            if let Some(entry) = entry.map_err(|source| ReadError { file: input.file.to_owned(), source })? {
                self.heads.insert((entry.as_ref().ok().map(|line| line.time), index), entry);
            }
        }
        let Some(((_, index), entry)) = self.heads.pop_first() else { return Ok(None) };
        self.to_read.push(index);
        Ok(Some((self.inputs[index].file, entry)))
    }
}
