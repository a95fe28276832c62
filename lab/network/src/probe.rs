//! Runs pod probes. HTTP, TCP and gRPC probes connect from the pod's node, and exec probes run inside the pod.
//!
//! Failure messages match the messages in the kubelet's Events. The caller decides when to probe and what to do with the result.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Request, header},
};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::{net::TcpStream, process::Command, time::timeout};

use crate::{
    follow::Pods,
    namespace::Namespace,
    sandbox::{self, CommandContext},
    serving::container_port,
    tls,
};

/// The maximum number of bytes read from a command's output or a server's response.
const MAX_OUTPUT_BYTES: usize = 10 * 1024;
const USER_AGENT: HeaderValue = HeaderValue::from_static("kube-probe/1.36");
/// The state `SERVING` of gRPC's health protocol.
const SERVING: u8 = 1;

/// The network namespace from which a probe connects, and the pod's address.
struct ProbeRoute {
    node: Namespace,
    ip: IpAddr,
}

impl Pods {
    /// Runs a container's probe once. `container` and `probe` are taken from the pod's spec.
    ///
    /// # Errors
    /// Returns the kubelet's message for the failure.
    pub async fn probe(
        &self,
        (namespace, name): (&str, &str),
        container: &Value,
        probe: &Value,
    ) -> Result<(), String> {
        let seconds = probe.get("timeoutSeconds").and_then(Value::as_u64).unwrap_or(1).max(1);
        let time_limit = Duration::from_secs(seconds);
        let container_name = container.get("name").and_then(Value::as_str).unwrap_or_default();
        let running_target =
            timeout(time_limit, self.running_target((namespace, name), container_name)).await;
        let (node, ip) = running_target.ok().flatten().ok_or("the container is not running")?;
        if let Some(command) = probe.pointer("/exec/command").and_then(Value::as_array) {
            let command: Vec<&str> = command.iter().filter_map(Value::as_str).collect();
            let place = self.place(namespace, name, container_name).ok_or("the container is not running")?;
            return probe_exec(place, &command, time_limit).await;
        }
        let route = ProbeRoute { node, ip };
        if let Some(get) = probe.get("httpGet") {
            probe_http(&route, get, container, time_limit).await
        } else if let Some(socket) = probe.get("tcpSocket") {
            let target = address(&route, socket, container)?;
            dial(&route.node, target, time_limit).await.map(|_| ())
        } else if let Some(grpc_action) = probe.get("grpc") {
            probe_grpc(&route, grpc_action, time_limit).await
        } else {
            Err("missing probe handler".to_owned())
        }
    }
}

/// Returns the target of an HTTP or TCP handler. The host defaults to the pod's address, and the port is a number or a name.
fn address(route: &ProbeRoute, handler: &Value, container: &Value) -> Result<SocketAddr, String> {
    let port = container_port(container, &handler["port"]).ok_or_else(|| {
        let port = handler["port"].as_str().unwrap_or_default();
        format!("couldn't find port: {port} in container")
    })?;
    let host = handler.get("host").and_then(Value::as_str).filter(|host| !host.is_empty());
    let ip = host
        .map_or(Ok(route.ip), str::parse)
        .map_err(|_| "the probe's host must be an IP address".to_owned())?;
    Ok(SocketAddr::new(ip, port))
}

async fn dial(node: &Namespace, target: SocketAddr, time_limit: Duration) -> Result<TcpStream, String> {
    let node = node.clone();
    let dialed = tokio::task::spawn_blocking(move || {
        node.within(|| std::net::TcpStream::connect_timeout(&target, time_limit))
    });
    let into_async = |stream: std::net::TcpStream| {
        stream.set_nonblocking(true)?;
        TcpStream::from_std(stream)
    };
    let stream = dialed.await.map_err(io::Error::other).and_then(|stream| stream.and_then(into_async));
    stream.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => format!("dial tcp {target}: connect: connection refused"),
        io::ErrorKind::HostUnreachable => format!("dial tcp {target}: connect: no route to host"),
        io::ErrorKind::TimedOut => format!("dial tcp {target}: i/o timeout"),
        _ => format!("dial tcp {target}: {error}"),
    })
}

