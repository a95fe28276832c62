//! The released interface to the EndpointSlice controller.

mod apply;
pub mod reconcile;
pub mod repack;
pub mod state;

use crate::endpointslice::{events, explain, inputs, plan};
