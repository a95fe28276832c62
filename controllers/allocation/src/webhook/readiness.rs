//! Takes a replica out of its Service while it keeps refusing requests, so that the other replicas get them.

use std::time::Duration;

use service_client::watch::health::{WatchFailure, WatchHealth};
use service_controller::readiness::{RULES_CHECK, Readiness};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::replica::KINDS_WITH_RULES;

/// This outlasts a restart of the API server that takes 30 s, which would otherwise make all replicas unready together. A replica that is
/// cut off leaves within a minute, including 20 s to notice the dead connection, and the kubelet's probes.
const UNREADY_AFTER: Duration = Duration::from_secs(35);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Only a failing watch of rules counts. After any other failure, the replica still serves nearly all requests.
fn makes_unready(failure: &WatchFailure) -> bool {
    KINDS_WITH_RULES.contains(&failure.kind.resource()) && failure.duration >= UNREADY_AFTER
}

/// Never returns. kube-apiserver reuses its connections to an unready pod, so this also notifies `disconnect`. It does so repeatedly,
/// because new connections arrive until every Service proxy has removed the pod.
pub async fn follow_watches(watches: WatchHealth, readiness: Readiness, disconnect: &Notify) {
    let mut failed_check = None;
    loop {
        if let Some(error) = watches.failures().into_iter().find(makes_unready) {
            failed_check.get_or_insert_with(|| {
                tracing::warn!(%error, "this replica is unready, because it could miss a rule");
                readiness.wait_for(RULES_CHECK)
            });
            disconnect.notify_waiters();
        } else if failed_check.take().is_some() {
            tracing::info!("this replica is ready again");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use rstest::rstest;
    use service_api::crds::{NodePort, ServicePool};
    use service_client::api::WatchError;
    use service_client::objects::{ObjectKind, ServiceWire, Watched as _};

    use super::*;

    #[rstest]
    #[case(ServicePool::KIND, 34, false)]
    #[case(ServicePool::KIND, 35, true)]
    #[case(NodePort::KIND, 35, true)]
    #[case(ServiceWire::KIND, 3600, false)]
    #[case(Namespace::KIND, 3600, false)]
    fn only_a_lasting_failure_to_watch_rules_makes_a_replica_unready(
        #[case] kind: ObjectKind,
        #[case] seconds: u64,
        #[case] expected: bool,
    ) {
        let (error, duration) = (WatchError::ConnectionClosed(String::new()), Duration::from_secs(seconds));
        assert_eq!(makes_unready(&WatchFailure { kind, error, duration, stale: true }), expected);
    }
}
