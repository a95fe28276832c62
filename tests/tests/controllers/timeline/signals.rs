//! Tests what is reported apart from the verdict: the gauge of Services that are down, suspected ports, and slices that are out of date.

use rstest::rstest;
use serde_json::{Value, json};
use service_controller::report::format::{
    MISSING_ENDPOINTS, PORT_SUSPICION_ENDED, PORT_UNDECLARED, SLICES_CHANGED, SLICES_CURRENT,
    STALE_ENDPOINTS, WATCHING,
};
use service_history::logs::find_lines;
use service_tests::eventually::eventually;
use service_tests::servers::account::Account;
use service_tests::servers::external_controllers::{ExternalControllers, PODS, SERVICES, SLICES};
use service_tests::servers::lab::service;
use service_tests::servers::proxy::Proxy;

use super::rig::{Rig, word};
use super::{BINARY, create_pod, running, server_with_service, set_status};

fn merged(mut base: Value, changes: &Value) -> Value {
    base.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    base
}

/// Each helper waits until the process has seen its change, because the order of two watches matters.
impl Rig {
    async fn send(&self, resource: &str, method: &str, path: &str, body: &Value) {
        let object = self.controllers.send(method, path, body).await.unwrap();
        self.until_seen(resource, [&object]).await;
    }

    async fn add_service(&self, name: &str, spec: &Value) {
        let spec = merged(json!({"selector": {"app": name}, "ports": [{"port": 80}]}), spec);
        self.send("services", "POST", SERVICES, &service(name, &spec)).await;
    }

    /// The pod's label is its name up to the first hyphen.
    async fn add_pod(&self, name: &str, spec: &Value, status: &Value) {
        let metadata = json!({"name": name, "labels": {"app": name.split('-').next()}});
        let spec = merged(json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}), spec);
        self.send("pods", "POST", PODS, &json!({"metadata": metadata, "spec": spec})).await;
        self.set_status(name, status).await;
    }

    async fn set_status(&self, pod: &str, status: &Value) {
        self.send("pods", "PATCH", &format!("{PODS}/{pod}/status"), &json!({"status": status})).await;
    }

    async fn until_down(&self, expected: &[&str]) {
        let namespace = &self.controllers.server.namespace;
        let series = format!(r#"service_controller_service_down{{namespace="{namespace}",service=""#);
        eventually(&format!("series for exactly {expected:?}"), async || {
            let (_, metrics) = self.controllers.get_from_controllers("/metrics", None).await.unwrap();
            let mut down: Vec<&str> =
                metrics.lines().filter_map(|line| line.strip_circumfix(&series, "\"} 1")).collect();
            down.sort_unstable();
            (down == expected).then_some(())
        })
        .await;
    }
}

/// Each line that has one of these messages, with the values of these fields.
fn logged(controllers: &ExternalControllers, messages: &[&str], fields: &[&str]) -> Vec<String> {
    let output = controllers.output();
    let lines = output.lines().flat_map(find_lines).filter(|line| messages.contains(&line.message.as_str()));
    let describe = |line: service_history::logs::Line| {
        let values = fields.iter().filter_map(|name| line.field(name));
        std::iter::once(line.message.as_str()).chain(values).collect::<Vec<_>>().join("; ")
    };
    lines.map(describe).collect()
}

