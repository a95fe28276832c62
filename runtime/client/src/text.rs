//! Small value types for the caches: shared strings and labels, and UIDs and addresses that need no heap allocation.
//!
//! This module defines compact representations of values. It does not know what they mean to a controller.

use std::fmt;
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, LazyLock};

use foldhash::{HashSet, fast::RandomState};
use hashbrown::HashTable;
use serde::{Serialize, Serializer};
use service_api::address::parse_lenient;
use smallvec::SmallVec;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::objects::Pair;

/// A string that many objects share.
pub type Text = Arc<str>;

/// One copy of each string, so that node names, zones, namespaces and label values cost only a pointer per use.
#[derive(Debug, Default)]
pub struct Interner {
    texts: HashSet<Text>,
    labels: HashTable<Labels>,
    prune_threshold: usize,
}

impl Interner {
    /// The shared copy of `text`.
    pub fn text(&mut self, text: &str) -> Text {
        if let Some(existing) = self.texts.get(text) {
            return Arc::clone(existing);
        }
        self.prune();
        let created: Text = text.into();
        self.texts.insert(Arc::clone(&created));
        created
    }

    /// The shared copy of a set of labels. It is found fastest if `pairs` is sorted by key.
    pub fn labels(&mut self, pairs: &[Pair]) -> Labels {
        if let Some(existing) = self.labels.find(PAIRS_HASHER.hash_one(pairs), |stored| stored.equals(pairs))
        {
            return existing.clone();
        }
        let created = pairs.iter().map(|Pair(k, v)| (self.text(k), self.text(v))).collect();
        self.share(created)
    }

    /// The shared copy of `labels`.
    pub(crate) fn share(&mut self, labels: Labels) -> Labels {
        self.prune();
        let entry = self.labels.entry(labels.hash, |stored| *stored == labels, |stored| stored.hash);
        entry.or_insert(labels).get().clone()
    }

    /// Drops the strings and label sets that are no longer used outside the interner. Does nothing until the number of entries has doubled
    /// since the last pruning.
    fn prune(&mut self) {
        if self.texts.len() + self.labels.len() < self.prune_threshold.max(1024) {
            return;
        }
        self.labels.retain(|l| Arc::strong_count(&l.pairs) > 1);
        self.texts.retain(|t| Arc::strong_count(t) > 1);
        self.prune_threshold = (self.texts.len() + self.labels.len()) * 2;
    }

    /// How many distinct strings are held.
    #[must_use]
    pub fn string_count(&self) -> usize {
        self.texts.len()
    }
}

/// Labels or annotations, sorted by key and shared between the objects that carry the same pairs.
#[derive(Clone, Debug, Eq, PartialOrd, Ord)]
pub struct Labels {
    pairs: Arc<[(Text, Text)]>,
    /// Cached, because label sets are the keys of the pod index.
    hash: u64,
}

/// Hashes label pairs. `String` and [`Text`] give the same hash.
static PAIRS_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

impl PartialEq for Labels {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pairs, &other.pairs) || self.pairs == other.pairs
    }
}

impl Hash for Labels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl Default for Labels {
    fn default() -> Self {
        Self::new(Arc::new([]))
    }
}

impl FromIterator<(Text, Text)> for Labels {
    fn from_iter<I: IntoIterator<Item = (Text, Text)>>(pairs: I) -> Self {
        let mut pairs: Vec<_> = pairs.into_iter().collect();
        pairs.sort();
        pairs.dedup_by(|later, earlier| later.0 == earlier.0);
        Self::new(pairs.into())
    }
}

impl Labels {
    fn new(pairs: Arc<[(Text, Text)]>) -> Self {
        Self { hash: PAIRS_HASHER.hash_one(&pairs), pairs }
    }

    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Text> {
        self.pairs.binary_search_by(|(k, _)| (**k).cmp(key)).ok().map(|i| &self.pairs[i].1)
    }

