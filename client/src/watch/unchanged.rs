//! Recognises updates of a pod that change nothing that is read, without decoding them.
//!
//! Restart counts, container states and annotations change all the time. Each pod has a 64-bit digest of its protobuf form
//! without those fields. Every other field counts, so reading a new one needs no change here.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use foldhash::{HashMap, quality::RandomState};

use crate::protobuf::{Field, MAGIC, delimited, only};

const METADATA: usize = delimited(1);
const STATUS: usize = delimited(3);
const NAME: usize = delimited(1);
const NAMESPACE: usize = delimited(3);
const VERSION: usize = delimited(6);
/// `annotations` and `managedFields`.
const UNREAD_METADATA: &[usize] = &[delimited(12), delimited(17)];
/// `message`, `reason`, and the statuses of containers, init containers and ephemeral containers.
const UNREAD_STATUS: &[usize] = &[delimited(3), delimited(4), delimited(8), delimited(10), delimited(13)];

/// The digests of the pods that the consumer has.
#[derive(Debug, Default)]
pub(super) struct Digests {
    /// By a hash of namespace and name. A collision only evicts a digest, because digests cover the name.
    pods: HashMap<u64, u64>,
    hasher: RandomState,
}

struct Summary<'a> {
    key: u64,
    digest: u64,
    version: &'a str,
}

impl Digests {
    /// Records a decoded pod. `kept` is false if the consumer will not have it in this state.
    pub(super) fn record(&mut self, pod: &[u8], kept: bool) {
        match self.summary(pod) {
            Some(Summary { key, digest, .. }) if kept => drop(self.pods.insert(key, digest)),
            Some(Summary { key, .. }) => drop(self.pods.remove(&key)),
            // It could be any of them.
            None => self.clear(),
        }
    }

    pub(super) fn clear(&mut self) {
        self.pods.clear();
    }

    /// The resource version of a watch event, if it is an update that the consumer does not need.
    pub(super) fn unchanged<'a>(&self, event: &'a [u8]) -> Option<&'a str> {
        if only(event, 1)? != b"MODIFIED" {
            return None;
        }
        let envelope = only(only(event, 2)?, 1)?.strip_prefix(MAGIC)?;
        let Summary { key, digest, version } = self.summary(only(envelope, 2)?)?;
        (self.pods.get(&key) == Some(&digest) && !version.is_empty()).then_some(version)
    }

    fn summary<'a>(&self, mut pod: &'a [u8]) -> Option<Summary<'a>> {
        let (mut key, mut digest, mut version) = (self.hasher.build_hasher(), self.hasher.build_hasher(), "");
        while !pod.is_empty() {
            let Field { key: part, encoded, mut content } = Field::take(&mut pod)?;
            let unread = match part {
                METADATA => UNREAD_METADATA,
                STATUS => UNREAD_STATUS,
                _ => {
                    encoded.hash(&mut digest);
                    continue;
                }
            };
            while !content.is_empty() {
                let field = Field::take(&mut content)?;
                if part == METADATA && matches!(field.key, NAME | NAMESPACE) {
                    field.encoded.hash(&mut key);
                }
                if (part, field.key) == (METADATA, VERSION) {
                    version = std::str::from_utf8(field.content).ok()?;
                } else if !unread.contains(&field.key) {
                    (part, field.encoded).hash(&mut digest);
                }
            }
        }
        Some(Summary { key: key.finish(), digest: digest.finish(), version })
    }
}
