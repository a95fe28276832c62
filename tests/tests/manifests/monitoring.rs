//! Checks that the alerts and the dashboard in `manifests/monitoring` are valid for Prometheus and Grafana, and query only metrics that
//! exist.

use std::collections::BTreeSet;

use promql_parser::{
    parser::{Expr, parse},
    util::{ExprVisitor, walk_expr},
};
use serde_json::Value;
use service_tests::{
    measure::series::families,
    servers::{account::Account, external_controllers::ExternalControllers},
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const ALERTS: &str = include_str!("../../../manifests/monitoring/alerts.yaml");
const DASHBOARD: &str = include_str!("../../../manifests/monitoring/dashboard.json");
const KUSTOMIZATION: &str = include_str!("../../../manifests/monitoring/kustomization.yaml");
const LEDGER_CONTROLLERS: &str = "--controllers=*,service-allocation-controller,ip-address-audit-controller,node-port-audit-controller,\
    node-port-range-controller,service-pool-controller";

/// Returns each alerting rule with the name of its alert.
fn rules() -> Vec<(String, Value)> {
    let object: Value = serde_saphyr::from_str(ALERTS).unwrap();
    let groups = object["spec"]["groups"].as_array().unwrap().clone();
    let rules = groups.iter().flat_map(|group| group["rules"].as_array().unwrap().clone());
    rules.map(|rule| (rule["alert"].as_str().unwrap().to_owned(), rule)).collect()
}

/// Returns the dashboard's expressions, each with the title of its panel. Grafana's interval variable is replaced by a fixed interval.
fn panels() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().clone();
    let mut expressions = Vec::new();
    for panel in panels {
        let title = panel["title"].as_str().unwrap().to_owned();
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = target["expr"].as_str().unwrap().replace("$__rate_interval", "5m");
            expressions.push((title.clone(), expression));
        }
    }
    expressions
}

fn parsed(source: &str, expression: &str) -> Expr {
    parse(expression).unwrap_or_else(|error| panic!("{source}: {expression}: {error}"))
}

/// Collects the metrics that an expression queries.
#[derive(Default)]
struct QueriedMetrics(BTreeSet<String>);

impl ExprVisitor for QueriedMetrics {
    type Error = ();

    fn pre_visit(&mut self, expression: &Expr) -> Result<bool, ()> {
        let name = match expression {
            Expr::VectorSelector(selector) => &selector.name,
            Expr::MatrixSelector(selector) => &selector.vs.name,
            Expr::Call(call) => {
                for argument in &call.args.args {
                    walk_expr(self, argument)?;
                }
                return Ok(true);
            }
            _ => return Ok(true),
        };
        self.0.extend(name.clone());
        Ok(true)
    }
}

#[test]
fn every_rule_parses_and_has_a_summary_a_description_and_a_severity() {
    for (name, rule) in rules() {
        parsed(&name, rule["expr"].as_str().unwrap());
        for text in ["summary", "description"] {
            assert!(
                rule["annotations"][text].as_str().is_some_and(|text| !text.is_empty()),
                "{name}: {text}"
            );
        }
        assert!(
            ["critical", "warning", "info"].contains(&rule["labels"]["severity"].as_str().unwrap()),
            "{name}"
        );
    }
}

/// A standby exports gauges too, so only rates may be added up over the replicas.
#[test]
fn no_panel_adds_up_the_gauges_of_replicas() {
    let sum = regex::Regex::new(r"\bsum(?: by \([^)]*\) )?\((\w+)").unwrap();
    for (title, expression) in panels() {
        for operand in sum.captures_iter(&expression) {
            assert!(["rate", "max"].contains(&&operand[1]), "{title}: {expression}");
        }
    }
}

#[test]
fn the_kustomization_has_all_files_of_its_folder() {
    let object: Value = serde_saphyr::from_str(KUSTOMIZATION).unwrap();
    assert_eq!(object["resources"], serde_json::json!(["servicemonitor.yaml", "alerts.yaml"]));
    let files = &object["configMapGenerator"][0]["files"];
    assert_eq!(files, &serde_json::json!(["service-controllers.json=dashboard.json"]));
}

#[tokio::test]
async fn every_queried_metric_exists() {
    let allow_paths_flag = "--authorization-always-allow-paths=/metrics,/readyz";
    let cluster =
        ExternalControllers::start(BINARY, Account::Admin, &[], &[allow_paths_flag, LEDGER_CONTROLLERS])
            .await
            .unwrap();
    cluster.until_logged(&["leading"]).await.unwrap();
    let (code, text) = cluster.get_from_controllers("/metrics", None).await.unwrap();
    assert_eq!(code, 200, "{text}");
    // These counters must be exported from the start, because `rate` detects the first increase only if there is an earlier sample.
    for series in [
        r#"endpoint_slice_controller_syncs{result="error"} 0"#,
        r#"endpoints_controller_changes{operation="delete"} 0"#,
        r#"service_controller_unreadable_objects_total{kind="pods"} 0"#,
        r#"service_controller_restores_total{kind="nodeports"} 0"#,
        r#"rest_client_requests_total{code="429",method="PUT","#,
    ] {
        assert!(text.contains(series), "{series} is not in\n{text}");
    }
    let exported = families(&text);
    let rules = rules().into_iter().map(|(name, rule)| (name, rule["expr"].as_str().unwrap().to_owned()));
    let mut missing = Vec::new();
    for (source, expression) in rules.chain(panels()) {
        let mut queried = QueriedMetrics::default();
        walk_expr(&mut queried, &parsed(&source, &expression)).unwrap();
        assert!(!queried.0.is_empty(), "{source}: {expression} queries no metric");
        for name in queried.0 {
            let histogram_name = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
            let is_histogram =
                |name: &str| exported.get(name).is_some_and(|family| family.kind == "histogram");
            if !exported.contains_key(&name) && !histogram_name.is_some_and(is_histogram) {
                missing.push(format!("{source}: {name}"));
            }
        }
    }
    assert!(missing.is_empty(), "a healthy process does not export these:\n{}", missing.join("\n"));
    cluster.stop().await.unwrap();
}
