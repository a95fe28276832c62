//! The HTTP layer: paths, parameters, media types and response encoding.

pub mod auth;
mod authorize;
mod body;
mod caller;
mod delete_options;
pub(crate) mod documents;
mod encode;
mod errors;
pub(crate) mod heavy;
mod lost_ports;
pub(crate) mod metrics;
mod negotiate;
mod params;
mod path;
pub mod pods;
pub(crate) mod resources;
mod respond;
mod reviews;
pub(crate) mod router;
mod table;
mod unserved;
mod warning;
mod watch;
mod weight;
