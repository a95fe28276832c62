//! Closes a watch if its connection pool has been replaced and the watch receives no data. Each new pool has a higher generation number.
//!
//! An API server that has lost etcd still answers pings, and its watches stay open without events, as they would in a quiet cluster. The
//! new pool may connect to a healthy server. If the watches stayed on the old pool, nothing would reveal the fault: the leader would renew
//! its Lease on the healthy server, but would receive no events and so publish no changes.

use std::time::Duration;

use futures::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use kube::client::DynBody;
use tokio::sync::watch;

/// How long a watch may be silent once a newer pool works. The consumer then resumes the watch at its last resource version.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Wraps the body of a watch that was opened on pool `generation`. `trusted_generation` is the generation of the oldest pool whose watches
/// may stay silent. `on_silence` is called if the watch is ended because it was silent.
pub(super) fn end_when_silent(
    body: Box<DynBody>,
    generation: u64,
    trusted_generation: watch::Receiver<u64>,
    on_silence: impl FnOnce() + Send + 'static,
) -> Box<DynBody> {
    let state = (body, trusted_generation, on_silence);
    let frames =
        futures::stream::unfold(state, move |(mut body, mut trusted_generation, on_silence)| async move {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame?,
                () = wait_for_idle_timeout(generation, &mut trusted_generation) => {
                    on_silence();
                    return None;
                }
            };
            Some((frame, (body, trusted_generation, on_silence)))
        });
    Box::new(StreamBody::new(frames.fuse().boxed()))
}

/// Waits until a pool newer than `generation` works, and then for `IDLE_TIMEOUT`.
async fn wait_for_idle_timeout(generation: u64, trusted_generation: &mut watch::Receiver<u64>) {
    if trusted_generation.wait_for(|oldest| *oldest > generation).await.is_err() {
        // The transport is gone, so no other pool will follow.
        std::future::pending::<()>().await;
    }
    tokio::time::sleep(IDLE_TIMEOUT).await;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body::Frame;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_is_closed_only_if_it_is_idle_and_a_newer_pool_works() {
        let (events, frames) = futures::channel::mpsc::unbounded();
        let trusted_generation = watch::Sender::new(1);
        let (report, reported) = std::sync::mpsc::channel();
        let on_silence = move || report.send(()).unwrap();
        let mut body =
            end_when_silent(Box::new(StreamBody::new(frames)), 1, trusted_generation.subscribe(), on_silence);
        assert!(timeout(10 * IDLE_TIMEOUT, body.frame()).await.is_err(), "an idle watch stays open");

        trusted_generation.send_replace(2);
        for _ in 0..4 {
            assert!(timeout(IDLE_TIMEOUT / 2, body.frame()).await.is_err());
            events.unbounded_send(Ok(Frame::data(Bytes::from("event")))).unwrap();
            assert!(body.frame().await.is_some_and(|frame| frame.is_ok()));
        }
        assert!(reported.try_recv().is_err());
        assert!(timeout(2 * IDLE_TIMEOUT, body.frame()).await.unwrap().is_none());
        assert!(reported.try_recv().is_ok());
    }
}
