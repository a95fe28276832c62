//! What a decider answered, reduced to what does not depend on the wording.

use std::collections::BTreeSet;
use std::fmt;

use k8s_openapi::api::core::v1::Service;
use serde_json::Value;
use service_allocators::ServiceKey;
use service_allocators::pools::{self, Kind, Pools, fields_of, values_of};

use super::script::Request;

/// The rule behind a rejection, by the first phrase that its message contains.
const RULES: &[(&str, &str)] = &[
    ("require-pool", "a pool is required"),
    ("but is still allocated", "the reserved value is taken"),
    ("failed to allocate a serviceIP", NO_ADDRESS),
    ("failed to allocate a nodePort", NO_PORT),
    ("failed to allocate a HealthCheck", NO_PORT),
    ("is reserved for", "reserved"),
    ("is cooling down", "cooling down"),
    ("is exclusive to other Services", "exclusive"),
    ("forbids fallback", "outside the pool"),
    ("is excluded by NodePortRange", "excluded"),
    ("already allocated", "taken"),
    ("not in the valid range", "out of range"),
    ("does not match the current range", "out of range"),
    ("cannot be allocated to a Service", "out of range"),
    ("Duplicate value", "invalid"),
];
pub(super) const NO_ADDRESS: &str = "no address is free";
const NO_PORT: &str = "no node port is free";

/// The kind of a warning, an Event or a finding, by the first phrase that it contains.
const WARNINGS: &[(&str, &str)] = &[
    ("is already used by", HOLDER),
    ("NodePortOfAnother", "taken"),
    ("require-pool", "a pool is required"),
    ("is filling", "filling"),
    ("which is tied to no port", "ambiguous reservation"),
    ("the reservation of", "unused reservation"),
    ("matches its reservations", "unused reservation"),
    ("allows fallback", "fallback"),
    (" has no free ", "shortage"),
    (" has no usable ", "shortage"),
    ("is reserved for", "reserved"),
    ("is cooling down", "cooling down"),
    ("is exclusive to other Services", "exclusive"),
    ("forbids fallback", "outside the pool"),
    ("is excluded by NodePortRange", "excluded"),
    ("already allocated", "taken"),
    ("was assigned to ", "taken"),
    ("is not a usable address of any ServiceCIDR", "out of range"),
];
const HOLDER: &str = "holder";

/// The findings that are not about admission. The script's Services cause none of the API server's own warnings.
const UNRELATED: &[&str] = &["NoPods: ", "LoadBalancerPending: "];

/// The Service with its values, or the message that rejects it, and the warnings.
pub(super) struct Response {
    pub(super) result: Result<Value, String>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Outcome {
    /// Each field with the origin of its value, or the rule that rejects the request.
    result: Result<Vec<String>, &'static str>,
    /// The value of each of those fields.
    values: Vec<pools::Value>,
    warnings: BTreeSet<&'static str>,
    messages: Vec<String>,
    /// The messages that no table lists.
    pub(super) unknown: Vec<String>,
}

impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values: Vec<_> = self.values.iter().map(ToString::to_string).collect();
        write!(f, "{:?} {values:?} {:?} {:?}", self.result, self.warnings, self.messages)
    }
}

pub(super) fn decode(service: &Value) -> Service {
    serde_json::from_value(service.clone()).unwrap()
}

pub(super) fn values(service: &Value) -> Vec<pools::Value> {
    values_of(&decode(service))
}

