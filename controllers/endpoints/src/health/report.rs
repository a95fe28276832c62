//! Emits a plan's new Events, and sets the metric series for the unhealthy endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use service_client::watch::cache::ObjectName;
use service_controller::reconcile::Attempt;
use service_controller::report::events::ObjectEvent;

use crate::health::metrics::HealthMetrics;
use crate::health::plan::{EventContent, Kind, Plan, resolved};
use crate::health::results::Failure;

pub(crate) struct Reporter {
    metrics: HealthMetrics,
    reported: Mutex<BTreeMap<ObjectName, Reported>>,
}

/// The warnings and the unhealthy endpoints of a Service's last plan, for noticing a recovery.
#[derive(Default)]
struct Reported {
    warnings: BTreeSet<EventContent>,
    unhealthy: Vec<(IpAddr, Failure)>,
}

impl Reporter {
    pub(crate) fn new(metrics: HealthMetrics) -> Self {
        Self { metrics, reported: Mutex::default() }
    }

    pub(crate) fn report(&self, attempt: &Attempt, plan: &Plan) {
        let service = attempt.object();
        let before = self.replace(service, plan);
        for warning in &plan.warnings {
            attempt.warn(warning_event(service, warning), &warning.message);
        }
        for notice in resolved(&before.warnings, plan) {
            let slice = EndpointSlice { metadata: metadata(service, &notice), ..EndpointSlice::default() };
            attempt.emit(ObjectEvent::normal(&slice, notice.reason, notice.message));
        }
        for endpoint in &before.unhealthy {
            self.metrics.unhealthy.remove(&labels(service, *endpoint));
        }
        for endpoint in &plan.unhealthy {
            self.metrics.unhealthy.get_or_create(&labels(service, *endpoint)).set(1);
        }
    }

    fn replace(&self, service: &ObjectName, plan: &Plan) -> Reported {
        let mut reported = self.reported.lock();
        let before = reported.remove(service).unwrap_or_default();
        // Every unhealthy endpoint causes a warning, so a plan without warnings has nothing to remember.
        if !plan.warnings.is_empty() {
            let current = Reported { warnings: plan.warnings.clone(), unhealthy: plan.unhealthy.clone() };
            reported.insert(service.clone(), current);
        }
        before
    }
}

fn warning_event(service: &ObjectName, warning: &EventContent) -> ObjectEvent {
    let metadata = metadata(service, warning);
    let reason = warning.reason;
    let message = warning.message.clone();
    match warning.object.kind {
        Kind::EndpointSlice => {
            ObjectEvent::warning(&EndpointSlice { metadata, ..Default::default() }, reason, message)
        }
        Kind::Endpoints => {
            ObjectEvent::warning(&Endpoints { metadata, ..Default::default() }, reason, message)
        }
        Kind::Service => ObjectEvent::warning(&Service { metadata, ..Default::default() }, reason, message),
    }
}

fn metadata(service: &ObjectName, notice: &EventContent) -> ObjectMeta {
    ObjectMeta {
        namespace: Some(service.namespace.to_string()),
        name: Some(notice.object.name.clone()),
        uid: Some(notice.object.uid.clone()),
        ..ObjectMeta::default()
    }
}

fn labels(service: &ObjectName, (address, failure): (IpAddr, Failure)) -> Vec<(&'static str, String)> {
    vec![
        ("namespace", service.namespace.to_string()),
        ("service", service.name.to_string()),
        ("address", address.to_string()),
        ("reason", failure.to_string()),
    ]
}
