//! Reads the input paths: walks directories, unpacks gzip and tar without writing to disk, and decodes UTF-16.
//!
//! The text is split into pieces, each of which is one document or list item. Worker threads parse the pieces, and the `Collector` passes
//! the resulting objects to the caller.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use service_client::terminal::printable;
use walkdir::WalkDir;

use super::collect::{Collector, Sink};
use super::error::DumpError;
use super::kustomization::{Kustomization, is_kustomization_file};
use super::parallel::{Submit, in_order};
use super::piece::{Converter, Entry, Origin, Piece};
use super::summary::{Summary, Unread};
use super::{limits, stream};

/// Pieces are collected until they have this many bytes, and are then sent to a worker as one batch.
const BATCH_BYTES: usize = 256 << 10;
/// A batch takes one slot in the workers' queue for every `JOB_BYTES` of its size.
const JOB_BYTES: usize = 2 << 20;
/// Files in directories and archives are read if they end with one of these, optionally followed by `.gz`.
const EXTENSIONS: [&str; 7] = ["yaml", "yml", "json", "jsonl", "ndjson", "tar", "tgz"];
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// Where a tar header has its magic number.
const TAR_MAGIC_AT: usize = 257;
const UNSUPPORTED_FORMATS: [(&str, &[u8]); 4] =
    [("zip", b"PK\x03\x04"), ("zstd", b"\x28\xb5\x2f\xfd"), ("xz", b"\xfd7zXZ"), ("bzip2", b"BZh9")];

/// How to read paths.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// Whether to leave out a file, a directory or a member of an archive.
    pub is_excluded: &'a (dyn Fn(&Path) -> bool + Sync),
    /// Whether the caller renders the kustomization in the given directory. A directory whose kustomization needs rendering is normally
    /// skipped. If this returns `true`, the directory's files are read, except for the excluded files.
    pub is_rendered: &'a (dyn Fn(&Path) -> bool + Sync),
    /// Whether to list damaged files and documents in [`Summary::unread`] instead of failing. This has no effect if the input is a single
    /// file that is not an archive.
    pub keep_going: bool,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self { is_excluded: &|_| false, is_rendered: &|_| false, keep_going: false }
    }
}

/// Passes every object in files, directories and archives to `sink`, in order; `-` is standard input.
///
/// Fails on a damaged object. Also fails if the paths hold no Kubernetes object, but an empty list of paths is not an error.
pub fn read(paths: &[PathBuf], sink: &mut Sink<'_>) -> Result<Summary, DumpError> {
    read_with(paths, Options::default(), sink)
}

/// Like [`read`], with options.
pub(crate) fn read_with(
    paths: &[PathBuf],
    options: Options<'_>,
    sink: &mut Sink<'_>,
) -> Result<Summary, DumpError> {
    if paths.is_empty() {
        return Ok(Summary::default());
    }
    let names: Vec<String> = paths.iter().map(|path| name_of(path)).collect();
    let keep_going = options.keep_going && paths.len() > 1;
    run(
        names.join(", "),
        options,
        &|walker| paths.iter().try_for_each(|path| walker.read_path(path, keep_going)),
        sink,
    )
}

/// Like [`read`], for the content of one file.
pub(crate) fn read_bytes(name: &str, bytes: &[u8], sink: &mut Sink<'_>) -> Result<Summary, DumpError> {
    let origin = Arc::new(Origin { name: printable(name).into_owned(), ..Origin::default() });
    run(origin.name.clone(), Options::default(), &|walker| walker.read_file(&mut &*bytes, &origin), sink)
}

/// Opens a text file, or standard input for `-`, as a stream of UTF-8. It may be gzipped or in UTF-16.
pub fn open_text(path: &Path) -> io::Result<Box<dyn Read>> {
    let (start, reader) = peek(open(path)?, GZIP_MAGIC.len())?;
    Ok(if start == GZIP_MAGIC {
        Box::new(decode_to_utf8(MultiGzDecoder::new(reader)))
    } else {
        Box::new(decode_to_utf8(reader))
    })
}

type Walk<'a> = dyn Fn(&mut Walker<'_, '_>) -> Result<(), DumpError> + Sync + 'a;

fn run(
    files: String,
    options: Options<'_>,
    walk: &Walk<'_>,
    sink: &mut Sink<'_>,
) -> Result<Summary, DumpError> {
    let (converter, mut collector) = (Converter::default(), Collector::default());
    let (walked, collected) = in_order(
        |submit| {
            let mut walker =
                Walker { submit, options, batch: Vec::new(), batch_bytes: 0, templates: HashSet::new() };
            let outcome = walk(&mut walker);
            (walker.submit)(walker.batch);
            outcome
        },
        |pieces| converter.convert(pieces),
        |entries: Vec<Entry>| entries.into_iter().try_for_each(|entry| collector.process(entry, sink)),
    )
    .map_err(DumpError::Thread)?;
    // If both failed, report the collector's error, because it occurred earlier in the input.
    collected.and(walked)?;
    let summary = collector.summary;
    let has_unread_to_report = options.keep_going && !summary.unread.is_empty();
    if summary.is_empty() && !has_unread_to_report {
        Err(DumpError::Empty { files, notes: summary.notes() })
    } else {
        Ok(summary)
    }
}

