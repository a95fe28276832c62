//! Merges logs by time. Only one entry of each log is held at a time, so memory use does not grow with the length of the logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    path::{Path, PathBuf},
};

use crate::input::open_text;
use jiff::Timestamp;
use service_history::logs::{Entry, Reader};
use service_history::timeline::Millis;

use super::ReadError;

/// A log that is already open.
pub(super) struct Source {
    pub(super) name: PathBuf,
    pub(super) text: Box<dyn Read + Send>,
    /// Whether it is read after all other sources have ended, instead of being merged with them.
    pub(super) is_last: bool,
    /// Whether the process that writes it is known to be running.
    pub(super) is_running: bool,
    /// The log may lack lines until this time.
    pub(super) dropped_before: Option<Millis>,
}

struct Input<'a> {
    file: &'a Path,
    /// The index of the first input of the same log. The rotated files of a log share it.
    log: usize,
    reader: Reader<Box<dyn Read + 'a>>,
}

#[derive(Default)]
pub(super) struct Merge<'a> {
    inputs: Vec<Input<'a>>,
    /// The index of each log, by its path before any rotation.
    logs: BTreeMap<PathBuf, usize>,
    /// The next entry of each input. The key is the entry's time and the input's index. An unrecognized entry has no time and sorts first,
    /// so a stack trace stays with the line before it.
    next_entries: BTreeMap<(Option<Timestamp>, usize), Entry>,
    /// The inputs that have no entry in `next_entries`. They are read only when the next entry is requested, so that a line from a stream
    /// is printed without waiting for the line after it.
    to_read: Vec<usize>,
    to_read_last: Vec<usize>,
    /// The read errors. A failed input does not stop the others, because a log rotation can remove a file or leave a partial archive.
    pub(super) errors: Vec<ReadError>,
    /// Whether the inputs come from an API server, which also says which processes are running.
    pub(super) is_from_cluster: bool,
    /// The indexes of the logs whose processes are known to be running.
    pub(super) running: BTreeSet<usize>,
    /// An input may lack lines until this time.
    pub(super) dropped_before: Option<Millis>,
}

impl<'a> Merge<'a> {
    pub(super) fn open(files: &'a [PathBuf]) -> Self {
        let mut merge = Self::default();
        for file in files {
            // Two readers of standard input would each get pieces of its lines.
            if merge.inputs.iter().all(|input| input.file != file) {
                match open_text(file) {
                    Ok(text) => merge.add(file, text, false),
                    Err(source) => merge.errors.push(ReadError { file: file.clone(), source }),
                }
            }
        }
        merge
    }

    pub(super) fn of(sources: &'a mut [Source]) -> Self {
        let mut merge = Self { is_from_cluster: true, ..Self::default() };
        for Source { name, text, is_last, is_running, dropped_before } in sources {
            merge.running.extend(is_running.then_some(merge.inputs.len()));
            merge.dropped_before = merge.dropped_before.max(*dropped_before);
            merge.add(name, Box::new(text), *is_last);
        }
        merge
    }

    fn add(&mut self, file: &'a Path, text: Box<dyn Read + 'a>, is_last: bool) {
        let index = self.inputs.len();
        let log = *self.logs.entry(before_rotation(file)).or_insert(index);
        self.inputs.push(Input { file, log, reader: Reader::new(text) });
        let queue = if is_last { &mut self.to_read_last } else { &mut self.to_read };
        queue.push(index);
    }

    /// Returns the oldest remaining entry, with the index of its log and the path of its input. Calls `before_waiting` before a read
    /// that may block.
    pub(super) fn next_entry(
        &mut self,
        mut before_waiting: impl FnMut(),
    ) -> Option<(usize, &'a Path, Entry)> {
        self.read_inputs(&mut before_waiting);
        if self.next_entries.is_empty() {
            self.to_read.append(&mut self.to_read_last);
            self.read_inputs(&mut before_waiting);
        }
        let ((_, index), entry) = self.next_entries.pop_first()?;
        self.to_read.push(index);
        Some((self.inputs[index].log, self.inputs[index].file, entry))
    }

    fn read_inputs(&mut self, mut before_waiting: impl FnMut()) {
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
    }
}

/// Removes the number or the date that a rotation appends to the name of a file, as in `run.log.1` and `0.log.20260101-120000.gz`.
fn before_rotation(file: &Path) -> PathBuf {
    let is_rotation = |suffix: &str| matches!(suffix.as_bytes(), [b'.' | b'-', b'0'..=b'9', ..]);
    match file.file_name().and_then(|name| name.to_str()?.rsplit_once(".log")) {
        Some((stem, suffix)) if is_rotation(suffix) => file.with_file_name(format!("{stem}.log")),
        _ => file.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rotated_files_of_a_container_are_one_log() {
        let mut merge = Merge::default();
        for file in
            ["a/0.log.20260101-120000.gz", "a/0.log", "a/1.log", "b/0.log", "b/0.log-1", "b/0.log.other"]
        {
            merge.add(Path::new(file), Box::new(std::io::empty()), false);
        }
        assert_eq!(merge.inputs.iter().map(|input| input.log).collect::<Vec<_>>(), [0, 0, 2, 3, 3, 5]);
    }
}
