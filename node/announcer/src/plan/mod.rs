//! All decisions of the announcer, without I/O or clocks.

pub(crate) mod candidates;
pub(crate) mod condition;
pub(crate) mod election;
pub(crate) mod interfaces;
pub(crate) mod model;
pub(crate) mod rank;
#[cfg(test)]
mod tests;
pub(crate) mod timers;
