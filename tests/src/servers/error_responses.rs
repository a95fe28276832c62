//! Builds the error responses that the test proxies send. They imitate the responses of kube-apiserver.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};

const JSON: &str = "application/json";
const MESSAGE: &str = "injected fault";

fn status(code: u16) -> Value {
    let reason = match code {
        403 => "Forbidden",
        410 => "Expired",
        _ => "InternalError",
    };
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": MESSAGE})
}

fn response(code: u16, content_type: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns the response to a rejected request. A 429 imitates API Priority and Fairness, which sends a plain-text body and puts the retry
/// delay only in a header.
pub(crate) fn rejection(code: u16) -> Response<Bytes> {
    if code != 429 {
        return response(code, JSON, status(code).to_string().into());
    }
    let mut response = response(code, "text/plain", "Too many requests, please try again later.\n".into());
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

/// Returns the response to a new watch whose resource version has expired. The status is 200, and the only event is the error.
pub(crate) fn expired_watch() -> Response<Bytes> {
    response(200, JSON, expired_event(JSON))
}

/// Returns the error event that ends an expired watch, encoded in the given content type.
pub(crate) fn expired_event(content_type: &str) -> Bytes {
    if !content_type.contains("protobuf") {
        return format!("{}\n", json!({"type": "ERROR", "object": status(410)})).into();
    }
    // Field 6 of Status is the code, and 410 is 0x9a 0x03 as a varint.
    let code = vec![6 << 3, 0x9a, 0x03];
    let status = [field(2, b"Failure"), field(3, MESSAGE.as_bytes()), field(4, b"Expired"), code].concat();
    let type_meta = [field(1, b"v1"), field(2, b"Status")].concat();
    let object = [b"k8s\0".to_vec(), field(1, &type_meta), field(2, &status)].concat();
    let event = [field(1, b"ERROR"), field(2, &field(1, &object))].concat();
    [vec![0, 0, 0, short_length(&event)], event].concat().into()
}

/// A length-delimited protobuf field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, short_length(content)], content].concat()
}

/// Returns the length of `content` as one byte. That is enough, because every message in this file is shorter than 128 bytes.
fn short_length(content: &[u8]) -> u8 {
    content.len().to_le_bytes()[0]
}
