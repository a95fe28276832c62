//! Tests of the export to an unreachable collector. The tests of the whole binary cover a working collector.

use std::{borrow::Cow, time::SystemTime};

use opentelemetry::{
    InstrumentationScope, SpanId, TraceFlags, TraceId,
    trace::{SpanContext, SpanKind, Status, TraceState},
};

use super::*;

fn span(number: u64) -> SpanData {
    let context = SpanContext::new(
        TraceId::from(u128::from(number)),
        SpanId::from(number),
        TraceFlags::SAMPLED,
        false,
        TraceState::default(),
    );
    SpanData {
        span_context: context,
        parent_span_id: SpanId::INVALID,
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: Cow::Borrowed("reconcile"),
        start_time: SystemTime::UNIX_EPOCH,
        end_time: SystemTime::UNIX_EPOCH,
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: opentelemetry_sdk::trace::SpanEvents::default(),
        links: opentelemetry_sdk::trace::SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::default(),
    }
}

fn config(endpoint: &str) -> TracingConfig {
    let kind = "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n";
    TracingConfig::parse(&format!("{kind}endpoint: {endpoint}\nsamplingRatePerMillion: 1000000\n"), || None)
        .unwrap()
}

#[tokio::test]
async fn an_unreachable_collector_does_not_block_the_caller() {
    let (spans, export) = start(&config("127.0.0.1:1")).unwrap();
    (0..2 * QUEUE_SIZE as u64).for_each(|number| spans.send(span(number + 1)));
    assert_eq!(spans.counts.lock().dropped, QUEUE_SIZE);
    export.finish().await;
}

#[test]
fn the_environment_overrides_the_service_name() {
    for (detected, expected) in [("ledger", "ledger"), ("unknown_service:scm", "service-controller-manager")]
    {
        let resource = resource(&Resource::builder_empty().with_service_name(detected).build());
        assert_eq!(resource.get(&"service.name".into()), Some(expected.into()));
        assert!(resource.get(&"service.instance.id".into()).is_some());
    }
}
