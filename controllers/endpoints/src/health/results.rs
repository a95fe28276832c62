//! Derives the health of an endpoint from the results of its probes. This module does no I/O.

use std::fmt;

use crate::health::annotation::HealthCheck;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Passed,
    Failed(Failure),
    /// The probe could not be sent, so the state of the endpoint is unknown.
    NotSent(LocalError),
}

/// Why a probe failed. Apart from the HTTP status code, a `Failure` contains no data from the endpoint's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Refused,
    Timeout,
    Unreachable,
    Tls,
    InvalidResponse,
    Status(u16),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::Timeout => f.write_str("timed out"),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Tls => f.write_str("TLS handshake failed"),
            Self::InvalidResponse => f.write_str("no valid HTTP response"),
            Self::Status(code) => write!(f, "HTTP status {code}"),
        }
    }
}

/// Why the controller cannot send a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LocalError {
    #[error("the controller's pod has no address of this IP family, or no free port")]
    NoSourceAddress,
    #[error("the controller is out of open files or memory")]
    NoResources,
}

/// The state of one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) is_healthy: bool,
    /// Whether the last probe passed. It is false before the first probe.
    pub(crate) last_passed: bool,
    /// Why the endpoint is unhealthy, or `None` if it is healthy. Later failures do not replace the first one.
    pub(crate) failure: Option<Failure>,
    /// Set once `failureThreshold` probes in a row could not be sent. The endpoint then counts as unchecked.
    pub(crate) local_error: Option<LocalError>,
    /// How many probes in a row have contradicted `is_healthy`.
    contradicting: u32,
    /// How many probes in a row could not be sent.
    unsent: u32,
}

impl Health {
    pub(crate) const fn new(is_healthy: bool) -> Self {
        Self { is_healthy, last_passed: false, failure: None, local_error: None, contradicting: 0, unsent: 0 }
    }

    /// Records a probe. Returns whether the Service needs a reconcile.
    pub(crate) fn record(&mut self, result: ProbeResult, check: &HealthCheck) -> bool {
        let before = *self;
        match result {
            ProbeResult::Passed => self.record_sent(None, check.success_threshold),
            ProbeResult::Failed(failure) => self.record_sent(Some(failure), check.failure_threshold),
            ProbeResult::NotSent(error) => self.record_unsent(error, check.failure_threshold),
        }
        // A change of the two counters alone needs no reconcile.
        Self { contradicting: before.contradicting, unsent: before.unsent, ..*self } != before
    }

    fn record_sent(&mut self, failure: Option<Failure>, threshold: u32) {
        let passed = failure.is_none();
        self.unsent = 0;
        self.local_error = None;
        self.last_passed = passed;
        self.contradicting = if passed == self.is_healthy { 0 } else { self.contradicting + 1 };
        if self.contradicting >= threshold {
            self.is_healthy = passed;
            self.contradicting = 0;
        }
        self.failure = if self.is_healthy { None } else { self.failure.or(failure) };
    }

    fn record_unsent(&mut self, error: LocalError, threshold: u32) {
        self.unsent += 1;
        if self.unsent >= threshold {
            *self = Self { local_error: Some(error), ..Self::new(true) };
        }
    }
}
