//! The query parameters of a pod subresource request, and the response that rejects such a request.

use axum::{
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};

/// Returns an error response with a `Status` body, as Kubernetes clients expect.
pub(crate) fn error_response(code: StatusCode, message: &str) -> Response {
    let reason = if code == StatusCode::SERVICE_UNAVAILABLE { "ServiceUnavailable" } else { "BadRequest" };
    let status = serde_json::json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code.as_u16()});
    (code, [(CONTENT_TYPE, "application/json")], status.to_string()).into_response()
}

/// The query parameters of a request, in order. A name may appear several times.
#[derive(Debug, Default, Clone)]
pub(crate) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Parses a query string, given without the leading `?`.
    pub(crate) fn of(query: &str) -> Self {
        let uri = format!("/?{query}").parse::<axum::http::Uri>().unwrap_or_default();
        let read = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&uri);
        Self(read.map_or_default(|axum::extract::Query(all)| all))
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.all(name).last().is_some_and(|value| matches!(value, "true" | "True" | "1"))
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, String> {
        self.all(name)
            .last()
            .map(|text| text.parse().map_err(|_| format!("{name}: {text:?} is not a number")))
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_may_be_repeated() {
        let query = Parameters::of("command=sh&command=-c&command=echo%20a&stdout=true&stdin=false");
        assert_eq!(query.all("command").collect::<Vec<_>>(), ["sh", "-c", "echo a"]);
        assert!(query.flag("stdout") && !query.flag("stdin") && !query.flag("tty"));
    }
}
