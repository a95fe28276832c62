//! Durations as Go writes them: `1m30s`, `500ms`, `4s`, `0`.

use std::{fmt, str::FromStr, time::Duration};

/// A duration that is parsed and displayed in Go's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration(pub Duration);

/// An invalid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is not a number with a unit.
    #[error("expected a duration such as 500ms, 4s or 1m30s")]
    Form,
    /// The duration is negative.
    #[error("the duration must not be negative")]
    Negative,
    /// The duration is longer than a century.
    #[error("the duration is too long")]
    TooLong,
}

/// A century: longer than any real setting, and far from overflowing a clock.
const MAX_DURATION: Duration = Duration::from_hours(100 * 365 * 24);

impl FromStr for GoDuration {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Self, DurationError> {
        if text.starts_with('-') {
            return Err(DurationError::Negative);
        }
        // kube's parser accepts an empty string, and panics on an inner sign or an overflow.
        if text.is_empty() || text.len() > 64 || text.contains('-') {
            return Err(DurationError::Form);
        }
        if text.split(char::is_alphabetic).any(|number| number.parse().is_ok_and(|n: f64| n > 1e14)) {
            return Err(DurationError::TooLong);
        }
        let duration = Duration::from(text.parse::<kube_core::Duration>().map_err(|_| DurationError::Form)?);
        if duration > MAX_DURATION { Err(DurationError::TooLong) } else { Ok(Self(duration)) }
    }
}

/// Parses a duration, for callers that report their own error.
pub fn parse(text: &str) -> Option<Duration> {
    text.parse().ok().map(|GoDuration(duration)| duration)
}

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, nanos) = (self.0.as_secs(), self.0.subsec_nanos());
        if whole == 0 && nanos != 0 {
            return write!(f, "{}ms", f64::from(nanos) / 1e6);
        }
        let (hours, minutes, seconds) = (whole / 3600, whole / 60 % 60, whole % 60);
        if hours > 0 {
            write!(f, "{hours}h")?;
        }
        if hours > 0 || minutes > 0 {
            write!(f, "{minutes}m")?;
        }
        let fraction = if nanos == 0 { String::new() } else { format!("{nanos:09}") };
        let fraction = fraction.trim_end_matches('0');
        write!(f, "{seconds}{}{fraction}s", if fraction.is_empty() { "" } else { "." })
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("0", 0, "0s")]
    #[case("0s", 0, "0s")]
    #[case("4s", 4_000, "4s")]
    #[case("500ms", 500, "500ms")]
    #[case("1.5s", 1_500, "1.5s")]
    #[case("1m30s", 90_000, "1m30s")]
    #[case("1h", 3_600_000, "1h0m0s")]
    fn durations_are_parsed_and_displayed(#[case] text: &str, #[case] millis: u64, #[case] shown: &str) {
        let read: GoDuration = text.parse().unwrap();
        assert_eq!(read.0, Duration::from_millis(millis));
        assert_eq!(read.to_string(), shown);
        assert_eq!(shown.parse::<GoDuration>().unwrap(), read);
    }

    #[rstest]
    #[case("", DurationError::Form)]
    #[case("4", DurationError::Form)]
    #[case("s", DurationError::Form)]
    #[case("4 s", DurationError::Form)]
    #[case("4d", DurationError::Form)]
    #[case("1.2.3s", DurationError::Form)]
    #[case("1s-5s", DurationError::Form)]
    #[case("99999999999999999999999h", DurationError::TooLong)]
    #[case("-1s", DurationError::Negative)]
    #[case("9999999999h", DurationError::TooLong)]
    fn invalid_durations_are_rejected(#[case] text: &str, #[case] error: DurationError) {
        assert_eq!(text.parse::<GoDuration>(), Err(error));
    }
}
