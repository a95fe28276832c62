//! Tells a client who has a value that it requests. kube-apiserver only says that the value is allocated.

use super::Value;
use crate::service_key::ServiceKey;

/// The warning for a request in `namespace` whose value is taken. `holder` is `None` if no Service has the value.
pub fn taken_warning(value: Value, namespace: &str, holder: Option<&ServiceKey>) -> String {
    let (noun, kind) = match value {
        Value::Address(_) => ("cluster IP", "ip"),
        Value::Port(_) => ("node port", "node-port"),
    };
    let user =
        holder.map_or_else(|| "another object".to_owned(), |holder| holder.seen_from(namespace).to_string());
    if holder.is_some_and(|holder| holder.namespace() == namespace) {
        return format!("{noun} {value} is already used by {user}");
    }
    format!(
        "{noun} {value} is already used by {user}; `service-controller-manager explain {kind} {value}` shows it"
    )
}
