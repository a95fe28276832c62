//! The hosts whose frames have arrived recently. They are remembered even while their link has no carrier.

use std::collections::BTreeMap;

use crate::plan::model::{LinkId, Mac};
use crate::plan::timers::Millis;

/// How many hosts are remembered. The host that has been silent for longest is forgotten first.
const CAPACITY: usize = 256;

/// When the last frame from each host arrived.
#[derive(Debug, Default)]
pub(super) struct HeardHosts(BTreeMap<(LinkId, Mac), Millis>);

impl HeardHosts {
    pub(super) fn record_frame(&mut self, link: LinkId, host: Mac, now: Millis) {
        self.0.insert((link, host), now);
        if self.0.len() > CAPACITY
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, heard)| **heard)
        {
            self.0.remove(&oldest);
        }
    }

    pub(super) fn hosts_on(&self, link: LinkId) -> impl Iterator<Item = Mac> {
        self.0.keys().filter(move |(heard_on, _)| *heard_on == link).map(|(_, host)| *host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recently_heard_hosts_are_remembered() {
        let mac = |number: u16| {
            let [high, low] = number.to_be_bytes();
            Mac([2, 0, 0, 0, high, low])
        };
        let mut hosts = HeardHosts::default();
        for number in 1..1000 {
            hosts.record_frame(1, mac(0), number.into());
            hosts.record_frame(2, mac(number), number.into());
        }
        assert!(hosts.hosts_on(1).eq([mac(0)]));
        assert!(hosts.hosts_on(2).eq((745..1000).map(mac)));
    }
}