#[rstest]
#[tokio::test]
async fn the_gauge_names_only_services_whose_pods_are_meant_to_run(#[values(false, true)] is_shadow: bool) {
    let mut rig = if is_shadow { Rig::shadow().await } else { Rig::active().await };
    let dead = json!({"metadata": {"name": "dead"}, "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
    rig.send("nodes", "POST", "/api/v1/nodes", &dead).await;
    let (none, unready) = (json!({}), running(1, false));
    let gated =
        json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated"}]});
    let dual_stack = json!({"ipFamilyPolicy": "PreferDualStack"});
    for (name, service, pod, status) in [
        ("batch", &none, json!({"restartPolicy": "OnFailure"}), &unready),
        ("failed", &none, json!({}), &json!({"phase": "Failed"})),
        ("gated", &none, json!({"nodeName": null, "schedulingGates": [{"name": "quota"}]}), &gated),
        ("leaving", &none, json!({}), &unready),
        ("portless", &json!({"ports": [{"port": 80, "targetPort": "web"}]}), json!({}), &running(1, true)),
        ("ipv4", &dual_stack, json!({}), &running(1, true)),
        ("crashing", &none, json!({}), &unready),
        ("pending", &none, json!({}), &json!({"phase": "Pending"})),
        ("published", &merged(json!({"publishNotReadyAddresses": true}), &dual_stack), json!({}), &unready),
        ("stuck", &none, json!({"nodeName": "dead"}), &unready),
    ] {
        rig.add_service(name, service).await;
        rig.add_pod(name, &pod, status).await;
    }
    rig.add_service("empty", &none).await;
    for pod in ["ipv4-2", "portless-2"] {
        rig.add_pod(pod, &none, &running(2, false)).await;
    }
    for pod in ["leaving", "stuck"] {
        rig.send("pods", "DELETE", &format!("{PODS}/{pod}"), &Value::Null).await;
    }
    rig.until_down(&["crashing", "pending", "published", "stuck"]).await;
    rig.set_status("crashing", &running(1, true)).await;
    rig.until_down(&["pending", "published", "stuck"]).await;

    // The list must name the Node even if the log never saw the pod before its deletion, as after a restart.
    rig.add_service("late", &json!({"selector": {"app": "stuck"}})).await;
    rig.until(|log| {
        let node = log.outages().remove("late").and_then(|mut outages| outages.pop()?.node);
        (node.as_deref() != Some("dead")).then(|| log.about("late"))
    })
    .await;

    // The process loses its connection, because its proxy is dropped.
    rig.controllers.proxy = Proxy::start(rig.controllers.server.target.clone()).await.unwrap();
    rig.until_down(&[]).await;
    rig.controllers.stop().await.unwrap();
}

#[rstest]
#[tokio::test]
async fn a_missing_port_is_suspected_only_after_a_pod_has_declared_it(
    #[values(false, true)] is_shadow: bool,
) {
    let rig = if is_shadow { Rig::shadow().await } else { Rig::active().await };
    let declaring = |port: Value| json!({"containers": [{"name": "c", "image": "i", "ports": [port]}]});
    let (with_port, without_port) = (declaring(json!({"containerPort": 80})), json!({}));
    let (ready, unready) = (running(1, true), running(1, false));
    let change = async |name: &str, spec: Value| {
        rig.send("services", "PATCH", &format!("{SERVICES}/{name}"), &json!({"spec": spec})).await;
    };
    let target = |number: u16| json!({"ports": [{"port": 80, "targetPort": number}]});

    // A release begins to declare the port, and an old pod fails its probe meanwhile.
    rig.add_service("first", &json!({})).await;
    rig.add_pod("first-old", &without_port, &unready).await;
    rig.add_pod("first-new", &with_port, &ready).await;
    rig.set_status("first-old", &ready).await;
    change("first", json!({"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]})).await;
    for (name, spec, first) in
        [("headless", json!({"clusterIP": "None"}), &with_port), ("never", json!({}), &without_port)]
    {
        rig.add_service(name, &spec).await;
        rig.add_pod(name, first, &ready).await;
        rig.add_pod(&format!("{name}-2"), &without_port, &ready).await;
        change(name, target(81)).await;
    }

    rig.add_pod("web-1", &declaring(json!({"name": "http", "containerPort": 80})), &ready).await;
    rig.add_service("web", &json!({})).await;
    rig.add_pod("web-unready", &without_port, &unready).await;
    rig.add_pod("web-udp", &declaring(json!({"containerPort": 80, "protocol": "UDP"})), &ready).await;
    rig.set_status("web-unready", &ready).await;
    for pod in ["web-udp", "web-unready"] {
        rig.set_status(pod, &json!({"phase": "Succeeded"})).await;
    }
    for spec in
        [target(81), target(80), json!({"selector": {"app": "never"}}), json!({"selector": {"app": "web"}})]
    {
        change("web", spec).await;
    }

    let expected = [
        format!("{PORT_UNDECLARED}; web; 80/TCP; web-udp"),
        format!("{PORT_SUSPICION_ENDED}; web; 80/TCP"),
        format!("{PORT_UNDECLARED}; web; 81/TCP; web-1; targetPort 80 -> 81"),
        format!("{PORT_SUSPICION_ENDED}; web; 81/TCP"),
        format!("{PORT_UNDECLARED}; web; 80/TCP; never; selector app=web -> app=never"),
        format!("{PORT_SUSPICION_ENDED}; web; 80/TCP"),
    ];
    let lines = || {
        logged(
            &rig.controllers,
            &[PORT_UNDECLARED, PORT_SUSPICION_ENDED],
            &["service", "port", "pod", "changed"],
        )
    };
    rig.until(|_| (lines() != expected).then(|| lines().join("\n"))).await;
    rig.controllers.stop().await.unwrap();
}

/// The status of an unready pod whose container has this state, and has exited with 1 before.
fn failing(state: &Value) -> Value {
    let container = json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 1,
        "state": merged(json!({"waiting": null, "running": null, "terminated": null}), state), "lastState": exited()});
    merged(running(1, false), &json!({"containerStatuses": [container]}))
}

fn exited() -> Value {
    json!({"terminated": {"reason": "Error", "exitCode": 1}})
}

fn waiting(reason: &str) -> Value {
    failing(&json!({"waiting": {"reason": reason}}))
}

#[rstest]
#[tokio::test]
async fn an_open_outage_has_the_present_cause(#[values(false, true)] is_shadow: bool) {
    Rig::run(is_shadow, 0, check_present_causes).await;
}

async fn check_present_causes(rig: &Rig) {
    const CRASH: &str = "CrashLoopBackOff after Error with exit code 1";
    const TIME: &str = "2026-01-01T00:00:00Z";
    let until = async |name: &str, expected: &str| {
        rig.until(|log| {
            let last = log.outages().remove(name).and_then(|mut outages| outages.pop());
            let found = last.map(|outage| format!("{}: {}", word(outage.class), outage.reason));
            (found.as_deref() != Some(expected)).then(|| format!("{found:?}\n{}", log.about(name)))
        })
        .await;
    };
    let delete = async |pod: &str| {
        rig.send("pods", "DELETE", &format!("{PODS}/{pod}?gracePeriodSeconds=0"), &Value::Null).await;
    };
    let set_node = async |ready: &str| {
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}});
        rig.send("nodes", "PATCH", "/api/v1/nodes/n/status", &status).await;
    };
    let none = json!({});
    let policy = |policy: &str| json!({"restartPolicy": policy});
    for (name, spec) in [("web", &none), ("job", &policy("OnFailure")), ("bare", &policy("Never"))] {
        rig.add_service(name, &none).await;
        rig.add_pod(name, spec, &running(1, true)).await;
        rig.until(|log| Some(log.about(name)).filter(|text| !text.contains("1 of 1 ready"))).await;
    }
    rig.set_status("job", &failing(&exited())).await;
    until("job", "lost-pods: Error with exit code 1").await;
    rig.set_status("job", &merged(failing(&exited()), &json!({"phase": "Failed"}))).await;
    until("job", "lost-pods: no pods after a pod failed: Error with exit code 1").await;

    for _ in 0..3 {
        rig.set_status("web", &failing(&exited())).await;
        rig.until(|log| Some(log.about("web")).filter(|text| !text.contains("exit code 1"))).await;
        rig.set_status("web", &waiting("CrashLoopBackOff")).await;
    }
    until("web", &format!("fault: {CRASH}")).await;
    assert_eq!(rig.log().await.about("web").matches(CRASH).count(), 1);

    // The container keeps running, and fails its probe.
    let unready = json!({"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": TIME}]});
    rig.set_status("web", &merged(failing(&json!({"running": {"startedAt": TIME}})), &unready)).await;
    until("web", "fault: not ready after Error with exit code 1").await;
    rig.set_status("web", &waiting("CrashLoopBackOff")).await;
    until("web", &format!("fault: {CRASH}")).await;

    // A rollout fails too, and is undone.
    rig.add_pod(
        "web-2",
        &none,
        &merged(waiting("ImagePullBackOff"), &json!({"podIP": null, "podIPs": null})),
    )
    .await;
    until("web", "fault: ImagePullBackOff").await;
    delete("web-2").await;
    until("web", &format!("fault: {CRASH}")).await;

    set_node("Unknown").await;
    until("web", "fault: Node n is not ready").await;
    rig.set_status("bare", &running(1, false)).await;
    until("bare", "lost-pods: Node n is not ready").await;
    assert_eq!(rig.log().await.outages()["bare"].last().unwrap().node.as_deref(), Some("n"));
    set_node("True").await;
    until("web", &format!("fault: {CRASH}")).await;

    rig.add_pod("web-3", &none, &running(3, false)).await;
    delete("web").await;
    until("web", "fault: not ready").await;
    delete("web-3").await;
    until("web", "lost-pods: no pods").await;
}

