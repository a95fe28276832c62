//! Measures how late watch events arrive under load, and how many of them are lost.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::{task::JoinSet, time::timeout};

use crate::{
    measure::load::{LoadConnection, LoadError, LoadRequest},
    servers::http::{Client, HttpError, Target, request},
};

/// How long a watcher waits for the next event before it counts the remaining events as lost.
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// What the watchers saw.
#[derive(Debug, Clone)]
pub struct WatchLatencies {
    /// The sorted delays between the response to a create request and the matching watch event. A delay is zero if the event came first.
    pub delays: Vec<Duration>,
    /// The number of events that never arrived.
    pub lost: usize,
    /// The achieved rate of creates per second.
    pub rate: f64,
}

/// Sends create requests at a fixed rate while several clients watch the Services of a namespace.
pub async fn watch_while_creating(
    target: &Target,
    namespace: &str,
    requests: Vec<LoadRequest>,
    watchers: usize,
    per_second: u32,
) -> Result<WatchLatencies, LoadError> {
    let start = Instant::now();
    let responded_at: Arc<Vec<AtomicU64>> = Arc::new(requests.iter().map(|_| AtomicU64::new(0)).collect());
    let mut watching = JoinSet::new();
    for _ in 0..watchers {
        let client = Client::new(target.clone());
        let path = format!("/api/v1/namespaces/{namespace}/services?watch=true&resourceVersion=0");
        let response = client.open(request("GET", &path, Bytes::new())?).await?;
        watching.spawn(read_arrival_times(response.into_body(), requests.len(), start));
    }
    let elapsed = send_at_fixed_rate(target, requests, per_second, start, &responded_at).await?;
    let (mut delays, mut lost) = (Vec::new(), 0);
    while let Some(arrivals) = watching.join_next().await {
        let arrivals = arrivals?;
        for (number, responded_at) in responded_at.iter().enumerate() {
            let responded_at = Duration::from_micros(responded_at.load(Ordering::Relaxed));
            match arrivals.get(&number) {
                Some(arrived) => delays.push(arrived.saturating_sub(responded_at)),
                None => lost += 1,
            }
        }
    }
    delays.sort_unstable();
    Ok(WatchLatencies {
        delays,
        lost,
        rate: crate::measure::load::to_f64(responded_at.len()) / elapsed.as_secs_f64(),
    })
}

/// Sends requests at a fixed rate over eight connections, and records the time of each response.
async fn send_at_fixed_rate(
    target: &Target,
    requests: Vec<LoadRequest>,
    per_second: u32,
    start: Instant,
    responded_at: &Arc<Vec<AtomicU64>>,
) -> Result<Duration, LoadError> {
    const CONNECTIONS: usize = 8;
    let requests = Arc::new(requests);
    let mut tasks = JoinSet::new();
    let first_send = Instant::now();
    for offset in 0..CONNECTIONS {
        let mut connection = LoadConnection::connect(target).await?;
        let (requests, responded_at) = (Arc::clone(&requests), Arc::clone(responded_at));
        tasks.spawn(async move {
            for number in (offset..requests.len()).step_by(CONNECTIONS) {
                let due = first_send + Duration::from_secs(number as u64) / per_second;
                tokio::time::sleep_until(due.into()).await;
                connection.send(&requests[number]).await?;
                responded_at[number].store(micros(start.elapsed()), Ordering::Relaxed);
            }
            Ok::<_, LoadError>(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(first_send.elapsed())
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Reads a watch, and returns the arrival time of each Service's event, by the Service's number.
async fn read_arrival_times(
    mut body: hyper::body::Incoming,
    expected_events: usize,
    start: Instant,
) -> HashMap<usize, Duration> {
    let mut arrivals = HashMap::with_capacity(expected_events);
    let mut unparsed: Vec<u8> = Vec::new();
    while arrivals.len() < expected_events {
        let Ok(Some(Ok(frame))) = timeout(EVENT_TIMEOUT, body.frame()).await else { break };
        let now = start.elapsed();
        unparsed.extend_from_slice(frame.data_ref().map_or(&[][..], Bytes::as_ref));
        let mut begin = 0;
        while let Some(length) = unparsed[begin..].iter().position(|byte| *byte == b'\n') {
            if let Some(number) = service_number(&unparsed[begin..begin + length]) {
                arrivals.entry(number).or_insert(now);
            }
            begin += length + 1;
        }
        unparsed.drain(..begin);
    }
    arrivals
}

/// Returns the number at the end of the Service's name. Instead of parsing the event, it searches for the first `"name":"PREFIX-NUMBER"`.
fn service_number(event: &[u8]) -> Option<usize> {
    const NAME: &[u8] = br#""name":""#;
    let name_keys = event.windows(NAME.len()).enumerate().filter(|(_, window)| *window == NAME);
    name_keys.map(|(at, _)| &event[at + NAME.len()..]).find_map(|rest| {
        let name = std::str::from_utf8(rest.split(|byte| *byte == b'"').next()?).ok()?;
        name.rsplit_once('-')?.1.parse().ok()
    })
}

impl From<http::Error> for LoadError {
    fn from(error: http::Error) -> Self {
        HttpError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_number_is_parsed_from_an_event() {
        let event =
            br#"{"type":"ADDED","object":{"spec":{"ports":[{"name":"http"}]},"metadata":{"name":"w-17"}}}"#;
        assert_eq!(service_number(event), Some(17));
        assert_eq!(service_number(b"{}"), None);
    }
}
