//! The tests of our Prometheus alerts take their input series from a fixture. This module checks that a real cluster exports those series.

use serde_json::Value;

use crate::{harness::Cluster, load_balancer};

const FIXTURE: &str = include_str!("../../fixtures/alerts.yaml");

/// Whether a scrape has a sample with the same name and labels as `series`. The sample may have additional labels.
fn has_series(scrape: &str, series: &str) -> bool {
    let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap();
    scrape.lines().any(|line| {
        line.split(['{', ' ']).next() == Some(name) && labels.split(',').all(|label| line.contains(label))
    })
}

/// Needs the ServiceAccount `monitoring/prometheus-k8s` with permission to read metrics. `load_balancer::expose` must have run.
pub(crate) fn assert_alert_test_series_exist(cluster: &Cluster) {
    let (address, node) = (cluster.sh(load_balancer::ADDRESS), load_balancer::announcing_node(cluster));
    let fixture: Value = serde_saphyr::from_str(&FIXTURE.replace("198.51.100.240", &address)).unwrap();
    let token = cluster.sh("kubectl create token -n monitoring prometheus-k8s");
    let scrape_replicas = |selector: &str| {
        let addresses =
            cluster.sh(&format!("kubectl -n kube-system get pods -l {selector} -o jsonpath='{{..podIP}}'"));
        format!(
            "for ip in {addresses}; do\n curl -fsSk -H 'Authorization: Bearer {token}' https://$ip:10257/metrics; done"
        )
    };
    for (job, script) in [
        ("service-controller-manager", scrape_replicas("app.kubernetes.io/name=service-controller-manager")),
        ("service-ledger-metrics", scrape_replicas("app=service-ledger")),
        ("service-webhook-metrics", scrape_replicas("app=service-webhook")),
        ("service-node-proxy-metrics", "curl -fsS 127.0.0.1:10266/metrics".to_owned()),
        ("service-load-balancer-metrics", scrape_replicas("app=service-load-balancer")),
        ("service-endpoint-health-metrics", scrape_replicas("app=service-endpoint-health")),
        (
            "service-announcer-metrics",
            format!("ip=127.0.0.1\n curl -fsSk -H 'Authorization: Bearer {token}' https://$ip:10267/metrics"),
        ),
    ] {
        let scrape = cluster.on_node(&node, &script);
        let expected = fixture["healthy"][job].as_object().unwrap().keys();
        let missing: Vec<_> = expected.filter(|series| !has_series(&scrape, series)).collect();
        assert!(missing.is_empty(), "{job} lacks {missing:#?}\n{scrape}");
    }
}

/// Checks that the API server's metrics count failed webhook calls. Leaves the webhook unreachable.
pub(crate) fn assert_failed_webhook_calls_are_counted(cluster: &Cluster) {
    for (policy, metric) in [("Ignore", "fail_open_count"), ("Fail", "rejection_count")] {
        let start = format!(r#"apiserver_admission_webhook_{metric}{{name="mutate."#);
        let series = FIXTURE.lines().map(str::trim).find(|line| line.starts_with(&start)).unwrap();
        let series = series.split_once(": ").unwrap().0;
        cluster.sh(&format!(
            r#"kubectl patch mutatingwebhookconfiguration service-control-plane -p '{{"webhooks": [{{
                "name": "mutate.service-control-plane.io", "failurePolicy": "{policy}", "clientConfig": {{"service": {{"name": "absent"}}}}}}]}}'"#
        ));
        cluster.retry(series, || {
            cluster.try_sh("kubectl create service clusterip probe --tcp=80 --dry-run=server");
            let (_, scrape) =
                cluster.try_sh("kubectl get --raw /metrics | grep ^apiserver_admission_webhook");
            (has_series(&scrape, series), scrape)
        });
    }
}
