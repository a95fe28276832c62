//! Detects whether the network delivers forwarded packets. Those packets keep the client's source address, and a switch or hypervisor may
//! drop packets with a foreign source address.
//!
//! After an address has moved, this node forwards the packets of established connections to the nodes that announced the address before
//! (the *targets*). This node counts the packets that it sends, and each target reports in its heartbeats whether any packet has arrived.

use crate::plan::timers::Millis;

/// Packets count as lost only after this many readings of the counters have shown that packets were sent. One reading is not enough,
/// because a few packets may arrive before the target node has begun to count arrivals.
const MIN_READINGS: u8 = 3;
/// How long a target node may need to report that a forwarded packet has arrived.
const REPORT_DELAY: Millis = 3000;

/// The delivery state of one IP family.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// Whether any node has reported that a forwarded packet arrived.
    pub(super) has_confirmed_arrival: bool,
    readings: u8,
    last_reading: Millis,
}

impl Delivery {
    /// Records a reading of the counters, and returns whether the network loses the forwarded packets.
    ///
    /// Every target has sent a heartbeat at `last_heartbeat` or later. That argument is `None` if a target cannot report arrivals.
    pub(super) fn is_lost(&mut self, has_sent: bool, last_heartbeat: Option<Millis>, now: Millis) -> bool {
        let Some(last_heartbeat) = last_heartbeat.filter(|_| !self.has_confirmed_arrival) else {
            self.readings = 0;
            return false;
        };
        if has_sent && self.readings < MIN_READINGS {
            self.readings += 1;
            self.last_reading = now;
        }
        self.readings == MIN_READINGS && last_heartbeat >= self.last_reading + REPORT_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_lost_requires_enough_sent_packets_and_a_live_target_that_reports_no_arrival() {
        let is_lost = |has_confirmed_arrival, sends_until, last_heartbeat: fn(Millis) -> Option<Millis>| {
            let mut delivery = Delivery { has_confirmed_arrival, ..Delivery::default() };
            (0..10_000).step_by(500).any(|now| delivery.is_lost(now < sends_until, last_heartbeat(now), now))
        };
        assert!(is_lost(false, 1500, Some));
        assert!(!is_lost(true, 1500, Some), "an arrival was reported");
        assert!(!is_lost(false, 1000, Some), "too few readings showed sent packets");
        assert!(!is_lost(false, 1500, |_| Some(0)), "the target has stalled");
        assert!(
            !is_lost(false, 1500, |now| (now != 2000).then_some(now)),
            "the target briefly could not report arrivals"
        );
    }
}
