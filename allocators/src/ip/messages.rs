//! The details that follow upstream's message when an address cannot be allocated.
//!
//! Each description starts with its own separator, so that the caller can append it to upstream's message.

use std::net::IpAddr;

use super::space::ServiceRange;
use super::{AddressLedger, RangeState};
use crate::prefix::{self, Family};

/// A message lists at most this many ranges, and counts the rest.
const MAX_LISTED: usize = 4;

impl AddressLedger {
    /// The details for "range is full": the usage of the ready ranges of `family`, and then the usage of all other ranges.
    pub(crate) fn describe_exhaustion(&self, family: Family) -> String {
        let (ready, mut others): (Vec<_>, Vec<_>) =
            self.space(family).ranges().iter().partition(|range| range.is_ready());
        others.extend(self.space(prefix::other(family)).ranges());
        let describe =
            |ranges: &[&ServiceRange]| join_truncated(ranges.iter().map(|range| self.describe_usage(range)));

        let ready = if ready.is_empty() { format!("no {family} range is ready") } else { describe(&ready) };
        let others =
            if others.is_empty() { String::new() } else { format!("; other ranges: {}", describe(&others)) };
        format!(": {ready}{others}; create a ServiceCIDR to add addresses")
    }

    /// The details for "does not match the current range". If a range covers `address` but is not ready, the text names that range.
    /// Otherwise the text lists the ready ranges.
    pub(crate) fn describe_mismatch(&self, address: IpAddr) -> String {
        let space = self.space(Family::of(address));
        let not_ready =
            space.ranges().iter().filter(|range| !range.is_ready() && range.prefix.covers(address));
        if let Some(range) = not_ready.max_by_key(|range| range.prefix.net().prefix_len()) {
            let state = if range.state == RangeState::Deleting { "terminating" } else { "not ready" };
            return format!(
                ": the address is in {}, but ServiceCIDR {} is {state}",
                range.prefix, range.name
            );
        }
        // With at most one ready range, nothing is added to upstream's message.
        if space.ready_prefixes().count() < 2 {
            return String::new();
        }
        format!(
            "; usable ranges: {}",
            join_truncated(space.ready_prefixes().map(|prefix| prefix.to_string()))
        )
    }

    /// For example, `10.96.0.0/30 (ServiceCIDR kubernetes) has 2 of 2 addresses allocated`.
    fn describe_usage(&self, range: &ServiceRange) -> String {
        let ServiceRange { name, prefix, state, .. } = range;
        let (allocated, _) = self.space(prefix.family()).count(range);
        let state = match state {
            RangeState::Ready => "",
            RangeState::NotReady => " and is not ready",
            RangeState::Deleting => " and is terminating",
        };
        format!(
            "{prefix} (ServiceCIDR {name}) has {allocated} of {} addresses allocated{state}",
            prefix.usable()
        )
    }
}

/// Joins the first few items with commas, and counts the rest.
fn join_truncated(mut items: impl Iterator<Item = String>) -> String {
    let mut listed: Vec<String> = items.by_ref().take(MAX_LISTED).collect();
    let more = items.count();
    if more > 0 {
        listed.push(format!("{more} more"));
    }
    listed.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(ranges: &[(&str, &str, RangeState)]) -> AddressLedger {
        let mut ledger = AddressLedger::new();
        for (name, range, state) in ranges {
            ledger.set_range(name, &[range.parse().unwrap()], *state).unwrap();
        }
        ledger
    }

    #[test]
    fn describe_exhaustion_lists_the_full_range_and_the_others() {
        let mut ledger = ledger(&[
            ("kubernetes", "10.20.0.0/30", RangeState::Ready),
            ("old", "10.21.0.0/30", RangeState::Deleting),
            ("six", "fd00::/112", RangeState::Ready),
        ]);
        for address in ["10.20.0.1", "10.20.0.2", "fd00::1"] {
            ledger.insert(address.parse().unwrap());
        }
        assert_eq!(
            ledger.describe_exhaustion(Family::V4),
            ": 10.20.0.0/30 (ServiceCIDR kubernetes) has 2 of 2 addresses allocated; other ranges: 10.21.0.0/30 (ServiceCIDR \
             old) has 0 of 2 addresses allocated and is terminating, fd00::/112 (ServiceCIDR six) has 1 of 65535 addresses \
             allocated; create a ServiceCIDR to add addresses"
        );
    }

    #[test]
    fn describe_exhaustion_reports_that_no_range_is_ready() {
        let ledger = ledger(&[("kubernetes", "10.20.0.0/30", RangeState::Deleting)]);
        let text = ledger.describe_exhaustion(Family::V4);
        assert!(text.starts_with(": no IPv4 range is ready; other ranges: 10.20.0.0/30 "), "{text}");
    }

    #[test]
    fn describe_exhaustion_truncates_a_long_list() {
        let names: Vec<String> = (0..9).map(|n| format!("10.20.{n}.0/30")).collect();
        let ranges: Vec<_> =
            names.iter().map(|net| (net.as_str(), net.as_str(), RangeState::Ready)).collect();
        let text = ledger(&ranges).describe_exhaustion(Family::V4);
        assert!(
            text.contains("10.20.3.0/30") && !text.contains("10.20.4.0/30") && text.contains("5 more"),
            "{text}"
        );
    }

    #[test]
    fn describe_mismatch_names_a_terminating_range_or_the_usable_ones() {
        let ledger = ledger(&[
            ("kubernetes", "10.96.0.0/24", RangeState::Ready),
            ("extra", "10.200.0.0/24", RangeState::Deleting),
        ]);
        let describe = |address: &str| ledger.describe_mismatch(address.parse().unwrap());
        assert_eq!(
            describe("10.200.0.5"),
            ": the address is in 10.200.0.0/24, but ServiceCIDR extra is terminating"
        );
        assert_eq!(describe("10.97.0.5"), "");
        let mut ledger = ledger.clone();
        ledger.set_range("more", &["10.98.0.0/24".parse().unwrap()], RangeState::Ready).unwrap();
        assert_eq!(
            ledger.describe_mismatch("10.97.0.5".parse().unwrap()),
            "; usable ranges: 10.96.0.0/24, 10.98.0.0/24"
        );
    }
}
