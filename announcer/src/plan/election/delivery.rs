//! Detects whether the network delivers forwarded packets. They keep the client's source address, which a switch or hypervisor may forbid.

use crate::plan::timers::Millis;

/// The number of counter readings that must show sent packets before they count as lost. A few packets may arrive before their target
/// counts them.
const READINGS: u8 = 3;
/// How long a target may need to report an arrival.
const REPORT: Millis = 3000;

/// The delivery state of one IP family.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// Whether any node has reported an arrival.
    pub(super) is_proven: bool,
    readings: u8,
    last_reading: Millis,
}

impl Delivery {
    /// Records a reading of the counters, and returns whether the packets are lost.
    /// `heard` is when all targets were last heard, or `None` if one of them cannot report.
    pub(super) fn is_lost(&mut self, has_sent: bool, heard: Option<Millis>, now: Millis) -> bool {
        let Some(heard) = heard.filter(|_| !self.is_proven) else {
            self.readings = 0;
            return false;
        };
        if has_sent && self.readings < READINGS {
            self.readings += 1;
            self.last_reading = now;
        }
        self.readings == READINGS && heard >= self.last_reading + REPORT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_lost_only_if_their_targets_could_have_reported_them() {
        let is_lost = |is_proven, sends_until, heard: fn(Millis) -> Option<Millis>| {
            let mut delivery = Delivery { is_proven, ..Delivery::default() };
            (0..10_000).step_by(500).any(|now| delivery.is_lost(now < sends_until, heard(now), now))
        };
        assert!(is_lost(false, 1500, Some));
        assert!(!is_lost(true, 1500, Some), "an arrival was reported");
        assert!(!is_lost(false, 1000, Some), "few packets were sent");
        assert!(!is_lost(false, 1500, |_| Some(0)), "the target has stalled");
        assert!(!is_lost(false, 1500, |now| (now != 2000).then_some(now)), "the target was absent");
    }
}