async fn probe_http(
    route: &ProbeRoute,
    get: &Value,
    container: &Value,
    time_limit: Duration,
) -> Result<(), String> {
    let target = address(route, get, container)?;
    let path = get.get("path").and_then(Value::as_str).filter(|path| !path.is_empty()).unwrap_or("/");
    let slash = if path.starts_with('/') { "" } else { "/" };
    let secure = get["scheme"] == "HTTPS";
    let scheme = if secure { "https" } else { "http" };
    let error_prefix = format!("Get \"{scheme}://{target}{slash}{path}\"");
    let mut request = Request::get(format!("{slash}{path}")).header(header::HOST, target.to_string());
    request = request.header(header::USER_AGENT, USER_AGENT).header(header::ACCEPT, "*/*");
    let mut request = request
        .header(header::CONNECTION, "close")
        .body(Body::empty())
        .map_err(|error| format!("{error_prefix}: {error}"))?;
    for custom_header in get.get("httpHeaders").and_then(Value::as_array).into_iter().flatten() {
        let text = |field: &str| custom_header.get(field).and_then(Value::as_str).unwrap_or_default();
        if let (Ok(name), Ok(value)) =
            (text("name").parse::<HeaderName>(), text("value").parse::<HeaderValue>())
        {
            request.headers_mut().insert(name, value);
        }
    }
    let exchange = async {
        let stream = dial(&route.node, target, time_limit)
            .await
            .map_err(|reason| format!("{error_prefix}: {reason}"))?;
        let stream = tls::connection(stream, target.ip(), secure)
            .await
            .map_err(|error| format!("{error_prefix}: {error}"))?;
        let handshake_result = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) =
            handshake_result.map_err(|error| format!("{error_prefix}: {error}"))?;
        tokio::spawn(async move {
            let _ = connection.await;
        });
        sender.send_request(request).await.map_err(|error| format!("{error_prefix}: {error}"))
    };
    let timeout_error = |_| {
        format!("{error_prefix}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)")
    };
    let code = timeout(time_limit, exchange).await.map_err(timeout_error)??.status();
    if code.is_success() || code.is_redirection() {
        return Ok(());
    }
    Err(format!("HTTP probe failed with statuscode: {}", code.as_u16()))
}

/// Runs a probe with the gRPC health checking protocol.
async fn probe_grpc(route: &ProbeRoute, grpc_action: &Value, time_limit: Duration) -> Result<(), String> {
    let port = grpc_action.get("port").and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok());
    let target = SocketAddr::new(route.ip, port.unwrap_or_default());
    let service = grpc_action.get("service").and_then(Value::as_str).unwrap_or_default();
    let timeout_error = |_| {
        format!(
            "timeout: failed to connect service {:?} within {}s: context deadline exceeded",
            target.to_string(),
            time_limit.as_secs()
        )
    };
    match timeout(time_limit, check_health(&route.node, target, service, time_limit))
        .await
        .map_err(timeout_error)?
    {
        Ok(SERVING) => Ok(()),
        Ok(_) => Err("service unhealthy (responded with \"NOT_SERVING\")".to_owned()),
        Err(reason) => Err(reason),
    }
}

async fn check_health(
    node: &Namespace,
    target: SocketAddr,
    service: &str,
    time_limit: Duration,
) -> Result<u8, String> {
    let stream = dial(node, target, time_limit).await?;
    let failed = |error: hyper::Error| format!("error: health rpc failed: {error}");
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.map_err(failed)?;
    tokio::spawn(async move {
        let _ = connection.await;
    });
    let request = Request::post(format!("http://{target}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, USER_AGENT)
        .body(Full::<bytes::Bytes>::from(encode_health_request(service)))
        .map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await.map_err(failed)?;
    let body = Limited::new(response.into_body(), MAX_OUTPUT_BYTES).collect().await;
    let body = body.map_err(|error| format!("error: health rpc failed: {error}"))?.to_bytes();
    Ok(decode_health_status(&body))
}

/// Encodes a gRPC health check request: a compression flag, the length of the message, and a message whose field 1 is the service name.
fn encode_health_request(service: &str) -> Vec<u8> {
    let name: Vec<u8> = service.bytes().take(127).collect();
    let length = |bytes: &[u8]| u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    let message =
        if name.is_empty() { Vec::new() } else { [&[0x0a, length(&name)], name.as_slice()].concat() };
    [&[0, 0, 0, 0, length(&message)], message.as_slice()].concat()
}

/// Returns the status in field 1 of a response, or 0 if the response has no status.
fn decode_health_status(bytes: &[u8]) -> u8 {
    match bytes {
        [0, _, _, _, _, 0x08, state, ..] => *state,
        _ => 0,
    }
}

/// Runs a command in the pod.
async fn probe_exec(place: CommandContext, command: &[&str], time_limit: Duration) -> Result<(), String> {
    let Some((program, arguments)) = command.split_first() else {
        return Err("the probe has no command".to_owned());
    };
    let mut process = Command::new(program);
    process.args(arguments).kill_on_drop(true).stdin(std::process::Stdio::null());
    process.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
    let child =
        sandbox::spawn(place, process).await.map_err(|error| format!("command not started: {error}"))?;
    match timeout(time_limit, child.wait_with_output()).await {
        Err(_) => Err(format!(
            "command timed out: {:?} timed out after {}s",
            command.join(" "),
            time_limit.as_secs()
        )),
        Ok(Err(error)) => Err(error.to_string()),
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => {
            let mut text = [output.stdout, output.stderr].concat();
            text.truncate(MAX_OUTPUT_BYTES);
            Err(String::from_utf8_lossy(&text).into_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_health_messages_are_encoded_and_decoded() {
        assert_eq!(encode_health_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(encode_health_request("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        assert_eq!(decode_health_status(&[0, 0, 0, 0, 2, 0x08, 1]), SERVING);
        assert_eq!(decode_health_status(&[0, 0, 0, 0, 2, 0x08, 2]), 2);
        assert_eq!(decode_health_status(&[0, 0, 0, 0, 0]), 0);
    }
}
