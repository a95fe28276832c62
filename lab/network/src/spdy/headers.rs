//! Stream headers. Each direction of a connection uses one compression context for the headers of all streams.

use std::io;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::dictionary::dictionary;

/// The maximum decompressed size of one stream's headers, in bytes.
const MAX_HEADER_BYTES: usize = 64 * 1024;
const CHUNK_BYTES: usize = 4096;

/// Lowercase header names and their values.
pub(crate) type Headers = Vec<(String, String)>;

fn malformed(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("SPDY headers: {what}"))
}

/// Decompresses stream headers. They must be read in the order in which they arrived.
pub(super) struct Reader(Decompress);

impl Reader {
    pub(super) fn new() -> Self {
        Self(Decompress::new(true))
    }

    pub(super) fn read(&mut self, mut compressed: &[u8]) -> io::Result<Headers> {
        let mut plain = Vec::new();
        loop {
            let (consumed_before, length_before) = (self.0.total_in(), plain.len());
            plain.reserve(CHUNK_BYTES);
            let status = match self.0.decompress_vec(compressed, &mut plain, FlushDecompress::Sync) {
                Ok(status) => status,
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(&dictionary()).map_err(malformed)?;
                    Status::Ok
                }
                Err(error) => return Err(malformed(error)),
            };
            let consumed = usize::try_from(self.0.total_in() - consumed_before).map_err(malformed)?;
            compressed = &compressed[consumed..];
            if plain.len() > MAX_HEADER_BYTES {
                return Err(malformed(format_args!("more than {MAX_HEADER_BYTES} bytes")));
            }
            let made_no_progress =
                consumed == 0 && plain.len() == length_before && status == Status::BufError;
            if made_no_progress || (compressed.is_empty() && plain.len() < plain.capacity()) {
                return parse(&plain);
            }
        }
    }
}

/// Parses a header block: a four-byte count, followed by names and values that each have a four-byte length.
fn parse(mut plain: &[u8]) -> io::Result<Headers> {
    let count = read_length(&mut plain)?;
    (0..count).map(|_| Ok((read_string(&mut plain)?, read_string(&mut plain)?))).collect()
}

fn read_length(input: &mut &[u8]) -> io::Result<usize> {
    let (bytes, rest) = input.split_first_chunk::<4>().ok_or_else(|| malformed("truncated"))?;
    *input = rest;
    usize::try_from(u32::from_be_bytes(*bytes)).map_err(malformed)
}

fn read_string(input: &mut &[u8]) -> io::Result<String> {
    let length = read_length(input)?;
    let (bytes, rest) = input.split_at_checked(length).ok_or_else(|| malformed("truncated"))?;
    *input = rest;
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// Compresses stream headers. They must be sent in the order in which they were compressed.
pub(super) struct Writer(Compress);

impl Writer {
    pub(super) fn new() -> io::Result<Self> {
        let mut compress = Compress::new(Compression::fast(), true);
        compress.set_dictionary(&dictionary()).map_err(malformed)?;
        Ok(Self(compress))
    }

    pub(super) fn write(&mut self, headers: &Headers) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        let write_length = |plain: &mut Vec<u8>, length: usize| {
            plain.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
        };
        write_length(&mut plain, headers.len());
        for word in headers.iter().flat_map(|(name, value)| [name, value]) {
            write_length(&mut plain, word.len());
            plain.extend_from_slice(word.as_bytes());
        }
        let mut compressed = Vec::new();
        let mut rest = plain.as_slice();
        loop {
            let consumed_before = self.0.total_in();
            compressed.reserve(CHUNK_BYTES);
            self.0.compress_vec(rest, &mut compressed, FlushCompress::Sync).map_err(malformed)?;
            let consumed = usize::try_from(self.0.total_in() - consumed_before).map_err(malformed)?;
            rest = &rest[consumed..];
            if rest.is_empty() && compressed.len() < compressed.capacity() {
                return Ok(compressed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> Headers {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_dictionary_has_the_standard_length() {
        assert_eq!(dictionary().len(), 1423);
    }

    #[test]
    fn headers_of_successive_streams_survive_a_round_trip() {
        let (mut writer, mut reader) = (Writer::new().unwrap(), Reader::new());
        let long = "x".repeat(10_000);
        for pairs in [&[("streamtype", "error"), ("port", "8080")][..], &[], &[("streamtype", &long)]] {
            let original = headers(pairs);
            let compressed = writer.write(&original).unwrap();
            assert_eq!(reader.read(&compressed).unwrap(), original);
        }
    }

    #[test]
    fn malformed_or_oversized_headers_are_rejected() {
        assert!(Reader::new().read(&[0x78, 0xbb, 1, 2, 3, 4, 0]).is_err());
        assert!(Reader::new().read(b"no headers at all").is_err());
        let mut writer = Writer::new().unwrap();
        let large = writer.write(&headers(&[("a", &"b".repeat(MAX_HEADER_BYTES))])).unwrap();
        assert!(Reader::new().read(&large).is_err());
    }
}
