//! `/dial` of `agnhost netexec`: one pod sends requests to another pod and reports the responses. The functions in this module block, so
//! they need their own thread.

use std::{
    collections::HashMap,
    io::{self, Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _},
    time::Duration,
};

use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};

use super::{MAX_DATAGRAM_BYTES, MAX_OUTPUT_BYTES};
use crate::{namespace::Namespace, sctp};

/// The timeout for connecting to the target, and for reading its response.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum value of the parameter `tries`.
const MAX_TRIES: usize = 100;

/// The parameters of a `/dial` request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DialRequest {
    host: String,
    port: u16,
    request: String,
    protocol: DialProtocol,
    tries: usize,
}

/// The protocol that is used to reach the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialProtocol {
    Http,
    Udp,
    Sctp,
}

impl DialRequest {
    fn of(query: &HashMap<String, String>) -> Result<Self, String> {
        let parameter = |name: &str| query.get(name).map_or_default(|text| text.trim());
        let (host, request) = (parameter("host").trim_matches(['[', ']']), parameter("request"));
        if host.is_empty() {
            return Err("host is required".to_owned());
        }
        if request.is_empty() {
            return Err("request is required".to_owned());
        }
        let port = parameter("port")
            .parse()
            .map_err(|_| format!("port: {:?} is not a valid port", parameter("port")))?;
        let protocol = match parameter("protocol") {
            "" | "http" => DialProtocol::Http,
            "udp" => DialProtocol::Udp,
            "sctp" => DialProtocol::Sctp,
            other => return Err(format!("protocol: {other:?} is not one of http, udp or sctp")),
        };
        let tries = match parameter("tries") {
            "" => 1,
            text => text.parse().map_err(|_| format!("tries: {text:?} is not a number"))?,
        };
        if !(1..=MAX_TRIES).contains(&tries) {
            return Err(format!("tries: {tries} is not between 1 and {MAX_TRIES}"));
        }
        Ok(Self { host: host.to_owned(), port, request: request.to_owned(), protocol, tries })
    }
}

/// Sends a request to another pod `tries` times. Returns the responses and errors, with a status that shows whether the last try succeeded.
pub(super) fn dial(namespace: &Namespace, query: &HashMap<String, String>) -> (StatusCode, Value) {
    let dial_request = match DialRequest::of(query) {
        Ok(dial_request) => dial_request,
        Err(reason) => return (StatusCode::BAD_REQUEST, json!({"errors": [reason]})),
    };
    let (mut responses, mut errors, mut last_status) = (Vec::new(), Vec::new(), StatusCode::OK);
    for _ in 0..dial_request.tries {
        let outcome = namespace.within(|| {
            let target = resolve_target(&dial_request)?;
            match dial_request.protocol {
                DialProtocol::Http => dial_http(target, &dial_request.request),
                DialProtocol::Udp => dial_udp(target, &dial_request.request),
                DialProtocol::Sctp => dial_sctp(target, &dial_request.request),
            }
        });
        last_status = if outcome.is_ok() { StatusCode::OK } else { StatusCode::EXPECTATION_FAILED };
        match outcome {
            Ok(text) => responses.push(text),
            Err(error) => errors.push(error.to_string()),
        }
    }
    let mut reply = json!({"responses": responses});
    if !errors.is_empty() {
        reply["errors"] = json!(errors);
    }
    (last_status, reply)
}

/// Sends a request to each address in the comma-separated list `ips`. Checks that each receiver sees one of this pod's addresses as the
/// source address.
pub(super) fn check_source_address(
    namespace: &Namespace,
    pod_addresses: &[IpAddr],
    ips: &str,
    port: u16,
) -> Result<(), String> {
    for ip in ips.split(',').map(str::trim) {
        let target: IpAddr = ip.parse().map_err(|_| format!("{ip:?} is not a valid IP address\n"))?;
        let outcome = namespace.within(|| dial_http(SocketAddr::new(target, port), "whoami"));
        let seen = outcome.map_err(|error| format!("{ip}: {error}\n"))?;
        if !seen.trim().parse().is_ok_and(|seen: IpAddr| pod_addresses.contains(&seen)) {
            return Err(format!(
                "{ip} sees the source address {seen:?}, which is not an address of this pod\n"
            ));
        }
    }
    Ok(())
}

fn resolve_target(dial_request: &DialRequest) -> io::Result<SocketAddr> {
    if let Ok(ip) = dial_request.host.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, dial_request.port));
    }
    let mut found = (dial_request.host.as_str(), dial_request.port).to_socket_addrs()?;
    found.next().ok_or_else(|| io::Error::other(format!("lookup {}: no such host", dial_request.host)))
}

fn dial_http(target: SocketAddr, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&target, DIAL_TIMEOUT)?;
    stream.set_read_timeout(Some(DIAL_TIMEOUT))?;
    let path: Uri = format!("/{}", request.trim_start_matches('/')).parse().map_err(io::Error::other)?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {target}\r\n\r\n")?;
    let mut reply = String::new();
    stream.take(MAX_OUTPUT_BYTES as u64).read_to_string(&mut reply)?;
    let (head, body) = reply.split_once("\r\n\r\n").unwrap_or((&reply, ""));
    if head.split(' ').nth(1) == Some("200") {
        Ok(body.to_owned())
    } else {
        Err(io::Error::other(head.lines().next().unwrap_or("no response").to_owned()))
    }
}

fn dial_udp(target: SocketAddr, request: &str) -> io::Result<String> {
    let unspecified_ip: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((unspecified_ip, 0))?;
    socket.set_read_timeout(Some(DIAL_TIMEOUT))?;
    socket.send_to(request.as_bytes(), target)?;
    let mut buffer = [0; MAX_DATAGRAM_BYTES];
    let (length, _) = socket.recv_from(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

fn dial_sctp(target: SocketAddr, request: &str) -> io::Result<String> {
    let mut stream = sctp::connect(target, DIAL_TIMEOUT)?;
    stream.set_read_timeout(Some(DIAL_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut buffer = [0; MAX_DATAGRAM_BYTES];
    let length = stream.read(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn query(text: &str) -> HashMap<String, String> {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[rstest]
    #[case("host=10.0.0.1&port=80&request=hostname", Some((DialProtocol::Http, 1)))]
    #[case("host=[fd00::1]&port=80&request=hostname&protocol=udp&tries=3", Some((DialProtocol::Udp, 3)))]
    #[case("host=10.0.0.1&port=80&request=hostname&protocol=sctp", Some((DialProtocol::Sctp, 1)))]
    #[case("host=10.0.0.1&port=80", None)]
    #[case("port=80&request=hostname", None)]
    #[case("host=10.0.0.1&port=x&request=hostname", None)]
    #[case("host=10.0.0.1&port=80&request=hostname&protocol=smtp", None)]
    #[case("host=10.0.0.1&port=80&request=hostname&tries=0", None)]
    #[case("host=10.0.0.1&port=80&request=hostname&tries=101", None)]
    fn dial_parameters_are_parsed(#[case] text: &str, #[case] expected: Option<(DialProtocol, usize)>) {
        assert_eq!(
            DialRequest::of(&query(text))
                .ok()
                .map(|dial_request| (dial_request.protocol, dial_request.tries)),
            expected
        );
    }
}
