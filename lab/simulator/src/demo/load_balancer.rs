//! The demo's LoadBalancer Service: its pool, its address, and the node that announces it.

use std::io::Write;
use std::net::IpAddr;

use serde_json::Value;
use service_api::crds;

use super::{Demo, DemoError, NAMESPACE, SERVICES, objects};
use crate::local::GroupResource;
use crate::registry::object::meta;

const SERVICE: &str = "hello-lb";
const POOLS: GroupResource = (crds::GROUP, "loadbalancerpools");

/// What the lab does for LoadBalancer Services without a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadBalancers {
    /// The lab does nothing, so the Services stay pending.
    Pending,
    /// load-balancer-controller assigns addresses.
    Assigned,
    /// load-balancer-controller assigns addresses, and the nodes announce those addresses.
    Announced,
}

impl Demo {
    pub(super) fn create_pool(&self) -> Result<(), DemoError> {
        let has_ipv6 = self.service_ranges().iter().any(|range| range.addr().is_ipv6());
        self.create(POOLS, "LoadBalancerPool", "", &objects::pool(has_ipv6))
    }

    pub(super) async fn wait_for_address(&self) -> bool {
        self.wait_for_service(|service| address(service).is_some()).await
    }

    async fn wait_for_service(&self, done: fn(&Value) -> bool) -> bool {
        let is_done = |service: &Value| meta(service, "name") == SERVICE && done(service);
        self.wait(SERVICES, Some(NAMESPACE), |services| services.iter().any(is_done)).await
    }

    /// Prints the Service's address. Returns the address only if a node announces it.
    pub(super) async fn show_load_balancer(
        &self,
        out: &mut (impl Write + Send),
        load_balancers: LoadBalancers,
    ) -> Result<Option<IpAddr>, DemoError> {
        if load_balancers == LoadBalancers::Pending {
            writeln!(out, "\n{SERVICE} is pending: load-balancer-controller does not serve it in this lab.")?;
            return Ok(None);
        }
        let service = || self.local.get(SERVICES, NAMESPACE, SERVICE).unwrap_or_default();
        let Some(address) = address(&service()) else {
            writeln!(out, "\n{SERVICE} is pending: {}", message(&service(), "AddressAssigned"))?;
            return Ok(None);
        };
        writeln!(out, "\n{SERVICE} got the address {address} from the LoadBalancerPool demo.")?;
        if load_balancers == LoadBalancers::Assigned {
            writeln!(out, "The address carries no traffic unless you add --network (Linux, as root).")?;
            return Ok(None);
        }
        let is_announced =
            self.wait_for_service(|service| condition(service, "Announced")["status"] == "True").await;
        let state = if is_announced { "answers" } else { "does not answer" };
        writeln!(out, "The address {state}: {}", message(&service(), "Announced"))?;
        Ok(is_announced.then_some(address))
    }
}

fn address(service: &Value) -> Option<IpAddr> {
    service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()?.parse().ok()
}

/// Returns the Service's condition of type `<group>/<name>`, where `<group>` is this project's API group. Returns null if it is missing.
fn condition<'a>(service: &'a Value, name: &str) -> &'a Value {
    let type_ = format!("{}/{name}", crds::GROUP);
    let mut conditions = service["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == type_).unwrap_or(&Value::Null)
}

fn message<'a>(service: &'a Value, name: &str) -> &'a str {
    condition(service, name)["message"].as_str().unwrap_or("its status gives no reason yet.")
}
