//! The parts of the endpoint scenario that take more than one step: a backlog, many Services that change together (a "crowd"), and a client
//! that undoes the controllers' writes (a "rival").

use std::time::Duration;

use http::Method;
use rand::RngExt as _;
use serde_json::json;
use service_tests::servers::lab::SERVICES;
use tokio::time::Instant;

use super::endpoints::{Cluster, NAMESPACES};
use super::published::SERVICE_NAME;
use super::server::TimedFault;

/// The number of Services in a bulk change. They all select one pod. A change of that pod causes two writes for each Service: one for its
/// EndpointSlice and one for its Endpoints.
const SERVICES_IN_BULK_CHANGE: usize = 40;

impl Cluster {
    /// Changes three Services faster than the controllers can write their endpoints. This backlog lasts longer than any deadline.
    /// Meanwhile a fourth Service needs a write, and that write fails once.
    pub(super) async fn backlog(&mut self) {
        let server = self.run.server.clone();
        let namespace = self.run.pick(&NAMESPACES).unwrap();
        for name in ["hot-a", "hot-b", "hot-c"] {
            self.add_service(namespace, name, "hot").await;
        }
        let length = Duration::from_secs(45);
        server.state().trace("fault Backlog");
        server.state().activate(TimedFault::Slow, length);
        server.state().progress.backlog_until = Some(Instant::now() + length);
        for round in 0..64 {
            let pod = self.add_pod(namespace, "hot");
            if round == 8 {
                server.state().fail_once = Some(format!(r#""{SERVICE_NAME}":"web""#));
                match (self.run.rng.random_range(0..3), self.pick("pods", "default/web-")) {
                    (0, Some(pod)) => server.state().delete("pods", &pod),
                    (1, _) => self.delete_slice("default/web-"),
                    _ => drop(self.add_pod("default", "web")),
                }
            }
            self.run.wait(Duration::from_millis(700)).await;
            server.state().delete("pods", &pod);
        }
    }

    /// Changes many Services together, first while writes are throttled and then while a new leader takes over. Apart from the necessary
    /// writes, the number of requests must be independent of the number of Services.
    pub(super) async fn bulk_change(&mut self) {
        self.run.wait_until_idle().await;
        self.run.server.state().trace("fault BulkChange");
        let pod = self.add_pod("default", "crowd");
        for number in 0..SERVICES_IN_BULK_CHANGE {
            self.add_service("default", &format!("crowd-{number:02}"), "crowd").await;
        }
        self.run.wait_until_idle().await;

        // The budget allows for upstream's rate of retries: each of its 15 workers would retry once a second.
        let seconds = 8;
        let before = self.run.server.state().requests;
        self.run.overload(Duration::from_secs(seconds as u64));
        self.toggle_readiness(&pod);
        self.run.wait_until_idle().await;
        self.assert_requests(
            "a bulk change under throttling",
            before,
            2 * SERVICES_IN_BULK_CHANGE + 25 * seconds,
        );

        // The budget leaves room for the lists of the restarted process and of the new leader.
        let before = self.run.server.state().requests;
        self.run.kill(self.run.leader());
        self.toggle_readiness(&pod);
        self.run.wait_until_idle().await;
        self.assert_requests("a takeover", before, 2 * SERVICES_IN_BULK_CHANGE + 55);

        for number in 0..SERVICES_IN_BULK_CHANGE {
            let path = format!("{SERVICES}/crowd-{number:02}");
            assert_eq!(self.run.server.send(Method::DELETE, &path, &json!({})).await.0, 200);
        }
        self.run.wait(Duration::from_secs(5)).await;
    }

    /// Acts as another client that adds a label back to a slice whenever a controller removes it. The controller must slow down these removals, but
    /// must still update the endpoints in time when a pod changes.
    pub(super) async fn conflicting_writer(&mut self) {
        let pod = self.add_pod("default", "web");
        self.run.wait_until_idle().await;
        let resource = "endpointslices";
        let key = self.pick(resource, "default/web").unwrap();
        let server = self.run.server.clone();
        server.state().trace(format_args!("fault ConflictingWriter {resource} {key}"));
        let before = server.state().requests;
        for round in 0..150 {
            let object = server.state().objects.get(resource, &key).cloned();
            if object.is_some_and(|object| object["metadata"]["labels"]["rival"].is_null()) {
                server
                    .state()
                    .edit(resource, &key, |object| object["metadata"]["labels"]["rival"] = "".into());
            }
            if round == 100 {
                self.toggle_readiness(&pod);
            }
            self.run.wait(Duration::from_millis(100)).await;
        }
        // The budget allows one removal a second, which is upstream's rate for a slice. The pod's change also takes two writes for each
        // Service that selects the pod.
        let services = server.state().objects.all("services").count();
        self.assert_requests("a rival writer", before, 20 + 2 * services);
    }

    fn assert_requests(&self, cause: &str, before: usize, budget: usize) {
        let sent = self.run.server.state().requests - before;
        assert!(
            sent <= budget,
            "too many requests: {cause} caused {sent} requests, and the budget is {budget}"
        );
    }
}
