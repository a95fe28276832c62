//! Tests the web UI's diagram of the path that a request takes through a Service. Also tests how the other views show load balancer
//! addresses. The tests run in Chromium.

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::lab::SERVICES;

use crate::viewer::{FITS_WINDOW, PODS, UiServer, Viewer};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const POOLS: &str = "/apis/service-control-plane.io/v1alpha1/loadbalancerpools";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

fn template(version: &str) -> Value {
    let container =
        json!({"name": "c", "image": version, "ports": [{"name": "http", "containerPort": 8080}]});
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}})
}

/// Gives the Service `web` a load balancer address, and sets the condition that says whether a node announces that address on the network.
async fn write_announced_status(viewer: &Viewer, status: &str, message: &str) {
    let condition = |name: &str, status: &str, message: &str| {
        json!({"type": format!("service-control-plane.io/{name}"), "status": status, "message": message,
            "reason": if status == "True" { "Assigned" } else { "NoInterface" }, "lastTransitionTime": "2026-01-01T00:00:00Z"})
    };
    let conditions = [
        condition("AddressAssigned", "True", "from LoadBalancerPool lan"),
        condition("Announced", status, message),
    ];
    let status =
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}, "conditions": conditions}});
    viewer.send("PATCH", &format!("{SERVICES}/web/status"), &status).await;
}

/// Starts a browser and a lab. The lab has a LoadBalancer Service `web` with four pods in two zones.
async fn viewer_with_load_balancer(ui_server: UiServer) -> Viewer {
    let viewer = Viewer::start_on(ui_server, &["--nodes=2", "--zones=a,b"]).await;
    viewer.browser.set_viewport(1400, 900, false).await.unwrap();
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "LoadBalancerPool",
        "metadata": {"name": "lan"}, "spec": {"addresses": ["192.0.2.10-192.0.2.29"]}});
    viewer.send("POST", POOLS, &pool).await;
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 4, "selector": {"matchLabels": {"app": "web"}}, "template": template("v1")}});
    viewer.send("POST", DEPLOYMENTS, &deployment).await;
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.77", "ipFamilyPolicy": "RequireDualStack",
        "selector": {"app": "web"}, "trafficDistribution": "PreferSameZone",
        "ports": [{"port": 80, "targetPort": "http", "nodePort": 30080}]});
    viewer.create_service("web", &spec).await;
    write_announced_status(&viewer, "True", "node k8s-node-2 announces 192.0.2.10 on eth0").await;
    viewer.open().await;
    viewer
}

