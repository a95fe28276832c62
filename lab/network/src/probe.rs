//! Runs pod probes. HTTP, TCP and gRPC probes connect from the pod's node, and exec probes run inside the pod.
//!
//! Failure messages match the messages in the kubelet's Events. The caller decides when to probe and what to do with the result.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Request, header},
};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use service_lab_apiserver::local::PODS;
use tokio::{net::TcpStream, process::Command, time::timeout};

use crate::{
    follow::{Pods, SETUP_TIMEOUT},
    namespace::Namespace,
    program::has_programs,
    sandbox::{self, CommandContext},
    serving::container_port,
    tls,
};

/// The maximum number of bytes read from a command's output.
const MAX_OUTPUT_BYTES: usize = 10 * 1024;
const USER_AGENT: HeaderValue = HeaderValue::from_static("kube-probe/1.36");

/// The network namespace from which a probe connects, and the pod's address.
struct ProbeRoute {
    node: Namespace,
    ip: IpAddr,
}

impl Pods {
    /// Whether a probe can really run. An exec probe cannot, if it would need the programs and files of the container's image.
    pub fn can_probe(&self, (namespace, name): (&str, &str), container: &Value, probe: &Value) -> bool {
        probe["exec"].is_null()
            || self.local().get(PODS, namespace, name).is_some_and(|pod| has_programs(&pod, container))
    }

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
            timeout(SETUP_TIMEOUT, self.running_target((namespace, name), container_name)).await;
        let (node, ip) = running_target.ok().flatten().ok_or("the container is not running")?;
        if let Some(command) = probe.pointer("/exec/command").and_then(Value::as_array) {
            let command: Vec<&str> = command.iter().filter_map(Value::as_str).collect();
            let command_context = self
                .command_context(namespace, name, container_name)
                .ok_or("the container is not running")?;
            return probe_exec(command_context, &command, time_limit).await;
        }
        let route = ProbeRoute { node, ip };
        if let Some(get) = probe.get("httpGet") {
            probe_http(&route, get, container, time_limit).await
        } else if let Some(socket) = probe.get("tcpSocket").or_else(|| probe.get("grpc")) {
            // The built-in servers do not implement gRPC, so a gRPC probe only connects.
            let target = address(&route, socket, container)?;
            dial(&route.node, target, time_limit).await.map(|_| ())
        } else {
            Err("missing probe handler".to_owned())
        }
    }
}

/// Returns the target of a network probe. The host defaults to the pod's address, and the port is a number or a name.
fn address(route: &ProbeRoute, handler: &Value, container: &Value) -> Result<SocketAddr, String> {
    let port = container_port(container, &handler["port"]).ok_or_else(|| {
        let port = handler["port"].as_str().unwrap_or_default();
        format!("couldn't find port: {port} in container")
    })?;
    let ip = match handler["host"].as_str().unwrap_or_default() {
        "" => route.ip,
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.parse().map_err(|_| "the lab does not resolve a probe's host; use an IP address")?,
    };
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

/// Runs a command in the pod.
async fn probe_exec(
    command_context: CommandContext,
    command: &[&str],
    time_limit: Duration,
) -> Result<(), String> {
    let Some((program, arguments)) = command.split_first() else {
        return Err("the probe has no command".to_owned());
    };
    let mut process = Command::new(program);
    process.args(arguments).kill_on_drop(true).stdin(std::process::Stdio::null());
    process.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
    let child = sandbox::spawn(command_context, process)
        .await
        .map_err(|error| format!("command not started: {error}"))?;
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
            Err(String::from_utf8_lossy_owned(text))
        }
    }
}