/// A client can put any number of reasons into a pod's status.
#[tokio::test]
async fn the_reasons_of_an_outage_are_logged_up_to_a_limit() {
    const MAX_REASONS: usize = 16;
    const MAX_RETURNS: usize = 32;
    let rig = Rig::active().await;
    rig.add_service("web", &json!({})).await;
    rig.add_pod("web", &json!({}), &running(1, true)).await;
    let until_logged = async |words: &str, count: usize| {
        rig.until(|log| Some(log.about("web")).filter(|text| text.matches(words).count() != count)).await;
    };
    let fail = async |reason: usize| rig.set_status("web", &waiting(&format!("R{reason}x"))).await;
    until_logged("1 of 1 ready", 1).await;
    for outage in 1..=2 {
        fail(0).await;
        until_logged("R0x", 1 + (outage - 1) * (1 + MAX_RETURNS / 2)).await;
        for reason in (1..=MAX_REASONS).chain([0, 1].repeat(MAX_RETURNS)) {
            fail(reason).await;
        }
        rig.set_status("web", &running(1, true)).await;
        until_logged("1 of 1 ready", outage + 1).await;
        for reason in 0..=MAX_REASONS {
            let count = usize::from(reason < MAX_REASONS) + if reason < 2 { MAX_RETURNS / 2 } else { 0 };
            until_logged(&format!("R{reason}x"), count * outage).await;
        }
    }
    rig.controllers.stop().await.unwrap();
}

