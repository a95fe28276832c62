//! `pods/proxy` and `services/proxy`: HTTP requests that the API server forwards to a pod.
//!
//! Pure functions choose the target address from the objects. The request is sent from the host, which can reach every pod. Response bodies
//! are forwarded unchanged, so links in them are not rewritten.

use std::{net::IpAddr, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use service_lab_apiserver::{
    http::pods::{ParentKind, PodRequest},
    local::{GroupResource, Local, PODS, SERVICES},
};
use tokio::{net::TcpStream, time::timeout};

use crate::{parameters::error_response, tls};

const SLICES: GroupResource = ("discovery.k8s.io", "endpointslices");
/// The timeout for connecting to a pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The headers that are not forwarded: the hop-by-hop headers (RFC 9110, section 7.6.1), and the headers that are meant for the API server.
const DROPPED_HEADERS: [HeaderName; 8] = [
    header::AUTHORIZATION,
    header::CONNECTION,
    header::HOST,
    header::PROXY_AUTHENTICATE,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// The address and port to which a request is forwarded.
pub(crate) type Target = (IpAddr, u16);

/// The reason why a request has no target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TargetError {
    /// The request is invalid.
    Invalid(String),
    /// The Service lacks the requested port, or has no ready endpoint.
    NoEndpoint(String),
}

/// Returns the target of a request. `endpoint_selector` is an arbitrary number that selects one of a Service's endpoints.
pub(crate) fn target(
    local: &Local,
    pod_request: &PodRequest<'_>,
    endpoint_selector: usize,
) -> Result<Target, TargetError> {
    // The field `whose` says whether the request is for a pod or for a Service.
    match pod_request.parent_kind {
        ParentKind::Pod => pod_target(
            &local.get(PODS, pod_request.namespace, pod_request.name).unwrap_or_default(),
            pod_request.port,
        ),
        ParentKind::Service => {
            let service = local.get(SERVICES, pod_request.namespace, pod_request.name).unwrap_or_default();
            let slices = local.list(SLICES, Some(pod_request.namespace));
            service_target(&service, pod_request.name, &slices, pod_request.port, endpoint_selector)
        }
    }
}

fn pod_target(pod: &Value, port: &str) -> Result<Target, TargetError> {
    let ip = pod.pointer("/status/podIP").and_then(Value::as_str).and_then(|ip| ip.parse().ok());
    let ip = ip.ok_or_else(|| TargetError::Invalid("address not allowed".to_owned()))?;
    let first_container_port = || {
        let containers = pod.pointer("/spec/containers").and_then(Value::as_array).into_iter().flatten();
        let mut ports =
            containers.filter_map(|container| container.pointer("/ports/0/containerPort")?.as_u64());
        u16::try_from(ports.next()?).ok()
    };
    let port = match port {
        "" => first_container_port().unwrap_or(80),
        port => port
            .parse()
            .map_err(|_| TargetError::Invalid(format!("invalid pod port {port:?}: must be a number")))?,
    };
    Ok((ip, port))
}

/// Returns a ready endpoint for a Service port, which is specified by name or number.
fn service_target(
    service: &Value,
    name: &str,
    slices: &[Value],
    port: &str,
    endpoint_selector: usize,
) -> Result<Target, TargetError> {
    let name_of = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let port_name = match port.parse::<u64>() {
        Ok(number) => {
            let mut ports = service.pointer("/spec/ports").and_then(Value::as_array).into_iter().flatten();
            let found = ports.find(|service_port| service_port["port"] == number).map(name_of);
            found.ok_or_else(|| {
                TargetError::NoEndpoint(format!("no service port {number} found for service {name:?}"))
            })?
        }
        Err(_) => port.to_owned(),
    };
    let belongs_to_service = |slice: &&Value| {
        slice.pointer("/metadata/labels/kubernetes.io~1service-name").and_then(Value::as_str) == Some(name)
    };
    let mut targets = Vec::new();
    for slice in slices.iter().filter(belongs_to_service) {
        let ports = slice["ports"].as_array().into_iter().flatten();
        let number = ports.filter(|port| name_of(port) == port_name).find_map(|port| port["port"].as_u64());
        let Some(number) = number.and_then(|number| u16::try_from(number).ok()) else { continue };
        let endpoints = slice["endpoints"].as_array().into_iter().flatten();
        let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let addresses = ready.filter_map(|endpoint| endpoint["addresses"][0].as_str()?.parse().ok());
        targets.extend(addresses.map(|ip: IpAddr| (ip, number)));
    }
    match targets.len() {
        0 => Err(TargetError::NoEndpoint(format!("no endpoints available for service {name:?}"))),
        count => Ok(targets[endpoint_selector % count]),
    }
}

/// Forwards the request, over TLS if `secure` is set, and returns the response. `rest` is the part of the path after `/proxy`.
pub(crate) async fn forward_request(
    request: Request,
    to: Result<Target, TargetError>,
    secure: bool,
    rest: &str,
) -> Response {
    let (ip, port) = match to {
        Ok(to) => to,
        Err(TargetError::Invalid(reason)) => return error_response(StatusCode::BAD_REQUEST, &reason),
        Err(TargetError::NoEndpoint(reason)) => {
            return error_response(StatusCode::SERVICE_UNAVAILABLE, &reason);
        }
    };
    let (parts, body) = request.into_parts();
    // Without a trailing slash, the relative links in a page would resolve to the wrong path.
    if rest.is_empty() && matches!(parts.method, Method::GET | Method::HEAD) {
        let query = parts.uri.query().map_or_default(|query| format!("?{query}"));
        let to = [(header::LOCATION, format!("{}/{query}", parts.uri.path()))];
        return (StatusCode::MOVED_PERMANENTLY, to).into_response();
    }
    match exchange(parts, body, (ip, port, secure), rest).await {
        Ok(response) => response,
        Err(reason) => error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("error trying to reach service: {reason}"),
        ),
    }
}

