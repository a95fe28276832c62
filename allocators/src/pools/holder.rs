//! Tells a client who has a value that it requests. kube-apiserver only says that the value is allocated.

use super::Value;
use crate::service_key::ServiceKey;

/// The warning for a request in `namespace` whose value is taken. `holder` is `None` if no Service has the value.
///
/// The client may have no access to other namespaces, so the warning reveals no name from them.
pub fn taken_warning(value: Value, namespace: &str, holder: Option<&ServiceKey>) -> String {
    let (noun, kind) = match value {
        Value::Address(_) => ("cluster IP", "ip"),
        Value::Port(_) => ("node port", "node-port"),
    };
    let user = match holder {
        Some(holder) if holder.namespace() == namespace => {
            return format!("{noun} {value} is already used by Service {holder}");
        }
        Some(_) => "a Service in another namespace",
        None => "another object",
    };
    format!(
        "{noun} {value} is already used by {user}; `service-controller-manager explain {kind} {value}` shows it"
    )
}