    /// All pairs, sorted by key.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &(Text, Text)> {
        self.pairs.iter()
    }

    /// The pairs whose value is not empty, sorted by key.
    pub fn with_values(&self) -> impl Iterator<Item = &(Text, Text)> {
        self.iter().filter(|(_, value)| !value.is_empty())
    }

    /// Whether there are no pairs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Whether these labels equal `pairs`, which must be sorted by key.
    #[must_use]
    pub fn equals(&self, pairs: &[Pair]) -> bool {
        self.pairs.len() == pairs.len()
            && self.iter().zip(pairs).all(|((k, v), Pair(key, value))| **k == **key && **v == **value)
    }

    /// Whether these labels include every pair of `wanted`. This is the rule by which a Service's selector matches a pod.
    #[must_use]
    pub fn contain_all(&self, wanted: &Labels) -> bool {
        wanted.iter().all(|(k, v)| self.get(k) == Some(v))
    }

    /// Whether both sets are equal, ignoring the keys for which `skip` returns true.
    #[must_use]
    pub fn equal_without(&self, other: &Labels, skip: impl Fn(&str) -> bool) -> bool {
        self.iter().filter(|(k, _)| !skip(k)).eq(other.iter().filter(|(k, _)| !skip(k)))
    }

    /// Returns these labels without the keys for which `drop` returns true.
    #[must_use]
    pub fn without(&self, drop: impl Fn(&str) -> bool) -> Labels {
        if self.iter().any(|(k, _)| drop(k)) {
            self.iter().filter(|(k, _)| !drop(k)).cloned().collect()
        } else {
            self.clone()
        }
    }

    /// The same pairs with `key` set to `value`.
    #[must_use]
    pub fn with(&self, key: &str, value: &str) -> Labels {
        let (before, rest) = self.pairs.split_at(self.pairs.partition_point(|(k, _)| **k < *key));
        let after = &rest[rest.partition_point(|(k, _)| **k == *key)..];
        let pair = (Text::from(key), Text::from(value));
        Self::new(before.iter().cloned().chain([pair]).chain(after.iter().cloned()).collect())
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(k, v)| (&**k, &**v)))
    }
}

/// The UID of an object. It is normally a UUID, but the API allows any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Uid {
    /// The UID is empty.
    #[default]
    Absent,
    /// A UUID in its usual lower-case spelling.
    Uuid([u8; 16]),
    /// Anything else.
    Other(Box<str>),
}

impl From<&str> for Uid {
    fn from(text: &str) -> Self {
        if text.is_empty() {
            return Self::Absent;
        }
        parse_uuid(text).map_or_else(|| Self::Other(text.into()), Self::Uuid)
    }
}

/// Parses a lowercase, hyphenated UUID. Returns `None` for any other spelling, so that printing a UID always reproduces its text.
fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let is_canonical = text.len() == 36 && !text.bytes().any(|byte| byte.is_ascii_uppercase());
    is_canonical.then(|| Uuid::try_parse(text).ok()).flatten().map(Uuid::into_bytes)
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => Ok(()),
            Self::Other(text) => f.write_str(text),
            Self::Uuid(bytes) => f.write_str(hyphenated(bytes).encode_lower(&mut Uuid::encode_buffer())),
        }
    }
}

impl Serialize for Uid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Absent => serializer.serialize_str(""),
            Self::Other(text) => serializer.serialize_str(text),
            Self::Uuid(bytes) => {
                serializer.serialize_str(hyphenated(bytes).encode_lower(&mut Uuid::encode_buffer()))
            }
        }
    }
}

fn hyphenated(bytes: &[u8; 16]) -> Hyphenated {
    Uuid::from_bytes(*bytes).hyphenated()
}

/// An IP address or a hostname. It is printed exactly as it was written in the API object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Address {
    /// An IPv4 address.
    V4(Ipv4Addr),
    /// An IPv6 address in canonical spelling.
    V6(Ipv6Addr),
    /// A host name, or an IPv6 address in another spelling.
    Text(Box<str>),
}

impl From<&str> for Address {
    fn from(text: &str) -> Self {
        match text.parse() {
            Ok(IpAddr::V4(ip)) => Self::V4(ip),
            Ok(IpAddr::V6(ip)) if ip.to_string() == text => Self::V6(ip),
            _ => Self::Text(text.into()),
        }
    }
}

impl From<IpAddr> for Address {
    fn from(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip),
            IpAddr::V6(ip) => Self::V6(ip),
        }
    }
}

impl Address {
    /// Whether this is an IPv6 address, regardless of its spelling. Returns `None` for a hostname.
    #[must_use]
    pub fn is_ipv6(&self) -> Option<bool> {
        match self {
            Self::V4(_) => Some(false),
            Self::V6(ip) => Some(ip.to_ipv4_mapped().is_none()),
            Self::Text(text) => parse_lenient(text).map(|ip| ip.to_canonical().is_ipv6()),
        }
    }

    /// Converts the address to its canonical spelling, which is the only spelling that slices may contain. Leading zeros are dropped, and
    /// an IPv4-mapped IPv6 address becomes the IPv4 address (KEP-4858).
    #[must_use]
    pub fn canonical(self) -> Self {
        match self {
            Self::V4(_) => self,
            Self::V6(ip) => IpAddr::V6(ip).into(),
            Self::Text(text) => parse_lenient(&text).map_or(Self::Text(text), Self::from),
        }
    }