struct Walker<'a, 'b> {
    submit: &'a mut Submit<'b, Vec<Piece>>,
    options: Options<'a>,
    batch: Vec<Piece>,
    batch_bytes: usize,
    /// The template directories of the Helm charts seen so far.
    templates: HashSet<PathBuf>,
}

impl Walker<'_, '_> {
    fn read_path(&mut self, root: &Path, keep_going: bool) -> Result<(), DumpError> {
        if root != Path::new("-") && self.skip_if_excluded(root) {
            return Ok(());
        }
        if root == Path::new("-") || !root.is_dir() {
            return self.open(root, Origin { name: name_of(root), discovered: false, keep_going });
        }
        let mut entries = WalkDir::new(root).min_depth(1).follow_links(true).sort_by_file_name().into_iter();
        while let Some(entry) = entries.next() {
            let outcome = match entry {
                Ok(entry) if entry.file_type().is_dir() => {
                    if is_tool_metadata(entry.path()) || self.skip_if_excluded(entry.path()) {
                        entries.skip_current_dir();
                    }
                    if is_tool_metadata(entry.path()) { self.record_skipped_file(root) } else { Ok(()) }
                }
                Ok(entry) if (self.options.is_excluded)(entry.path()) => Ok(()),
                Ok(entry)
                    if entry.file_type().is_file()
                        && self.should_read(entry.path(), &name_of(entry.path())) =>
                {
                    self.open(entry.path(), self.discovered_origin(name_of(entry.path())))
                }
                Ok(_) => self.record_skipped_file(root),
                Err(error) => {
                    let path = error.path().unwrap_or(root).to_owned();
                    // No object is lost by skipping a symlink loop, or a dangling symlink to an irrelevant file such as a log.
                    let is_relevant = (path.is_dir() || has_supported_extension(&path))
                        && !(self.options.is_excluded)(&path);
                    match error.into_io_error().filter(|_| is_relevant) {
                        Some(source) => Err(DumpError::Read { file: name_of(&path), source }),
                        None => self.record_skipped_file(root),
                    }
                }
            };
            match outcome {
                Err(error) if self.options.keep_going && !is_collector_stopped(&error) => {
                    self.record_unread(Unread::of_error(error)?);
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Returns whether to skip a path: it is excluded, or it is a kustomization that has to be rendered first. A skipped kustomization is
    /// recorded as unread.
    fn skip_if_excluded(&mut self, path: &Path) -> bool {
        if (self.options.is_excluded)(path) {
            return true;
        }
        if (self.options.is_rendered)(path) {
            return false;
        }
        let Some(found) = Kustomization::at(path).filter(|found| !path.is_dir() || !found.is_plain()) else {
            return false;
        };
        self.record_unread(Unread::kustomization(name_of(found.file())));
        true
    }

    /// Whether to read a file of a directory or archive.
    fn should_read(&mut self, path: &Path, name: &str) -> bool {
        if path.ends_with("Chart.yaml") {
            self.templates.insert(path.with_file_name("templates"));
            self.record_unread(Unread::chart(name.to_owned()));
        }
        has_supported_extension(path)
            && !is_tool_metadata(path)
            && !path.ancestors().any(|parent| self.templates.contains(parent))
    }

    /// Returns the origin of a file that was found in a directory or archive, rather than named by the user.
    fn discovered_origin(&self, name: String) -> Origin {
        Origin { name, discovered: true, keep_going: self.options.keep_going }
    }

    fn record_unread(&mut self, unread: Unread) {
        self.batch.push(Piece::Entry(Entry::Unread(unread)));
    }

    fn record_skipped_file(&mut self, within: &Path) -> Result<(), DumpError> {
        self.add(Piece::Entry(Entry::SkippedFile))
            .map_err(|source| DumpError::Read { file: name_of(within), source })
    }

    fn open(&mut self, path: &Path, origin: Origin) -> Result<(), DumpError> {
        let mut reader = open(path).map_err(|source| DumpError::Read { file: name_of(path), source })?;
        self.read_file(&mut reader, &Arc::new(origin))
    }

    fn read_file(&mut self, reader: &mut dyn Read, origin: &Arc<Origin>) -> Result<(), DumpError> {
        let byte_counts = ByteCounts::default();
        self.unpack(
            &mut CountingReader { reader, count: &byte_counts.read_from_file, byte_counts: &byte_counts },
            origin,
            &byte_counts,
            0,
        )
        .map_err(|source| DumpError::Read { file: origin.name.clone(), source })
    }

    /// Unpacks one layer of gzip or tar, which is recognized by its content. If the input is neither, splits it as text.
    fn unpack(
        &mut self,
        reader: &mut dyn Read,
        origin: &Arc<Origin>,
        byte_counts: &ByteCounts,
        layers: usize,
    ) -> io::Result<()> {
        if layers > limits::LAYERS {
            return Err(io::Error::other(format!(
                "nested archives exceed the limit of {} layers",
                limits::LAYERS
            )));
        }
        let (start, mut reader) = peek(reader, TAR_MAGIC_AT + 8)?;
        if let Some((format, _)) = UNSUPPORTED_FORMATS.iter().find(|(_, magic)| start.starts_with(magic)) {
            return Err(io::Error::other(format!(
                "{format} is not supported; extract the file first, or use gzip or tar"
            )));
        }
        if start.starts_with(GZIP_MAGIC) {
            let mut inflated = CountingReader {
                reader: &mut MultiGzDecoder::new(reader),
                count: &byte_counts.inflated,
                byte_counts,
            };
            return self.unpack(&mut inflated, origin, byte_counts, layers + 1);
        }
        if !matches!(start.get(TAR_MAGIC_AT..), Some(b"ustar\x0000" | b"ustar  \0")) {
            self.add(Piece::Entry(Entry::Start(Arc::clone(origin))))?;
            return stream::split(&mut decode_to_utf8(reader), &mut |pieces| {
                pieces.drain(..).try_for_each(|piece| self.add(piece))
            });
        }
        for member in tar::Archive::new(&mut reader).entries()? {
            let mut member = member?;
            let (path, kind) = (member.path()?.into_owned(), member.header().entry_type());
            let name = format!("{}:{}", origin.name, name_of(&path));
            if path.ancestors().any(self.options.is_excluded) {
                continue;
            }
            if is_kustomization_file(&path) {
                // The kustomization cannot be skipped, because its files may have been read from the archive already.
                let message = "the files of this kustomization are read without rendering; extract the archive and run `kubectl kustomize`";
                self.add(Piece::Entry(Entry::Start(Arc::new(self.discovered_origin(name)))))?;
                self.add(Piece::Entry(Entry::Warning { line: 1, message: message.to_owned() }))?;
            } else if kind.is_file() && self.should_read(&path, &name) {
                let origin = Arc::new(self.discovered_origin(name));
                self.unpack(&mut member, &origin, byte_counts, layers + 1)?;
            } else if !kind.is_dir() {
                self.add(Piece::Entry(Entry::SkippedFile))?;
            }
        }
        // gzip verifies its checksum at the very end.
        io::copy(&mut reader, &mut io::sink()).map(drop)
    }

    /// Adds a piece to the batch, and submits the batch when it is full. Fails once the collector has stopped.
    fn add(&mut self, piece: Piece) -> io::Result<()> {
        self.batch_bytes += piece.size_in_bytes();
        self.batch.push(piece);
        if self.batch_bytes >= BATCH_BYTES {
            // The queue limits the number of jobs, not their size. To bound memory use, a large batch is followed by empty jobs, so that it
            // takes several slots of the queue.
            let jobs = std::mem::take(&mut self.batch_bytes).div_ceil(JOB_BYTES);
            if !(0..jobs).all(|_| (self.submit)(std::mem::take(&mut self.batch))) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        Ok(())
    }
}

/// Counts the bytes that were read from one file, and the bytes that were produced by decompressing it, in all gzip layers together.
#[derive(Default)]
struct ByteCounts {
    read_from_file: Cell<u64>,
    inflated: Cell<u64>,
}

/// Adds what it reads to one of the byte counts and enforces the limits.
struct CountingReader<'a> {
    reader: &'a mut dyn Read,
    count: &'a Cell<u64>,
    byte_counts: &'a ByteCounts,
}

impl Read for CountingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        self.count.set(self.count.get() + length as u64);
        let allowed = self.byte_counts.read_from_file.get().saturating_mul(limits::INFLATION_RATIO);
        if self.byte_counts.inflated.get()
            > allowed.clamp(limits::INFLATION_ALLOWANCE, limits::INFLATED_BYTES)
        {
            return Err(io::Error::other(format!(
                "the decompressed size exceeds the limit of {} GiB or {} times the file's size; decompress the file first",
                limits::INFLATED_BYTES >> 30,
                limits::INFLATION_RATIO
            )));
        }
        Ok(length)
    }
}

/// Whether the error only means that the collector accepts no more pieces.
fn is_collector_stopped(error: &DumpError) -> bool {
    matches!(error, DumpError::Read { source, .. } if source.kind() == io::ErrorKind::BrokenPipe)
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) })
}

/// The first bytes of a reader, and a new reader that starts again at the first byte.
fn peek(mut reader: impl Read, length: usize) -> io::Result<(Vec<u8>, impl Read)> {
    let mut start = Vec::with_capacity(length);
    reader.by_ref().take(length as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Cursor::new(start).chain(reader)))
}

fn decode_to_utf8(reader: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(reader)
}

fn name_of(path: &Path) -> String {
    if path == Path::new("-") {
        "<stdin>".to_owned()
    } else {
        printable(&path.to_string_lossy()).into_owned()
    }
}

/// Matches `.git`, and the `._name` files that macOS adds to archives.
fn is_tool_metadata(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == ".git" || name.as_encoded_bytes().starts_with(b"._"))
}

fn has_supported_extension(path: &Path) -> bool {
    let name = path.to_string_lossy().to_ascii_lowercase();
    name.trim_end_matches(".gz")
        .rsplit_once('.')
        .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
}
