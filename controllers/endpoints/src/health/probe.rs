//! Sends one probe.
//!
//! An HTTP probe needs only the status code. It skips the headers without parsing or storing them. It therefore accepts every
//! response that the kubelet accepts, and even a large response needs little memory.

use std::io;
use std::net::SocketAddr;

use http::uri::Authority;
use service_api::keys::USER_AGENT;
use service_tls::unverified::{self, Connection};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::health::annotation::{HealthCheck, HttpRequest};
use crate::health::results::{Failure, LocalError, ProbeResult};
use crate::sockets::ConnectError;

/// The maximum size of the status line and the headers, in bytes. The body is never read.
const MAX_HEAD: u64 = 1024 * 1024;
/// How many bytes at the start of each line are kept. This is enough for a status code.
const LINE_START: usize = 32;

pub(crate) async fn probe(target: SocketAddr, check: &HealthCheck) -> ProbeResult {
    let exchange = async {
        let stream = match TcpStream::connect(target).await {
            Ok(stream) => stream,
            Err(error) => return classify(&error),
        };
        let Some(request) = &check.http else { return ProbeResult::Passed };
        match status(stream, target, request).await {
            Ok(200..400) => ProbeResult::Passed,
            Ok(code) => ProbeResult::Failed(Failure::Status(code)),
            Err(failure) => ProbeResult::Failed(failure),
        }
    };
    timeout(check.timeout, exchange).await.unwrap_or(ProbeResult::Failed(Failure::Timeout))
}

fn classify(error: &io::Error) -> ProbeResult {
    match error.into() {
        ConnectError::NoResources => ProbeResult::NotSent(LocalError::NoResources),
        ConnectError::NoSourceAddress => ProbeResult::NotSent(LocalError::NoSourceAddress),
        ConnectError::Refused => ProbeResult::Failed(Failure::Refused),
        ConnectError::Timeout => ProbeResult::Failed(Failure::Timeout),
        ConnectError::Unreachable => ProbeResult::Failed(Failure::Unreachable),
    }
}

/// Sends one HTTP request, and returns the status code of the response. A redirect is not followed.
async fn status(stream: TcpStream, target: SocketAddr, request: &HttpRequest) -> Result<u16, Failure> {
    let host = request.host.clone().unwrap_or_else(|| target.to_string());
    let mut stream: Box<dyn Connection> = if request.uses_tls {
        let authority = host.parse::<Authority>().ok();
        let server_name = authority.as_ref().map(Authority::host);
        unverified::handshake(stream, target.ip(), server_name).await.map_err(|_| Failure::Tls)?
    } else {
        Box::new(stream)
    };
    // The annotation's parser has checked that the path and the host contain no spaces or control characters.
    let path = request.path.split('#').next().unwrap_or_default();
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.map_err(|_| Failure::InvalidResponse)?;
    stream.flush().await.map_err(|_| Failure::InvalidResponse)?;
    final_status(&mut BufReader::new(stream.take(MAX_HEAD))).await.ok_or(Failure::InvalidResponse)
}

/// Skips informational (1xx) responses, and returns the status code of the final response after reading all of its headers.
async fn final_status(response: &mut (impl AsyncBufRead + Unpin)) -> Option<u16> {
    loop {
        let code = status_code(&next_line(response).await?)?;
        while !matches!(&*next_line(response).await?, b"" | b"\r") {}
        // After 101 Switching Protocols, no other response follows.
        if !matches!(code, 100 | 102..200) {
            return Some(code);
        }
    }
}

/// Consumes a line and returns its start, without the line feed. Returns `None` if the input ends first.
async fn next_line(input: &mut (impl AsyncBufRead + Unpin)) -> Option<Vec<u8>> {
    let mut start = Vec::new();
    loop {
        let available = input.fill_buf().await.ok().filter(|bytes| !bytes.is_empty())?;
        let end = available.iter().position(|byte| *byte == b'\n');
        let length = end.unwrap_or(available.len());
        start.extend_from_slice(&available[..length.min(LINE_START - start.len())]);
        input.consume(length + usize::from(end.is_some()));
        if end.is_some() {
            return Some(start);
        }
    }
}

fn status_code(line: &[u8]) -> Option<u16> {
    let line = String::from_utf8_lossy(line);
    let (_version, rest) = line.strip_prefix("HTTP/")?.split_once(' ')?;
    rest.split_ascii_whitespace().next().filter(|code| code.len() == 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::plain("HTTP/1.1 204 No Content\r\n\r\n".into(), Some(204))]
    #[case::no_reason_and_bare_line_feeds("HTTP/1.0 200\nA: b\n\n".into(), Some(200))]
    #[case::folded_header("HTTP/1.1 200 OK\r\nA: b\r\n c\r\n\r\n".into(), Some(200))]
    #[case::space_before_colon("HTTP/1.1 200 OK\r\nA : b\r\n\r\n".into(), Some(200))]
    #[case::long_header(format!("HTTP/1.1 200 OK\r\nA: {}\r\n\r\n", "b".repeat(100_000)), Some(200))]
    #[case::many_headers(format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(1000)), Some(200))]
    #[case::early_hints("HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 503 No\r\n\r\n".into(), Some(503))]
    #[case::cut_off("HTTP/1.1 200 OK\r\nA: b\r\n".into(), None)]
    #[case::another_protocol("SSH-2.0-OpenSSH 200\r\n\r\n".into(), None)]
    #[case::long_code("HTTP/1.1 2000 OK\r\n\r\n".into(), None)]
    #[case::empty(String::new(), None)]
    #[tokio::test]
    async fn only_the_status_line_is_parsed(#[case] response: String, #[case] expected: Option<u16>) {
        for capacity in [1, 7, 8192] {
            let mut input = BufReader::with_capacity(capacity, response.as_bytes());
            assert_eq!(final_status(&mut input).await, expected, "reads of {capacity} bytes");
        }
    }
}
