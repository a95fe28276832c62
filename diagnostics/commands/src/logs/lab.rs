//! Reads the log of a running lab. The lab keeps its recent lines for the web UI, and serves them on the port of its API server.

use std::{io, time::Duration};

use futures::{StreamExt as _, stream};
use http::Request;
use kube::Client;
use service_client::error::with_causes;
use service_findings::words::counted;
use service_history::logs::{Form, Line, render};
use service_history::{captured::CapturedLine, timeline::Millis};
use tokio::time::{sleep, timeout};

use super::{
    drawing::date_and_time,
    history::is_about_slices,
    merge::Source,
    pods::{self, PodLogError},
    print_notes,
};

const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number and the time of the last line that was read.
type Position = (u64, Millis);

/// Opens the lab's log. Returns `None` if the server is not a lab.
pub(super) async fn open(client: &Client, follows: bool) -> Result<Option<Source>, PodLogError> {
    let Ok(captured) = fetch(client, 0).await else { return Ok(None) };
    let mut position = Position::default();
    let (lines, dropped_before) = advance(&mut position, captured);
    let Some(first) = lines.first().filter(|_| lines.iter().any(is_about_slices)) else {
        return Err(PodLogError::LabWithoutControllers);
    };
    let (count, since) = (counted(lines.len(), "line"), date_and_time(first.time.as_millisecond()));
    print_notes([format!("note: reading the lab's log: {count} since {since} UTC")]);
    print_notes(dropped_before.map(warning));
    let new_lines =
        stream::try_unfold((client.clone(), position), move |(client, mut position)| async move {
            if !follows {
                return Ok(None);
            }
            let text = poll(&client, &mut position).await?;
            Ok(Some((text, (client, position))))
        });
    let text = stream::iter([Ok(as_text(&lines))]).chain(new_lines).boxed();
    Ok(Some(Source { is_running: true, dropped_before, ..pods::source("the lab's log".to_owned(), text) }))
}

/// Waits for the lines after `position`.
async fn poll(client: &Client, position: &mut Position) -> io::Result<Vec<u8>> {
    loop {
        sleep(POLL_INTERVAL).await;
        // The last line is requested again, because a restarted lab reuses its number.
        let captured = fetch(client, position.0.saturating_sub(1)).await?;
        if captured.first().is_none_or(|first| first.number == position.0 && first.at != position.1) {
            return Err(io::Error::other("the lab has restarted"));
        }
        let (lines, dropped_before) = advance(position, captured);
        print_notes(dropped_before.map(warning));
        if !lines.is_empty() {
            return Ok(as_text(&lines));
        }
    }
}

/// Returns the lines after `position`. If some are missing, also returns the time from which they are complete.
fn advance(position: &mut Position, captured: Vec<CapturedLine>) -> (Vec<Line>, Option<Millis>) {
    let (mut lines, mut dropped_before) = (Vec::new(), None);
    for line in captured {
        if line.number <= position.0 {
            continue;
        }
        if line.number - position.0 > 1 {
            dropped_before = Some(line.at);
        }
        *position = (line.number, line.at);
        lines.push(line.to_line());
    }
    (lines, dropped_before)
}

fn warning(dropped_before: Millis) -> String {
    format!("warning: the lab has dropped some lines from before {} UTC", date_and_time(dropped_before))
}

fn as_text(lines: &[Line]) -> Vec<u8> {
    lines.iter().flat_map(|line| render(line, Form::Json).into_bytes()).collect()
}

async fn fetch(client: &Client, after: u64) -> io::Result<Vec<CapturedLine>> {
    let path = format!("{}/reconciles?after={after}", service_web::ROOT);
    let request = Request::get(path).body(Vec::new()).map_err(io::Error::other)?;
    let response = timeout(TIMEOUT, client.request_text(request)).await;
    let response = response.map_err(|_| io::Error::other("the lab does not respond"))?;
    Ok(serde_json::from_str(&response.map_err(|error| io::Error::other(with_causes(&error)))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case::complete(0, &[1, 2, 3], 3, None)]
    #[case::dropped_twice(0, &[2, 3, 7, 8], 4, Some(7000))]
    #[case::polled(3, &[3, 4], 1, None)]
    #[case::polled_too_late(3, &[5], 1, Some(5000))]
    fn missing_numbers_reveal_dropped_lines(
        #[case] after: u64,
        #[case] numbers: &[u64],
        #[case] count: usize,
        #[case] dropped_before: Option<Millis>,
    ) {
        let line = |n: &u64| serde_json::json!({"n": n, "at": n * 1000, "level": "INFO", "fields": {}});
        let captured = serde_json::from_value(numbers.iter().map(line).collect()).unwrap();
        let (lines, found) = advance(&mut (after, 0), captured);
        assert_eq!((lines.len(), found), (count, dropped_before));
    }
}
