//! The released interface to the mirroring controller.

pub mod reconcile;
pub mod state;

use crate::mirroring::plan;
