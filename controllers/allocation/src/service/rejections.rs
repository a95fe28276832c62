//! What the controller learns from the rejected patches of one Service: which values to avoid, and how long to pause.
//! This module does no I/O.
//!
//! The API server can have rules that the controller does not know, such as an admission policy, or a cool-down (a wait before
//! a released value is reused) that began while the controller was down. A rule may apply to only one Service, so other Services do not
//! avoid the values.

use std::time::Duration;

use service_allocators::pools::Value;

/// The pause after a rejection whose message names a value for the first time. It is short because the next choice will probably be
/// accepted.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// At most this many rejections get the short pause, because the API server might reject every value.
const MAX_SHORT_PAUSES: u32 = 16;
/// The pause after any other rejection. It doubles each time, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// At most this many values are remembered. Beyond that, the oldest values are forgotten.
const MAX_VALUES: usize = 1024;

/// The rejections of one Service since its last successful reconcile.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    values: Vec<Value>,
    short_pauses: u32,
    long_pause: Duration,
}

impl Rejections {
    /// The values that the Service should get only if no other value is available.
    pub(super) fn values(&self) -> &[Value] {
        &self.values
    }

    /// Records a rejection, and returns the pause before the next attempt. `suspects` are the values that may have caused it. If the
    /// server's message mentions some suspects, only those are avoided from now on. Otherwise all suspects are avoided.
    pub(super) fn record(&mut self, suspects: &[Value], message: &str) -> Duration {
        let named: Vec<Value> = suspects.iter().copied().filter(|value| mentions(message, *value)).collect();
        let names_a_new_value = named.iter().any(|value| !self.values.contains(value));
        self.avoid(if named.is_empty() { suspects } else { &named });

        if names_a_new_value && self.short_pauses < MAX_SHORT_PAUSES {
            self.short_pauses += 1;
            return SHORT_PAUSE;
        }
        self.long_pause = (self.long_pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        self.long_pause
    }

    fn avoid(&mut self, values: &[Value]) {
        self.values.retain(|value| !values.contains(value));
        self.values.extend(values);
        let excess = self.values.len().saturating_sub(MAX_VALUES);
        self.values.drain(..excess);
    }
}

/// Whether the message has the value as a whole word, so that `10.96.0.51` does not match `10.96.0.5`.
fn mentions(message: &str, value: Value) -> bool {
    const SEPARATORS_IN_ADDRESSES: [char; 2] = ['.', ':'];
    let value = value.to_string();
    message
        .split(|c: char| !c.is_alphanumeric() && !SEPARATORS_IN_ADDRESSES.contains(&c))
        .any(|word| word == value || word.strip_suffix(SEPARATORS_IN_ADDRESSES) == Some(&value))
}
