//! A range of node ports, in the notation of `--service-node-port-range`.

use std::fmt;
use std::str::FromStr;

use service_api::crds;

/// An inclusive range of port numbers. It is never empty, and never contains port 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodePortRange {
    first: u16,
    last: u16,
}

/// Why a text is not a valid range of ports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PortRangeError {
    /// The text is not `first-last`, `first+count` or a single port.
    #[error("{0:?} is not a valid port range, such as 30000-32767, 30000+2767 or 30000")]
    Malformed(String),
    /// The end comes before the start.
    #[error("port range {0:?} ends before it starts")]
    Reversed(String),
    /// A number is 0 or above 65535.
    #[error("port range {0:?} has a number that is not between 1 and 65535")]
    OutOfBounds(String),
}

impl NodePortRange {
    /// The range 32768-60999. By default, Linux takes the source ports of a node's own connections from this range.
    pub const LINUX_EPHEMERAL: Self = Self { first: 32768, last: 60999 };

    /// All ports. In a ServicePool, this range stands for every usable node port range.
    pub const ALL: Self = Self { first: 1, last: u16::MAX };

    /// The range from `first` to `last`, or `None` if `first` is 0 or the range is empty.
    pub fn new(first: u16, last: u16) -> Option<Self> {
        (first > 0 && first <= last).then_some(Self { first, last })
    }

    /// Like [`Self::new`], for the unvalidated numbers of an object.
    pub fn from_fields(first: i32, last: i32) -> Option<Self> {
        Self::new(first.try_into().ok()?, last.try_into().ok()?)
    }

    /// The ports of a NodePortRange object, unless they are invalid.
    pub fn of_object(object: &crds::NodePortRange) -> Option<Self> {
        Self::from_fields(object.spec.first_port, object.spec.last_port)
    }

    /// The first port.
    pub fn first(self) -> u16 {
        self.first
    }

    /// The last port.
    pub fn last(self) -> u16 {
        self.last
    }

    /// The number of ports, which is at least 1.
    pub fn size(self) -> u32 {
        u32::from(self.last - self.first) + 1
    }

    /// Whether the range contains `port`.
    pub fn contains(self, port: u16) -> bool {
        (self.first..=self.last).contains(&port)
    }

    /// Whether the ranges have a port in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// A list of ranges, which is displayed with commas between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRanges(pub Vec<NodePortRange>);

impl PortRanges {
    /// Whether any of the ranges contains `port`.
    pub fn has(&self, port: u16) -> bool {
        self.0.iter().any(|range| range.contains(port))
    }
}

impl fmt::Display for PortRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, range) in self.0.iter().enumerate() {
            f.write_str(if i == 0 { "" } else { ", " })?;
            range.fmt(f)?;
        }
        Ok(())
    }
}

impl Default for NodePortRange {
    /// Upstream's default, 30000-32767.
    fn default() -> Self {
        Self { first: 30000, last: 32767 }
    }
}

impl fmt::Display for NodePortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for NodePortRange {
    type Err = PortRangeError;

    fn from_str(text: &str) -> Result<Self, PortRangeError> {
        let number =
            |part: &str| part.trim().parse::<u64>().map_err(|_| PortRangeError::Malformed(text.to_owned()));
        let (first, last) = if let Some((first, last)) = text.split_once('-') {
            (number(first)?, number(last)?)
        } else if let Some((first, count)) = text.split_once('+') {
            (number(first)?, number(first)?.saturating_add(number(count)?))
        } else {
            (number(text)?, number(text)?)
        };
        if last < first {
            return Err(PortRangeError::Reversed(text.to_owned()));
        }
        let out_of_bounds = || PortRangeError::OutOfBounds(text.to_owned());
        let port = |n: u64| u16::try_from(n).map_err(|_| out_of_bounds());
        Self::new(port(first)?, port(last)?).ok_or_else(out_of_bounds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("30000-32767", 30000, 32767, 2768)]
    #[case("30000+2767", 30000, 32767, 2768)]
    #[case("30000", 30000, 30000, 1)]
    #[case(" 1 - 65535 ", 1, 65535, 65535)]
    fn parse_accepts_each_notation(
        #[case] text: &str,
        #[case] first: u16,
        #[case] last: u16,
        #[case] size: u32,
    ) {
        let range: NodePortRange = text.parse().unwrap();
        assert_eq!((range.first(), range.last(), range.size()), (first, last, size));
        assert_eq!(range.to_string().parse(), Ok(range));
    }

    #[rstest]
    #[case("30000-20000", PortRangeError::Reversed("30000-20000".into()))]
    #[case("0-100", PortRangeError::OutOfBounds("0-100".into()))]
    #[case("30000-70000", PortRangeError::OutOfBounds("30000-70000".into()))]
    #[case("", PortRangeError::Malformed(String::new()))]
    #[case("a-b", PortRangeError::Malformed("a-b".into()))]
    #[case("-5", PortRangeError::Malformed("-5".into()))]
    fn parse_rejects_invalid_ranges(#[case] text: &str, #[case] error: PortRangeError) {
        assert_eq!(text.parse::<NodePortRange>(), Err(error));
    }
}
