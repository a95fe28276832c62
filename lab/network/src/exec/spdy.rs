//! Exec and attach over SPDY/3.1. kubectl uses SPDY before version 1.31, and in later versions when a proxy on the path does not support
//! WebSockets.
//!
//! The client opens the streams that it needs, and identifies each stream with the header `streamType`: `stdin`, `stdout`, `stderr` or
//! `error`. The `error` stream carries the final status (protocol `v4.channel.k8s.io`).

use std::{collections::HashMap, io, time::Duration};

use axum::{
    extract::Request,
    http::{HeaderMap, StatusCode, header},
    response::Response,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
    time::timeout,
};

use super::{CHANNEL_CAPACITY, Job, Output, run_job};
use crate::{
    parameters::{Parameters, error_response},
    spdy::{Outgoing, SPDY, Session, Stream, VERSION_HEADER, switching_protocols_response},
};

const PROTOCOL: &str = "v4.channel.k8s.io";
/// How long a client may take to open its streams.
const OPEN_STREAMS_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether a request asks for an upgrade to SPDY.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(SPDY.as_bytes()))
}

/// Upgrades the connection and runs the job.
pub(super) fn upgrade(mut request: Request, job: Job) -> Response {
    let offered = request.headers().get_all(VERSION_HEADER).into_iter();
    let offered: Vec<&str> =
        offered.filter_map(|value| value.to_str().ok()).flat_map(|text| text.split(',')).collect();
    if !offered.iter().any(|protocol| protocol.trim() == PROTOCOL) {
        let reason =
            format!("exec over SPDY supports only {PROTOCOL}; the client offered: {}", offered.join(", "));
        return error_response(StatusCode::FORBIDDEN, &reason);
    }
    let query = Parameters::of(request.uri().query().unwrap_or_default());
    let outputs = ["stdout", "stderr"].into_iter().filter(|name| query.flag(name));
    let stream_types: Vec<&str> =
        outputs.chain(job.takes_input().then_some("stdin")).chain(["error"]).collect();
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(io) = upgraded.await else { return };
        if let Err(error) = serve(TokioIo::new(io), &stream_types, job).await {
            tracing::debug!(%error, "exec connection closed unexpectedly");
        }
    });
    switching_protocols_response(PROTOCOL)
}

async fn serve<T: AsyncRead + AsyncWrite + Send + 'static>(
    io: T,
    stream_types: &[&str],
    job: Job,
) -> io::Result<()> {
    let mut session = Session::new(io)?;
    let timeout_error = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out waiting for streams: {}", stream_types.join(", ")),
        )
    };
    let mut streams =
        timeout(OPEN_STREAMS_TIMEOUT, open(&mut session, stream_types)).await.map_err(timeout_error)??;
    let mut take = |name: &str| streams.remove(name);
    let Some(error_stream) = take("error") else { return Ok(()) };
    let input = take("stdin").map_or_else(|| mpsc::channel(1).1, |stream| stream.incoming);
    let output_streams = [take("stdout"), take("stderr")].map(|stream| stream.map(|stream| stream.outgoing));
    let (outputs, outgoing) = mpsc::channel(CHANNEL_CAPACITY);
    let final_status = tokio::select! {
        (final_status, ()) = async { tokio::join!(run_job(job, input, outputs), send_output(output_streams, outgoing)) } => final_status,
        // The client has disconnected.
        () = wait_for_disconnect(&mut session) => return Ok(()),
    };
    error_stream.outgoing.send(final_status.to_string().into_bytes()).await;
    error_stream.outgoing.finish().await;
    drop(streams);
    session.close().await;
    Ok(())
}

/// Accepts streams until the client has opened a stream for each type in `stream_types`.
async fn open<T: AsyncRead + AsyncWrite + Send + 'static>(
    session: &mut Session<T>,
    stream_types: &[&str],
) -> io::Result<HashMap<String, Stream>> {
    let mut streams = HashMap::new();
    while stream_types.iter().any(|name| !streams.contains_key(*name)) {
        let Some(stream) = session.next().await? else { return Ok(HashMap::new()) };
        let kind = stream.header("streamtype").unwrap_or_default().to_owned();
        streams.insert(kind, stream);
    }
    Ok(streams)
}

/// Keeps reading the client's frames until it disconnects.
async fn wait_for_disconnect<T: AsyncRead + AsyncWrite + Send + 'static>(session: &mut Session<T>) {
    // A stream that opens later is for terminal resizing, and the lab has no terminals.
    while let Ok(Some(stream)) = session.next().await {
        drop(stream);
    }
}

/// Sends the output, and then closes the output streams.
async fn send_output(
    [stdout, stderr]: [Option<Outgoing>; 2],
    mut outputs: mpsc::Receiver<(Output, Vec<u8>)>,
) {
    while let Some((output, bytes)) = outputs.recv().await {
        let to = if output == Output::Stdout { &stdout } else { &stderr };
        if let Some(to) = to
            && !to.send(bytes).await
        {
            return;
        }
    }
    for stream in [stdout, stderr].into_iter().flatten() {
        stream.finish().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{log::Log, spdy::testing::Client};

    #[tokio::test]
    async fn a_log_is_followed_to_its_end() {
        let log = std::sync::Arc::new(Log::default());
        let (mut client, server) = Client::new();
        let serving =
            tokio::spawn(serve(server, &["stdout", "error"], Job::Follow(std::sync::Arc::clone(&log))));
        client.open(1, "error").await;
        client.open(3, "stdout").await;
        // Only lines that are written after the client has attached are sent.
        let start = std::time::Instant::now();
        while log.listeners() == 0 {
            assert!(start.elapsed() < std::time::Duration::from_mins(2), "the client does not attach");
            tokio::task::yield_now().await;
        }
        log.write("a line".to_owned());
        log.close();
        let status = super::super::success_status().to_string();
        // Each pair is a stream ID and the data of one frame. An empty frame ends its stream.
        let expected = [(3, "a line\n"), (3, ""), (1, &status), (1, "")];
        assert_eq!(client.read_data_frames().await, expected.map(|(stream, text)| (stream, text.to_owned())));
        serving.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_client_disconnect_stops_the_job() {
        let (mut client, server) = Client::new();
        let log = std::sync::Arc::new(Log::default());
        let serving = tokio::spawn(serve(server, &["error"], Job::Follow(log)));
        client.open(1, "error").await;
        drop(client);
        serving.await.unwrap().unwrap();
    }
}
