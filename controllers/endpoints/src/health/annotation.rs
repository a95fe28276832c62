//! The annotation with which an EndpointSlice opts in to health checks. Its value is a probe like those in a pod's spec, written in JSON or
//! YAML.

use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;
use serde_json::Value;
use service_api::keys;

/// The annotation's key.
pub const HEALTH_CHECK: &str = "service-control-plane.io/health-check";
/// When the controller overrides an endpoint's conditions, it saves the old values in this annotation, as a JSON object keyed by address.
pub const ORIGINAL_CONDITIONS: &str = "service-control-plane.io/original-conditions";
const MAX_BYTES: usize = 4096;
const MAX_VALUE: u32 = 86_400;

/// Why a slice is not checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCheck {
    /// The annotation is too long.
    #[error("it is longer than {MAX_BYTES} bytes")]
    TooLong,
    /// The annotation is not a probe, or has fields that are not supported.
    #[error("it is not a supported probe: {0}")]
    Syntax(String),
    /// The probe has neither `tcpSocket` nor `httpGet`, or has both.
    #[error("it must have either tcpSocket or httpGet")]
    Handler,
    /// A time or threshold is too large.
    #[error("{0} must be at most {MAX_VALUE}")]
    TooLarge(&'static str),
    /// The probe's port is not a TCP port of the slice.
    #[error(
        "port {0} is not a TCP port of this EndpointSlice; use the name or number of one of the slice's TCP ports"
    )]
    Port(String),
    /// The HTTP request has an unsupported header, or invalid characters in its path or host.
    #[error("httpGet may have only a Host header; the path and the Host header must be ASCII without spaces")]
    Request,
    /// The slice has DNS names instead of IP addresses.
    #[error("only IPv4 and IPv6 endpoints can be checked")]
    AddressType,
    /// Another controller manages the slice, and would undo any change to the endpoints' conditions.
    #[error("{}", managed_by(.0))]
    Managed(String),
}

fn managed_by(manager: &str) -> String {
    if manager == keys::MIRROR_MANAGER {
        "an Endpoints object cannot be checked; convert it to an EndpointSlice with the annotation, and then delete the Endpoints object".to_owned()
    } else {
        format!("{manager} manages this EndpointSlice; only hand-written slices can be checked")
    }
}

/// A valid health check, with the kubelet's defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub(crate) port: u16,
    pub(crate) http: Option<HttpRequest>,
    pub(crate) initial_delay: Duration,
    pub(crate) period: Duration,
    pub(crate) timeout: Duration,
    pub(crate) success_threshold: u32,
    pub(crate) failure_threshold: u32,
    /// If this is true and all endpoints of the Service fail, they stay ready.
    pub(crate) fails_open: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpRequest {
    pub(crate) path: String,
    pub(crate) host: Option<String>,
    pub(crate) uses_tls: bool,
}

/// The probe as it is written in the annotation. As in a pod's probe, a value of zero selects the default.
#[derive(Default, Deserialize)]
#[serde(
    rename_all = "camelCase",
    deny_unknown_fields,
    default,
    expecting = "an object with tcpSocket or httpGet"
)]
struct Probe {
    tcp_socket: Option<TcpSocket>,
    http_get: Option<HttpGet>,
    initial_delay_seconds: u32,
    period_seconds: u32,
    timeout_seconds: u32,
    success_threshold: u32,
    failure_threshold: u32,
    fail_open: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a port")]
struct TcpSocket {
    port: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with a port")]
struct HttpGet {
    port: Value,
    #[serde(default)]
    path: String,
    scheme: Option<Scheme>,
    #[serde(default)]
    http_headers: Vec<Header>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "UPPERCASE")]
enum Scheme {
    Http,
    Https,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a name and a value")]
struct Header {
    name: String,
    value: String,
}

impl HealthCheck {
    /// The check of a slice, or `None` if it has no annotation.
    pub fn of(slice: &EndpointSlice) -> Option<Result<Self, InvalidCheck>> {
        Some(Self::parse(slice.metadata.annotations.as_ref()?.get(HEALTH_CHECK)?, slice))
    }

