//! Tests how the web UI shows a Service's timeline and log lines. The tests run in Chromium.

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::servers::lab::{SERVICES, service};

use crate::viewer::{FITS_WINDOW, PODS, UiServer, Viewer};

/// Clicks the middle of an element with the mouse.
async fn click_with_mouse(viewer: &Viewer, selector: &str) {
    let script = format!(
        "[document.querySelector({})].map((found) => {{ found.scrollIntoView({{ block: 'center' }}); \
         const box = found.getBoundingClientRect(); \
         return [box.left + box.width / 2, box.top + box.height / 2].map(Math.round); }})[0]",
        Value::from(selector)
    );
    let position = viewer.until(&script).await;
    let [x, y] = [0, 1].map(|axis| position[axis].as_i64().unwrap());
    viewer.browser.point(x, y, true).await.unwrap();
}

#[rstest]
#[case::lab(UiServer::Lab)]
#[case::run(UiServer::Run)]
#[case::shadow(UiServer::Shadow)]
#[tokio::test]
#[ignore = "needs chromedriver"]
async fn the_timeline_shows_an_outage_and_the_lines_of_a_selected_change(#[case] ui_server: UiServer) {
    let viewer = Viewer::start_on(ui_server, &["--nodes=1"]).await;
    viewer.browser.set_viewport(1400, 1100, false).await.unwrap();
    viewer.open().await;
    viewer.navigate("#/service/default/web").await;
    viewer.until_text(".timeline-note", "its history is unknown").await;
    viewer.until_text(".timeline-note", "logs --timeline").await;
    viewer.create_service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})).await;
    viewer.create_pod("web-1", &json!({})).await;
    viewer.until("document.querySelector('.lane.endpoint .span.ready') !== null").await;
    let alarms =
        "document.querySelectorAll('.timeline :is(.fault, .outage-band, .zero, .track .notReady)').length";
    assert_eq!(viewer.evaluate(alarms).await, 0, "a routine start should not be red");
    viewer.send("DELETE", &format!("{PODS}/web-1?gracePeriodSeconds=0"), &Value::Null).await;
    viewer.until_text(".outages .fault", "UTC to now").await;
    viewer.navigate("#/services").await;
    viewer.until_text(".outage-rows .open", "no pods").await;
    viewer.until_text(".services-list .list-row[aria-rowindex='2']", "default/web").await;
    viewer.screenshot("outages-light").await;
    viewer.click(".outage-rows a").await;
    viewer.create_pod("web-2", &json!({})).await;
    viewer.until("document.querySelector('.lane.endpoint[aria-label^=web-2] .span.ready') !== null").await;
    viewer.until("!document.querySelector('.outages').textContent.includes('to now')").await;
    viewer.until_text(".outages li", "no ready endpoint for").await;
    viewer.until_text(".outages li", "web-1").await;

    click_with_mouse(&viewer, ".mark.endpoints:last-child").await;
    viewer.until_text(".timeline-log h3", " at ").await;
    viewer.until_text(".log-lines", "joined web-2").await;
    viewer.screenshot("timeline-light").await;
    viewer.browser.press(&["Home"]).await.unwrap();
    viewer.until("!document.querySelector('.log-lines').textContent.includes('web-2')").await;
    assert_eq!(viewer.evaluate("document.activeElement.ariaPressed").await, "true");
    viewer.browser.press(&["Escape"]).await.unwrap();
    viewer.until_text(".timeline-log h3", "Latest log lines").await;

    click_with_mouse(&viewer, ".lane.count .track").await;
    viewer.until("document.activeElement.ariaPressed === 'true'").await;

    viewer.click(".outages button").await;
    viewer.until("!document.querySelector('.timeline [aria-disabled=true]')").await;
    viewer.browser.set_viewport(390, 844, true).await.unwrap();
    viewer.screenshot("timeline-narrow-dark").await;
    assert_eq!(viewer.evaluate(FITS_WINDOW).await, true);
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn the_chart_keeps_a_short_outage_visible_and_escapes_html_in_names() {
    let viewer = Viewer::start(&[]).await;
    viewer.open().await;
    let (day, markup) = (86_400_000, "<img src=x>");
    let ready_span = |start: i64, end: i64, ready: u32| json!({"start": start, "end": end, "value": {"ready": ready, "total": 1}});
    let timeline = json!({"start": 0, "end": day, "outages": [],
        "ready": [{"spans": [ready_span(0, 5000, 1), ready_span(5000, 5001, 0), ready_span(5001, day, 1)]}],
        "rows": [{"name": markup, "reason": markup, "spans": []}],
        "changes": [{"at": 0, "kind": "refusal", "summary": markup, "lines": [1]}]});
    let script = format!(
        "import(location.origin + '/page/timeline-chart.js').then((module) => {{ \
         const lanes = Object.assign(document.createElement('div'), {{ className: 'lanes' }}); \
         document.body.append(lanes); \
         lanes.append(...new module.Chart({timeline}, 600).draw().flat()); \
         return [lanes.querySelector('.zero').offsetWidth >= 4, lanes.querySelector('.endpoint').textContent]; }})"
    );
    assert_eq!(
        viewer.evaluate(&script).await,
        json!([true, markup.repeat(2)]),
        "the outage should be visible, and the name and the reason should appear as plain text"
    );
    viewer.finish().await;
}

#[tokio::test]
#[ignore = "needs chromedriver"]
async fn the_demo_shows_allocations_releases_and_rejections_despite_its_log_level() {
    let viewer = Viewer::start(&["--demo", "--nodes=1"]).await;
    viewer.browser.set_viewport(1400, 900, false).await.unwrap();
    let spec = json!({"clusterIP": "10.96.0.77", "ports": [{"port": 80}]});
    viewer.create_service("web-old", &spec).await;
    let (code, response) = viewer.lab.client.call("POST", SERVICES, &service("web", &spec)).await.unwrap();
    assert_eq!(code, 422, "{response}");
    viewer.send("DELETE", &format!("{SERVICES}/web-old"), &Value::Null).await;
    viewer.open().await;

    viewer.navigate("#/service/default/web-old").await;
    viewer.click(".mark.allocation").await;
    viewer
        .until_text(".timeline-log:has(> .head button:not([hidden]))", "allocated clusterIP 10.96.0.77")
        .await;
    viewer.click(".timeline-log a").await;
    viewer.until_text(".lines-list", "released clusterIP 10.96.0.77").await;

    viewer.navigate("#/service/default/web").await;
    viewer.click(".mark.refusal").await;
    viewer.until_text(".log-lines", "already allocated").await;
    viewer.click(".timeline-log a").await;
    viewer.until_text(".lines-list", "rejected a Service").await;
    let objects = "[...document.querySelectorAll('.lines-list .object')].map((link) => link.textContent)";
    assert_eq!(viewer.evaluate(objects).await, json!(["default/web"]), "a full name selects one Service");
    viewer.finish().await;
}