fn classify(table: &[(&str, &'static str)], message: &str) -> Option<&'static str> {
    table.iter().find(|(phrase, _)| message.contains(phrase)).map(|(_, class)| *class)
}

pub(super) fn rule_behind(rejection: &str) -> Option<&'static str> {
    classify(RULES, rejection)
}

impl Outcome {
    /// `objects` are those of the cluster before the request.
    pub(super) fn of(response: &Response, request: &Request, objects: &[Value]) -> Self {
        let mut unknown = Vec::new();
        let mut kind_of = |table, message: &String| {
            classify(table, message).unwrap_or_else(|| {
                unknown.push(message.clone());
                "unknown"
            })
        };
        let result = match &response.result {
            Ok(service) => Ok(origins(service, request, objects)),
            Err(message) => Err(kind_of(RULES, message)),
        };
        let mut related = response.warnings.clone();
        related.retain(|warning| !UNRELATED.iter().any(|phrase| warning.contains(phrase)));
        // The webhook warns before the API server rejects a request, so only the warning about the rejection itself counts.
        let warnings = related.iter().map(|warning| kind_of(WARNINGS, warning));
        let warnings = warnings.filter(|kind| result.is_ok() || *kind == HOLDER).collect();
        let fields = response.result.iter().flat_map(|service| fields_of(&decode(service)));
        let messages = related.iter().chain(response.result.as_ref().err()).cloned().collect();
        Self { result, values: fields.map(|field| field.value).collect(), warnings, messages, unknown }
    }

    fn has_result_of(&self, webhook: &Self, request: &Request) -> bool {
        (self.result == webhook.result && self.values == webhook.values)
            || (self.is_rejected_as("invalid")
                && request.is_invalid()
                && (webhook.cannot_choose() || webhook.is_forbidden_by_a_pool()))
            || (self.is_rejected_as("taken") && webhook.cannot_choose() && webhook.warnings.contains(HOLDER))
    }

    /// Whether this has the webhook's addresses, or the webhook lacks a node port.
    pub(super) fn differs_only_in_ports(&self, webhook: &Self) -> bool {
        let is_address = |value: &&pools::Value| value.kind() != Kind::Port;
        let lacks_port = |message: &String| {
            ["nodePort", "HealthCheck"]
                .iter()
                .any(|field| message.contains(&format!("failed to allocate a {field}")))
        };
        match webhook.result {
            Ok(_) => self.values.iter().filter(is_address).eq(webhook.values.iter().filter(is_address)),
            Err(_) => webhook.messages.iter().any(lacks_port),
        }
    }

    /// Whether only this warns that a value which the Service got back lies in an exclusive pool.
    fn warns_about_previous_value(&self, kind: &str) -> bool {
        kind == "exclusive"
            && self.warnings.contains(kind)
            && self.result.iter().flatten().any(|origin| origin.ends_with("previous"))
    }

    pub(super) fn has_shared_port(&self) -> bool {
        self.result
            .iter()
            .flatten()
            .any(|origin| origin.starts_with("nodePort") && origin.ends_with("shared"))
    }

    /// How many node ports, including the health check's, come from outside the Service's pool.
    fn shared_node_ports(&self) -> usize {
        let is_node_port = |origin: &&String| !origin.starts_with("clusterIP");
        self.result.iter().flatten().filter(is_node_port).filter(|origin| origin.ends_with("shared")).count()
    }

    fn is_rejected_as(&self, rule: &str) -> bool {
        self.result.as_ref().is_err_and(|refused| *refused == rule)
    }

    fn is_forbidden_by_a_pool(&self) -> bool {
        ["reserved", "cooling down", "exclusive", "outside the pool"]
            .iter()
            .any(|rule| self.is_rejected_as(rule))
    }

    pub(super) fn cannot_choose(&self) -> bool {
        [NO_ADDRESS, NO_PORT, "the reserved value is taken"].iter().any(|rule| self.is_rejected_as(rule))
    }

    pub(super) fn agrees(&self, webhook: &Self, request: &Request) -> bool {
        self.has_result_of(webhook, request) && self.warnings == webhook.warnings
    }

    /// Whether both give the same warnings, except for those that `may_differ` accepts.
    fn warns_like(&self, webhook: &Self, may_differ: impl Fn(&str) -> bool) -> bool {
        self.warnings.symmetric_difference(&webhook.warnings).all(|kind| may_differ(kind))
    }

    pub(super) fn agrees_as_check(&self, webhook: &Self, request: &Request) -> bool {
        let may_differ = |kind: &str| {
            if webhook.warnings.contains(kind) {
                return kind == HOLDER && self.result.is_err();
            }
            request.old.is_some()
                || self.warns_about_previous_value(kind)
                || (kind == "outside the pool" && webhook.warnings.contains("cooling down"))
        };
        self.has_result_of(webhook, request) && self.warns_like(webhook, may_differ)
    }

    pub(super) fn agrees_as_controller(&self, webhook: &Self, request: &Request) -> bool {
        if self.is_rejected_as("out of range") && request.is_out_of_range() && webhook.cannot_choose() {
            return true;
        }
        let requests_port = values(&request.new).iter().any(|value| value.kind() == Kind::Port);
        let may_differ = |kind: &str| match kind {
            "ambiguous reservation" => requests_port && self.warnings.contains(kind),
            "shortage" => webhook.warnings.contains(kind),
            _ => self.warns_about_previous_value(kind),
        };
        match request.old {
            Some(_) => {
                self.has_result_of(webhook, request)
                    || (self.only_shares_more_than(webhook) && self.differs_only_in_ports(webhook))
            }
            None => self.has_result_of(webhook, request) && self.warns_like(webhook, may_differ),
        }
    }

    /// Whether two ports share a node port here, which is the only difference from `other` or saves the value that `other` lacks.
    fn only_shares_more_than(&self, other: &Self) -> bool {
        let Ok(own) = &self.result else { return false };
        let Some(shared) = own.iter().find(|origin| origin.contains("\", \"")) else { return false };
        let rest = |origins: &[String]| -> Vec<String> {
            let names_shared_port = |origin: &&String| {
                origin.split('"').nth(1).is_some_and(|port| shared.contains(&format!("{port:?}")))
            };
            origins.iter().filter(|origin| !names_shared_port(origin)).cloned().collect()
        };
        match &other.result {
            Ok(others) => {
                let has_saved_a_value = self.shared_node_ports() < other.shared_node_ports();
                others.len() > own.len() && (has_saved_a_value || rest(others) == rest(own))
            }
            Err(_) => other.cannot_choose(),
        }
    }
}

/// Describes where each value of an admitted Service comes from.
fn origins(admitted: &Value, request: &Request, objects: &[Value]) -> Vec<String> {
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let pool_objects: Vec<_> =
        of_kind("ServicePool").map(|pool| serde_json::from_value(pool.clone()).unwrap()).collect();
    let pools = Pools::new(&pool_objects);
    let namespace =
        of_kind("Namespace").find(|namespace| namespace["metadata"]["name"] == request.namespace()).unwrap();
    let labels = |object: &Value| serde_json::from_value(object["metadata"]["labels"].clone()).unwrap();
    let membership = pools.membership(&labels(&request.new), &labels(namespace));
    let key = ServiceKey::new(request.namespace(), request.name());
    let cooling = pool_objects.iter().flat_map(|pool| &pool.status).flat_map(|status| &status.cooling_down);
    let previous: Vec<_> =
        cooling.filter(|saved| saved.service == key.to_string()).map(|saved| &saved.value).collect();
    let origin = |value: pools::Value| {
        let own_pool =
            pools.names().find(|(id, _)| Some(*id) == membership.pool(value.kind())).map(|(_, name)| name);
        match own_pool {
            _ if values(&request.new).contains(&value) => format!("requested {value}"),
            _ if request.old.iter().flat_map(values).any(|old| old == value) => format!("kept {value}"),
            _ if pools.reserved_for(value) == Some(&key) => format!("reserved {value}"),
            _ if previous.contains(&&value.to_string()) => "previous".to_owned(),
            Some(name) if pools.pool_of(value) == own_pool => format!("pool {name}"),
            _ => "shared".to_owned(),
        }
    };
    let fields = fields_of(&decode(admitted));
    fields.iter().map(|field| format!("{} {:?}: {}", field.field, field.ports, origin(field.value))).collect()
}
