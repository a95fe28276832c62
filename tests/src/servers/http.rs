//! A small HTTP/1.1 client for one server. It reuses one connection, and opens another connection for each watch.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http1::SendRequest};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Mutex,
    time::timeout,
};
use tokio_rustls::TlsConnector;

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL is not a valid server URL.
    #[error("{0:?} is not a valid server URL: it must be http://host:port or https://host:port")]
    Url(String),
    /// The connection could not be established.
    #[error("cannot connect to {0}: {1}")]
    Connect(String, std::io::Error),
    /// The connection failed or was closed.
    #[error("no response: {0}")]
    Connection(#[from] hyper::Error),
    /// The request is invalid.
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    /// The request timed out.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
}

/// A server's address and credentials.
#[derive(Debug, Clone)]
pub struct Target {
    /// `host:port`.
    pub authority: String,
    /// The TLS configuration, for HTTPS.
    pub tls: Option<Arc<ClientConfig>>,
    /// The bearer token.
    pub token: Option<String>,
}

impl Target {
    /// Creates a target from a URL. `tls` is used only for HTTPS.
    pub fn new(url: &str, tls: Arc<ClientConfig>, token: Option<String>) -> Result<Self, HttpError> {
        let invalid_url = || HttpError::Url(url.to_owned());
        let uri: http::Uri = url.parse().map_err(|_| invalid_url())?;
        let (port, tls) = match uri.scheme_str() {
            Some("http") => (80, None),
            Some("https") => (443, Some(tls)),
            _ => return Err(invalid_url()),
        };
        let authority = uri.authority().ok_or_else(invalid_url)?;
        let authority = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(port));
        Ok(Self { authority, tls, token })
    }

    /// The URL of the server.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.authority)
    }

    /// Reuses `idle_connection`, the connection of an earlier request, if the server has not closed it. Otherwise opens a new connection.
    async fn reconnect(
        &self,
        idle_connection: Option<SendRequest<Full<Bytes>>>,
    ) -> Result<SendRequest<Full<Bytes>>, HttpError> {
        if let Some(mut sender) = idle_connection
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        self.connect().await
    }

    /// Opens a connection, and spawns a task that drives it.
    pub async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, HttpError> {
        let failed = |error| HttpError::Connect(self.authority.clone(), error);
        let stream = TcpStream::connect(&self.authority).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let Some(tls) = &self.tls else { return handshake(stream).await };
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(|_| HttpError::Url(self.authority.clone()))?;
        handshake(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await.map_err(failed)?).await
    }
}

async fn handshake<S>(stream: S) -> Result<SendRequest<Full<Bytes>>, HttpError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task's result is ignored, because the next request finds out whether the connection has closed.
    tokio::spawn(connection);
    Ok(sender)
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// Status code.
    pub code: u16,
    /// Headers.
    pub headers: HeaderMap,
    /// The raw body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Returns the body as JSON, or as a string if it is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&self.body).into_owned()))
    }

    /// The texts of the `Warning` headers.
    pub fn warnings(&self) -> Vec<String> {
        warnings(&self.headers)
    }
}

/// The texts of all `Warning` headers in order.
pub fn warnings(headers: &HeaderMap) -> Vec<String> {
    headers
        .get_all(header::WARNING)
        .iter()
        .map(|value| warning_text(&String::from_utf8_lossy(value.as_bytes())))
        .collect()
}

/// Extracts the text from a `299 - "text"` header, in which quotes and backslashes are escaped with a backslash.
fn warning_text(header: &str) -> String {
    let Some((_, quoted)) = header.split_once('"') else { return header.to_owned() };
    let mut text = String::new();
    let mut characters = quoted.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => break,
            '\\' => text.extend(characters.next()),
            character => text.push(character),
        }
    }
    text
}

/// A client of one server.
#[derive(Debug)]
pub struct Client {
    target: Target,
    idle_connection: Mutex<Option<SendRequest<Full<Bytes>>>>,
}

impl Client {
    /// Creates a client, which connects when it sends its first request.
    pub fn new(target: Target) -> Self {
        Self { target, idle_connection: Mutex::new(None) }
    }

