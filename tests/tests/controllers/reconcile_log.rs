//! Tests the log line of a reconcile in each log format, and how the `logs` command displays it.

use std::process::Stdio;

use serde_json::{Value, json};
use service_history::logs::{Line, find_lines};
use service_tests::servers::process::clean_command;
use service_tests::servers::{
    account::Account,
    api_server::ApiServer,
    external_controllers::{EVENTS, ExternalControllers, PODS, SERVICES, SLICES},
    lab::service,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const ONLY_SLICE_CONTROLLER: &str = "--controllers=endpointslice-controller";
const RECONCILE_ID_ANNOTATION: &str = "service-control-plane.io/reconcile-id";

fn pod(name: &str, node: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "hello"}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}})
}

fn status(ip: &str, ready: bool) -> Value {
    let ready = if ready { "True" } else { "False" };
    json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
        "conditions": [{"type": "Ready", "status": ready}]}})
}

/// Starts controllers, and waits until they have written the slice of a Service with one ready pod.
async fn start(extra_flags: &[&str]) -> ExternalControllers {
    let hello = service("hello", &json!({"selector": {"app": "hello"}, "ports": [{"port": 80}]}));
    let objects =
        [("/api/v1/nodes", json!({"metadata": {"name": "n"}})), (PODS, pod("web-1", "n")), (SERVICES, hello)];
    let arguments = [&["--leader-elect=false"], extra_flags].concat();
    let cluster =
        ExternalControllers::start(BINARY, Account::Controllers, &objects, &arguments).await.unwrap();
    set_ready(&cluster, true).await;
    cluster
}

/// Sets the pod's readiness, waits until the slice shows it, and returns the slice.
async fn set_ready(cluster: &ExternalControllers, ready: bool) -> Value {
    cluster.send("PATCH", &format!("{PODS}/web-1/status"), &status("10.1.0.5", ready)).await.unwrap();
    let has_readiness = |list: &Value| list["items"][0]["endpoints"][0]["conditions"]["ready"] == ready;
    cluster.until("the slice", SLICES, has_readiness).await.unwrap()["items"][0].clone()
}

/// Returns the last log line of a reconcile that wrote slices.
async fn last_write(cluster: &ExternalControllers) -> Line {
    cluster.until_logged(&["no longer ready"]).await.unwrap();
    let output = cluster.output();
    let mut wrote = output.lines().flat_map(find_lines).filter(|line| line.message == "wrote slices");
    wrote.next_back().unwrap_or_else(|| panic!("the log has no parsable \"wrote slices\" line:\n{output}"))
}

