//! Captures the log lines about reconciles, allocations and leader election for the web UI, regardless of the log level.

use serde_json::{Map, Value};
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
    subscriber::Interest,
};
use tracing_subscriber::{
    Layer,
    layer::{Context, Filter},
    registry::Registry,
};

use crate::reconciles::Reconciles;

/// The prefix of this project's log targets.
const OWN_TARGETS: &str = "service_";
/// The web UI shows the lines that have one of these fields. `service` is included because the lab logs its allocations without a
/// `controller` field.
const SHOWN_FIELDS: [&str; 3] = ["controller", "service", "lease"];

/// Returns the layer that passes lines to the web UI.
pub fn layer(reconciles: Reconciles) -> Box<dyn Layer<Registry> + Send + Sync> {
    Recorder(reconciles).with_filter(ShownLines).boxed()
}

/// Whether the web UI shows the lines of a callsite.
fn is_shown(metadata: &Metadata<'_>) -> bool {
    metadata.is_event()
        && *metadata.level() <= Level::INFO
        && metadata.target().starts_with(OWN_TARGETS)
        && SHOWN_FIELDS.iter().any(|name| metadata.fields().field(name).is_some())
}

/// A filter that passes the lines that the web UI shows, regardless of the log level.
struct ShownLines;

impl<S> Filter<S> for ShownLines {
    fn enabled(&self, metadata: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        is_shown(metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_shown(metadata) { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }
}

struct Recorder(Reconciles);

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let at = jiff::Timestamp::now().as_millisecond();
        self.0.record(at, event.metadata().level().as_str(), fields.0);
    }
}

#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.put(field, format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::{fmt, layer::SubscriberExt as _};

    use super::*;

    #[test]
    fn reconciles_allocations_and_elections_are_captured_at_any_log_level() {
        let (reconciles, quiet) = (Reconciles::default(), fmt::layer().with_filter(LevelFilter::OFF));
        let subscriber = tracing_subscriber::registry().with(layer(reconciles.clone())).with(quiet);
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(target: "service_controllers::report", controller = "c", writes = 2_u64, "wrote slices");
            tracing::debug!(target: "service_controllers::report", controller = "c", "quiet");
            tracing::info!(target: "service_controllers::runtime", "caches are filled");
            tracing::info!(target: "hyper", controller = "c", "another");
            tracing::info!(target: "service_lab_apiserver::registry", service = "web", "rejected a Service");
            tracing::info!(target: "service_controller::lease", lease = "l", "leading");
        });
        let kept: Value = serde_json::from_str(&reconciles.since(0)).unwrap();
        let fields: Vec<&Value> = kept.as_array().unwrap().iter().map(|line| &line["fields"]).collect();
        let expected = [
            &serde_json::json!({"controller": "c", "writes": 2, "message": "wrote slices"}),
            &serde_json::json!({"service": "web", "message": "rejected a Service"}),
            &serde_json::json!({"lease": "l", "message": "leading"}),
        ];
        assert_eq!(fields, expected);
    }
}