    /// The address as text, in bytes. The API sorts addresses by this text.
    #[must_use]
    pub fn spelling(&self) -> SmallVec<u8, 40> {
        match self {
            Self::V4(ip) => format_ipv4(*ip),
            _ => self.with_str(|text| SmallVec::from(text.as_bytes())),
        }
    }

    fn with_str<T>(&self, use_text: impl FnOnce(&str) -> T) -> T {
        match self {
            // Digits and dots are always valid UTF-8.
            Self::V4(ip) => use_text(std::str::from_utf8(&format_ipv4(*ip)).unwrap_or_default()),
            Self::V6(ip) => use_text(&ip.to_string()),
            Self::Text(text) => use_text(text),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with_str(|text| f.write_str(text))
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with_str(|text| serializer.serialize_str(text))
    }
}

/// Formats an address like `Display`, but ten times as fast. This matters because slices contain many addresses.
fn format_ipv4(ip: Ipv4Addr) -> SmallVec<u8, 40> {
    let (mut text, mut length) = ([b'.'; 40], 0);
    for octet in ip.octets() {
        for (min_octet, digit) in [(100, octet / 100), (10, octet / 10 % 10), (0, octet % 10)] {
            if octet >= min_octet {
                text[length] = b'0' + digit;
                length += 1;
            }
        }
        length += 1;
    }
    SmallVec::inline_with_length(text, length - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_label_sets_are_pruned_even_if_no_string_is_new() {
        let mut interner = Interner::default();
        for number in 0..10_000 {
            interner.labels(&[
                Pair("a".into(), (number / 100).to_string()),
                Pair("b".into(), (number % 100).to_string()),
            ]);
        }
        assert!(interner.labels.len() < 1024, "{} label sets", interner.labels.len());
    }

    #[test]
    fn values_print_as_they_were_read() {
        for text in
            ["0a1b2c3d-0000-4000-8000-0000000000ff", "0A1B2C3D-0000-4000-8000-0000000000ff", "odd", ""]
        {
            assert_eq!(Uid::from(text).to_string(), text);
        }
        for text in [
            "10.1.2.3",
            "0.0.0.0",
            "255.100.20.9",
            "100.64.110.205",
            "fd00::1",
            "FD00::1",
            "fd00:0::1",
            "db.example.test",
        ] {
            assert_eq!(Address::from(text).to_string(), text);
        }
    }

    #[rstest::rstest]
    #[case("10.1.2.3", "10.1.2.3", Some(false))]
    #[case("010.001.2.3", "10.1.2.3", Some(false))]
    #[case("FD00:0::1", "fd00::1", Some(true))]
    #[case("::ffff:10.1.2.3", "10.1.2.3", Some(false))]
    #[case("::FFFF:010.1.2.3", "10.1.2.3", Some(false))]
    #[case("db.example.test", "db.example.test", None)]
    fn an_address_has_one_canonical_spelling(
        #[case] text: &str,
        #[case] canonical: &str,
        #[case] ipv6: Option<bool>,
    ) {
        let address = Address::from(text);
        assert_eq!(address.is_ipv6(), ipv6);
        assert_eq!(*address.spelling(), *text.as_bytes());
        assert_eq!(address.canonical().to_string(), canonical);
    }

    #[test]
    fn the_interner_drops_unreferenced_strings() {
        let mut interner = Interner::default();
        let kept = interner.text("kept");
        for i in 0..5000 {
            drop(interner.text(&format!("gone-{i}")));
        }
        assert!(interner.string_count() < 3000, "{} strings held", interner.string_count());
        assert!(Arc::ptr_eq(&kept, &interner.text("kept")));
    }

    #[test]
    fn setting_a_label_keeps_the_keys_sorted_and_unique() {
        let labels =
            |pairs: &[(&str, &str)]| pairs.iter().map(|&(k, v)| (k.into(), v.into())).collect::<Labels>();
        let set =
            labels(&[("b", "1"), ("d", "2")]).with("c", "3").with("a", "4").with("e", "5").with("b", "6");
        assert_eq!(set, labels(&[("a", "4"), ("b", "6"), ("c", "3"), ("d", "2"), ("e", "5")]));
    }

    #[test]
    fn contain_all_requires_every_label_of_the_selector() {
        let mut interner = Interner::default();
        let pair = |k: &str, v: &str| Pair(k.to_owned(), v.to_owned());
        let pod = interner.labels(&[pair("app", "web"), pair("tier", "front")]);
        let matching_selector = interner.labels(&[pair("app", "web"), pair("tier", "front")]);
        let other_selector = interner.labels(&[pair("app", "web"), pair("tier", "back")]);
        assert!(pod.contain_all(&matching_selector) && pod.contain_all(&Labels::default()));
        assert!(!pod.contain_all(&other_selector));
    }
}