#[rstest]
#[case::lab(UiServer::Lab)]
#[case::run(UiServer::Run)]
#[tokio::test]
#[ignore = "needs chromedriver"]
async fn the_request_path_updates_during_a_rollout_and_marks_the_failing_step(#[case] ui_server: UiServer) {
    let viewer = viewer_with_load_balancer(ui_server).await;
    viewer.navigate("#/service/default/web").await;
    // Each pod has an endpoint in both IP families, and is drawn once.
    viewer.until("document.querySelectorAll('.pod.ready').length === 4").await;
    viewer.until("document.querySelectorAll('.slice').length === 2").await;
    for (selector, text) in [
        ("[data-step=balancer]", "192.0.2.10announced by k8s-node-2"),
        ("[data-step=nodePorts]", "30080"),
        ("[data-step=clusterIP]", "10.96.0.77"),
        ("[data-step=service]", "80 → http"),
        (".zone-card[aria-label=a]", "hints: clients in this zone"),
        (".zone-card[aria-label=b] .announcing", "k8s-node-2"),
    ] {
        viewer.until_text(selector, text).await;
    }
    viewer.screenshot("path-light").await;

    // The arrow keys move within a zone, and the focus survives a redraw.
    viewer.evaluate("document.querySelector('.zone-card button').focus()").await;
    viewer.browser.press(&["ArrowRight", "Enter"]).await.unwrap();
    viewer.until_text("dialog[open] h2", "Pod default/web-").await;
    viewer.browser.press(&["Escape"]).await.unwrap();
    viewer.evaluate("document.querySelector('.zone-card button').focus()").await;
    let names = "[...document.querySelectorAll('.pod-name')].map((name) => name.textContent)";
    let old = viewer.evaluate(names).await;
    viewer.send("PATCH", &format!("{DEPLOYMENTS}/web"), &json!({"spec": {"template": template("v2")}})).await;
    viewer.until(&format!("{names}.length === 4 && {names}.every((name) => !{old}.includes(name))")).await;
    assert_eq!(viewer.evaluate("document.activeElement.dataset.key").await, "node k8s-node-1");

    write_announced_status(&viewer, "False", "no node has an interface for 192.0.2.10").await;
    viewer.until_text("[data-step=balancer].broken", "AddressNotAnnounced").await;
    viewer
        .until(
            "document.querySelectorAll('.edge.cut').length === 1 && !document.querySelector('.announcing')",
        )
        .await;
    viewer.send("PATCH", &format!("{SERVICES}/web"), &json!({"spec": {"selector": {"app": "wbe"}}})).await;
    viewer.until_text("[data-step=slices].broken", "app=wbe matches no pods").await;
    viewer.until_text(".fixes", "Fix: ").await;
    viewer.browser.set_viewport(390, 844, true).await.unwrap();
    viewer.screenshot("path-broken-narrow-dark").await;
    assert_eq!(viewer.evaluate(FITS_WINDOW).await, true);
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn keeping_is_shown_although_no_slice_changes() {
    let viewer = Viewer::start(&["--keep-endpoints-during-node-disruption"]).await;
    viewer.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await;
    viewer.create_service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})).await;
    let pod = json!({"metadata": {"name": "web-0", "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "x"}]}});
    viewer.send("POST", PODS, &pod).await;
    viewer.open().await;
    for view in ["#/services", "#/service/default/web"] {
        viewer.navigate(view).await;
        for (ready, is_kept) in [("False", true), ("True", false)] {
            let status = json!({"status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}],
                "conditions": [{"type": "Ready", "status": ready}, {"type": "ContainersReady", "status": "True"}]}});
            viewer.send("PATCH", &format!("{PODS}/web-0/status"), &status).await;
            let text = "document.querySelector('.services-list, .request-path').textContent";
            viewer.until(&format!("{text}.includes('EndpointsKept') === {is_kept}")).await;
        }
    }
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn slice_bars_show_capacity_and_findings_agree_with_pod_readiness() {
    let viewer = Viewer::start(&["--nodes=1", "--max-endpoints-per-slice=4"]).await;
    viewer.browser.set_viewport(1400, 900, false).await.unwrap();
    viewer.create_service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})).await;
    viewer.create_pod("web-0", &json!({"lab.service-controller-manager.io/never-ready": "true"})).await;
    viewer.open().await;
    viewer.navigate("#/service/default/web").await;
    viewer.until_text(".request-path", "The only pod, web-0, is not ready").await;
    let observe = "const path = document.querySelector('.request-path'); window.contradictions = []; \
        new MutationObserver(() => { \
            if (path.querySelector('.pod.ready') && /NoReadyEndpoint|PodsNotReady/.test(path.textContent)) \
                contradictions.push(path.textContent); \
        }).observe(path, { childList: true, subtree: true })";
    viewer.browser.run(observe).await.unwrap();
    // The pods are added one at a time, because the controller puts a batch that does not fit into the first slice into a new slice.
    for index in 1..5 {
        viewer.create_pod(&format!("web-{index}"), &json!({})).await;
        viewer.until(&format!("document.querySelectorAll('.pod.ready').length === {index}")).await;
    }
    let bars = "[...document.querySelectorAll('.capacity')].map((bar) => \
        [Math.round(100 * bar.firstChild.offsetWidth / bar.offsetWidth), bar.nextSibling.textContent]).sort()";
    assert_eq!(viewer.evaluate(bars).await, json!([[100, "4 of 4 endpoints"], [25, "1 of 4 endpoints"]]));
    assert_eq!(viewer.evaluate("contradictions").await, json!([]));
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn five_thousand_endpoints_fit_a_screen_and_one_unready_endpoint_stands_out() {
    let viewer = Viewer::start(&[]).await;
    viewer.browser.set_viewport(1400, 900, true).await.unwrap();
    viewer.create_service("big", &json!({"ports": [{"port": 80}]})).await;
    for slice in 0..50 {
        let endpoint = |index: usize| {
            let node = (slice * 100 + index) % 1000;
            let is_ready = (slice, index) != (49, 99);
            json!({"addresses": [format!("10.1.{slice}.{index}")], "conditions": {"ready": is_ready},
                "nodeName": format!("node-{node}"), "zone": format!("zone-{}", node % 3)})
        };
        let object = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": format!("big-{slice}"), "labels": {"kubernetes.io/service-name": "big"}},
            "ports": [{"port": 80}], "endpoints": (0..100).map(endpoint).collect::<Vec<_>>()});
        viewer.send("POST", SLICES, &object).await;
    }
    viewer.open().await;
    viewer.navigate("#/service/default/big").await;
    viewer.until_text(".slice", "50 slices4,999/5,000 ready").await;
    viewer.until_text(".slice", "5,000 of 50,000 endpoints").await;
    viewer.screenshot("path-large-dark").await;
    let height = viewer.evaluate("document.querySelector('.stages').offsetHeight").await;
    assert!(height.as_u64().unwrap() < 900, "{height}");
    viewer.click("button.tile.condition-unready").await;
    viewer.until("document.querySelector('.endpoints-list').getAttribute('aria-rowcount') === '6'").await;
    viewer.until_text(".endpoints-list", "10.1.49.99not ready").await;
    viewer.browser.set_viewport(390, 844, true).await.unwrap();
    assert_eq!(viewer.evaluate(FITS_WINDOW).await, true);
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn load_balancer_addresses_and_pools_are_listed_and_found() {
    let viewer = viewer_with_load_balancer(UiServer::Lab).await;
    viewer.until_text(".services-list", "192.0.2.10").await;
    viewer.create_service("legacy", &json!({"externalIPs": ["198.51.100.7"], "ports": [{"port": 80}]})).await;
    for (text, selector, expected) in [
        ("192.0.2.10", ".panel", "default/web"),
        ("198.51.100.7", "main", "1 shown of 3 Services"),
        ("lan", "h1", "LoadBalancerPool lan"),
        ("203.0.113.1", "main", "No Service matches “203.0.113.1”"),
    ] {
        viewer.submit("#go-to", text).await;
        viewer.until_text(selector, expected).await;
    }
    assert_eq!(viewer.evaluate("document.querySelector('.nothing').hidden").await, false);
    viewer.finish().await;
}
