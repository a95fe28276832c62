//! Exports traces over OTLP: finished spans are sent to a collector in batches, over gRPC.
//!
//! This module owns the connection to the collector, and `reconciles` builds the spans. Sending never blocks the caller:
//! spans that the collector does not accept in time are dropped and counted, and the loss is logged.

mod config;
mod reconciles;

use std::{
    env, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use opentelemetry::KeyValue;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter as _, SpanProcessor as _},
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub(crate) use config::TracingConfig;
pub use config::TracingConfigError;
pub use reconciles::Reconciles;

/// The default for the maximum number of queued spans. Further spans are dropped.
const QUEUE_SIZE: usize = 4096;
/// The largest queue. The SDK allocates all of it at the start, with several hundred bytes for each span.
const MAX_QUEUE_SIZE: usize = 65_536;
/// The longest wait for the last spans at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The exporter could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("cannot export traces to {endpoint}: {reason}")]
pub struct OtlpError {
    endpoint: String,
    reason: String,
}

/// Why tracing cannot be started as configured.
#[derive(Debug, thiserror::Error)]
pub enum TracingError {
    /// The file cannot be read.
    #[error("cannot read --tracing-config-file {}: {source}", .file.display())]
    File {
        /// The path of the file.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a valid configuration.
    #[error("invalid --tracing-config-file {}: {source}", .file.display())]
    Config {
        /// The path of the file.
        file: PathBuf,
        /// The underlying error.
        source: TracingConfigError,
    },
    /// The exporter could not be set up.
    #[error(transparent)]
    Otlp(#[from] OtlpError),
}

/// Starts to export traces of reconciles as configured in `file`. This must be called within the Tokio runtime.
///
/// # Errors
/// Fails if the file cannot be read or is invalid, or if the exporter cannot be set up.
pub fn start_from_file(file: &Path) -> Result<(Reconciles, ExportHandle), TracingError> {
    let text = std::fs::File::open(file)
        .and_then(|opened| service_client::settings_file::read_limited(opened, 1))
        .map_err(|source| TracingError::File { file: file.to_owned(), source })?;
    let config = TracingConfig::parse(&text, endpoint_from_environment)
        .map_err(|source| TracingError::Config { file: file.to_owned(), source })?;
    let (spans, export) = start(&config)?;
    Ok((Reconciles::new(config, spans), export))
}

/// The collector that the OpenTelemetry variables name. The SDK could read them, but its errors would print a password in the URL.
fn endpoint_from_environment() -> Option<String> {
    ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"].into_iter().find_map(|variable| {
        let value = env::var(variable).ok().filter(|value| !value.trim().is_empty())?;
        let url = config::url(value.trim()).ok();
        if url.is_none() {
            tracing::warn!(
                "ignoring {variable}, which is not http://HOST:PORT; spans are sent over gRPC without TLS"
            );
        }
        url
    })
}

/// The export queue.
#[derive(Debug, Clone)]
pub(crate) struct Spans {
    processor: Arc<BatchSpanProcessor>,
    queue_size: usize,
    counts: Arc<Mutex<Counts>>,
}

/// The numbers of queued and dropped spans. The SDK does not expose how many spans it drops, so this module enforces the queue limit and
/// counts the drops itself.
#[derive(Debug, Default)]
struct Counts {
    queued: usize,
    dropped: usize,
    is_failing: bool,
}

impl Spans {
    /// Queues a span, or drops it if the queue is full.
    pub(crate) fn send(&self, span: SpanData) {
        let mut counts = self.counts.lock();
        if counts.queued < self.queue_size {
            counts.queued += 1;
            self.processor.on_end(span);
        } else {
            counts.dropped += 1;
        }
    }
}

/// A handle that stops the export at shutdown.
#[derive(Debug)]
pub struct ExportHandle(Arc<BatchSpanProcessor>);

impl ExportHandle {
    /// Exports the queued spans and stops, waiting no longer than five seconds.
    pub async fn finish(self) {
        let _ = tokio::task::spawn_blocking(move || self.0.shutdown_with_timeout(SHUTDOWN_TIMEOUT)).await;
    }
}

/// Starts to export spans to the endpoint in `config`. This must be called within the Tokio runtime.
///
/// # Errors
/// Fails if the endpoint is invalid.
pub(crate) fn start(config: &TracingConfig) -> Result<(Spans, ExportHandle), OtlpError> {
    // The SDK reads the other `OTEL_` variables. It does not reveal the size of its queue, which `Spans` needs.
    let requested_size = env::var("OTEL_BSP_MAX_QUEUE_SIZE").ok().and_then(|size| size.parse().ok());
    let queue_size = requested_size.filter(|size| *size > 0).unwrap_or(QUEUE_SIZE).min(MAX_QUEUE_SIZE);
    let built = SpanExporter::builder().with_tonic().with_endpoint(&config.endpoint).build();
    let mut exporter =
        built.map_err(|error| OtlpError { endpoint: config.endpoint.clone(), reason: error.to_string() })?;
    exporter.set_resource(&resource(&Resource::builder().build()));
    let counts = Arc::default();
    let exporter = Exporter {
        otlp: Arc::new(exporter),
        runtime: Handle::current(),
        counts: Arc::clone(&counts),
        endpoint: config.endpoint.clone(),
    };
    let batches = BatchConfigBuilder::default().with_max_queue_size(queue_size).build();
    let processor = Arc::new(BatchSpanProcessor::new(exporter, batches));
    Ok((Spans { processor: Arc::clone(&processor), queue_size, counts }, ExportHandle(processor)))
}

/// Our default attributes, overridden by the `detected` attributes, which come from `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`.
fn resource(detected: &Resource) -> Resource {
    let instance = env::var("HOSTNAME").unwrap_or_else(|_| uuid::Uuid::new_v4().to_string());
    // The SDK fills in a placeholder when no service name is configured.
    let configured = detected.iter().filter(|(_, value)| !value.as_str().starts_with("unknown_service"));
    Resource::builder_empty()
        .with_service_name("service-controller-manager")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", instance))
        .with_attributes(configured.map(|(key, value)| KeyValue::new(key.clone(), value.clone())))
        .build()
}

/// Runs each export on the Tokio runtime, because gRPC needs a runtime and the SDK's thread has none. Logs each outage of the collector
/// once.
#[derive(Debug)]
struct Exporter {
    otlp: Arc<SpanExporter>,
    runtime: Handle,
    counts: Arc<Mutex<Counts>>,
    endpoint: String,
}

impl opentelemetry_sdk::trace::SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let (spans, otlp, endpoint) = (batch.len(), Arc::clone(&self.otlp), self.endpoint.as_str());
        let Ok(result) = self.runtime.spawn(async move { otlp.export(batch).await }).await else {
            return Ok(());
        };
        let mut counts = self.counts.lock();
        counts.queued -= spans;
        let was_failing = std::mem::replace(&mut counts.is_failing, result.is_err());
        if let Err(error) = result {
            counts.dropped += spans;
            if !was_failing {
                tracing::warn!(endpoint, why = %error, "failed to export spans; dropping them until the collector recovers");
            }
            return Ok(());
        }
        let lost = std::mem::take(&mut counts.dropped);
        if lost > 0 {
            tracing::warn!(
                endpoint,
                lost,
                "dropped spans: the export queue was full or the collector timed out"
            );
        }
        if was_failing {
            tracing::info!(endpoint, "span export has recovered");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