    /// Returns the server's address and credentials.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Sends a request and reads the whole response.
    pub async fn send(&self, request: Request<Bytes>) -> Result<HttpResponse, HttpError> {
        with_timeout(async {
            let mut idle_connection = self.idle_connection.lock().await;
            let mut sender = self.target.reconnect(idle_connection.take()).await?;
            let response = sender.send_request(self.with_host_and_token(request)?).await?;
            let reply = collect(response).await?;
            *idle_connection = Some(sender);
            Ok(reply)
        })
        .await
    }

    /// Sends a request over a new connection, and returns the response without reading its body.
    pub async fn open(&self, request: Request<Bytes>) -> Result<Response<Incoming>, HttpError> {
        with_timeout(async {
            let mut sender = self.target.connect().await?;
            Ok(sender.send_request(self.with_host_and_token(request)?).await?)
        })
        .await
    }

    /// Sends a request on behalf of a proxy's client, without a timeout. The next request waits until the response's body has been read or
    /// dropped.
    pub(crate) async fn forward(&self, request: Request<Bytes>) -> Result<Response<Incoming>, HttpError> {
        let mut idle_connection = self.idle_connection.lock().await;
        let mut sender = self.target.reconnect(idle_connection.take()).await?;
        let response = sender.send_request(self.with_host_and_token(request)?).await?;
        *idle_connection = Some(sender);
        Ok(response)
    }

    /// Sends a GET request, and returns the status code and the body as JSON.
    pub async fn get(&self, path: &str) -> Result<(u16, Value), HttpError> {
        let response = self.send(request("GET", path, Bytes::new())?).await?;
        Ok((response.code, response.json()))
    }

    /// Sends a request with a JSON body, or without a body if `body` is null. A PATCH is sent as a merge patch.
    pub async fn call(&self, method: &str, path: &str, body: &Value) -> Result<(u16, Value), HttpError> {
        let text = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        let mut request = request(method, path, text)?;
        let content_type =
            if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        request.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
        let response = self.send(request).await?;
        Ok((response.code, response.json()))
    }

    fn with_host_and_token(&self, request: Request<Bytes>) -> Result<Request<Full<Bytes>>, HttpError> {
        let mut request = request.map(Full::new);
        let value = |text: &str| header::HeaderValue::from_str(text).map_err(http::Error::from);
        request.headers_mut().insert(header::HOST, value(&self.target.authority)?);
        if let Some(token) = &self.target.token {
            request.headers_mut().insert(header::AUTHORIZATION, value(&format!("Bearer {token}"))?);
        }
        Ok(request)
    }
}

/// A request without headers.
pub fn request(method: &str, path: &str, body: Bytes) -> Result<Request<Bytes>, HttpError> {
    Ok(Request::builder().method(method).uri(path).body(body)?)
}

/// Reads a response to its end.
pub async fn collect(response: Response<Incoming>) -> Result<HttpResponse, HttpError> {
    let (parts, body) = response.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(HttpResponse { code: parts.status.as_u16(), headers: parts.headers, body })
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, HttpError>>) -> Result<T, HttpError> {
    timeout(TIMEOUT, work).await.unwrap_or(Err(HttpError::Timeout(TIMEOUT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_warning_is_unquoted() {
        assert_eq!(warning_text(r#"299 - "spec.a: \"x\" is \\ b""#), r#"spec.a: "x" is \ b"#);
        assert_eq!(warning_text("299 - plain"), "299 - plain");
    }

    #[test]
    fn target_accepts_only_http_and_https_urls() {
        let tls = crate::servers::tls::trusting_any_server().unwrap();
        let target = |url| Target::new(url, Arc::clone(&tls), None);
        assert_eq!(target("https://127.0.0.1:6443").unwrap().url(), "https://127.0.0.1:6443");
        assert_eq!(target("http://localhost").unwrap().url(), "http://localhost:80");
        assert!(target("127.0.0.1:6443").is_err());
        assert!(target("ftp://a").is_err());
    }
}
