//! The Helm chart renders what the kustomize folders do, applies its values and rejects bad ones.

use std::collections::BTreeMap;

use rstest::rstest;
use serde_json::{Value, json};

use crate::files::{kustomize, objects, read, sh};

const CHART: &str = "charts/service-controller-manager";
const NOTHING: &str = "--set controllers.enabled=false,ledger.enabled=false,webhook.enabled=false";

fn template(flags: &str) -> Result<Vec<Value>, String> {
    sh(&format!("helm template test {CHART} {flags}")).map(|yaml| objects(&yaml))
}

/// Indexes objects by kind and name, without the defaults that the chart spells out.
fn normalized(objects: Vec<Value>) -> BTreeMap<String, Value> {
    let normalize = |mut object: Value| {
        if let Some(container) = object.pointer_mut("/spec/template/spec/containers/0") {
            container.as_object_mut().unwrap().entry("imagePullPolicy").or_insert(json!("IfNotPresent"));
            let args = container["args"].as_array_mut().unwrap();
            args.retain(|arg| {
                arg != "--service-node-port-range=30000-32767" && arg != "--rule-layout=shared"
            });
            args[1..].sort_by_key(ToString::to_string);
        }
        let name = object["metadata"]["name"].as_str().unwrap();
        (format!("{}/{name}", object["kind"].as_str().unwrap()), object)
    };
    objects.into_iter().map(normalize).collect()
}

#[rstest]
#[case(".", "--set controllers.enabled=true")]
#[case("ledger", "--set ledger.enabled=true")]
#[case("webhook", "--set webhook.enabled=true")]
#[case("webhook-strict", "--set webhook.enabled=true,webhook.strict=true")]
#[case("shadow", "--set shadow.enabled=true")]
#[case("proxy", "--set proxy.enabled=true,proxy.apiServer.host=REPLACE-WITH-API-SERVER-ADDRESS.invalid")]
#[case("monitoring", "--set monitoring.enabled=true")]
#[ignore = "needs helm and kubectl"]
fn each_switch_renders_its_folder(#[case] folder: &str, #[case] flags: &str) {
    let chart = normalized(template(&format!("{NOTHING} {flags}")).unwrap());
    let folder = normalized(kustomize(folder));
    assert_eq!(chart.keys().collect::<Vec<_>>(), folder.keys().collect::<Vec<_>>());
    for (name, object) in chart {
        assert_eq!(object, folder[&name], "{name}");
    }
}

#[test]
#[ignore = "needs helm"]
fn the_chart_ships_the_current_crds() {
    let shipped = template(&format!("{NOTHING} --include-crds")).unwrap();
    assert_eq!(json!(shipped), json!(service_api::crds::definitions()));
}

#[test]
#[ignore = "needs helm"]
fn values_override_the_manifests() {
    let flags = "--set image.repository=example.com/scm,image.tag=v2,serviceNodePortRange=20000-20999 \
        --set 'ledger.replicas=1,ledger.extraArgs={--repair=report},ledger.resources.limits.memory=1Gi'";
    let chart = normalized(template(flags).unwrap());
    let spec = &chart["Deployment/service-ledger"]["spec"];
    let pod = &spec["template"]["spec"];
    let container = &pod["containers"][0];
    assert_eq!([&container["image"], &pod["initContainers"][0]["image"]], ["example.com/scm:v2"; 2]);
    assert_eq!(container["resources"]["limits"]["memory"], "1Gi");
    assert!(container["resources"]["requests"].is_object());
    let has = |flag: &str| container["args"].as_array().unwrap().contains(&json!(flag));
    assert!(has("--repair=report") && !has("--repair=safe") && has("--service-node-port-range=20000-20999"));
    assert_eq!(spec["replicas"], 1);
    assert!(!chart.contains_key("PodDisruptionBudget/service-ledger"));
}

#[rstest]
#[case("proxy.enabled=true", "proxy.apiServer.host is required")]
#[case("proxy.apiServer.host=https://example.com:6443", "host")]
#[case("webhook.enable=true", "enable")]
#[case("ledger.replicas=0", "replicas")]
#[case("serviceNodePortRange=all", "serviceNodePortRange")]
#[ignore = "needs helm"]
fn a_bad_value_is_named(#[case] value: &str, #[case] expected: &str) {
    let error = template(&format!("--set {value}")).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn the_chart_installs_this_version() {
    assert_eq!(objects(&read(&format!("{CHART}/Chart.yaml")))[0]["appVersion"], env!("CARGO_PKG_VERSION"));
}
