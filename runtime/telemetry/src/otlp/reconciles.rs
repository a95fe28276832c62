//! Builds the trace of a reconcile. The trace lasts from the first watch event to the last API response, and has a span for each phase and
//! each write.
//!
//! The trace ID is the reconcile ID, which also appears in the log line and in the Events.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use service_controller::clock::{ReconcileId, Times, WRITES};
use service_controller::report::reconcile::{Listener, Report, Written};

use super::{Spans, TracingConfig};

/// Makes traces of the sampled reconciles.
#[derive(Debug)]
pub struct Reconciles {
    config: TracingConfig,
    spans: Spans,
    scope: InstrumentationScope,
}

impl Reconciles {
    /// A listener that exports to `spans`.
    #[must_use]
    pub(crate) fn new(config: TracingConfig, spans: Spans) -> Self {
        let scope =
            InstrumentationScope::builder("service-controllers").with_version(env!("CARGO_PKG_VERSION"));
        Self { config, spans, scope: scope.build() }
    }
}

impl Listener for Reconciles {
    fn wants(&self, id: ReconcileId) -> bool {
        self.config.keeps(id.number())
    }

    fn reconciled(&self, reconcile: &Report<'_>) {
        for span in spans(reconcile, SystemTime::now(), &self.scope) {
            self.spans.send(span);
        }
    }
}

/// The spans of a reconcile that ended at `now`. The first span is the root.
fn spans(reconcile: &Report<'_>, now: SystemTime, scope: &InstrumentationScope) -> Vec<SpanData> {
    let Times { batching, queued, planning, writing } = reconcile.times;
    let reconcile_trace = Trace { id: reconcile.id, scope };
    // Each phase starts where the previous phase ends.
    let began = now - reconcile.times.total();
    let at = |offset: Duration| began + offset;
    let mut root = reconcile_trace.span(
        0,
        "reconcile".into(),
        (began, now),
        SpanKind::Internal,
        reconcile_attributes(reconcile),
    );
    if reconcile.failed > 0 {
        root.status = Status::error(format!("{} writes failed", reconcile.failed));
    }
    let planning_began = batching + queued;
    let parts = [
        ("gather", Duration::ZERO, batching),
        ("queue", batching, queued),
        ("plan", planning_began, planning),
        ("write", planning_began + planning, writing),
    ];
    let mut spans = vec![root];
    for (name, offset, took) in parts.into_iter().filter(|(.., took)| !took.is_zero()) {
        let number = spans.len() as u64;
        spans.push(reconcile_trace.span(
            number,
            name.into(),
            (at(offset), at(offset + took)),
            SpanKind::Internal,
            Vec::new(),
        ));
    }
    for written in reconcile.written {
        let name = format!("{} {}", written.verb.name(), written.resource.resource());
        // This span must have the ID that the request sent in its `traceparent` header. Its number is the write's position in the
        // reconcile (`place`) plus the offset `WRITES`.
        let (sent, number) = (planning_began + written.sent, WRITES + written.index);
        let times = (at(sent), at(sent + written.took));
        spans.push(reconcile_trace.span(
            number,
            name.into(),
            times,
            SpanKind::Client,
            write_attributes(reconcile, written),
        ));
    }
    spans
}

/// What the spans of a trace have in common.
struct Trace<'a> {
    id: ReconcileId,
    scope: &'a InstrumentationScope,
}

impl Trace<'_> {
    /// The span with this number. Span 0 is the parent of the others.
    fn span(
        &self,
        number: u64,
        name: Cow<'static, str>,
        (start_time, end_time): (SystemTime, SystemTime),
        span_kind: SpanKind,
        attributes: Vec<KeyValue>,
    ) -> SpanData {
        let trace = TraceId::from(u128::from(self.id.number()));
        let span = |number: u64| SpanId::from(self.id.span(number));
        let context =
            SpanContext::new(trace, span(number), TraceFlags::SAMPLED, false, TraceState::default());
        SpanData {
            span_context: context,
            parent_span_id: if number == 0 { SpanId::INVALID } else { span(0) },
            parent_span_is_remote: false,
            span_kind,
            name,
            start_time,
            end_time,
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: self.scope.clone(),
        }
    }
}

