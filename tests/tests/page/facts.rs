//! Compares the web UI with `ranges`, `explain` and `check`, on a cluster with violations, shared ports and values of other kinds.

use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::servers::lab::{IP_ADDRESSES, SERVICES};
use service_tests::servers::launch::kubeconfig_text;
use service_tests::servers::process::clean_command;

use crate::viewer::{BINARY, Viewer};

async fn command(viewer: &Viewer, line: &str) -> Value {
    let kubeconfig = viewer.lab.server.dir.path().join("commands.kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&viewer.lab.server.target.url())).unwrap();
    let output = clean_command(BINARY)
        .args(line.split(' '))
        .arg("-ojson")
        .arg("--kubeconfig")
        .arg(kubeconfig)
        .output()
        .await
        .unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap().iter()
}

async fn populate(viewer: &Viewer) {
    let node_port = |number: u16, protocol: &str| json!({"name": protocol.to_lowercase(), "port": 53, "protocol": protocol, "nodePort": number});
    for (name, spec) in [
        (
            "web",
            json!({"selector": {"app": "web"}, "ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]}),
        ),
        (
            "squatter",
            json!({"clusterIP": "10.96.4.9", "externalIPs": ["10.96.4.20"], "ports": [{"port": 80}]}),
        ),
        ("excluded", json!({"type": "NodePort", "ports": [node_port(30080, "TCP")]})),
        ("dns", json!({"type": "NodePort", "ports": [node_port(30053, "TCP"), node_port(30053, "UDP")]})),
        ("tcp", json!({"type": "NodePort", "ports": [node_port(31000, "TCP")]})),
        ("udp", json!({"type": "NodePort", "ports": [node_port(31000, "UDP")]})),
    ] {
        viewer.create_service(name, &spec).await;
    }
    for pod in ["web-1", "web-2", "web-3"] {
        viewer.create_pod(pod, &json!({})).await;
    }
    let parent = json!({"group": "gateway.networking.k8s.io", "resource": "gateways", "namespace": "default", "name": "web"});
    viewer
        .send(
            "POST",
            IP_ADDRESSES,
            &json!({"metadata": {"name": "10.96.0.99"}, "spec": {"parentRef": parent}}),
        )
        .await;
    let reservations = json!([{"address": "10.96.4.9", "namespace": "default", "name": "bank"}]);
    let selector = json!({"matchLabels": {"pool": "gold"}});
    for (kind, name, spec) in [
        ("NodePortRange", "closed", json!({"firstPort": 30070, "lastPort": 30099, "role": "Excluded"})),
        ("NodePortRange", "manual", json!({"firstPort": 28000, "lastPort": 28009, "role": "StaticOnly"})),
        (
            "ServicePool",
            "gold",
            json!({"addresses": ["10.96.4.0/24"], "serviceSelector": selector, "reservations": reservations, "coolDownSeconds": 3600}),
        ),
        (
            "ServicePool",
            "astray",
            json!({"addresses": ["172.30.0.0/24"], "serviceSelector": {"matchLabels": {"pool": "none"}}}),
        ),
    ] {
        viewer.create_own(kind, name, spec).await;
    }
    for (name, address) in [("member", "10.96.4.30"), ("gone", "10.96.4.31")] {
        let member = json!({"metadata": {"name": name, "labels": {"pool": "gold"}}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}});
        viewer.send("POST", SERVICES, &member).await;
    }
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn the_web_ui_shows_the_facts_of_the_commands() {
    let viewer = Viewer::start(&["--nodes=1", "--node-port-sharing=protocol"]).await;
    populate(&viewer).await;
    viewer.open().await;
    viewer.until_text(".services-list", "3/3").await;
    assert_eq!(command(&viewer, "explain service web").await["counts"]["ready"], 3);
    viewer.send("DELETE", &format!("{SERVICES}/gone"), &Value::Null).await;
    let get = async |route: &str| viewer.lab.client.get(&format!("/page/{route}")).await.unwrap().1;
    let overview = eventually("a cool-down", async || {
        Some(get("ranges").await).filter(|all| all.to_string().contains("cooling down for"))
    })
    .await;

    let report = command(&viewer, "ranges --show=100").await;
    for range in items(&report["serviceCIDRs"]).chain(items(&report["nodePortRanges"])) {
        let shown = items(&overview["ranges"])
            .find(|shown| shown["span"] == range["cidr"] || shown["span"] == range["ports"])
            .unwrap();
        let [lower, upper] = ["lower", "upper"].map(|band| {
            let [used, free] = ["used", "free"].map(|count| range[band][count].as_u64().unwrap());
            [used, used + free + range[band]["withheld"].as_u64().unwrap_or(0)]
        });
        let count = |used: u64, size: u64| json!({"used": used, "size": size.to_string()});
        assert_eq!(
            (&shown["lower"], &shown["total"]),
            (&count(lower[0], lower[1]), &count(lower[0] + upper[0], lower[1] + upper[1]))
        );
    }
    let violations = items(&report["violations"]["first"]).map(|found| {
        json!([format!("{}; {}", found["message"].as_str().unwrap(), found["remedy"].as_str().unwrap())])
    });
    let mut violations: Vec<Value> = violations.collect();
    violations.sort_by_key(Value::to_string);
    let problems: Vec<Value> =
        items(&overview["values"]).filter_map(|entry| entry.get("problems").cloned()).collect();
    assert_eq!((problems.len(), &problems), (2, &violations));
    for (kind, value) in
        [("ip", "10.96.0.99"), ("ip", "10.96.4.9"), ("node-port", "30053"), ("node-port", "31000")]
    {
        let entry = items(&overview["values"]).find(|entry| entry["value"] == value).unwrap();
        let explained = command(&viewer, &format!("explain {kind} {value}")).await;
        assert_eq!((&entry["holding"], &explained["holding"]), (&json!("Held"), &json!("Held")), "{value}");
    }
    let findings = command(&viewer, "check -A").await["findings"].take();
    assert_eq!(get("findings").await["findings"], findings);
    for finding in
        items(&findings).filter(|finding| finding["kind"] == "Service" && finding["severity"] != "Note")
    {
        viewer.submit("#go-to", finding["code"].as_str().unwrap()).await;
        viewer.until_text(".services-list", finding["name"].as_str().unwrap()).await;
    }

    for (search, selector, expected) in [
        ("30080", ".panel", "Problem: node port 30080 is excluded by NodePortRange closed"),
        ("30081", ".panel", "Excluded.Excluded by NodePortRange closed (30070-30099)."),
        ("30081", ".chosen", "lower band 1 of 70"),
        ("28001", ".panel", "Allocated only on request."),
        ("30053", ".panel", "53/TCP and port udp, 53/UDPOK"),
        ("31000", ".panel", "default/tcp port tcp, 53/TCPdefault/udp port udp, 53/UDPOK"),
        ("31000", "main p", "1 allocation problem."),
        ("10.96.0.99", ".panel", "gateways default/web"),
        ("10.96.4.20", ".panel", "default/squatter external IP"),
        ("10.96.4.31", ".panel", "Cooling down."),
        ("10.96.4.9", ".problems", "ServicePool astray is not ready"),
        ("gold", "[aria-label=Usage]", "ServicePool gold has 1 violation of its rules."),
        ("gold", ".members-list", "default/member"),
        ("gold", "[aria-label=Usage]", "2 of 256 allocated, 253 free; lower band 1 of 17"),
        ("gold", "[aria-label=Usage]", "Ready is True"),
        ("gold", ".zones-list", "10.96.4.010.96.4.16lower band"),
        ("gold", ".holders-list", "reserved for Service default/bank"),
        ("gold", ".holders-list", "cooling down for Service default/gone until 20"),
    ] {
        viewer.submit("#go-to", search).await;
        viewer.until_text(selector, expected).await;
    }
    viewer.screenshot("pool-light").await;
    viewer.navigate("#/reconciles?search=wrote+service+pool").await;
    viewer.until_text(".lines-list a[href$='/ServicePool/gold']", "gold").await;
    viewer.finish().await;
}
