//! The released interface to the Endpoints controller.

mod apply;
pub mod reconcile;
pub mod state;

use crate::endpoints::plan;
