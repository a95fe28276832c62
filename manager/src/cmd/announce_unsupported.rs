//! `announce` on systems without Linux's packet sockets.

use std::future::{Ready, ready};

use crate::args::AnnounceArgs;

#[derive(Debug, thiserror::Error)]
#[error("announce runs only on Linux")]
pub(crate) struct AnnounceError;

pub(super) fn run(_: AnnounceArgs) -> Ready<Result<(), AnnounceError>> {
    ready(Err(AnnounceError))
}
