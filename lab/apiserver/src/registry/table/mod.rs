//! The columns that `kubectl get` and `-o wide` show for each kind.
//!
//! A row is computed only from the object and the current time. The HTTP encoder wraps the rows in a `Table` response.

mod cluster;
mod columns;
mod duration;
mod network;
mod own;
mod pod_owner;
mod text;
mod workload;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::fields::{list, number, text};

pub(crate) use columns::Column;
pub(crate) use duration::since;
pub use text::text_table;
pub(crate) use workload::selector;

/// One object in a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Row {
    /// One cell for each column. As in kube-apiserver, IPAddress rows have one extra cell.
    pub(crate) cells: Vec<Value>,
    /// The conditions of the row. Only the row of a completed pod has any. An empty list is omitted from the response.
    pub(crate) conditions: Vec<Value>,
}

impl Row {
    fn of(cells: Vec<Value>) -> Self {
        Self { cells, conditions: Vec::new() }
    }
}

/// The printer of one kind, which defines the columns and computes the rows.
pub(crate) struct Table {
    /// The columns, in order.
    pub(crate) columns: fn() -> &'static [Column],
    /// Computes the row of an object at the given time.
    pub(crate) row: fn(&Value, Timestamp) -> Row,
}

/// Returns the printer of a kind. A kind without its own printer gets a printer that shows the name and the creation time.
pub(crate) fn table_of(kind: &str) -> &'static Table {
    match kind {
        "Service" => &network::SERVICE,
        "Endpoints" => &network::ENDPOINTS,
        "EndpointSlice" => &network::ENDPOINT_SLICE,
        "ServiceCIDR" => &network::SERVICE_CIDR,
        "IPAddress" => &network::IP_ADDRESS,
        "Pod" => &workload::POD,
        "Deployment" => &workload::DEPLOYMENT,
        "ReplicaSet" => &workload::REPLICA_SET,
        "StatefulSet" => &pod_owner::STATEFUL_SET,
        "DaemonSet" => &pod_owner::DAEMON_SET,
        "Job" => &pod_owner::JOB,
        "Node" => &cluster::NODE,
        "Namespace" => &cluster::NAMESPACE,
        "Event" => &cluster::EVENT,
        "ConfigMap" => &cluster::CONFIG_MAP,
        "Secret" => &cluster::SECRET,
        "ServiceAccount" => &cluster::SERVICE_ACCOUNT,
        "Lease" => &cluster::LEASE,
        "NodePort" => &own::NODE_PORT,
        "NodePortRange" => &own::NODE_PORT_RANGE,
        "ServicePool" | "LoadBalancerPool" => &own::SERVICE_POOL,
        _ => &cluster::FALLBACK,
    }
}

fn or_none(text: &str) -> Value {
    json!(if text.is_empty() { "<none>" } else { text })
}

fn name(object: &Value) -> Value {
    json!(text(object, "/metadata/name"))
}

fn age(object: &Value, now: Timestamp) -> Value {
    json!(since(object.pointer("/metadata/creationTimestamp").and_then(Value::as_str), now))
}

/// A map of labels as `a=b,c=d`, sorted; `<none>` when empty.
fn labels(object: &Value, pointer: &str) -> String {
    let Some(map) = object.pointer(pointer).and_then(Value::as_object) else { return "<none>".into() };
    let mut pairs: Vec<String> =
        map.iter().map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default())).collect();
    pairs.sort_unstable();
    if pairs.is_empty() { "<none>".into() } else { pairs.join(",") }
}

/// Joins the first three items, and appends the number of remaining items.
fn first_three(items: &[String]) -> String {
    let shown = items.iter().take(3).map(String::as_str).collect::<Vec<_>>().join(",");
    if items.len() > 3 { format!("{shown} + {} more...", items.len() - 3) } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kinds to test. IPAddress is left out because, as in kube-apiserver, its rows have one more cell than it has columns.
    const KINDS: [&str; 17] = [
        "Service",
        "Endpoints",
        "EndpointSlice",
        "ServiceCIDR",
        "Pod",
        "Deployment",
        "ReplicaSet",
        "Node",
        "Namespace",
        "Event",
        "ConfigMap",
        "Secret",
        "ServiceAccount",
        "Lease",
        "NodePort",
        "NodePortRange",
        "ServicePool",
    ];

    #[test]
    fn every_kind_has_as_many_cells_as_columns() {
        for kind in KINDS.into_iter().chain(["Other"]) {
            let table = table_of(kind);
            let row = (table.row)(&json!({"metadata": {"name": "a"}}), Timestamp::UNIX_EPOCH);
            assert_eq!(row.cells.len(), (table.columns)().len(), "{kind}");
        }
    }

    #[test]
    fn every_column_has_a_description() {
        for kind in KINDS.into_iter().chain(["IPAddress"]) {
            for column in (table_of(kind).columns)() {
                assert!(!column.description.is_empty(), "{kind} {}", column.name);
            }
        }
    }

    #[test]
    fn lists_are_cut_after_three() {
        let items: Vec<String> = (0..5).map(|i| i.to_string()).collect();
        assert_eq!(first_three(&items), "0,1,2 + 2 more...");
        assert_eq!(first_three(&items[..3]), "0,1,2");
        assert_eq!(first_three(&[]), "");
    }
}
