//! Exec and attach over a WebSocket, which kubectl uses since 1.31.
//!
//! Each message starts with a channel number: 0 is standard input, 1 and 2 are standard output and error, 3 carries the final status, and
//! 255 closes a channel (protocol `v5.channel.k8s.io`).

use axum::{
    extract::{
        FromRequestParts as _, Request,
        ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code},
    },
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::sync::mpsc;

use super::{CHANNEL_CAPACITY, Job, Output, run_job};
use crate::parameters::error_response;

const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR_CHANNEL: u8 = 3;
const CLOSE: u8 = 255;

/// Upgrades the connection and runs the job.
pub(super) async fn upgrade(request: Request, job: Job) -> Response {
    let (mut parts, _) = request.into_parts();
    match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => {
            upgrade.protocols(PROTOCOLS).on_upgrade(move |socket| serve(socket, job)).into_response()
        }
        Err(_) => error_response(
            StatusCode::BAD_REQUEST,
            "exec and attach require an upgrade to WebSocket or SPDY/3.1",
        ),
    }
}

async fn serve(socket: WebSocket, job: Job) {
    let (mut to_client, from_client) = socket.split();
    let (input, incoming) = mpsc::channel(CHANNEL_CAPACITY);
    let (outputs, outgoing) = mpsc::channel(CHANNEL_CAPACITY);
    let job_status =
        async { tokio::join!(run_job(job, incoming, outputs), send_output(&mut to_client, outgoing)).0 };
    let status = tokio::select! {
        status = job_status => status,
        // The client has disconnected.
        () = read_input(from_client, input) => return,
    };
    let _ = to_client.send(message(ERROR_CHANNEL, status.to_string().as_bytes())).await;
    // Clients treat a close frame without a code as a failure.
    let normal = CloseFrame { code: close_code::NORMAL, reason: "".into() };
    let _ = to_client.send(Message::Close(Some(normal))).await;
}

/// Sends each chunk of the command's output to the client, on the channel for standard output or standard error.
async fn send_output(
    to_client: &mut (impl Sink<Message> + Unpin),
    mut outputs: mpsc::Receiver<(Output, Vec<u8>)>,
) {
    while let Some((output, bytes)) = outputs.recv().await {
        let channel = if output == Output::Stdout { STDOUT } else { STDERR };
        if to_client.send(message(channel, &bytes)).await.is_err() {
            return;
        }
    }
}

/// Reads the client's messages until it disconnects.
async fn read_input(
    mut from_client: impl Stream<Item = Result<Message, axum::Error>> + Unpin,
    input: mpsc::Sender<Vec<u8>>,
) {
    let mut input = Some(input);
    while let Some(Ok(received)) = from_client.next().await {
        match received {
            Message::Close(_) => return,
            Message::Binary(bytes) => match bytes.split_first() {
                Some((&STDIN, bytes)) => {
                    if let Some(input) = &input {
                        // If the command no longer reads its input, the bytes are discarded.
                        let _ = input.send(bytes.to_vec()).await;
                    }
                }
                Some((&CLOSE, [STDIN])) => input = None,
                _ => {}
            },
            _ => {}
        }
    }
}

fn message(channel: u8, bytes: &[u8]) -> Message {
    let mut payload = Vec::with_capacity(bytes.len() + 1);
    payload.push(channel);
    payload.extend_from_slice(bytes);
    Message::Binary(payload.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stdin_is_relayed_until_the_client_closes_it() {
        let binary = |bytes: &[u8]| Ok(Message::Binary(bytes.to_vec().into()));
        let received =
            [binary(&[STDIN, b'a']), binary(&[9, b'x']), binary(&[CLOSE, STDIN]), binary(&[STDIN, b'b'])];
        let (input, mut incoming) = mpsc::channel(CHANNEL_CAPACITY);
        read_input(futures::stream::iter(received), input).await;
        assert_eq!(incoming.recv().await, Some(vec![b'a']));
        assert_eq!(incoming.recv().await, None);
    }
}
