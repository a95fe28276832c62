//! The body of a watch response, in the form that kube's watcher reads.

use std::pin::Pin;
use std::sync::{Arc, atomic::Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::{Body as _, Frame};
use kube::client::Body;
use tokio::time::{Instant, Sleep, sleep_until};
use tower::BoxError;

use super::{Guard, SHORT, WATCH};
use crate::error::with_causes;
use crate::protobuf::{DecodeError, Frames, LONGEST_EVENT};
use crate::watch::{lines::Lines, request::is_protobuf};

/// How long a watch may outlive its timeout before the server counts as gone.
const OVERDUE: Duration = Duration::from_secs(15);

enum Framing {
    /// `open` is the length of the unfinished line.
    Json {
        lines: Lines,
        open: usize,
    },
    Protobuf(Frames),
}

/// Reports a watch that lasts, and ends one that is cut, overdue or malformed.
pub(super) struct WatchBody {
    inner: Body,
    guard: Arc<Guard>,
    proves: Option<Pin<Box<Sleep>>>,
    overdue: Pin<Box<Sleep>>,
    framing: Framing,
    ended: bool,
}

impl WatchBody {
    pub(super) fn new(response: Response<Body>, guard: Arc<Guard>, opened: Instant) -> Self {
        let framing = if is_protobuf(&response) {
            Framing::Protobuf(Frames::default())
        } else {
            Framing::Json { lines: Lines::new(guard.texts.load(Ordering::Relaxed)), open: 0 }
        };
        Self {
            inner: response.into_body(),
            guard,
            proves: Some(Box::pin(sleep_until(opened + SHORT))),
            overdue: Box::pin(sleep_until(opened + WATCH + OVERDUE)),
            framing,
            ended: false,
        }
    }

    /// The next bytes for the watcher. They may be empty.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, BoxError>> {
        if let Framing::Protobuf(frames) = &mut self.framing
            && let Some(event) = frames.pop()?
        {
            return Poll::Ready(Ok(self.guard.bypass.event(event)?));
        }
        let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) else {
            return self.poll_timers(context).map(|()| Err("the watch outlived its timeout".into()));
        };
        // kube logs a warning for each error that says "unexpected EOF"; an outage should be one line.
        let frame = frame
            .transpose()
            .map_err(|error| with_causes(&error).replace("unexpected EOF", "unexpected end"))?;
        self.ended = frame.is_none();
        let data = frame.map(|frame| frame.into_data().unwrap_or_default());
        Poll::Ready(Ok(self.framing.take(data)?))
    }

    /// Ready when the watch is overdue.
    fn poll_timers(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.guard.waker.lock().get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        if self.proves.as_mut().is_some_and(|proves| proves.as_mut().poll(context).is_ready()) {
            self.proves = None;
            self.guard.works();
        }
        self.overdue.as_mut().poll(context)
    }
}

impl Framing {
    /// Takes the next chunk, or `None` at the end. Returns the JSON that can pass through.
    fn take(&mut self, data: Option<Bytes>) -> Result<Bytes, DecodeError> {
        match (self, data) {
            (Self::Json { lines, open }, Some(data)) => {
                *open = memchr::memrchr(b'\n', &data).map_or(*open + data.len(), |end| data.len() - end - 1);
                if *open > LONGEST_EVENT { Err(DecodeError::Oversized) } else { Ok(lines.take(data)) }
            }
            (Self::Json { lines, .. }, None) => Ok(lines.rest()),
            (Self::Protobuf(frames), Some(data)) => {
                frames.push(data);
                Ok(Bytes::new())
            }
            (Self::Protobuf(frames), None) => frames.finish().map(|()| Bytes::new()),
        }
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        while !self.ended && !self.guard.cut.load(Ordering::Relaxed) {
            let data = std::task::ready!(self.poll_data(context)).inspect_err(|_| self.ended = true)?;
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        Poll::Ready(None)
    }
}
