//! The body of a watch, as kube's watcher reads it.
//!
//! Each frame is one event, and the watcher requests the next frame only after the watch's consumer has processed the previous event. So a
//! bookmark advances the resource version only after all earlier events have been processed, and no event is passed on after the `Guard`
//! has closed the watch.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody, combinators::UnsyncBoxBody};
use kube::client::Body;
use tokio::time::{Instant, sleep_until};
use tower::BoxError;

use super::json::{self, Lines};
use super::state::{HEALTHY_AFTER, Phase};
use super::{Guard, WATCH};
use crate::error::with_causes;
use crate::protobuf::{DecodeError, pop_frame};
use crate::watch::{bypass, line::Line, request::is_protobuf};

/// How long a watch may stay open after its timeout before the connection is considered dead.
const TIMEOUT_GRACE: Duration = Duration::from_secs(15);

/// The body of a response to the watcher.
pub(crate) type WatcherBody = UnsyncBoxBody<Bytes, BoxError>;

/// Translates the response to a watch request.
pub(super) fn events(response: Response<Body>, guard: Arc<Guard>) -> WatcherBody {
    let reader = Reader {
        lines: (!is_protobuf(&response)).then(Lines::default),
        body: Some(response.into_body()),
        buffer: BytesMut::new(),
        guard,
        opened: Instant::now(),
        is_healthy: false,
    };
    let frames = futures::stream::try_unfold(reader, |mut reader| async move {
        Ok(reader.next().await?.map(|line| (Frame::data(Bytes::from(line)), reader)))
    });
    StreamBody::new(frames).boxed_unsync()
}

struct Reader {
    guard: Arc<Guard>,
    /// `None` once the response has ended.
    body: Option<Body>,
    buffer: BytesMut,
    /// `None` if the response is protobuf.
    lines: Option<Lines>,
    opened: Instant,
    is_healthy: bool,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<String>, BoxError> {
        while matches!(self.guard.state.lock().phase, Phase::Watching { .. }) {
            match self.pop()? {
                Some(Line { json, bookmark }) => {
                    // Drop a bookmark that is older than the current version, because the watcher would resume from it.
                    if bookmark.is_none_or(|version| self.guard.state.lock().advance(&version)) {
                        return Ok(Some(json));
                    }
                }
                None if self.body.is_some() => self.receive().await?,
                None if self.buffer.is_empty() => break,
                None => return Err(DecodeError::Truncated.into()),
            }
        }
        Ok(None)
    }

    /// The first event in the buffer, if it is complete.
    fn pop(&mut self) -> Result<Option<Line>, DecodeError> {
        let mut state = self.guard.state.lock();
        match &mut self.lines {
            Some(lines) => {
                let line = lines.pop(&mut self.buffer, self.body.is_none())?;
                Ok(line.map(|line| json::event(&line, state.format.quoted)))
            }
            None => {
                pop_frame(&mut self.buffer)?.map(|frame| bypass::event(frame, &mut state.batch)).transpose()
            }
        }
    }

    /// Waits for more of the response, a change of phase or a timer.
    async fn receive(&mut self) -> Result<(), BoxError> {
        let Some(body) = &mut self.body else { return Ok(()) };
        tokio::select! {
            biased;
            frame = body.frame() => match frame {
                Some(Ok(frame)) => self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
                // Reword "unexpected EOF", because kube logs a warning for each error with that text, and an outage should be logged once.
                Some(Err(error)) => return Err(with_causes(&error).replace("unexpected EOF", "unexpected end").into()),
                None => self.body = None,
            },
            () = self.guard.phase_changed.notified() => {}
            () = sleep_until(self.opened + HEALTHY_AFTER), if !self.is_healthy => {
                self.is_healthy = true;
                // Reports the watch as healthy.
                self.guard.mark_healthy();
            }
            // `WATCH` is the longest timeout that a watch requests.
            () = sleep_until(self.opened + WATCH + TIMEOUT_GRACE) => return Err("the watch outlived its timeout".into()),
        }
        Ok(())
    }
}