#[tokio::test]
async fn a_reconcile_logs_one_line_with_its_trigger_decision_and_timings() {
    for log_format in ["text", "json", "logfmt"] {
        let cluster = start(&[ONLY_SLICE_CONTROLLER, "--log-format", log_format]).await;
        let before = set_ready(&cluster, true).await;
        // A change that affects no endpoint logs no line.
        let note = json!({"metadata": {"annotations": {"a": "b"}}});
        cluster.send("PATCH", &format!("{PODS}/web-1"), &note).await.unwrap();
        let after = set_ready(&cluster, false).await;
        let line = last_write(&cluster).await;
        let field = |name: &str| line.field(name).unwrap_or_else(|| panic!("{name} is not in {line:?}"));
        assert_eq!(line.object(), Some(format!("{}/hello", cluster.server.namespace)), "{log_format}");
        assert_eq!(field("controller"), "endpointslice-controller");
        assert_eq!(field("trigger"), "pod web-1 not ready");
        assert_eq!(field("left"), "web-1 (not ready) at 10.1.0.5 on n");
        assert_eq!(field("decision"), "1 endpoint no longer ready; 1 slice updated, 1/100 full");
        assert_eq!(field("slices"), after["metadata"]["name"].as_str().unwrap());
        let version = |slice: &Value| slice["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
        assert_eq!(field("versions"), format!("{}->{}", version(&before), version(&after)));
        for time in ["queued", "planning", "writing"] {
            assert!(field(time).ends_with('s'), "{time} in {line:?}");
        }
        assert_eq!(field("id").len(), 16);
        cluster.stop().await.unwrap();
    }
}

#[tokio::test]
async fn an_event_carries_the_id_of_its_reconcile() {
    let cluster = start(&[ONLY_SLICE_CONTROLLER]).await;
    cluster.send("POST", PODS, &pod("lost", "gone")).await.unwrap();
    cluster.send("PATCH", &format!("{PODS}/lost/status"), &status("10.1.0.6", true)).await.unwrap();
    let is_expected_event = |event: &&Value| event["reason"] == "FailedToUpdateEndpointSlices";
    let list = cluster
        .until("the Event", EVENTS, |list| {
            list["items"]
                .as_array()
                .is_some_and(|events| events.iter().any(|event| is_expected_event(&event)))
        })
        .await
        .unwrap();
    let event = list["items"].as_array().unwrap().iter().find(is_expected_event).unwrap().clone();
    let id = event["metadata"]["annotations"][RECONCILE_ID_ANNOTATION].as_str().unwrap();
    cluster.until_logged(&["WARN", "skipping Pod lost", &format!("id={id}")]).await.unwrap();
    cluster.stop().await.unwrap();
}

/// Runs `logs` on the controllers' output. Returns its standard output and standard error.
pub(crate) fn logs(log: &str, arguments: &[&str]) -> (String, String) {
    let mut command = clean_command(BINARY).into_std();
    command.arg("logs").args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.spawn().unwrap();
    let mut input = process.stdin.take().unwrap();
    let log = log.to_owned();
    let writing = std::thread::spawn(move || std::io::Write::write_all(&mut input, log.as_bytes()));
    let output = process.wait_with_output().unwrap();
    writing.join().unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    assert!(output.status.success(), "{}", text(output.stderr));
    (text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn the_log_explains_why_an_endpoint_was_removed() {
    let cluster = start(&[ONLY_SLICE_CONTROLLER, "--v=4"]).await;
    let changes = [
        (json!({"ports": [{"port": 80, "targetPort": 8080}]}), "ports 80/TCP -> 8080/TCP"),
        (json!({"ports": [{"port": 80, "targetPort": "typo"}]}), "the slice has no port (was 8080/TCP)"),
        (json!({"selector": {"app": "helo"}}), "selector app=hello -> app=helo"),
    ];
    for (spec, expected) in changes {
        cluster.send("PATCH", &format!("{SERVICES}/hello"), &json!({"spec": spec})).await.unwrap();
        cluster.until_logged(&["wrote slices", expected]).await.unwrap();
    }
    let log = cluster.output();
    let writes: Vec<Line> =
        log.lines().flat_map(find_lines).filter(|line| line.message == "wrote slices").collect();
    let decisions: Vec<&str> = writes.iter().filter_map(|line| line.field("decision")).collect();
    assert_eq!(decisions.iter().filter(|decision| decision.contains("+1 endpoint")).count(), 1, "{log}");
    assert!(decisions.last().unwrap().starts_with("-1 endpoint"), "{log}");
    assert_eq!(writes.last().unwrap().field("left"), Some("web-1 (not selected) at 10.1.0.5 on n"));
    assert!(
        !log.contains("reconcile{") && !log.contains("reconciling object"),
        "a span repeats fields: {log}"
    );
    for object in [&format!("{}/web-1", cluster.server.namespace), "10.1.0.5"] {
        let (shown, _) = logs(&log, &["--object", object]);
        assert!(shown.contains("endpoint added") && shown.contains("endpoint removed"), "{object}: {shown}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn the_log_names_a_changed_traffic_policy_or_port_and_the_unready_container() {
    let cluster = start(&[]).await;
    let changes = [
        json!({"internalTrafficPolicy": "Local"}),
        json!({"sessionAffinity": "ClientIP"}),
        json!({"ports": [{"name": "moved", "port": 81, "targetPort": 8080}]}),
        json!({"type": "NodePort", "internalTrafficPolicy": "Cluster", "externalTrafficPolicy": "Local"}),
    ];
    for spec in changes {
        cluster.send("PATCH", &format!("{SERVICES}/hello"), &json!({"spec": spec})).await.unwrap();
    }
    cluster
        .until_logged(&["internalTrafficPolicy Local -> Cluster, externalTrafficPolicy Cluster -> Local"])
        .await
        .unwrap();
    let container = |name: &str, ready: bool| json!({"name": name, "ready": ready, "state": {"running": {}}});
    let mut unready = status("10.1.0.5", false);
    unready["status"]["containerStatuses"] = json!([container("c", true), container("exporter", false)]);
    cluster.send("PATCH", &format!("{PODS}/web-1/status"), &unready).await.unwrap();
    cluster.until_logged(&["web-1 (not ready: container exporter)"]).await.unwrap();
    let (shown, _) = logs(&cluster.output(), &["--object", "hello"]);
    assert!(shown.contains("traffic policy changed: internalTrafficPolicy Cluster -> Local\n"), "{shown}");
    assert_eq!(shown.matches("traffic policy changed").count(), 2, "{shown}");
    let (drawn, _) = logs(&cluster.output(), &["--timeline", "--object", "hello"]);
    assert_eq!(drawn.matches("S ports changed: 80 -> 81\n").count(), 1, "{drawn}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn the_default_log_follows_a_pod_through_a_rollout() {
    let cluster = start(&[ONLY_SLICE_CONTROLLER]).await;
    cluster.until_logged(&[r#"endpoints="1 of 1 ready" joined="web-1 at 10.1.0.5 on n""#]).await.unwrap();
    cluster.send("POST", PODS, &pod("web-2", "n")).await.unwrap();
    let finalizers = |list: Value| json!({"metadata": {"finalizers": list}});
    cluster.send("PATCH", &format!("{PODS}/web-1"), &finalizers(json!(["example.test/hold"]))).await.unwrap();
    let steps = [
        (
            "PATCH",
            "web-2/status",
            status("10.1.0.6", false),
            r#""1 of 2 ready" unready="web-2 at 10.1.0.6 on n""#,
        ),
        (
            "PATCH",
            "web-2/status",
            status("10.1.0.6", true),
            r#""2 of 2 ready" joined="web-2 at 10.1.0.6 on n""#,
        ),
        (
            "DELETE",
            "web-1?gracePeriodSeconds=0",
            Value::Null,
            r#""1 of 2 ready" left="web-1 (terminating) at 10.1.0.5 on n""#,
        ),
        (
            "PATCH",
            "web-1/status",
            status("10.1.0.5", false),
            r#""1 of 2 ready" left="web-1 (no longer serving) at 10.1.0.5 on n""#,
        ),
        (
            "PATCH",
            "web-1",
            finalizers(Value::Null),
            r#""1 of 1 ready" left="web-1 (deleted) at 10.1.0.5 on n""#,
        ),
        (
            "PATCH",
            "web-2/status",
            status("10.1.0.6", false),
            r#""0 of 1 ready" left="web-2 (not ready) at 10.1.0.6 on n""#,
        ),
        ("PATCH", "web-2/status", status("10.1.0.7", false), "web-2 (its address changed) at 10.1.0.6"),
    ];
    for (method, path, body, expected) in steps {
        cluster.send(method, &format!("{PODS}/{path}"), &body).await.unwrap();
        cluster.until_logged(&[expected]).await.unwrap();
    }
    let (shown, _) = logs(&cluster.output(), &["--object", "web-2"]);
    for expected in ["unready: web-2", "joined: web-2", "0 of 1 ready"] {
        assert!(shown.contains(expected), "{expected}: {shown}");
    }

    // Add so many pods that one log line cannot name them all. Each Service edit below then changes all their endpoints in one reconcile.
    for number in 10..35 {
        cluster.send("POST", PODS, &pod(&format!("web-{number}"), "n")).await.unwrap();
        let unready = status(&format!("10.1.0.{number}"), false);
        cluster.send("PATCH", &format!("{PODS}/web-{number}/status"), &unready).await.unwrap();
    }
    cluster.until_logged(&["0 of 26 ready"]).await.unwrap();
    for (spec, expected) in [
        (json!({"publishNotReadyAddresses": true}), ["26 of 26 ready", "and 6 more"]),
        (json!({"selector": {"app": "other"}}), ["more endpoints changed", "web-34 (not selected)"]),
    ] {
        cluster.send("PATCH", &format!("{SERVICES}/hello"), &json!({"spec": spec})).await.unwrap();
        cluster.until_logged(&expected).await.unwrap();
    }
    for object in ["web-34", "10.1.0.34"] {
        let (shown, _) = logs(&cluster.output(), &["--object", object]);
        for expected in
            ["web-34 (publishNotReadyAddresses)", "web-34 (not selected)", "app=hello -> app=other"]
        {
            assert!(shown.contains(expected), "{object}: {shown}");
        }
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn logs_shows_what_happened_to_an_object() {
    let cluster = start(&[ONLY_SLICE_CONTROLLER, "--log-format", "logfmt"]).await;
    let other = service("other", &json!({"selector": {"app": "other"}, "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &other).await.unwrap();
    set_ready(&cluster, false).await;
    cluster.until_logged(&["no longer ready"]).await.unwrap();
    cluster.until_logged(&["service=other"]).await.unwrap();
    let log = format!("{}thread 'main' panicked: no line\n", cluster.output());
    let qualified_name = |name: &str| format!("{}/{name}", cluster.server.namespace);
    let (hello, other) = (qualified_name("hello"), qualified_name("other"));
    let (shown, notes) = logs(&log, &["--object", &hello, "--since", "1h"]);
    let wrote = format!("{hello} wrote slices: 1 endpoint no longer ready; 1 slice updated");
    assert!(shown.contains(&wrote), "{shown}");
    assert!(shown.contains("because: pod web-1 not ready; endpoints: 0 of 1 ready"), "{shown}");
    let (wide, _) = logs(&log, &["--object", &hello, "-o", "wide"]);
    assert!(wide.contains("because: pod web-1 not ready; endpointslice-controller; hello-"), "{wide}");
    let (timeline, _) = logs(&log, &["--object", &hello, "--timeline"]);
    assert!(timeline.contains("\nweb-1 ") && timeline.contains("no ready endpoint"), "{timeline}");
    assert!(!shown.contains(&other), "{shown}");
    assert!(!shown.contains("panicked"), "--object should hide a line that names no object: {shown}");
    assert!(notes.contains("skipped 1 unrecognized line"), "{notes}");
    let (shown, notes) = logs(&log, &["--since", "1h"]);
    assert!(
        shown.ends_with("thread 'main' panicked: no line\n"),
        "the unrecognized line is missing: {shown}"
    );
    assert!(notes.contains("passed through 1 unrecognized line"), "{notes}");
    let (shown, _) = logs(&log, &["--object", &qualified_name("web-1"), "-o", "json"]);
    let shown: Vec<Value> = shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(shown.iter().any(|line| line["fields"]["trigger"] == "pod web-1 not ready"), "{shown:?}");
    let (all, _) = logs(&log, &["-o", "json"]);
    assert!(all.contains(r#"{"unreadable":"thread 'main' panicked: no line"}"#), "{all}");
    let (shown, _) = logs(&log, &["-n", "elsewhere", "--object", "hello"]);
    assert_eq!(shown, "");
    // With a label selector, the command queries the API server for the matching objects.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    std::fs::write(&file, cluster.server.kubeconfig()).unwrap();
    let (file, namespace) = (file.to_str().unwrap(), &cluster.server.namespace);
    let labelled = json!({"metadata": {"labels": {"team": "a"}}});
    cluster.send("PATCH", &format!("{SERVICES}/other"), &labelled).await.unwrap();
    let (shown, _) = logs(&log, &["-l", "team=a", "-n", namespace, "--kubeconfig", file]);
    assert!(shown.contains(&format!("{other} wrote slices")) && !shown.contains(&hello), "{shown}");
    let (shown, _) = logs(&log, &["-l", "app=hello", "-n", namespace, "--kubeconfig", file]);
    assert!(shown.contains("because: pod web-1 not ready") && !shown.contains(&other), "{shown}");
    let (shown, _) = logs(&log, &["--level", "error"]);
    assert_eq!(shown, "thread 'main' panicked: no line\n");
    cluster.stop().await.unwrap();
}

/// Runs the controllers for IP addresses and node ports against a server that does not allocate them itself.
#[tokio::test]
async fn allocation_reconciles_are_logged_in_the_same_format() {
    let server_flags = ["--controllers=none", "--allocation=reconcile"];
    let controllers = "--controllers=service-allocation-controller,ip-address-audit-controller,node-port-audit-controller,\
        node-port-range-controller,service-pool-controller";
    let extra_flags = ["--leader-elect=false", controllers];
    let server = ApiServer::lab(BINARY, &server_flags).await.unwrap();
    let cluster = ExternalControllers::on(server, BINARY, Account::Admin, &extra_flags).await.unwrap();
    let web = service("web", &json!({"type": "NodePort", "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    let path = format!("{SERVICES}/web");
    let has_port = |service: &Value| service["spec"]["ports"][0]["nodePort"].is_number();
    let allocated = cluster.until("the Service's node port", &path, has_port).await.unwrap();
    let (ip, port) = (
        allocated["spec"]["clusterIP"].as_str().unwrap(),
        allocated["spec"]["ports"][0]["nodePort"].to_string(),
    );
    cluster.until_logged(&["wrote addresses and ports", &port]).await.unwrap();
    cluster.send("PATCH", &path, &json!({"spec": {"type": "ClusterIP"}})).await.unwrap();
    cluster.until_logged(&["wrote", &format!("released {port}")]).await.unwrap();
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": "gold"},
        "spec": {"namespaceSelector": {}, "addresses": ["10.96.16.0/24"]}});
    cluster.send("POST", "/apis/service-control-plane.io/v1alpha1/servicepools", &pool).await.unwrap();
    cluster.until_logged(&["wrote service pool", "gold"]).await.unwrap();
    cluster.until_logged(&["wrote node port range", "kubernetes"]).await.unwrap();
    let output = cluster.output();
    let lines: Vec<Line> = output.lines().flat_map(find_lines).collect();
    let of_web = |line: &&Line| line.object().as_deref() == Some("default/web");
    let line = lines.iter().filter(of_web).find(|line| line.message == "wrote addresses and ports").unwrap();
    let field = |name: &str| line.field(name).unwrap_or_else(|| panic!("{name} is not in {line:?}"));
    assert_eq!(field("controller"), "service-allocation-controller");
    assert_eq!(field("trigger"), "service added");
    assert_eq!(field("decision"), format!("recorded {ip}, {port}; updated Service web"));
    assert_eq!(field("writes"), "3");
    for object in [format!("ipaddresses/{ip}"), format!("nodeports/{port}"), "services/web".to_owned()] {
        assert!(field("objects").split(", ").any(|named| named == object), "{object} in {line:?}");
    }
    assert!(field("versions").starts_with("new->"), "{line:?}");
    assert_eq!(field("id").len(), 16);
    let pools = lines.iter().filter(|line| line.message == "wrote service pool");
    assert!(pools.into_iter().all(|line| line.object().as_deref() == Some("gold")), "{output}");
    let (shown, _) = logs(&output, &["--object", "default/web", "-o", "wide"]);
    for expected in [
        format!("default/web allocated clusterIP {ip} from the upper band of "),
        format!("default/web allocated nodePort {port} from the upper band of 30000-32767"),
        format!("default/web wrote addresses and ports: recorded {ip}, {port}"),
    ] {
        assert!(shown.contains(&expected), "{expected} in {shown}");
    }
    assert!(shown.contains("because: service added; service-allocation-controller; "), "{shown}");
    let (shown, _) = logs(&output, &["--object", &port]);
    assert!(shown.contains(&format!("released {port}")), "{shown}");
    // A reconcile that writes nothing logs nothing.
    let plain = json!({"ports": [{"port": 80}]});
    for name in ["quiet", "later"] {
        cluster.send("POST", SERVICES, &service(name, &plain)).await.unwrap();
        cluster.until_logged(&["wrote addresses and ports", &format!("\"{name}\"")]).await.unwrap();
        let labels = json!({"metadata": {"labels": {"a": "b"}}});
        cluster.send("PATCH", &format!("{SERVICES}/{name}"), &labels).await.unwrap();
    }
    let output = cluster.output();
    let lines = output.lines().flat_map(find_lines);
    let of_quiet = lines.filter(|line| line.object().as_deref() == Some("default/quiet"));
    assert_eq!(of_quiet.count(), 2, "one line for the address and one for the writes: {output}");
    cluster.stop().await.unwrap();
}

/// When allocation for a Service fails, the Event carries the ID of the reconcile.
#[tokio::test]
async fn an_allocation_event_carries_the_id_of_its_reconcile() {
    let server_flags = ["--controllers=none", "--allocation=reconcile"];
    let extra_flags =
        ["--leader-elect=false", "--controllers=service-allocation-controller,node-port-range-controller"];
    let server = ApiServer::lab(BINARY, &server_flags).await.unwrap();
    let cluster = ExternalControllers::on(server, BINARY, Account::Admin, &extra_flags).await.unwrap();
    let excluded = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "NodePortRange", "metadata": {"name": "none"},
        "spec": {"firstPort": 30000, "lastPort": 32767, "role": "Excluded"}});
    let ranges = "/apis/service-control-plane.io/v1alpha1/nodeportranges";
    cluster.send("POST", ranges, &excluded).await.unwrap();
    // Ranges and Services arrive through separate watches, so wait until the controller has seen the range.
    let has_status = |range: &Value| range["status"]["conditions"].is_array();
    cluster.until("the status of the range", &format!("{ranges}/none"), has_status).await.unwrap();
    let web = service("web", &json!({"type": "NodePort", "ports": [{"port": 80}]}));
    cluster.send("POST", SERVICES, &web).await.unwrap();
    let is_expected_event =
        |event: &&Value| event["reason"] == "PortRangeFull" && event["involvedObject"]["name"] == "web";
    let list = cluster.until("the Event", EVENTS, |list| {
        list["items"].as_array().unwrap().iter().any(|event| is_expected_event(&event))
    });
    let list = list.await.unwrap();
    let event = list["items"].as_array().unwrap().iter().find(is_expected_event).unwrap().clone();
    let id = event["metadata"]["annotations"][RECONCILE_ID_ANNOTATION].as_str().unwrap();
    cluster.until_logged(&["WARN", "web", &format!("id={id}")]).await.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn the_log_level_of_one_controller_is_changed_while_it_runs() {
    let allow_paths_flag = "--authorization-always-allow-paths=/debug/*,/readyz";
    let two_controllers = "--controllers=endpointslice-controller,endpoints-controller";
    let cluster = start(&[allow_paths_flag, two_controllers]).await;
    cluster.send("POST", PODS, &pod("no-address", "n")).await.unwrap();
    let level_path = "/debug/levels/endpointslice-controller";
    let (code, response) = cluster.send_to_controllers("PUT", level_path, "4", None).await.unwrap();
    assert_eq!((code, response.as_str()), (200, "endpointslice-controller logs at 4\n"));
    let levels = cluster.get_from_controllers("/debug/levels", None).await.unwrap();
    assert_eq!(levels, (200, r#"{"controllers":{"endpointslice-controller":4},"v":0}"#.to_owned()));
    set_ready(&cluster, false).await;
    cluster.until_logged(&["DEBUG", "no-address is left out"]).await.unwrap();
    cluster.until_logged(&["wrote slices", "no longer ready"]).await.unwrap();
    let is_other_debug_line = |line: &str| {
        line.contains("DEBUG")
            && !line.contains("no-address is left out")
            && !line.contains("endpointslice-controller")
    };
    assert_eq!(cluster.output().lines().find(|line| is_other_debug_line(line)), None);
    let (code, response) = cluster.send_to_controllers("DELETE", level_path, "", None).await.unwrap();
    assert_eq!((code, response.as_str()), (200, "endpointslice-controller logs at the global level\n"));
    let before = cluster.output().matches("DEBUG").count();
    set_ready(&cluster, true).await;
    cluster.until_logged(&["now ready"]).await.unwrap();
    assert_eq!(cluster.output().matches("DEBUG").count(), before);
    cluster.stop().await.unwrap();
}
