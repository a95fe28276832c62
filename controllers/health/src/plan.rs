//! From probe results to the conditions of endpoints. Pure.

use std::fmt;
use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

use crate::annotation::HealthCheck;

/// Why a probe failed. It holds nothing that the endpoint sent, except the status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Refused,
    Timeout,
    Unreachable,
    InvalidResponse,
    Status(u16),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::Timeout => f.write_str("timed out"),
            Self::Unreachable => f.write_str("unreachable"),
            Self::InvalidResponse => f.write_str("no valid HTTP response"),
            Self::Status(code) => write!(f, "HTTP status {code}"),
        }
    }
}

/// The state of one endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) is_healthy: bool,
    /// Whether the last probe passed. It is false before the first.
    last_passed: bool,
    /// The first failure since it has been unhealthy.
    pub(crate) failure: Option<Failure>,
    /// How many probes in a row have contradicted `is_healthy`.
    streak: u32,
}

impl Health {
    /// Starts from the stored conditions, so that a new leader changes nothing before its own probes do.
    pub(crate) fn of(endpoint: &Endpoint) -> Self {
        let (ready, serving, terminating) = conditions(endpoint);
        Self { is_healthy: if terminating { serving } else { ready }, ..Self::default() }
    }

    /// Records a probe. Returns whether the Service needs a reconcile.
    pub(crate) fn record(&mut self, result: Result<(), Failure>, check: &HealthCheck) -> bool {
        let (before, passed) = (*self, result.is_ok());
        self.last_passed = passed;
        self.streak = if passed == self.is_healthy { 0 } else { self.streak + 1 };
        if self.streak >= if passed { check.success_threshold } else { check.failure_threshold } {
            (self.is_healthy, self.streak) = (passed, 0);
        }
        self.failure = self.failure.or(result.err()).filter(|_| !self.is_healthy);
        Self { streak: before.streak, ..*self } != before
    }
}

/// The state of all of a Service's endpoints of one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Overall {
    AllFail,
    /// Those that still count as healthy have not passed their last probe. Removing the others now could be undone a moment later.
    Undecided,
    SomeWork,
}

impl Overall {
    /// What one endpoint contributes; the best one counts. An endpoint without a check is as good as its conditions say.
    pub(crate) fn of(endpoint: &Endpoint, health: Option<Health>) -> Self {
        let (ready, _, terminating) = conditions(endpoint);
        match health {
            None if ready => Self::SomeWork,
            Some(health) if health.is_healthy && !terminating && health.last_passed => Self::SomeWork,
            Some(health) if health.is_healthy && !terminating => Self::Undecided,
            _ => Self::AllFail,
        }
    }

    /// Whether an endpoint should serve, or `None` to leave it as it is.
    pub(crate) const fn verdict(self, health: Health, check: &HealthCheck) -> Option<bool> {
        match self {
            Self::AllFail if check.fails_open => Some(true),
            Self::Undecided if check.fails_open => None,
            _ => Some(health.is_healthy),
        }
    }
}

/// `ready`, `serving` and `terminating`, with the API's defaults.
pub(crate) fn conditions(endpoint: &Endpoint) -> (bool, bool, bool) {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    (conditions.ready != Some(false), conditions.serving != Some(false), conditions.terminating == Some(true))
}

/// Proxies use only the first address of an endpoint.
pub(crate) fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

pub(crate) fn endpoints(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

/// The endpoints with the verdicts applied, and each change in words. A terminating endpoint never becomes ready.
pub(crate) fn apply(
    slice: &EndpointSlice,
    verdict: impl Fn(&Endpoint) -> Option<bool>,
) -> (Vec<Endpoint>, Vec<String>) {
    let (mut all, mut changes) = (endpoints(slice).to_vec(), Vec::new());
    for endpoint in &mut all {
        let (Some(serves), (ready, serving, terminating)) = (verdict(endpoint), conditions(endpoint)) else {
            continue;
        };
        if (ready, serving) != (serves && !terminating, serves) {
            let conditions = endpoint.conditions.get_or_insert_default();
            (conditions.ready, conditions.serving) = (Some(serves && !terminating), Some(serves));
            changes.push(format!(
                "{} {}",
                endpoint.addresses.join(","),
                if serves { "is serving" } else { "is not ready" }
            ));
        }
    }
    (all, changes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::annotation::HEALTH_CHECK;

    /// Probes two ready endpoints in turn, and returns the readiness that is stored after each probe that changed it.
    fn stored_after(settings: &str, probes: &str) -> Vec<String> {
        let slice = json!({"metadata": {"annotations": {HEALTH_CHECK: format!("{{tcpSocket: {{port: 1}}, {settings}}}")}},
            "addressType": "IPv4", "ports": [{"port": 1}], "endpoints": [{"addresses": ["a"]}, {"addresses": ["b"]}]});
        let mut slice: EndpointSlice = serde_json::from_value(slice).unwrap();
        let check = HealthCheck::of(&slice).unwrap().unwrap();
        let (mut health, mut states) =
            ([0, 1].map(|index| Health::of(&endpoints(&slice)[index])), Vec::new());
        for (turn, result) in probes.chars().filter(|c| *c != ' ').enumerate() {
            health[turn % 2].record(if result == '+' { Ok(()) } else { Err(Failure::Refused) }, &check);
            let of = |endpoint: &Endpoint| health[usize::from(endpoint.addresses[0] == "b")];
            let overall = endpoints(&slice).iter().map(|one| Overall::of(one, Some(of(one)))).max().unwrap();
            let (all, changes) = apply(&slice, |one| overall.verdict(of(one), &check));
            states.extend(
                (!changes.is_empty())
                    .then(|| all.iter().map(|one| if conditions(one).0 { '+' } else { '-' }).collect()),
            );
            slice.endpoints = Some(all);
        }
        states
    }

    #[test]
    fn only_consecutive_results_reach_a_threshold() {
        let settings = "failureThreshold: 2, successThreshold: 2";
        assert_eq!(stored_after(settings, "-+ ++ -+ ++"), [""; 0]);
        assert_eq!(stored_after(settings, "-+ -+ ++ -+ ++"), ["-+"]);
        assert_eq!(stored_after(settings, "-+ -+ ++ ++"), ["-+", "++"]);
    }

    #[test]
    fn endpoints_that_fail_together_stay_ready_unless_the_user_chose_otherwise() {
        assert_eq!(stored_after("failureThreshold: 2", "++ -- -- --"), [""; 0]);
        assert_eq!(stored_after("failureThreshold: 2", "-+ -+ -- -- +-"), ["-+", "++", "+-"]);
        assert_eq!(stored_after("failureThreshold: 2, failOpen: false", "++ -- -- --"), ["-+", "--"]);
    }
}
