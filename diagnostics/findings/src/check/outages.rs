//! Picks the finding that says why a Service is down, for `logs --outages`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{CheckReport, Diagnostic};
use crate::explain::code::Code;
use crate::explain::fix::Fix;

/// A finding that says more about an outage than the log does.
#[derive(Clone, Debug, Serialize)]
pub struct OutageCause {
    /// The finding's code.
    pub code: &'static str,
    /// The finding's message.
    pub message: String,
    /// The part of the message that does not repeat the outage.
    #[serde(skip)]
    pub summary: String,
    /// Whether the workload is scaled to zero, which is usually intended.
    #[serde(skip)]
    pub is_scaled_to_zero: bool,
}

impl CheckReport {
    /// For each Service, as `NAMESPACE/NAME`, the first finding that can explain an outage, unless that finding only repeats the outage.
    #[must_use]
    pub fn outage_causes(&self) -> BTreeMap<String, OutageCause> {
        let mut first = BTreeMap::new();
        for finding in self.findings.iter().filter(|finding| finding.kind == "Service") {
            let summary = match Code::from_name(finding.code) {
                Some(Code::NoPods | Code::NoReadyEndpoint) => finding.news.as_ref(),
                Some(
                    Code::ProbePortMissing
                    | Code::ProbePortNotDeclared
                    | Code::WaitsForItself
                    | Code::AllEndpointsUnhealthy
                    | Code::NamedPortMissing
                    | Code::EndpointPortMismatch,
                ) => Some(&finding.message),
                _ => continue,
            };
            let cause = || summary.map(|summary| OutageCause::new(finding, summary));
            first.entry(format!("{}/{}", finding.namespace, finding.name)).or_insert_with(cause);
        }
        first.into_iter().filter_map(|(service, cause)| Some((service, cause?))).collect()
    }
}

impl OutageCause {
    fn new(finding: &Diagnostic, summary: &str) -> Self {
        Self {
            code: finding.code,
            message: finding.message.clone(),
            summary: summary.to_owned(),
            is_scaled_to_zero: finding.fix == Fix::ScaleUp.text(),
        }
    }
}
