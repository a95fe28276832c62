//! Tests the real event handlers and reconcilers against an in-memory API server, which can reject writes, lose responses, and delay or cut
//! watches. The tests choose the order of events and reconciles themselves, so no clock is involved.

mod details;
mod driver;
mod edits;
mod faults;
mod headless;
mod histories;
mod indexes;
mod kept;
mod left_out;
mod log;
mod mirrors;
mod objects;
mod order;
mod packing;
mod readers;
mod recreated;
mod reports;
mod server;
mod silent;
mod spellings;
mod stability;
mod triggers;
mod wakes;
