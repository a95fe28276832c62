//! Parses the file that `--tracing-config-file` names. It holds a `TracingConfiguration`, in the same format as for Kubernetes components.
//!
//! This module does no I/O. It turns text into a validated configuration (apiserver.config.k8s.io/v1 `TracingConfiguration`).

use serde::Deserialize;
use service_client::settings_file;

/// The default endpoint, on OTLP's port for gRPC.
const DEFAULT_ENDPOINT: &str = "localhost:4317";
/// The sampling rate at which all traces are kept.
const MILLION: i32 = 1_000_000;

/// Where spans go and how many traces are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TracingConfig {
    /// The collector, as a URL.
    pub(crate) endpoint: String,
    /// The number of traces that are sampled per million, from 0 to 1,000,000.
    pub(crate) sampling_rate_per_million: u32,
}

/// Why a file is not a valid tracing configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TracingConfigError {
    /// The file is not valid YAML, or has unknown fields.
    #[error("{0}")]
    Yaml(String),
    /// The file contains another kind of object.
    #[error("{api_version} {kind} is not apiserver.config.k8s.io/v1 TracingConfiguration (or v1beta1)")]
    Kind {
        /// The file's `apiVersion`.
        api_version: String,
        /// The file's `kind`.
        kind: String,
    },
    /// An endpoint that cannot be used.
    #[error("endpoint: {0:?} is not HOST:PORT; spans are sent over gRPC without TLS")]
    Endpoint(String),
    /// A rate out of range.
    #[error("samplingRatePerMillion: {0} is not between 0 and 1000000")]
    Rate(i32),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    endpoint: Option<String>,
    sampling_rate_per_million: Option<i32>,
}

impl TracingConfig {
    /// Reads a file's text, YAML or JSON.
    ///
    /// If the file has no endpoint, the result of `fallback` is used, or else the default endpoint.
    pub(super) fn parse(
        text: &str,
        fallback: impl FnOnce() -> Option<String>,
    ) -> Result<Self, TracingConfigError> {
        let file: File =
            settings_file::parse(text).map_err(|error| TracingConfigError::Yaml(error.to_string()))?;
        let supported = ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1"];
        if !supported.contains(&file.api_version.as_str()) || file.kind != "TracingConfiguration" {
            return Err(TracingConfigError::Kind { api_version: file.api_version, kind: file.kind });
        }
        let rate = file.sampling_rate_per_million.unwrap_or(0);
        let sampling_rate_per_million =
            u32::try_from(rate).ok().filter(|_| rate <= MILLION).ok_or(TracingConfigError::Rate(rate))?;
        let endpoint = url(file.endpoint.or_else(fallback).as_deref().unwrap_or(DEFAULT_ENDPOINT))?;
        Ok(Self { endpoint, sampling_rate_per_million })
    }

    /// Whether the trace with this ID is sampled. IDs are uniformly distributed, and a trace that is sampled at one rate is also sampled at
    /// every higher rate.
    #[must_use]
    pub(crate) fn keeps(&self, id: u64) -> bool {
        let limit = (u128::from(self.sampling_rate_per_million) << 64) / 1_000_000;
        u128::from(id) < limit
    }
}

/// Converts `HOST:PORT` to a URL. Like upstream, this also accepts a `dns:` prefix. A user and a password are left out, because the
/// exporter does not send them and the URL is logged.
pub(super) fn url(endpoint: &str) -> Result<String, TracingConfigError> {
    let invalid_endpoint = || TracingConfigError::Endpoint(endpoint.to_owned());
    let rest =
        ["dns:///", "dns://", "dns:", "http://"].iter().find_map(|scheme| endpoint.strip_prefix(scheme));
    let uri: http::Uri =
        format!("http://{}", rest.unwrap_or(endpoint)).parse().map_err(|_| invalid_endpoint())?;
    match (uri.host(), uri.port_u16(), uri.path()) {
        (Some(host), Some(port @ 1..), "" | "/") if !host.is_empty() => Ok(format!("http://{host}:{port}/")),
        _ => Err(invalid_endpoint()),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn parse(rest: &str) -> Result<TracingConfig, TracingConfigError> {
        TracingConfig::parse(
            &format!("apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n{rest}"),
            || None,
        )
    }

    #[test]
    fn omitted_fields_have_upstreams_defaults() {
        let config = parse("").unwrap();
        assert_eq!(config.endpoint, "http://localhost:4317/");
        assert!(!config.keeps(0), "no trace is kept unless a rate is given");
    }

    #[rstest]
    #[case("endpoint: 10.0.0.1:4317", Ok("http://10.0.0.1:4317/"))]
    #[case("endpoint: '[fd00::1]:4317'", Ok("http://[fd00::1]:4317/"))]
    #[case("endpoint: dns:///collector.monitoring:4317", Ok("http://collector.monitoring:4317/"))]
    #[case("endpoint: http://user:secret@collector:4317", Ok("http://collector:4317/"))]
    #[case("endpoint: https://collector:4317", Err("endpoint: \"https://collector:4317\" is not HOST:PORT"))]
    #[case("endpoint: unix:///run/otel", Err("endpoint: \"unix:///run/otel\" is not HOST:PORT"))]
    #[case("endpoint: collector", Err("endpoint: \"collector\" is not HOST:PORT"))]
    #[case("samplingRatePerMillion: -1", Err("samplingRatePerMillion: -1 is not"))]
    #[case("samplingRatePerMillion: 1000001", Err("samplingRatePerMillion: 1000001 is not"))]
    #[case("samplingRate: 5", Err("samplingRate"))]
    fn parse_validates_the_endpoint_and_the_sampling_rate(
        #[case] rest: &str,
        #[case] expected: Result<&str, &str>,
    ) {
        match (parse(rest), expected) {
            (Ok(config), Ok(endpoint)) => assert_eq!(config.endpoint, endpoint),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (got, expected) => panic!("{got:?} instead of {expected:?}"),
        }
    }

    #[rstest]
    #[case("", "http://fallback:1/")]
    #[case("endpoint: file:2", "http://file:2/")]
    fn the_fallback_applies_only_if_the_file_has_no_endpoint(#[case] rest: &str, #[case] endpoint: &str) {
        let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n{rest}");
        let config = TracingConfig::parse(&text, || Some("http://fallback:1/".to_owned()));
        assert_eq!(config.unwrap().endpoint, endpoint);
    }

    #[test]
    fn another_kind_is_rejected() {
        let error = TracingConfig::parse("apiVersion: v1\nkind: Service\n", || None).unwrap_err();
        assert!(error.to_string().starts_with("v1 Service is not"), "{error}");
    }

    #[test]
    fn the_sampled_share_matches_the_rate() {
        let config = parse("samplingRatePerMillion: 250000").unwrap();
        let kept = (0..1000_u64).filter(|n| config.keeps(n * (u64::MAX / 1000) + u64::MAX / 2000)).count();
        assert_eq!(kept, 250);
        assert!(parse("samplingRatePerMillion: 1000000").unwrap().keeps(u64::MAX));
    }
}
