//! The log messages that the lab's API server shares with the readers of its log. It does not depend on the controllers, which define the others.

/// The lab has started.
pub const LAB_SERVING: &str = "serving";
/// The lab or the webhook has rejected a Service.
pub const SERVICE_REJECTED: &str = "rejected a Service";
