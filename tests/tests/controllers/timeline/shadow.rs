//! Tests the history that shadow mode logs with few permissions, with late watches and after interruptions.

use std::path::PathBuf;
use std::time::Duration;

use rstest::rstest;
use serde_json::{Value, json};
use service_controller::report::format::{INTERRUPTED, WATCHING};
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};
use service_tests::servers::external_controllers::{OWN, SERVICES, SLICES};
use service_tests::servers::lab::service;
use service_tests::servers::launch::kubeconfig_as;
use service_tests::servers::process::Process;
use service_tests::servers::proxy::{Flow, Proxy};
use tokio::process::Command;
use tokio::time::sleep;

use super::rig::{Log, Rig, now, start_upstream, word};
use super::{BINARY, create_pod, create_pod_on, items, running, set_status, value_at};

/// Waits until the slices of a Service satisfy `condition`, and returns them.
async fn until_slices(server: &ApiServer, name: &str, condition: impl Fn(&Value) -> bool) -> Vec<Value> {
    let path = format!("{SLICES}?labelSelector=kubernetes.io/service-name%3D{name}");
    let list =
        server.until(&path, &path, |list| matches!(items(&list["items"]), [slice] if condition(slice))).await;
    items(&list.unwrap()["items"]).to_vec()
}

fn has_ready_endpoint(slice: &Value) -> bool {
    slice["endpoints"][0]["conditions"]["ready"] == true
}

