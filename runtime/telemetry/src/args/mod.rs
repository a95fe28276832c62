//! The flags that configure logging and access to the metrics port.

mod logging;
mod open_path;

pub use logging::{LogFormat, LoggingArgs};
pub use open_path::{OpenPath, OpenPathError};
