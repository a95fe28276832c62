//! The part of the announcer that uses the kernel: interfaces, sockets, and the thread that handles packets.

mod forwarder;
mod groups;
mod interfaces;
mod link;
mod messages;
mod responder;

pub(crate) use interfaces::follow_interfaces;
pub(crate) use link::check_permission;
pub(crate) use messages::{Input, Report};
pub(crate) use responder::start;
