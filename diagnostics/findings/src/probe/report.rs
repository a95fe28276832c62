//! Builds the result of a probe. It merges the findings of `explain` with the findings from the connections, and lists the skipped tests.

use schemars::JsonSchema;
use serde::Serialize;
use service_client::text::Labels;

use super::connection::{ClientKind, Connection, TargetKind};
use super::plan::{MAX_ENDPOINTS, Plan};
use super::results::Results;
use super::verdict::{self, Context};
use crate::check::{CheckReport, Scope};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::related::{ObjectId, Policy, selects};
use crate::explain::report::Unknown;
use crate::explain::{self, Settings, Snapshot};

/// `explain` infers these findings from the objects alone. They are disproved if the connections to every endpoint succeed.
const DISPROVABLE_CODES: [Code; 3] =
    [Code::NotListening, Code::ListensOnLoopback, Code::TargetPortNotDeclared];

/// The result of a probe.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ProbeReport {
    /// The findings, as `check` reports them, with the kind `ProbeReport`.
    #[serde(flatten)]
    pub check: CheckReport,
    /// The result for each client and target.
    pub connections: Vec<Connection>,
}

/// Explains the results of a plan. `snapshot` must have the objects that `explain` would read for the Service.
#[must_use]
pub fn report(snapshot: &Snapshot, settings: &Settings, plan: &Plan, results: Results) -> ProbeReport {
    let mut context = policy_context(snapshot, plan);
    let explanation = explain::service(snapshot, plan.namespace(), plan.name(), settings);
    context.findings = explanation.map_or_default(|explanation| explanation.findings);
    let mut findings = verdict::findings(plan, &results, &context);

    let endpoints =
        || results.connections.iter().filter(|connection| connection.to.kind == TargetKind::Endpoint);
    let all_listen = endpoints().next().is_some()
        && endpoints().all(Connection::is_reached)
        && !plan.untested.iter().any(|gap| matches!(gap.kind, "Port" | "Protocol" | "Endpoint"));
    context.findings.retain(|suspected| {
        let is_disproved = all_listen && DISPROVABLE_CODES.iter().any(|code| code.name() == suspected.reason);
        !is_disproved
            && !findings
                .iter()
                .any(|finding| finding.reason == suspected.reason && finding.severity <= suspected.severity)
    });
    findings.extend(context.findings);
    findings.sort_by_cached_key(Finding::rank);

    let mut check = CheckReport {
        kind: "ProbeReport",
        services: 1,
        unknown: plan.untested.iter().cloned().chain(gaps(plan, &results)).collect(),
        ..CheckReport::default()
    };
    check.add(
        snapshot,
        &Scope::default(),
        &ObjectId::new("Service", plan.namespace(), plan.name()),
        findings,
    );
    // Clients may connect to the same target a different number of times. Reset that number, so that their targets compare as equal.
    let mut connections = results.connections;
    for connection in &mut connections {
        connection.to.samples = 1;
    }
    ProbeReport { check, connections }
}

fn policy_context(snapshot: &Snapshot, plan: &Plan) -> Context {
    let in_namespace = snapshot.index.namespace(plan.namespace());
    let pods =
        plan.pods.iter().take(1).flat_map(|task| &task.targets).filter_map(|target| target.pod.as_deref());
    let backends: Vec<&Labels> = pods.filter_map(|pod| Some(in_namespace?.pods.get(pod)?.1)).collect();
    let covers_backend = |policy: &Policy| backends.iter().any(|labels| selects(&policy.selector, labels));
    let names = |applies: &dyn Fn(&Policy) -> bool| {
        let all = snapshot.related.policies.iter();
        all.filter(|(key, policy)| key.0 == plan.namespace() && applies(policy))
            .map(|(key, _)| key.1.clone())
            .collect()
    };
    let can_list_policies = !snapshot.related.unreadable.iter().any(|(kind, _)| *kind == "NetworkPolicy");
    Context {
        findings: Vec::new(),
        policies: can_list_policies.then(|| {
            names(&|policy| {
                (policy.ingress.is_some() && covers_backend(policy))
                    || (policy.egress.is_some() && selects(&policy.selector, &Labels::default()))
            })
        }),
        backend_egress: names(&|policy| policy.egress.is_some() && covers_backend(policy)),
    }
}

/// Lists what the results leave open, such as untested hairpin traffic. Tests that were never planned are in `Plan::untested` instead.
fn gaps(plan: &Plan, results: &Results) -> Vec<Unknown> {
    let mut gaps = Vec::new();
    if results.endpoints_changed {
        let why = "the endpoints changed during the probe".to_owned();
        gaps.push(Unknown {
            kind: "EndpointSlice",
            why,
            means: "a pod that was stopping may have caused a failure, so run the probe again",
        });
    }
    gaps.extend(results.inspection_error.clone().map(|why| Unknown {
        kind: "Backend",
        why,
        means: "the backend's sockets and hairpin traffic are not tested",
    }));
    let max_endpoint_count = plan.routes.iter().map(|route| route.endpoints.len()).max().unwrap_or_default();
    let is_sticky = plan.spec().session_affinity.as_deref() == Some("ClientIP");
    let why = if results.inspection_error.is_some()
        || plan.backend(&[]).is_none_or(|task| task.targets.is_empty())
    {
        None
    } else if !results.connections.iter().any(|connection| connection.from.kind == ClientKind::Backend) {
        Some("the test needs --inspect-backend, and permission to patch pods/ephemeralcontainers")
    } else if max_endpoint_count > MAX_ENDPOINTS || (is_sticky && max_endpoint_count > 1) {
        Some(
            "with many endpoints or session affinity, the proxy may never have sent the backend's connections back to that backend",
        )
    } else {
        None
    };
    gaps.extend(why.map(|why| Unknown {
        kind: "Hairpin",
        why: why.to_owned(),
        means: "a pod may fail to reach its own Service",
    }));
    gaps
}
