//! Names an endpoint in a log line.

use service_controller::report::format::Entry;

use crate::objects::Endpoint;

/// Describes an endpoint, as in `web-1 (not ready) at 10.1.0.5 on node-a`. An endpoint without a pod is named by its address.
pub(super) fn entry(endpoint: &Endpoint, why: Option<&str>) -> Option<String> {
    describe(endpoint, why, endpoint.node.as_deref())
}

/// Describes an endpoint whose state changed, without its Node.
pub(super) fn transition(endpoint: &Endpoint, states: &str) -> Option<String> {
    describe(endpoint, Some(states), None)
}

fn describe(endpoint: &Endpoint, why: Option<&str>, node: Option<&str>) -> Option<String> {
    let pod = endpoint.pod().map(|pod| &**pod).filter(|pod| !pod.is_empty());
    let address = endpoint.addresses.first().map(ToString::to_string);
    Some(Entry::new(pod.or(address.as_deref())?, why, pod.and(address.as_deref()), node).to_string())
}
