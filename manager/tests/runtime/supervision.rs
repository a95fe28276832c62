//! Tests that no watch fails silently. The tests inject each fault for each resource of each group of controllers.

use std::task::Poll;
use std::time::Duration;

use futures::stream;
use prometheus_client::registry::Registry;
use rstest::rstest;
use serde_json::json;
use service_allocation::load_balancer;
use service_client::error::Error;
use service_client::metrics::exposition;
use service_controller::controller::ControllerId;
use service_controller::report::metrics::Metrics;
use service_controller_manager::controllers::{ControllerSet, Settings};
use service_endpoints::health;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::Group::{Health, Ledger, LoadBalancer, Upstream};
use crate::server::{Reply, Request, Server, empty_list, idle_watch, list, respond, streamed};
use crate::setup::{candidate, ledger_settings};

/// A group of controllers that share their watches.
#[derive(Clone, Copy, Debug)]
enum Group {
    /// Our replacements for the controllers in kube-controller-manager.
    Upstream,
    /// The controllers that track the allocated cluster IPs and node ports.
    Ledger,
    LoadBalancer,
    Health,
}

impl Group {
    const fn resources(self) -> &'static [&'static str] {
        match self {
            Upstream => {
                &["services", "pods", "nodes", "endpoints", "endpointslices", "servicecidrs", "ipaddresses"]
            }
            Ledger => &[
                "services",
                "ipaddresses",
                "servicecidrs",
                "nodeports",
                "nodeportranges",
                "namespaces",
                "servicepools",
            ],
            LoadBalancer => &[
                "services",
                "namespaces",
                "nodes",
                "pods",
                "servicecidrs",
                "loadbalancerpools",
                "ipaddresspools",
            ],
            Health => &["services", "endpointslices", "nodes", "pods", "servicecidrs"],
        }
    }

    fn controller_set(self, settings: &Settings) -> ControllerSet {
        let mut set = ControllerSet::new(settings.clone());
        set.settings.controllers.clear();
        match self {
            Upstream => set.settings.controllers = ControllerId::UPSTREAM.into(),
            Ledger => set.ledger = Some(ledger_settings(&[ControllerId::Addresses])),
            LoadBalancer => {
                let settings = load_balancer::Settings {
                    metallb_namespace: Some("metallb-system".to_owned()),
                    ..Default::default()
                };
                set.optional.push((
                    ControllerId::LoadBalancer,
                    Box::new(|runtime| load_balancer::add_to(runtime, settings)),
                ));
            }
            Health => set.optional.push((
                ControllerId::EndpointHealth,
                Box::new(|runtime| health::add_to(runtime, health::Settings::default())),
            )),
        }
        set
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    WatchIsDenied,
    ObjectIsUndecodable,
    ListPanics,
    WatchPanics,
}

fn reply(request: &Request, resource: &str, fault: Fault) -> Reply {
    if request.uri.path().contains("/leases/") {
        let spec = json!({"holderIdentity": "other", "leaseDurationSeconds": 3600});
        return respond(200, json!({"metadata": {"name": "lock", "resourceVersion": "7"}, "spec": spec}));
    }
    match ((request.last_segment() == resource).then_some(fault), request.is_watch()) {
        (Some(Fault::WatchIsDenied), true) => respond(403, json!({"message": "denied"})),
        (Some(Fault::ObjectIsUndecodable), false) => list(5, &[json!({"metadata": 7})]),
        // The panic occurs in the task of the watch, because that task polls this body.
        (Some(Fault::ListPanics), false) | (Some(Fault::WatchPanics), true) => {
            streamed(stream::poll_fn(|_| -> Poll<_> { panic!("on purpose") }))
        }
        (_, true) => idle_watch(),
        (_, false) => empty_list(5),
    }
}

fn start(set: ControllerSet, resource: &'static str, fault: Fault) -> JoinHandle<Result<(), Error>> {
    let server = Server::new(move |request| reply(request, resource, fault));
    tokio::spawn(set.run(server.client(), CancellationToken::new()))
}

/// Injects a fault for ten seconds, then returns the value of the resource's metric series and the text of `/readyz`.
async fn observe(group: Group, resource: &'static str, fault: Fault, series: &str) -> (Option<f64>, String) {
    let mut registry = Registry::default();
    let settings = Settings { metrics: Metrics::register(&mut registry), ..Settings::default() };
    let running = start(group.controller_set(&settings), resource, fault);
    sleep(Duration::from_secs(10)).await;
    let prefix = format!("service_controller_{series}{{kind=\"{resource}\"}} ");
    let value =
        exposition(&registry).unwrap().lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
    let checks = settings.readiness.verbose();
    running.abort();
    (value, checks)
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn a_denied_watch_is_reported_as_stale_and_fails_readiness(
    #[values(Upstream, Ledger, LoadBalancer, Health)] group: Group,
) {
    for resource in group.resources() {
        let (stale, checks) = observe(group, resource, Fault::WatchIsDenied, "watch_stale_seconds").await;
        assert!(stale > Some(0.0), "{resource}: {stale:?}");
        assert!(checks.contains(&format!("stale caches of {resource}\n")), "{checks}");
    }
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn an_undecodable_object_is_counted(#[values(Upstream, Ledger, LoadBalancer, Health)] group: Group) {
    for resource in group.resources() {
        let (count, _) =
            observe(group, resource, Fault::ObjectIsUndecodable, "unreadable_objects_total").await;
        assert_eq!(count, Some(1.0), "{resource}");
    }
}

#[rstest]
#[case::upstream(Upstream, false)]
#[case::upstream_on_standby(Upstream, true)]
#[case::ledger(Ledger, false)]
#[case::ledger_on_standby(Ledger, true)]
#[case::load_balancer(LoadBalancer, false)]
#[case::health(Health, false)]
#[tokio::test(start_paused = true)]
async fn a_panic_stops_the_controllers(
    #[case] group: Group,
    #[case] is_standby: bool,
    #[values(Fault::ListPanics, Fault::WatchPanics)] fault: Fault,
) {
    for resource in group.resources() {
        let settings = Settings { leader_election: is_standby.then(candidate), ..Settings::default() };
        let ended =
            timeout(Duration::from_secs(10), start(group.controller_set(&settings), resource, fault)).await;
        std::assert_matches!(ended, Ok(Ok(Err(Error::Task(_)))), "{resource}: {ended:?}");
    }
}
