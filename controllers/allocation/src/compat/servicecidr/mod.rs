//! The released interface to the ServiceCIDR controller.

mod apply;
pub mod reconcile;
pub mod run;
pub mod state;

use crate::servicecidr::{object, plan};
