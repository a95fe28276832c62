//! Evaluates the chart's alerts with `promtool test rules` on the series in `fixtures/alerts.yaml`.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;
use rstest::rstest;
use serde::Deserialize;
use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::servers::account::Account;
use service_tests::servers::external_controllers::{ExternalControllers, PODS, SERVICES};
use service_tests::servers::lab::service;
use service_tests::servers::process::Process;
use tokio::process::Command;

use crate::{
    chart::{DISABLE_ALL, template},
    files::{objects, read, sh},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const ALL_COMPONENTS: &[&str] =
    &["controllers", "ledger", "webhook", "proxy", "shadow", "loadBalancer", "endpointHealth"];

/// Maps the name of each series to its samples.
type Series = BTreeMap<String, String>;
/// Maps the name of each scrape job to its series.
type Jobs = BTreeMap<String, Series>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fixture {
    /// The series that our components export when they are healthy.
    healthy: Jobs,
    /// The series that other programs export.
    others: Jobs,
    faults: Vec<Fault>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fault {
    job: String,
    /// The alerts that must fire.
    fires: Vec<String>,
    /// Whether `series` replaces all series of the job. If false, `series` is merged into the job's series.
    #[serde(default, rename = "only")]
    replaces_all_series: bool,
    #[serde(default)]
    series: Series,
}

/// The rules and series that Prometheus gets from the chart with some components enabled.
struct Monitored {
    groups: Vec<Value>,
    /// The series of each scrape job. A component's job has its healthy series, and exists only if a ServiceMonitor selects the component's
    /// Service. The jobs of other programs always exist.
    jobs: Jobs,
}

fn fixture() -> Fixture {
    serde_saphyr::from_str(&read("tests/fixtures/alerts.yaml")).unwrap()
}

impl Monitored {
    fn new(components: &[&str]) -> Self {
        let enabled = components.iter().map(|component| format!(",{component}.enabled=true"));
        let enabled = enabled.collect::<Vec<_>>().concat();
        let objects =
            template(&format!("{DISABLE_ALL},monitoring.enabled=true,proxy.configMap=kube-proxy{enabled}"))
                .unwrap();
        let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
        let Fixture { mut healthy, others: mut jobs, .. } = fixture();
        for monitor in of_kind("ServiceMonitor") {
            let selector = monitor["spec"]["selector"]["matchLabels"].as_object().unwrap();
            let selected = of_kind("Service").filter(|service| {
                selector.iter().all(|(key, value)| service["metadata"]["labels"][key] == *value)
            });
            let [service] = selected.collect::<Vec<_>>()[..] else {
                panic!("{monitor} must select one Service")
            };
            let (job, mut series) =
                healthy.remove_entry(service["metadata"]["name"].as_str().unwrap()).unwrap();
            series.insert("up{}".into(), "1+0x70".into());
            jobs.insert(job, series);
        }
        let announcers = usize::from(components.contains(&"loadBalancer"));
        assert_eq!(of_kind("ServiceMonitor").count(), components.len() + announcers);
        let groups = of_kind("PrometheusRule").flat_map(|rule| rule["spec"]["groups"].as_array().unwrap());
        Self { groups: groups.cloned().collect(), jobs }
    }

    fn rules(&self) -> impl Iterator<Item = &Value> {
        self.groups.iter().flat_map(|group| group["rules"].as_array().unwrap())
    }

    /// Returns a promtool test case. It checks that each alert in `fires` is firing, and that no other alert is firing or pending.
    /// Each firing alert must also have every label that its annotations use.
    fn test_case(&self, jobs: &Jobs, fires: &[String]) -> Value {
        let input = jobs.iter().flat_map(|(job, series)| {
            series.iter().map(move |(name, values)| {
                let pod =
                    if name.contains("instance=") { "" } else { r#"instance="192.0.2.1:1",pod="pod","# };
                json!({"series": name.replace('{', &format!(r#"{{job="{job}",{pod}"#)), "values": values})
            })
        });
        let expect = |selector: &str, alerts: &[String]| {
            let samples =
                alerts.iter().map(|name| json!({"labels": format!(r#"{{alertname="{name}"}}"#), "value": 1}));
            let expr = format!("group by (alertname) (ALERTS{{{selector}}})");
            json!({"expr": expr, "eval_time": "70m", "exp_samples": samples.collect::<Vec<_>>()})
        };
        let label = Regex::new(r"\$labels\.(\w+)").unwrap();
        let mut checks = vec![expect("", fires)];
        for name in fires {
            let texts =
                self.rules().find(|rule| rule["alert"] == *name).expect(name)["annotations"].to_string();
            let mut selector = vec![format!(r#"alertname="{name}",alertstate="firing""#)];
            selector.extend(label.captures_iter(&texts).map(|used| format!(r#"{}!="""#, &used[1])));
            checks.push(expect(&selector.join(","), std::slice::from_ref(name)));
        }
        json!({"interval": "1m", "input_series": input.collect::<Vec<_>>(), "promql_expr_test": checks})
    }

    fn promtool(&self, cases: &[Value]) {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, value: Value| {
            std::fs::write(directory.path().join(name), value.to_string()).unwrap();
        };
        write("rules.json", json!({"groups": self.groups}));
        write(
            "tests.json",
            json!({"rule_files": ["rules.json"], "evaluation_interval": "1m", "tests": cases}),
        );
        let script = format!("cd '{}'; promtool test rules tests.json >&2", directory.path().display());
        sh(&script).unwrap_or_else(|report| panic!("{report}"));
    }
}

#[rstest]
#[case(ALL_COMPONENTS)]
#[case::default(&["controllers", "ledger", "webhook"])]
#[case::managed_cluster(&["ledger", "webhook"])]
#[case(&["controllers"])]
#[case(&["webhook"])]
#[case(&["proxy"])]
#[case(&["shadow"])]
#[case(&["loadBalancer"])]
#[case(&["endpointHealth"])]
#[ignore = "needs helm and promtool"]
fn no_alert_fires_on_a_healthy_cluster(#[case] components: &[&str]) {
    let monitored = Monitored::new(components);
    monitored.promtool(&[monitored.test_case(&monitored.jobs, &[])]);
}

#[test]
#[ignore = "needs helm and promtool"]
fn each_alert_fires_for_its_fault() {
    let (monitored, faults) = (Monitored::new(ALL_COMPONENTS), fixture().faults);
    let tested: BTreeSet<&str> = faults.iter().flat_map(|fault| &fault.fires).map(String::as_str).collect();
    assert_eq!(tested, monitored.rules().map(|rule| rule["alert"].as_str().unwrap()).collect());
    for rule in monitored.rules() {
        assert!(
            rule["annotations"]["summary"].is_string() && rule["annotations"]["description"].is_string(),
            "{rule}"
        );
    }
    let cases = faults.iter().map(|fault| {
        let mut jobs = monitored.jobs.clone();
        let series = jobs.get_mut(&fault.job).unwrap();
        series.retain(|_, _| !fault.replaces_all_series);
        series.extend(fault.series.clone());
        monitored.test_case(&jobs, &fault.fires)
    });
    monitored.promtool(&cases.collect::<Vec<_>>());
}

/// The operator gives each target the labels `namespace` and `service`, which clash with those of the gauge. Prometheus scrapes one process
/// once for each ServiceMonitor, and evaluates the alert with a shorter window.
#[tokio::test]
#[ignore = "needs prometheus and promtool"]
async fn prometheus_names_the_service_that_is_down() {
    let pod = json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let cluster = [
        (SERVICES, service("web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}))),
        (PODS, pod),
    ];
    let flags = ["--authorization-always-allow-paths=/metrics,/readyz"];
    let controllers = ExternalControllers::start(BINARY, Account::Admin, &cluster, &flags).await.unwrap();
    let address = |pattern: &str, log: &str| {
        Some(
            Regex::new(&format!(r"{pattern}.* address=(127\.0\.0\.1:[1-9]\d*)\s")).unwrap().captures(log)?[1]
                .to_owned(),
        )
    };
    let target = address("metrics and readiness", &controllers.output()).unwrap();
    let spec = |file: &str, kind: &str| {
        objects(&read(&format!("manifests/{file}.yaml")))
            .into_iter()
            .find(|object| object["kind"] == kind)
            .unwrap()["spec"]
            .take()
    };
    let monitors = [
        ("monitoring/servicemonitor", "service-controller-manager"),
        ("control-plane/monitoring", "service-controller-manager"),
        ("shadow/monitoring", "service-shadow-metrics"),
    ];
    let jobs = monitors.map(|(file, job)| {
        let labels = json!({"job": job, "namespace": "kube-system", "service": job, "pod": file});
        json!({"job_name": file, "scheme": "https", "tls_config": {"insecure_skip_verify": true},
            "honor_labels": spec(file, "ServiceMonitor")["endpoints"][0]["honorLabels"] == true,
            "static_configs": [{"targets": [target], "labels": labels}]})
    });
    let directory = tempfile::tempdir().unwrap();
    let rule_files =
        [("controllers", "monitoring/alerts"), ("shadow", "shadow/monitoring")].map(|(name, file)| {
            let rules =
                spec(file, "PrometheusRule").to_string().replace("[20m:30s]) >= 30", "[20s:1s]) >= 2");
            std::fs::write(directory.path().join(name), rules).unwrap();
            name
        });
    let global = json!({"scrape_interval": "1s", "evaluation_interval": "1s"});
    let config = json!({"global": global, "rule_files": rule_files, "scrape_configs": jobs});
    std::fs::write(directory.path().join("prometheus.yml"), config.to_string()).unwrap();
    let mut command = Command::new("prometheus");
    command
        .args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            "--web.listen-address=127.0.0.1:0",
        ])
        .current_dir(&directory);
    let prometheus = Process::start(command, &directory.path().join("log")).unwrap();
    let server =
        eventually("Prometheus to listen", async || address("Listening on", &prometheus.output())).await;

    let labels = format!(r#"namespace="{}",service="web""#, controllers.server.namespace);
    for (selector, count) in
        [("service_controller_service_down{", 3), (r#"ALERTS{alertname="ServiceDown","#, 2)]
    {
        let query = format!("promtool query instant http://{server} 'count({selector}{labels}}})'");
        let has_all = || sh(&query).ok().filter(|result| result.contains(&format!("=> {count} ")));
        eventually(&query, async || has_all()).await;
    }
    prometheus.kill().await.unwrap();
    controllers.stop().await.unwrap();
}

/// Checks that the fixture is realistic. A counter that first appears with a fault must not start at 0, because Prometheus would never see
/// that value.
#[test]
fn a_fixture_counter_starts_at_zero_only_if_a_healthy_process_exports_it() {
    let Fixture { healthy, faults, .. } = fixture();
    for Fault { job, series, .. } in &faults {
        for (name, values) in series {
            let is_counter = name.contains("_total{") || name.contains("_count{");
            let is_exported = healthy.get(job).is_some_and(|exported| exported.contains_key(name));
            assert!(!is_counter || is_exported || !values.starts_with('0'), "{job}: {name}");
        }
    }
}
