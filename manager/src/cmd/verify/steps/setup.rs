//! The steps that check the installed components, and compare their settings with the API server's.

use futures::future::try_join_all;
use serde_json::json;
use service_allocators::pools::{Kind, Value};
use service_allocators::port::DEFAULT_RANGE;

use crate::cmd::verify::api::{name_of, text};
use crate::cmd::verify::bands::port_range;
use crate::cmd::verify::context::Context;
use crate::cmd::verify::installed::{self, LEDGER, WEBHOOK};
use crate::cmd::verify::outcome::{Outcome, Stop, ensure, listed};
use crate::cmd::verify::services::{requesting, values};
use crate::cmd::verify::survey::{Survey, prefixes};

/// Concurrent admission requests use separate connections, so they are likely to reach every replica.
pub(super) const WEBHOOK_CALLS: usize = 8;

pub(super) async fn components(run: &Context<'_>) -> Outcome {
    if run.installed.workloads.is_empty() {
        return Err(Stop::skip("no workload of this project is installed"));
    }
    let check = async || {
        let mut lines = Vec::new();
        for workload in installed::workloads(run.api).await? {
            let name = format!("{}/{}", text(&workload["metadata"]["namespace"]), name_of(&workload));
            let status = &workload["status"];
            let ready = status["readyReplicas"].as_u64().or(status["numberReady"].as_u64()).unwrap_or(0);
            let desired = workload["spec"]["replicas"].as_u64().or(status["desiredNumberScheduled"].as_u64());
            let seen = format!("{ready} of {} pods ready", desired.unwrap_or(0));
            ensure(ready > 0, format!("a ready pod of {name}"), &seen)?;
            // If the new pods of a rollout crash, the old ones stay ready and would pass every step.
            let [all, updated] =
                ["replicas", "updatedReplicas"].map(|count| status[count].as_u64().unwrap_or(0));
            let old = all.saturating_sub(updated);
            let expected = format!("a ready pod of the latest revision of {name}");
            ensure(updated == 0 || ready > old, expected, format!("{seen}, and {old} of an older revision"))?;
            lines.push(format!("{name}: {seen}"));
        }
        Ok(lines.join("\n"))
    };
    run.api.eventually(check).await
}

pub(super) async fn webhook(run: &Context<'_>) -> Outcome {
    if !run.installed.has_webhook {
        let reason = if run.installed.is_lab {
            "the lab applies pools itself"
        } else {
            "the webhook is not installed"
        };
        return Err(Stop::skip(reason));
    }
    run.api.eventually(async || try_join_all((0..WEBHOOK_CALLS).map(|_| call_webhook(run))).await).await?;
    Ok("the API server calls the webhook and applies its response".to_owned())
}

/// The webhook fails open, and changes nothing while there is no rule. But it always withdraws a value that is marked as its
/// own earlier choice, so a dry run with that mark shows whether it was called.
async fn call_webhook(run: &Context<'_>) -> Outcome<()> {
    let marked = Value::Port(999);
    let mut service = run.services.manifest("webhook", requesting(marked));
    service["status"]["conditions"] = json!([{
        "type": "service-control-plane.io/Chosen",
        "status": "True",
        "reason": "Admission",
        "message": marked.to_string(),
        "lastTransitionTime": "1970-01-01T00:00:00Z",
    }]);
    let is_withdrawn = !values(&run.services.dry_run(&service).await?).contains(&marked);
    ensure(is_withdrawn, "a response from the webhook", "that the API server admitted a Service without one")
}

pub(super) async fn ranges(run: &Context<'_>) -> Outcome {
    let survey = run.survey().await?;
    let webhook_responds = run.installed.has_webhook && call_webhook(run).await.is_ok();
    let mut lines = Vec::new();
    for kind in survey.kinds() {
        let ranges = survey.bands.ranges(kind);
        ensure(!ranges.is_empty(), format!("a range of {}", kind.noun()), "none")?;
        let pool =
            survey.bands.own_pool_name(kind).map(|pool| format!(", ServicePool {pool}")).unwrap_or_default();
        lines.push(format!(
            "{}{pool}: allocated by {}",
            kind.noun(),
            allocator(run, survey, kind, webhook_responds)
        ));
        lines.extend(ranges.iter().map(|range| format!("  {range}")));
    }
    Ok(lines.join("\n"))
}

fn allocator(run: &Context<'_>, survey: &Survey, kind: Kind, webhook_responds: bool) -> &'static str {
    let bands = &survey.bands;
    if survey.allocates_later {
        "service-allocation-controller"
    } else if run.installed.is_lab {
        "the lab"
    } else if webhook_responds && bands.own_pool(kind).is_some() {
        "the webhook"
    } else if webhook_responds && !(bands.pools.is_empty() && bands.port_ranges.is_empty()) {
        "kube-apiserver, or by the webhook where a pool or range restricts them"
    } else {
        "kube-apiserver"
    }
}

pub(super) async fn node_port_range(run: &Context<'_>) -> Outcome {
    require_allocation_component(run)?;
    let bands = &run.survey().await?.bands;
    let server: Vec<&str> = bands
        .server
        .iter()
        .filter(|range| range.kind == Kind::Port)
        .map(|range| range.name.as_str())
        .collect();
    // A NodePortRange of this name replaces the components' flags.
    let default =
        bands.port_ranges.iter().find(|range| range.metadata.name.as_deref() == Some(DEFAULT_RANGE));
    let settings = if let Some(range) =
        default.and_then(|range| port_range(range.spec.first_port, range.spec.last_port))
    {
        vec![("NodePortRange kubernetes", range)]
    } else {
        let workloads =
            run.installed.workloads.iter().filter(|workload| [WEBHOOK, LEDGER].contains(&name_of(workload)));
        workloads
            .filter_map(|workload| Some((name_of(workload), installed::node_port_range(workload)?)))
            .collect()
    };
    if settings.is_empty() {
        return Err(Stop::skip("no workload in the cluster shows the flags of the webhook or the ledger"));
    }
    for (owner, range) in &settings {
        let expected =
            format!("{owner} to have the API server's --service-node-port-range={}", listed(&server));
        ensure(server.contains(&range.to_string().as_str()), expected, range.to_string())?;
    }
    Ok(format!(
        "the API server's {} matches {}",
        listed(server),
        listed(settings.iter().map(|(owner, _)| owner))
    ))
}

/// The components take the cluster's IP families from the default ServiceCIDR.
pub(super) async fn ip_families(run: &Context<'_>) -> Outcome {
    require_allocation_component(run)?;
    let survey = run.survey().await?;
    survey.require_service_cidrs()?;
    let default = survey.service_cidrs.iter().filter(|cidr| name_of(cidr) == "kubernetes");
    let cidrs: Vec<_> = default.flat_map(prefixes).collect();
    let families = listed(survey.families.iter().map(|kind| kind.noun()));
    let agree = cidrs.iter().map(|cidr| Kind::of(cidr.family())).eq(survey.families.iter().copied());
    ensure(
        agree,
        format!("ServiceCIDR kubernetes to have the API server's families: {families}"),
        listed(cidrs),
    )?;
    Ok(format!("the API server and ServiceCIDR kubernetes both have {families}"))
}

fn require_allocation_component(run: &Context<'_>) -> Outcome<()> {
    if run.installed.has_webhook || run.installed.has_ledger {
        return Ok(());
    }
    Err(Stop::skip("neither the webhook nor the ledger is installed"))
}