fn reconcile_attributes(reconcile: &Report<'_>) -> Vec<KeyValue> {
    let key = reconcile.object;
    let mut attributes = vec![
        KeyValue::new("controller", reconcile.controller.name()),
        KeyValue::new("name", key.name.to_string()),
        KeyValue::new("trigger", reconcile.trigger.to_string()),
        KeyValue::new("decision", reconcile.decision()),
        KeyValue::new("writes", i64::try_from(reconcile.written.len()).unwrap_or(i64::MAX)),
        KeyValue::new("reconcile.id", reconcile.id.to_string()),
    ];
    if !key.namespace.is_empty() {
        attributes.push(KeyValue::new("k8s.namespace.name", key.namespace.to_string()));
    }
    attributes
}

fn write_attributes(reconcile: &Report<'_>, written: &Written) -> Vec<KeyValue> {
    let mut attributes = vec![KeyValue::new("name", written.name.clone())];
    if !reconcile.object.namespace.is_empty() {
        attributes.push(KeyValue::new("k8s.namespace.name", reconcile.object.namespace.to_string()));
    }
    let versions = [("version.before", written.before), ("version.after", written.after)];
    let versions = versions.into_iter().filter_map(|(name, version)| Some((name, version?)));
    attributes.extend(versions.map(|(name, version)| KeyValue::new(name, version.to_string())));
    attributes
}

#[cfg(test)]
mod tests {
    use service_client::api::Verb;
    use service_client::objects::ObjectKind;
    use service_client::watch::cache::ObjectName;
    use service_controller::controller::ControllerId;
    use service_controller::report::reconcile::{Decision, EndpointChanges, Listeners};
    use service_controller::report::trigger::{Event, Trigger};

    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_reconcile_is_one_trace_with_its_phases_in_order() {
        let (trigger, id) = (Trigger::of(Event::ServiceAdded), Listeners::default().begin().id);
        let written = Written {
            verb: Verb::Create,
            resource: ObjectKind::Slices,
            name: "hello-x".into(),
            before: None,
            after: Some(7),
            endpoints: Some(1),
            index: 3,
            sent: ms(2),
            took: ms(5),
        };
        let report = Report {
            id,
            controller: ControllerId::Slices,
            object: &ObjectName::new("demo", "hello"),
            endpoints: &EndpointChanges::default(),
            delay: None,
            trigger: &trigger,
            decision: Decision::Text("create a slice"),
            written: &[written],
            failed: 1,
            times: Times { batching: ms(20), queued: ms(1), planning: ms(2), writing: ms(5) },
        };
        let now = SystemTime::UNIX_EPOCH + ms(1000);
        let spans = spans(&report, now, &InstrumentationScope::default());
        let since = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
        let seen: Vec<_> =
            spans.iter().map(|span| (&*span.name, since(span.start_time), since(span.end_time))).collect();
        assert_eq!(
            seen,
            [
                ("reconcile", 972, 1000),
                ("gather", 972, 992),
                ("queue", 992, 993),
                ("plan", 993, 995),
                ("write", 995, 1000),
                ("create endpointslices", 995, 1000),
            ]
        );
        assert_eq!(spans[0].parent_span_id, SpanId::INVALID);
        let write_span_id = SpanId::from(id.span(WRITES + 3));
        assert_eq!(
            spans[5].span_context.span_id(),
            write_span_id,
            "the span should have the ID from the request's traceparent header"
        );
        std::assert_matches!(spans[0].status, Status::Error { .. });
        for span in &spans[1..] {
            assert_eq!(span.parent_span_id, spans[0].span_context.span_id());
            assert_ne!(span.span_context.span_id(), spans[0].span_context.span_id());
            assert!(
                span.span_context.trace_id().to_string().ends_with(&id.to_string()),
                "the trace ID should end with the reconcile ID"
            );
        }
    }
}