async fn exchange(
    parts: Parts,
    body: Body,
    (ip, port, secure): (IpAddr, u16, bool),
    rest: &str,
) -> Result<Response, Box<dyn std::error::Error + Send + Sync>> {
    let host = std::net::SocketAddr::from((ip, port)).to_string();
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((ip, port))).await;
    let stream = connected.map_err(|_| format!("dial tcp {host}: i/o timeout"))?;
    let stream = stream.map_err(|error| format!("dial tcp {host}: connect: {}", describe_error(&error)))?;
    let stream = timeout(CONNECT_TIMEOUT, tls::connection(stream, ip, secure)).await;
    let stream = stream.map_err(|_| format!("dial tcp {host}: TLS handshake timeout"))??;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        let _ = connection.await;
    });
    let base = parts.uri.path().strip_suffix(rest).unwrap_or_default().to_owned();
    let request = forwarded_request(parts, body, &host, rest)?;
    let mut response = sender.send_request(request).await?.map(Body::new);
    prefix_redirect(response.headers_mut(), &base);
    Ok(response)
}

fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        std::io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        _ => error.to_string(),
    }
}

/// Builds the request that the pod receives.
fn forwarded_request(parts: Parts, body: Body, host: &str, rest: &str) -> Result<Request, axum::http::Error> {
    let query = parts.uri.query().map_or_default(|query| format!("?{query}"));
    let slash = if rest.starts_with('/') { "" } else { "/" };
    let original_path = HeaderValue::from_str(parts.uri.path());
    let mut request =
        Request::builder().method(parts.method).uri(format!("{slash}{rest}{query}")).body(body)?;
    let headers = request.headers_mut();
    *headers = parts.headers;
    if let Some(original_host) = headers.get(header::HOST).cloned() {
        headers.insert(HeaderName::from_static("x-forwarded-host"), original_host);
    }
    for name in &DROPPED_HEADERS {
        headers.remove(name);
    }
    headers.insert(header::HOST, HeaderValue::from_str(host)?);
    if let Ok(original_path) = original_path {
        headers.insert(HeaderName::from_static("x-forwarded-uri"), original_path);
    }
    headers.insert(HeaderName::from_static("x-forwarded-proto"), HeaderValue::from_static("https"));
    Ok(request)
}

