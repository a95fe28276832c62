//! endpoint-health-controller: probes the endpoints of annotated EndpointSlices, and writes their readiness.
//!
//! ```text
//! watches --> caches ---+
//!                       +--> plan (pure) --> probes to run, patches, warnings
//! probers --> results --+
//! ```
//!
//! | Module | Job |
//! | --- | --- |
//! | `controller` | Starts the watches, and reconciles one Service |
//! | `caches`, `slice`, `addresses` | Store the watched objects, and decide which addresses must not be probed |
//! | [`annotation`] | Reads a slice's health check. Does no I/O |
//! | `results` | Counts an endpoint's probe results against the thresholds. Does no I/O |
//! | `plan` | Decides what to probe, write and report. Does no I/O |
//! | `probers`, `permits`, `probe` | Run one task for each endpoint, limit the probes in flight, and send one probe |
//! | `report`, `metrics` | Emit Events and set metrics |

mod addresses;
pub mod annotation;
mod caches;
mod controller;
mod metrics;
mod permits;
mod plan;
mod probe;
mod probers;
mod report;
mod results;
mod slice;

pub use addresses::{Rejection, rejection};
pub use controller::{Settings, add_to};
pub use metrics::HealthMetrics;