/// Makes the Service's pod ready, or lets it fail for `reason`, and waits for the slice.
async fn set_failure(server: &ApiServer, name: &str, reason: Option<&str>) -> Vec<Value> {
    let mut status = running(1, reason.is_none());
    status["containerStatuses"] = json!(reason.map(|reason| {
        [json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": 1, "reason": reason}}})]
    }));
    set_status(server, name, 1, status).await;
    until_slices(server, name, |slice| has_ready_endpoint(slice) == reason.is_none()).await
}

/// Creates a Service for an existing pod, and makes that pod ready.
async fn publish(server: &ApiServer, name: &str) {
    let spec = json!({"selector": {"app": name}, "ports": [{"name": "a", "port": 80, "targetPort": "http"}]});
    server.send("POST", SERVICES, &service(name, &spec)).await.unwrap();
    set_failure(server, name, None).await;
}

async fn until_state(rig: &Rig, name: &str, expected: &str) {
    rig.until(|log| {
        let timeline = log.timeline(name);
        (value_at(&timeline.states, timeline.end - 1).map(word).as_deref() != Some(expected))
            .then(|| log.about(name))
    })
    .await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn the_default_flags_need_no_crds_and_only_the_role_view() {
    let assets = PathBuf::from(require::variable(ASSETS));
    let server = ApiServer::real(assets.clone(), &ranges()).await.unwrap();
    let _upstream = start_upstream(&assets, &server);
    let (version, metadata) = ("rbac.authorization.k8s.io/v1", json!({"name": "reader"}));
    let kinds = ["services", "pods", "namespaces", "endpoints", "endpointslices"];
    // A controller that does not run here copies the rules of this role into `view`.
    let binding = json!({"apiVersion": version, "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"kind": "ClusterRole", "name": "system:aggregate-to-view"}, "subjects": [{"kind": "User", "name": "reader"}]});
    server.apply(&binding).await.unwrap();
    server
        .send("DELETE", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &Value::Null)
        .await
        .unwrap();
    server.until("the CRDs to go", OWN, |group| items(&group["resources"]).is_empty()).await.unwrap();
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.unwrap();
    create_pod(&server, "web", 1).await;
    publish(&server, "web").await;

    let (proxy, dir) = (Proxy::start(server.target.clone()).await.unwrap(), tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("config"), kubeconfig_as(&proxy.url(), Some("reader"))).unwrap();
    let mut command = Command::new(BINARY);
    command.args(["run", "--shadow", "--kubeconfig", "config"]).current_dir(&dir);
    let mut shadow = Process::start(command, &dir.path().join("run.log")).unwrap();
    let mut until_logged = async |words: &str| {
        eventually(words, async || {
            shadow.check_running().unwrap();
            Some(shadow.output()).filter(|log| log.contains(words))
        })
        .await
    };
    until_logged(WATCHING).await;
    set_failure(&server, "web", Some("OOMKilled")).await;
    until_logged("OOMKilled").await;
    set_failure(&server, "web", None).await;
    let text = until_logged(r#"was="down""#).await;
    let has_port = |port: &str| text.contains(&format!("address=127.0.0.1:{port}"));
    assert!(has_port("") && !has_port("10257") && !has_port("10270"), "{text}");
    let list = Command::new(BINARY).args(["logs", "--outages", "run.log"]).current_dir(&dir).output().await;
    assert!(String::from_utf8_lossy(&list.unwrap().stdout).contains("without access to Nodes"), "{text}");
    let outages = Log::read(text.clone(), &server.namespace, None).outages();
    std::assert_matches!(&outages["web"][..], [outage] if outage.reason == "OOMKilled");

    let requests = proxy.requests();
    assert!(requests.iter().all(|request| ["get", "list", "watch"].contains(&request.verb)), "{requests:?}");
    let mut forbidden: Vec<&str> =
        requests.iter().map(|request| &*request.resource).filter(|kind| !kinds.contains(kind)).collect();
    forbidden.sort_unstable();
    forbidden.dedup();
    for kind in &forbidden {
        until_logged(kind).await;
    }
    // The earlier warnings are about the test's insecure kubeconfig.
    let output = shadow.output();
    let (_, text) = output.split_once("enabled controllers").unwrap();
    assert_eq!(text.matches(" WARN ").count() + text.matches(" ERROR ").count(), forbidden.len(), "{text}");
    assert!(shadow.terminate().await.unwrap().success());
}

/// Each Service has an earlier outage, so that a stale reason is at hand.
#[rstest]
#[tokio::test]
async fn a_cause_may_be_late_but_is_never_wrong(
    #[values("pods", "services", "nodes", "endpointslices")] late: &'static str,
) {
    Rig::run(true, 0, async |rig| check_causes(rig, late).await).await;
}

async fn check_causes(rig: &Rig, late: &'static str) {
    let server = &rig.controllers.server;
    let set_node = async |ready| {
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}});
        server.send("PATCH", "/api/v1/nodes/other/status", &status).await.unwrap()
    };
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "other"}})).await.unwrap();
    rig.until_seen("nodes", [&set_node("True").await]).await;
    // The reason of each Service's outage, and the vaguer ones that are right too. Renaming a port causes no outage.
    let incidents: [(&str, &[&str]); 4] = [
        ("crash", &["Error with exit code 1", "not ready", "unknown"]),
        ("selector", &["no pods after a change of labels or selector", "no pods", "removed", "unknown"]),
        ("node", &["Node other is not ready", "not ready", "unknown"]),
        ("port", &[]),
    ];
    for (name, _) in incidents {
        create_pod_on(server, name, 1, if name == "node" { "other" } else { "n" }).await;
        publish(server, name).await;
        until_state(rig, name, "up").await;
        set_failure(server, name, Some("OOMKilled")).await;
        rig.until(|log| (!log.about(name).contains("OOMKilled")).then(|| log.about(name))).await;
        set_failure(server, name, None).await;
        until_state(rig, name, "up").await;
    }

    let start = now().await;
    rig.controllers.proxy.set_flow(Flow::Held(late));
    let patch = async |name, spec| {
        server.send("PATCH", &format!("{SERVICES}/{name}"), &json!({"spec": spec})).await.unwrap()
    };
    patch("port", json!({"ports": [{"name": "b", "port": 80, "targetPort": "http"}]})).await;
    let mut slices = until_slices(server, "port", |slice| slice["ports"][0]["name"] == "b").await;
    let changed = patch("selector", json!({"selector": {"app": "other"}})).await;
    let node = set_node("Unknown").await;
    let unconfirmed =
        json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
    set_status(server, "node", 1, json!({"conditions": unconfirmed})).await;
    set_failure(server, "crash", Some("Error")).await;
    for (name, _) in &incidents[..3] {
        slices.extend(until_slices(server, name, |slice| !has_ready_endpoint(slice)).await);
    }
    let watches = [("endpointslices", slices), ("services", vec![changed]), ("nodes", vec![node])];
    let reasons = |log: &Log, name: &str| -> [Vec<String>; 2] {
        [log.timeline(name).outages, log.outages().remove(name).unwrap_or_default()].map(|outages| {
            outages.into_iter().filter(|outage| outage.start > start).map(|outage| outage.reason).collect()
        })
    };
    for (resource, objects) in watches.iter().filter(|(resource, _)| *resource != late) {
        rig.until_seen(resource, objects).await;
    }
    let log = rig.log().await;
    for (name, right) in incidents {
        let found = reasons(&log, name).concat();
        assert!(
            found.iter().all(|reason| right.contains(&reason.as_str())),
            "{found:?}\n{}",
            log.about(name)
        );
    }

    rig.controllers.proxy.set_flow(Flow::Open);
    for (resource, objects) in &watches {
        rig.until_seen(resource, objects).await;
    }
    for (name, right) in incidents {
        rig.until(|log| {
            let found = reasons(log, name);
            (!found.iter().all(|found| found.iter().eq(right.first())))
                .then(|| format!("{found:?}\n{}", log.about(name)))
        })
        .await;
    }
}