/// If the response redirects to an absolute path, prepends the proxy's path `base`, so that the redirect still leads to the pod.
fn prefix_redirect(headers: &mut HeaderMap, base: &str) {
    let to =
        headers.get(header::LOCATION).and_then(|to| to.to_str().ok()).and_then(|to| to.parse::<Uri>().ok());
    let Some(to) = to.filter(|to| to.host().is_none() && to.path().starts_with('/')) else { return };
    if let Ok(to) = HeaderValue::from_str(&format!("{base}{to}")) {
        headers.insert(header::LOCATION, to);
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn target_at(ip: &str, port: u16) -> Target {
        (ip.parse().unwrap(), port)
    }

    #[rstest]
    #[case("", Ok(target_at("10.244.1.2", 8080)))]
    #[case("81", Ok(target_at("10.244.1.2", 81)))]
    #[case("http", Err(TargetError::Invalid("invalid pod port \"http\": must be a number".to_owned())))]
    fn a_pod_proxy_uses_the_requested_port_or_defaults_to_the_first_container_port(
        #[case] port: &str,
        #[case] expected: Result<Target, TargetError>,
    ) {
        let pod = json!({"spec": {"containers": [{"name": "a"}, {"ports": [{"containerPort": 8080}]}]},
            "status": {"podIP": "10.244.1.2"}});
        assert_eq!(pod_target(&pod, port), expected);
        assert!(pod_target(&json!({}), port).is_err());
    }

    #[rstest]
    #[case("", 0, Err(TargetError::NoEndpoint("no endpoints available for service \"web\"".to_owned())))]
    #[case("http", 0, Ok(target_at("10.244.1.2", 8080)))]
    #[case("http", 3, Ok(target_at("10.244.2.2", 8080)))]
    #[case("80", 0, Ok(target_at("10.244.1.2", 8080)))]
    #[case("81", 0, Err(TargetError::NoEndpoint("no service port 81 found for service \"web\"".to_owned())))]
    fn a_service_proxy_uses_a_ready_endpoint(
        #[case] port: &str,
        #[case] endpoint_selector: usize,
        #[case] expected: Result<Target, TargetError>,
    ) {
        let service = json!({"spec": {"ports": [{"name": "http", "port": 80}]}});
        let slice = |name: &str, ips: &[(&str, bool)]| {
            let endpoints: Vec<_> = ips
                .iter()
                .map(|(ip, ready)| json!({"addresses": [ip], "conditions": {"ready": ready}}))
                .collect();
            json!({"metadata": {"labels": {"kubernetes.io/service-name": name}},
                "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints})
        };
        let slices = [
            slice("other", &[("10.244.9.9", true)]),
            slice("web", &[("10.244.1.2", true), ("10.244.1.3", false)]),
            slice("web", &[("10.244.2.2", true)]),
        ];
        assert_eq!(service_target(&service, "web", &slices, port, endpoint_selector), expected);
    }

    #[test]
    fn the_pod_receives_neither_the_proxy_prefix_nor_the_token() {
        let builder = Request::builder()
            .uri("/api/v1/namespaces/a/pods/b/proxy/x%20y?z=1")
            .header(header::AUTHORIZATION, "Bearer secret")
            .header(header::HOST, "127.0.0.1:6443")
            .header("x-own", "kept");
        let (parts, body) = builder.body(Body::empty()).unwrap().into_parts();
        let forwarded = forwarded_request(parts, body, "10.244.1.2:80", "/x%20y").unwrap();
        assert_eq!(forwarded.uri(), "/x%20y?z=1");
        let header_value =
            |name: &str| forwarded.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
        assert_eq!((header_value("authorization"), header_value("x-own")), (None, Some("kept".to_owned())));
        assert_eq!(header_value("host").as_deref(), Some("10.244.1.2:80"));
        assert_eq!(
            header_value("x-forwarded-uri").as_deref(),
            Some("/api/v1/namespaces/a/pods/b/proxy/x%20y")
        );
    }

    #[rstest]
    #[case("/next?a=b", "/base/next?a=b")]
    #[case("http://elsewhere.example/x", "http://elsewhere.example/x")]
    fn a_redirect_to_a_path_gets_the_proxy_prefix(#[case] to: &str, #[case] expected: &str) {
        let mut headers = HeaderMap::new();
        headers.insert(header::LOCATION, HeaderValue::from_str(to).unwrap());
        prefix_redirect(&mut headers, "/base");
        assert_eq!(headers[header::LOCATION], expected);
    }
}
