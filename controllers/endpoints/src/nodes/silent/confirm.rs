//! Keeps a controller that is cut off from judging Nodes. One cut of its own network hides both their renewals and their answers.

use bytes::Bytes;
use serde::Deserialize;
use service_client::api::RequestResult;
use service_client::objects::NodeLease;

use super::connection::Unaccepted;

/// Reports a Node as unreachable only if it does not answer before and after the API server confirms that its renewal is overdue.
///
/// The request may only be delayed by a cut. Its response then shows that the cut is over, so a live Node answers the second check.
pub(super) async fn check_twice<F: Future<Output = Result<(), Unaccepted>>>(
    connect: impl Fn() -> F,
    is_overdue: impl Future<Output = bool>,
) -> Result<(), Unaccepted> {
    let first = connect().await;
    if !matches!(first, Err(Unaccepted::Unreachable(_))) {
        return first;
    }
    if is_overdue.await { connect().await } else { Err(Unaccepted::Unconfirmed) }
}

/// The path that lists one Node's Lease. The controllers' role does not allow `get`.
pub(super) fn lease_path(node: &str) -> String {
    format!(
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases?fieldSelector=metadata.name%3D{node}"
    )
}

/// Whether the response to [`lease_path`] shows that the Lease was not renewed after `renew_time`.
pub(super) fn is_last_renewal(response: RequestResult<Bytes>, renew_time: Option<&str>) -> bool {
    #[derive(Deserialize)]
    struct List {
        items: [NodeLease; 1],
    }
    let list = response.ok().and_then(|body| serde_json::from_slice(&body).ok());
    list.is_some_and(|List { items: [lease] }| lease.spec.renew_time.as_deref() == renew_time)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::io::ErrorKind::TimedOut;

    use service_client::api::RequestError;

    use super::super::connection::answer;
    use super::super::silence::CheckResult;
    use super::*;

    const OVERDUE: &str = r#"{"items": [{"spec": {"renewTime": "1"}}]}"#;

    #[rstest::rstest]
    #[case::dead(&[false, false], Some(OVERDUE), CheckResult::None)]
    #[case::alive(&[true], None, CheckResult::Accepted)]
    #[case::cut_off(&[false], None, CheckResult::Undecided)]
    #[case::missed_renewal(&[false], Some(r#"{"items": [{"spec": {"renewTime": "2"}}]}"#), CheckResult::Undecided)]
    #[case::deleted_lease(&[false], Some(r#"{"items": []}"#), CheckResult::Undecided)]
    #[case::cut_has_ended(&[false, true], Some(OVERDUE), CheckResult::Accepted)]
    #[tokio::test]
    async fn a_missing_answer_counts_only_if_the_api_server_confirms_it(
        #[case] accepts: &[bool],
        #[case] leases: Option<&'static str>,
        #[case] expected: CheckResult,
    ) {
        let accepts = RefCell::new(accepts.iter());
        let connect = || async {
            if *accepts.borrow_mut().next().unwrap() {
                Ok(())
            } else {
                Err(Unaccepted::Unreachable(TimedOut.into()))
            }
        };
        let response =
            leases.map(Bytes::from).ok_or_else(|| RequestError::Unreachable("timed out".to_owned()));
        assert_eq!(
            answer(&check_twice(connect, async { is_last_renewal(response, Some("1")) }).await),
            expected
        );
    }
}
