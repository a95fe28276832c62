//! The HTTP endpoints of `agnhost netexec`, as described in its documentation.

use std::{collections::HashMap, net::SocketAddr, process::Stdio, sync::atomic::Ordering, time::Duration};

use axum::{
    Json,
    body::to_bytes,
    extract::{Query, Request},
    http::{StatusCode, Uri, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};
use tokio::{process::Command, time::sleep};

use super::{ContainerServer, MAX_OUTPUT_BYTES, dial, log_timestamp};
use service_api::duration;

use crate::{exec, sandbox, upload};

/// Handles a request.
pub(super) async fn handle_request(server: &ContainerServer, peer: SocketAddr, request: Request) -> Response {
    if let Some(uri) = &server.listen.http_override
        && let Ok(uri) = uri.parse()
    {
        return handle_uri(server, peer, request, &uri).await;
    }
    let uri = request.uri().clone();
    handle_uri(server, peer, request, &uri).await
}

async fn handle_uri(server: &ContainerServer, peer: SocketAddr, request: Request, uri: &Uri) -> Response {
    let query = Query::<HashMap<String, String>>::try_from_uri(uri);
    let query = query.map_or_default(|Query(query)| query);
    let parameter = |name: &str| query.get(name).map_or_default(String::as_str);
    let requested_status = |default| parse_status(parameter("code"), default);
    match uri.path() {
        "/upload" => upload(server, request).await,
        "/" => format!("NOW: {}", log_timestamp()).into_response(),
        "/hostname" | "/hostName" => server.command_context.host.clone().into_response(),
        "/clientip" => peer.to_string().into_response(),
        "/serverport" => server.listen.port.to_string().into_response(),
        // A terminating pod should get no new connections.
        "/readyz" if server.is_terminating.load(Ordering::Relaxed) => {
            StatusCode::SERVICE_UNAVAILABLE.into_response()
        }
        "/healthz" if !server.all_ports_open.load(Ordering::Relaxed) => {
            StatusCode::PRECONDITION_FAILED.into_response()
        }
        "/readyz" | "/healthz" => StatusCode::OK.into_response(),
        "/echo" => (requested_status(StatusCode::OK), parameter("msg").to_owned()).into_response(),
        "/header" => {
            let value = request.headers().get(parameter("key")).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned().into_response()
        }
        "/redirect" => {
            (requested_status(StatusCode::FOUND), [("location", parameter("location").to_owned())])
                .into_response()
        }
        "/exit" => exit(server, &query),
        "/shutdown" => {
            server.exit(0);
            StatusCode::OK.into_response()
        }
        "/shell" => {
            let command = query.get("shellCommand").or(query.get("cmd")).cloned().unwrap_or_default();
            json_response(shell(server, &command).await)
        }
        "/dial" => {
            let (namespace, query) = (server.command_context.namespace.clone(), query.clone());
            let dialed = tokio::task::spawn_blocking(move || dial::dial(&namespace, &query)).await;
            json_response(dialed.unwrap_or_else(|error| failure_response(&error.to_string())))
        }
        _ => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}

fn parse_status(text: &str, default: StatusCode) -> StatusCode {
    text.parse().ok().and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or(default)
}

fn json_response((code, body): (StatusCode, Value)) -> Response {
    (code, body.to_string()).into_response()
}

fn failure_response(reason: &str) -> (StatusCode, Value) {
    (StatusCode::EXPECTATION_FAILED, json!({"error": reason}))
}

/// The parameters of an `/exit` request.
#[derive(Debug, PartialEq, Eq)]
struct ExitOptions {
    code: u8,
    /// The delay before the shutdown starts.
    wait: Duration,
    /// The time that open connections get to finish once the shutdown has started.
    timeout: Duration,
}

impl ExitOptions {
    fn of(query: &HashMap<String, String>) -> Option<Self> {
        let duration = |name: &str| match query.get(name).map_or("", String::as_str) {
            "" => Some(Duration::ZERO),
            text => duration::parse(text),
        };
        let code = match query.get("code").map_or("", String::as_str) {
            "" => 0,
            text => text.parse::<u8>().ok().filter(|code| *code <= 127)?,
        };
        Some(Self { code, wait: duration("wait")?, timeout: duration("timeout")? })
    }
}

/// Terminates the container with the requested exit code, after the requested delay.
fn exit(server: &ContainerServer, query: &HashMap<String, String>) -> Response {
    let Some(ExitOptions { code, wait, timeout }) = ExitOptions::of(query) else {
        let reason = "code must be from 0 to 127; wait and timeout must be durations such as 500ms or 2s\n";
        return (StatusCode::BAD_REQUEST, reason).into_response();
    };
    let server = server.clone();
    tokio::spawn(async move {
        sleep(wait).await;
        if !timeout.is_zero() {
            server.closing.cancel();
            let _ = tokio::time::timeout(timeout, server.closed.cancelled()).await;
        }
        server.exit(code.into());
    });
    StatusCode::OK.into_response()
}

/// Stores the file of a multipart form.
async fn upload(server: &ContainerServer, request: Request) -> Response {
    let content_type = request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|content_type| content_type.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    let stored = async {
        let boundary =
            upload::boundary(&content_type).ok_or("request Content-Type isn't multipart/form-data")?;
        let form = to_bytes(request.into_body(), upload::MAX_UPLOAD_BYTES)
            .await
            .map_err(|error| error.to_string())?;
        let file = upload::field(&form, boundary, "file").ok_or("the form has no field \"file\"")?;
        server.uploads.store(file)
    };
    match stored.await {
        Ok(name) => Json(json!({"output": format!("/uploads/{name}")})).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, Json(json!({"error": error}))).into_response(),
    }
}

/// Runs a command in the pod, and returns its output and exit status.
async fn shell(server: &ContainerServer, command: &str) -> (StatusCode, Value) {
    let mut process = Command::new("/bin/sh");
    process.args(["-c", command]).kill_on_drop(true).stdin(Stdio::null());
    process.stdout(Stdio::piped()).stderr(Stdio::piped());
    let outcome = match sandbox::spawn(server.command_context.clone(), process).await {
        Ok(child) => child.wait_with_output().await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(output) => {
            let mut text = [output.stdout, output.stderr].concat();
            text.truncate(MAX_OUTPUT_BYTES);
            let text = String::from_utf8_lossy(&text);
            if output.status.success() {
                return (StatusCode::OK, json!({"output": text}));
            }
            let error = format!("exit status {}", exec::exit_code(output.status));
            (StatusCode::EXPECTATION_FAILED, json!({"output": text, "error": error}))
        }
        Err(error) => failure_response(&error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(&[], Some((0, 0, 0)))]
    #[case(&[("code", "3"), ("wait", "2s"), ("timeout", "500ms")], Some((3, 2000, 500)))]
    #[case(&[("code", "128")], None)]
    #[case(&[("code", "-1")], None)]
    #[case(&[("timeout", "soon")], None)]
    #[case(&[("wait", "3")], None)]
    fn exit_parameters_are_parsed(#[case] query: &[(&str, &str)], #[case] expected: Option<(u8, u64, u64)>) {
        let query = query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let expected = expected.map(|(code, wait, timeout)| ExitOptions {
            code,
            wait: Duration::from_millis(wait),
            timeout: Duration::from_millis(timeout),
        });
        assert_eq!(ExitOptions::of(&query), expected);
    }
}
