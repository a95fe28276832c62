//! A parsed log line, independent of its original format.

use std::net::IpAddr;

use jiff::Timestamp;
use service_controller::controller::ControllerId;

use super::address;

/// A parsed log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// When the line was written.
    pub time: Timestamp,
    /// Its severity.
    pub level: tracing::Level,
    /// Its message.
    pub message: String,
    /// The line's own fields in their original order, followed by the fields of its spans. If a name repeats, only the first field is kept.
    pub fields: Vec<(String, String)>,
}

impl Line {
    /// Returns the value of a field, or `None` if the line does not have it.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Adds a field, unless the line already has a field of that name.
    pub(super) fn add(&mut self, name: &str, value: String) {
        if self.field(name).is_none() {
            self.fields.push((name.to_owned(), value));
        }
    }

    /// The object that the line is about, as `NAMESPACE/NAME`, or as the name alone for a cluster-scoped object.
    #[must_use]
    pub fn object(&self) -> Option<String> {
        let namespaced = self.field("namespace").zip(self.field("service"));
        let named = namespaced.map(|(namespace, name)| format!("{namespace}/{name}"));
        let cluster_scoped_fields = ["servicecidr", "servicepool", "pool", "nodeportrange"];
        named
            .or_else(|| cluster_scoped_fields.iter().find_map(|kind| self.field(kind)).map(ToOwned::to_owned))
    }

    /// Whether the line records that its Service got or released this cluster IP or load balancer address.
    #[must_use]
    pub fn is_allocation_of(&self, address: IpAddr) -> bool {
        let written = self.field("objects").into_iter().flat_map(|objects| objects.split([',', ' ']));
        let cluster_ips =
            written.filter_map(|object| object.strip_prefix("ipaddresses/")?.parse::<IpAddr>().ok());
        let is_load_balancer = self.field("controller") == Some(ControllerId::LoadBalancer.name());
        let decision = self.field("decision").filter(|_| is_load_balancer).unwrap_or_default();
        self.field("service").is_some()
            && cluster_ips.chain(address::find_all(decision)).any(|found| found == address)
    }
}
