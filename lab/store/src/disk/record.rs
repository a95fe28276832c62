//! The on-disk encoding of objects and of the [`Summary`]. Each is stored as a record, which is a key-value pair in the database. This
//! module does no I/O.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::types::Stored;

/// The key of the [`Summary`]. It cannot collide with an object's key, because no resource name begins with a NUL byte.
pub(super) const SUMMARY_KEY: &[u8] = b"\0summary";

/// The length of the header that precedes the JSON: the revision, the creation revision and the checksum.
const HEADER_BYTES: usize = 24;

/// Builds an object's key: `resource NUL namespace NUL name`.
pub(super) fn key(resource: &str, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(resource.len() + namespace.len() + name.len() + 2);
    for (at, part) in [resource, namespace, name].into_iter().enumerate() {
        if at > 0 {
            key.push(0);
        }
        key.extend_from_slice(part.as_bytes());
    }
    key
}

/// Splits a key into its three parts. Returns `None` if it is not a valid object key.
pub(super) fn split_key(key: &[u8]) -> Option<(&str, &str, &str)> {
    let mut parts = str::from_utf8(key).ok()?.split('\0');
    let found = (parts.next()?, parts.next()?, parts.next()?);
    parts.next().is_none().then_some(found)
}

/// The checksum of one version of one object, including its key. The sum of the checksums of all objects is [`Summary::digest`].
pub(super) fn checksum(key: &[u8], revision: u64, created_revision: u64, body: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(key);
    hash.update(&revision.to_le_bytes());
    hash.update(&created_revision.to_le_bytes());
    hash.update(body);
    hash.digest()
}

/// The checksum of the object version `stored`, whose key is `key`.
pub(super) fn checksum_of(key: &[u8], stored: &Stored) -> u64 {
    checksum(key, stored.revision, stored.created_revision, &stored.body)
}

/// The value of an object's record.
pub(super) fn encode(stored: &Stored, checksum: u64) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEADER_BYTES + stored.body.len());
    value.extend_from_slice(&stored.revision.to_le_bytes());
    value.extend_from_slice(&stored.created_revision.to_le_bytes());
    value.extend_from_slice(&checksum.to_le_bytes());
    value.extend_from_slice(&stored.body);
    value
}

/// A decoded record.
pub(super) struct Record {
    pub(super) revision: u64,
    pub(super) created_revision: u64,
    pub(super) checksum: u64,
    pub(super) body: Bytes,
}

/// Decodes a record and verifies its checksum, which also covers the key. The error describes the damage.
pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Record, &'static str> {
    let (header, body) = value.split_at_checked(HEADER_BYTES).ok_or("the record is too short")?;
    let [revision, created_revision, expected] = words(header).ok_or("the record is too short")?;
    if checksum(key, revision, created_revision, body) != expected {
        return Err("the record's checksum does not match");
    }
    Ok(Record { revision, created_revision, checksum: expected, body: Bytes::copy_from_slice(body) })
}

/// The expected count and checksum of all records. It is written with every transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// The revision of the last transaction.
    pub(super) revision: u64,
    /// Number of objects.
    pub(super) count: u64,
    /// Wrapping sum of the checksums of all objects.
    pub(super) digest: u64,
}

impl Summary {
    /// Adds an object to the summary.
    pub(super) fn add(&mut self, checksum: u64) {
        self.count += 1;
        self.digest = self.digest.wrapping_add(checksum);
    }

    /// Removes an object from the summary.
    pub(super) fn remove(&mut self, checksum: u64) {
        self.count = self.count.wrapping_sub(1);
        self.digest = self.digest.wrapping_sub(checksum);
    }

    /// Encodes the summary as the value of its record.
    pub(super) fn encode(self) -> Vec<u8> {
        let words = [self.revision, self.count, self.digest];
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let mut hash = Xxh3::new();
        hash.update(&bytes);
        [bytes, hash.digest().to_le_bytes().to_vec()].concat()
    }

    /// Decodes a summary from the value of its record.
    pub(super) fn decode(value: &[u8]) -> Result<Self, &'static str> {
        let [revision, count, digest, expected] = words(value).ok_or("the summary has the wrong length")?;
        let mut hash = Xxh3::new();
        hash.update(&value[..HEADER_BYTES]);
        if hash.digest() != expected {
            return Err("the summary's checksum does not match");
        }
        Ok(Self { revision, count, digest })
    }
}

/// Decodes `N` little-endian 64-bit words. Returns `None` unless `bytes` has exactly that length.
pub(super) fn words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (chunks, rest) = bytes.as_chunks::<8>();
    let words: &[[u8; 8]; N] = chunks.try_into().ok()?;
    rest.is_empty().then(|| words.map(u64::from_le_bytes))
}