#[rstest]
#[case::pause(None)]
#[case::relist(Some("endpointslices"))]
#[tokio::test]
async fn the_time_of_an_interruption_is_unknown(#[case] expired: Option<&'static str>) {
    Rig::run(true, 1, async |rig| check_interruption(rig, expired).await).await;
}

async fn check_interruption(rig: &Rig, expired: Option<&'static str>) {
    let (server, proxy) = (&rig.controllers.server, &rig.controllers.proxy);
    for name in ["recovers", "stays-down"] {
        create_pod(server, name, 1).await;
        publish(server, name).await;
        until_state(rig, name, "up").await;
    }
    let before = now().await;
    match expired {
        Some(resource) => proxy.set_flow(Flow::Held(resource)),
        None => rig.controllers.signal("STOP").await.unwrap(),
    }
    for name in ["recovers", "stays-down"] {
        set_failure(server, name, Some("OOMKilled")).await;
    }
    let during = now().await;
    set_failure(server, "recovers", None).await;
    if let Some(resource) = expired {
        proxy.set_flow(Flow::Expired(resource));
    } else {
        // Shorter pauses go unnoticed.
        sleep(Duration::from_secs(7)).await;
        rig.controllers.signal("CONT").await.unwrap();
    }
    rig.controllers.until_logged(&[INTERRUPTED]).await.unwrap();
    eventually("the history to resume", async || {
        (rig.controllers.output().matches(WATCHING).count() > 1).then_some(())
    })
    .await;
    until_state(rig, "stays-down", "down").await;

    let log = rig.log().await;
    for name in ["recovers", "stays-down"] {
        let (timeline, context) = (log.timeline(name), log.about(name));
        assert!(
            timeline.unknown.iter().any(|gap| (gap.start..gap.end).contains(&during)),
            "{timeline:?}\n{context}"
        );
        for outages in [&timeline.outages, &log.outages().remove(name).unwrap_or_default()] {
            let mut later = outages.iter().filter(|outage| outage.end > before);
            assert!(later.clone().all(|outage| !outage.start_is_known), "{outages:?}\n{context}");
            assert!(
                name == "recovers" || later.any(|outage| outage.reason == "OOMKilled"),
                "{outages:?}\n{context}"
            );
        }
        assert!(!timeline.between(Some(before), None).is_always_up(), "{context}");
    }
}
