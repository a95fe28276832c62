//! Enforces the limits of ResourceQuotas that count Services, like upstream's `ResourceQuota` admission plugin.
//!
//! Usage is counted from the stored Services within the transaction, so no controller has to maintain a quota's status.

use serde::Deserialize;
use serde_json::Value;
use service_api::status;

use crate::decode::quantity;
use crate::registry::error::ApiError;
use crate::registry::fields::{list, text};
use crate::registry::strategy::Context;
use crate::registry::{Tx, object};

/// The enforced limits, in the order in which upstream's message lists them. The first two mean the same.
pub(super) const LIMITS: [&str; 4] =
    ["count/services", "services", "services.loadbalancers", "services.nodeports"];

/// An amount for each of [`LIMITS`].
type Usage = [u64; 4];

/// The fields of a Service that count towards a quota.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Service {
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    r#type: String,
    allocate_load_balancer_node_ports: Option<bool>,
    ports: Vec<Port>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Port {
    node_port: i32,
}

impl Service {
    /// As in upstream, two ports that share a node port count twice, and the health check node port does not count.
    fn usage(&self) -> Usage {
        let Spec { r#type, allocate_load_balancer_node_ports, ports } = &self.spec;
        let is_load_balancer = r#type == "LoadBalancer";
        let allocates =
            r#type == "NodePort" || (is_load_balancer && *allocate_load_balancer_node_ports != Some(false));
        let node_ports = ports.iter().filter(|port| allocates || (is_load_balancer && port.node_port != 0));
        [1, 1, is_load_balancer.into(), node_ports.count() as u64]
    }
}

/// Checks that the quotas of its namespace have room for what the Service `new` needs beyond `old`.
///
/// # Errors
/// 403 with upstream's message.
pub(super) fn admit(
    new: &Value,
    old: Option<&Value>,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> Result<(), ApiError> {
    let namespace = text(new, "/metadata/namespace");
    let stored = |resource| ctx.registry.id("", resource).map_or_default(|id| tx.list(id, Some(namespace)));
    let usage = |service: &Value| Service::deserialize(service).unwrap_or_default().usage();
    let (after, before) = (usage(new), old.map_or_default(usage));
    let requested: Usage = std::array::from_fn(|at| after[at].saturating_sub(before[at]));
    let used = std::cell::LazyCell::new(|| {
        stored("services").iter().fold(Usage::default(), |sum, stored| {
            let usage = serde_json::from_slice::<Service>(&stored.body).unwrap_or_default().usage();
            std::array::from_fn(|at| sum[at] + usage[at])
        })
    });
    for quota in stored("resourcequotas") {
        let quota = object::parse(&quota.body);
        // No scope matches a Service.
        if !list(&quota, "/spec/scopes").is_empty()
            || !list(&quota, "/spec/scopeSelector/matchExpressions").is_empty()
        {
            continue;
        }
        let hard = |at: usize| quota["spec"]["hard"][LIMITS[at]].as_str().unwrap_or_default().to_owned();
        let is_exceeded = |at: &usize| {
            requested[*at] > 0
                && quantity::whole_units(&hard(*at))
                    .is_some_and(|limit| i128::from(used[*at] + requested[*at]) > limit)
        };
        let exceeded: Vec<usize> = (0..LIMITS.len()).filter(is_exceeded).collect();
        if exceeded.is_empty() {
            continue;
        }
        let amounts = |amount: &dyn Fn(usize) -> String| {
            let entry = |at: &usize| {
                format!("{}={}", LIMITS[*at], quantity::canonical(&amount(*at)).unwrap_or_default())
            };
            exceeded.iter().map(entry).collect::<Vec<_>>().join(",")
        };
        let message = format!(
            "exceeded quota: {}, requested: {}, used: {}, limited: {}",
            text(&quota, "/metadata/name"),
            amounts(&|at| requested[at].to_string()),
            amounts(&|at| used[at].to_string()),
            amounts(&hard),
        );
        return Err(status::forbidden("", "services", text(new, "/metadata/name"), &message).into());
    }
    Ok(())
}
