//! The timers of the election.
//!
//! The *holder* of an address is the node that announces it, and the *candidates* are the nodes that may take the address over.

use std::time::Duration;

/// A time on a monotonic clock, or a duration, in milliseconds.
pub(crate) type Millis = u64;

/// A node with a new local endpoint waits at most this long for its Service proxy before it takes the address.
pub(crate) const ENDPOINT_TIMEOUT: Millis = 5000;

/// The timers that determine how quickly a failed node is replaced. They may differ between nodes, because each heartbeat specifies its own
/// lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timers {
    /// The time between the heartbeats of a holder. Candidates that try to take an address also start this far apart.
    pub(crate) interval: Millis,
    /// A holder counts as failed after this long without a heartbeat.
    pub(crate) timeout: Millis,
}

/// The reason why a combination of timers is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TimersError {
    /// The interval is out of range.
    #[error("the heartbeat interval must be between 10ms and 10s")]
    Interval,
    /// The timeout is out of range.
    #[error("the failover timeout must be at least twice the heartbeat interval, and at most 1m")]
    Timeout,
}

impl Default for Timers {
    fn default() -> Self {
        Self { interval: 100, timeout: 300 }
    }
}

impl Timers {
    /// Validates and returns the timers. A node that announces an address sends a heartbeat every `heartbeat_interval`, and is replaced if
    /// no heartbeat arrives for `failover_timeout`.
    pub fn new(heartbeat_interval: Duration, failover_timeout: Duration) -> Result<Self, TimersError> {
        let within = |time: Duration, least, most| {
            Millis::try_from(time.as_millis()).ok().filter(|time| (least..=most).contains(time))
        };
        let interval = within(heartbeat_interval, 10, 10_000).ok_or(TimersError::Interval)?;
        let timeout = within(failover_timeout, 2 * interval, 60_000).ok_or(TimersError::Timeout)?;
        Ok(Self { interval, timeout })
    }

    /// How long a candidate waits for the reply to a probe.
    pub(crate) const fn probe_timeout(self) -> Millis {
        self.interval / 2
    }

    /// How often a node sends the complete list of the addresses that it holds. It is also the time between the heartbeats of a node that
    /// holds no address.
    pub(crate) fn idle_interval(self) -> Millis {
        self.interval.max(1000)
    }

    /// If no frame arrives on a link for this long, this node assumes that it cannot receive frames on that link.
    pub(crate) fn silence_timeout(self) -> Millis {
        self.idle_interval() * 9 / 2
    }

    /// An address is reported as vacant after this long without a holder.
    pub(crate) const fn vacancy_timeout(self) -> Millis {
        self.timeout + 20 * self.interval
    }

    /// If a holder must give up an address, it waits at most this long for a successor.
    pub(crate) fn handover_timeout(self) -> Millis {
        self.vacancy_timeout().max(10_000)
    }
}
