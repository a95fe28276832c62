//! Request metrics and the Prometheus text format.

mod requests;
mod text;

pub use requests::RequestMetrics;
pub use text::{CONTENT_TYPE, exposition};