    fn parse(text: &str, slice: &EndpointSlice) -> Result<Self, InvalidCheck> {
        let manager = slice.metadata.labels.as_ref().and_then(|labels| labels.get(keys::MANAGED_BY));
        if let Some(manager) =
            manager.filter(|name| [keys::SLICE_MANAGER, keys::MIRROR_MANAGER].contains(&name.as_str()))
        {
            return Err(InvalidCheck::Managed(manager.clone()));
        }
        if !matches!(&*slice.address_type, "IPv4" | "IPv6") {
            return Err(InvalidCheck::AddressType);
        }
        if text.len() > MAX_BYTES {
            return Err(InvalidCheck::TooLong);
        }
        let value: Value = serde_json::from_str(text)
            .or_else(|_| service_yaml::parse(text, serde_saphyr::Options::default()))
            .map_err(|error| malformed(&error))?;
        let probe: Probe = serde_path_to_error::deserialize(value).map_err(|error| unsupported(&error))?;
        let (port, http) = match (probe.tcp_socket, probe.http_get) {
            (Some(tcp), None) => (tcp.port, None),
            (None, Some(http)) => (http.port.clone(), Some(http.request()?)),
            _ => return Err(InvalidCheck::Handler),
        };
        let number = |field, value, default| match value {
            0 => Ok(default),
            1..=MAX_VALUE => Ok(value),
            _ => Err(InvalidCheck::TooLarge(field)),
        };
        let seconds = |field, value, default| {
            number(field, value, default).map(|value| Duration::from_secs(value.into()))
        };
        Ok(Self {
            port: resolve_port(&port, slice).ok_or_else(|| InvalidCheck::Port(port.to_string()))?,
            http,
            initial_delay: seconds("initialDelaySeconds", probe.initial_delay_seconds, 0)?,
            period: seconds("periodSeconds", probe.period_seconds, 10)?,
            timeout: seconds("timeoutSeconds", probe.timeout_seconds, 1)?,
            success_threshold: number("successThreshold", probe.success_threshold, 1)?,
            failure_threshold: number("failureThreshold", probe.failure_threshold, 3)?,
            fails_open: probe.fail_open != Some(false),
        })
    }
}

impl HttpGet {
    fn request(self) -> Result<HttpRequest, InvalidCheck> {
        let path = format!("/{}", self.path.trim_prefix('/'));
        let host = match &self.http_headers[..] {
            [] => None,
            [header] if header.name.eq_ignore_ascii_case("host") => Some(header.value.clone()),
            _ => return Err(InvalidCheck::Request),
        };
        let is_plain = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_plain(&path) || !host.iter().all(is_plain) || path.parse::<http::uri::PathAndQuery>().is_err()
        {
            return Err(InvalidCheck::Request);
        }
        Ok(HttpRequest { path, host, uses_tls: self.scheme == Some(Scheme::Https) })
    }
}

/// Gives only the position of a syntax error, because the parser's message quotes the annotation, which may contain a credential.
fn malformed(error: &serde_saphyr::Error) -> InvalidCheck {
    let position = error.location().map(|at| format!(" at line {}, column {}", at.line(), at.column()));
    InvalidCheck::Syntax(format!("invalid JSON or YAML{}", position.unwrap_or_default()))
}

/// Describes an error by the name of the field, without its value. The value may be a credential, and the message reaches logs, Events and
/// the web UI.
fn unsupported(error: &serde_path_to_error::Error<serde_json::Error>) -> InvalidCheck {
    let cause = error.inner().to_string();
    let message = match cause.rsplit_once(", expected ") {
        Some((found, _)) if found.starts_with("unknown field") => cause,
        Some((_, expected)) if error.path().iter().next().is_none() => format!("expected {expected}"),
        Some((_, expected)) => format!("{}: expected {expected}", error.path()),
        None => cause,
    };
    InvalidCheck::Syntax(message.chars().take_while(|c| !c.is_control()).take(300).collect())
}

fn resolve_port(port: &Value, slice: &EndpointSlice) -> Option<u16> {
    let text = port.as_str().map_or_else(|| port.to_string(), str::to_owned);
    let mut tcp =
        slice.ports.iter().flatten().filter(|port| port.protocol.as_deref().is_none_or(|name| name == "TCP"));
    let found = tcp.find(|port| {
        port.name.as_ref() == Some(&text) || text.parse().is_ok_and(|number| port.port == Some(number))
    });
    found?.port?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<HealthCheck, InvalidCheck> {
        let slice = json!({"metadata": {"annotations": {HEALTH_CHECK: text}}, "addressType": "IPv4", "endpoints": [],
            "ports": [{"name": "api", "port": 8080}, {"name": "dns", "port": 53, "protocol": "UDP"}]});
        HealthCheck::of(&serde_json::from_value(slice).unwrap()).unwrap()
    }

    #[rstest]
    #[case("{\"tcpSocket\":\t{\"port\": \"api\"}}")]
    #[case("tcpSocket:\r\n  port: 8080 # the API\r\nperiodSeconds: 0\r\n")]
    #[case("{tcpSocket: {port: '8080'}}")]
    fn json_and_yaml_get_the_kubelets_defaults(#[case] text: &str) {
        let check = parse(text).unwrap();
        assert_eq!((check.port, check.period.as_secs(), check.timeout.as_secs()), (8080, 10, 1));
        assert_eq!((check.success_threshold, check.failure_threshold, check.fails_open), (1, 3, true));
    }

    #[rstest]
    #[case("http://user:54321@db/", "expected an object with tcpSocket or httpGet")]
    #[case("httpGet: http://user:54321@db/", "httpGet: expected an object with a port")]
    #[case(
        "httpGet: {port: api, httpHeaders: ['Token: a, expected 54321']}",
        "httpGet.httpHeaders[0]: expected"
    )]
    #[case("httpGet: {port: api, httpHeaders: [{name: Token, value: 54321}]}", "value: expected a string")]
    #[case("httpGet: {port: api, scheme: 'http://user:54321@db'}", "expected `HTTP` or `HTTPS`")]
    #[case("httpGet:\n  path: *54321", "at line 2")]
    fn a_message_does_not_quote_a_value(#[case] text: &str, #[case] expected: &str) {
        let message = parse(text).unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains("54321"), "{message}");
    }

    #[rstest]
    #[case("yes please", "not a supported probe")]
    #[case("{", "not a supported probe")]
    #[case("{}", "either tcpSocket or httpGet")]
    #[case("{exec: {command: [ls]}}", "unknown field `exec`")]
    #[case("{tcpSocket: {port: api, host: elsewhere}}", "unknown field `host`")]
    #[case("{tcpSocket: {port: 22}}", "port 22 is not a TCP port")]
    #[case("{tcpSocket: {port: dns}}", "is not a TCP port")]
    #[case("{tcpSocket: {port: api}, periodSeconds: -1}", "not a supported probe")]
    #[case("{tcpSocket: {port: api}, periodSeconds: 4000000000}", "at most 86400")]
    #[case(r#"{httpGet: {port: api, path: "/ HTTP/1.1\r\n"}}"#, "without spaces")]
    #[case("{httpGet: {port: api, httpHeaders: [{name: Cookie, value: a}]}}", "only a Host header")]
    fn an_invalid_check_is_rejected_with_a_one_line_reason(#[case] text: &str, #[case] expected: &str) {
        let message = parse(text).unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains('\n'), "{message}");
    }
}
