//! The stream of server-sent events, which lasts as long as its viewer is authorized.
//!
//! * `changes` carries the rows that changed.
//! * `reconciles` carries new log lines.
//! * `anew` tells the browser to reload all rows.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use http::{HeaderMap, StatusCode};
use tokio::sync::broadcast::{Receiver, error::RecvError};
use tokio::time::sleep;

use crate::reconciles::{self, Line};
use crate::{live::Viewer, rejection::reject, run::Push, state::Shared};

/// How often a viewer's access is checked. The authorizer caches its reviews, so a revocation takes up to this much longer than that cache.
const RECHECK_PERIOD: Duration = Duration::from_secs(1);
/// The pause after a review that failed, which is not cached.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
/// An idle stream sends a comment this often, so that the browser notices a connection that hangs.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(5);
/// How long log lines are batched before they are sent.
const BATCH_PERIOD: Duration = Duration::from_millis(100);
/// The size limit of a batch.
const MAX_BATCH_LINES: usize = 256;

pub(crate) async fn serve(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Response {
    let Some(viewer) = shared.live.add_viewer() else {
        return reject(StatusCode::SERVICE_UNAVAILABLE, "too many viewers: close another tab");
    };
    let subscription = Subscription {
        pushes: viewer.watch_state.subscribe_to_updates(),
        lines: shared.reconciles.subscribe_to_lines(),
        _viewer: viewer,
        has_started: false,
    };
    let events = stream::unfold(subscription, |mut subscription| async move {
        Some((Ok::<_, Infallible>(subscription.next().await?), subscription))
    });
    let end =
        async move { shared.settings.shutdown.run_until_cancelled(until_denied(&shared, &headers)).await };
    Sse::new(events.take_until(end)).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_PERIOD)).into_response()
}

/// Waits until the viewer's access is denied. A review that fails, as in an outage of the API server, is not a denial.
async fn until_denied(shared: &Shared, headers: &HeaderMap) {
    loop {
        match shared.authorize(headers).await.map_err(|rejection| rejection.status) {
            Ok(()) => sleep(RECHECK_PERIOD).await,
            Err(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => return,
            Err(_) => sleep(RETRY_PERIOD).await,
        }
    }
}

/// The subscriptions of one viewer.
struct Subscription {
    /// Updates to the rows of the tables.
    pushes: Receiver<Push>,
    lines: Receiver<Line>,
    has_started: bool,
    _viewer: Viewer,
}

impl Subscription {
    /// The next event, or `None` once the watches have stopped.
    async fn next(&mut self) -> Option<Event> {
        if !std::mem::replace(&mut self.has_started, true) {
            // The subscription exists, so a viewer who loads the rows now misses no change.
            return Some(Event::default().event("anew").data("begin"));
        }
        tokio::select! {
            push = self.pushes.recv() => match push {
                Ok(Push::Changes(text)) => Some(Event::default().event("changes").data(&*text)),
                Ok(Push::Reload) => Some(Event::default().event("anew").data("too many changes")),
                Err(RecvError::Lagged(_)) => {
                    // The queued changes are stale too.
                    self.pushes = self.pushes.resubscribe();
                    Some(Event::default().event("anew").data("this browser fell behind"))
                }
                Err(RecvError::Closed) => None,
            },
            line = self.lines.recv() => {
                let mut lines: Vec<Line> = line.into_iter().collect();
                sleep(BATCH_PERIOD).await;
                while lines.len() < MAX_BATCH_LINES && let Ok(line) = self.lines.try_recv() {
                    lines.push(line);
                }
                Some(Event::default().event("reconciles").data(reconciles::json_list(&lines)))
            }
        }
    }
}