/// The test writes the slice itself, as an upstream controller that lags.
#[tokio::test]
async fn shadow_mode_logs_when_the_slices_are_out_of_date() {
    let flags = ["--shadow", "--shadow-grace=1s", "--controllers=endpointslice-controller"];
    let server = server_with_service().await;
    create_pod(&server, "web", 1).await;
    set_status(&server, "web", 1, running(1, true)).await;
    let shadow = ExternalControllers::on(server, BINARY, Account::Admin, &flags).await.unwrap();
    shadow.until_logged(&[WATCHING]).await.unwrap();
    let mut expected = Vec::new();
    let mut until_logged = async |lines: &[&str]| {
        expected.extend(lines.iter().map(ToString::to_string));
        let messages = [MISSING_ENDPOINTS, STALE_ENDPOINTS, SLICES_CURRENT, SLICES_CHANGED];
        let is_logged = || (logged(&shadow, &messages, &["deleted"]) == expected).then_some(());
        eventually(&format!("{expected:#?}"), async || is_logged()).await;
    };
    until_logged(&[MISSING_ENDPOINTS]).await;

    let labels = json!({"kubernetes.io/service-name": "web", "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"});
    let endpoint = json!({"addresses": ["10.1.0.1"], "conditions": {"ready": true}, "targetRef": {"kind": "Pod", "namespace": shadow.server.namespace, "name": "web-1"}});
    let slice = json!({"metadata": {"name": "web", "labels": labels}, "addressType": "IPv4", "endpoints": [endpoint], "ports": [{"port": 80}]});
    shadow.send("POST", SLICES, &slice).await.unwrap();
    until_logged(&[SLICES_CURRENT, &format!("{SLICES_CHANGED}; false")]).await;
    set_status(&shadow.server, "web", 1, running(1, false)).await;
    until_logged(&[STALE_ENDPOINTS]).await;
    set_status(&shadow.server, "web", 1, running(1, true)).await;
    until_logged(&[SLICES_CURRENT]).await;

    // A ready replacement gets no traffic either.
    create_pod(&shadow.server, "web", 2).await;
    set_status(&shadow.server, "web", 2, running(2, true)).await;
    set_status(&shadow.server, "web", 1, json!({"phase": "Failed"})).await;
    until_logged(&[STALE_ENDPOINTS]).await;
    shadow.send("DELETE", &format!("{SLICES}/web"), &Value::Null).await.unwrap();
    until_logged(&[SLICES_CURRENT, &format!("{SLICES_CHANGED}; true"), MISSING_ENDPOINTS]).await;
    shadow.stop().await.unwrap();
}
