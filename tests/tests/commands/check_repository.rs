//! Tests `check` on a whole repository, as a CI job runs it: damaged files, exclusions, kustomizations and SARIF.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};
use service_tests::servers::process::clean_command;
use service_tests::{cli::user::has, require};

use super::check::WEB;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const UNRENDERED_TEMPLATE: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {{ name }}\n";
const LABELING_KUSTOMIZATION: &str =
    "resources: [web.yaml]\nlabels: [{pairs: {app: web}, includeSelectors: true}]";

struct Repository(tempfile::TempDir);

impl Repository {
    fn with(files: &[(&str, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Self(root)
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = clean_command(BINARY).into_std();
        command.arg("check").args(arguments.split(' ')).current_dir(&self.0);
        command
    }

    /// Asserts the exit status, and returns standard output followed by standard error.
    fn check(&self, arguments: &str, status: i32) -> String {
        let output = self.command(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{arguments}: {text}");
        text
    }
}

/// The whole output of a run that finds nothing.
fn output_without_findings(services: &str) -> String {
    let scope = "Scope: the files. Not covered: a live cluster (--from-server), traffic (`probe`).";
    format!("{scope}\nChecked {services}: no problems found.\n")
}

fn web_with_selector_typo() -> String {
    WEB.replace("selector: {app: web}", "selector: {app: wbe}")
}

/// Manifests that work only after kustomize has added their labels.
fn unlabeled() -> String {
    WEB.lines().filter(|line| !line.contains("app: web")).collect::<Vec<_>>().join("\n")
}

#[test]
fn check_continues_after_a_damaged_file_but_does_not_pass() {
    let repository =
        Repository::with(&[("a/map.yaml", UNRENDERED_TEMPLATE), ("README.md", ""), ("web.yaml", WEB)]);
    let text = repository.check("-f .", 2);
    has(&text, &["Not read: ./a/map.yaml:4: ", "Checked 1 Service", "Not checked: 1 unread path."]);
    assert!(!text.contains("no problems found"), "{text}");
    for pattern in ["./a/", "map.*", "a/*.yaml"] {
        assert_eq!(
            repository.check(&format!("-f . --exclude {pattern}"), 0),
            output_without_findings("1 Service")
        );
    }
    has(
        &Repository::with(&[("a.yaml", UNRENDERED_TEMPLATE), ("web.yaml", &web_with_selector_typo())])
            .check("-f .", 1),
        &["NoPods", "Not read"],
    );
}

#[test]
fn a_duplicate_service_is_reported_with_both_files() {
    let repository = Repository::with(&[
        ("a/0.yaml", &web_with_selector_typo()),
        ("a/1.yaml", WEB),
        ("a/2.yaml", WEB),
        ("b/1.yaml", WEB),
    ]);
    has(&repository.check("-f a --fail-on warning", 1), &["in a/0.yaml:1 and in a/1.yaml:1"]);
    has(&repository.check("-f a/1.yaml,a/2.yaml --fail-on warning", 0), &["Note DuplicateService"]);
    has(
        &repository.check("-f a/0.yaml,b", 1),
        &["NoPods: Service default/web (a/0.yaml:5)", "Checked 2 Services"],
    );
}

#[test]
fn explain_and_simulate_name_the_definition_that_they_ignored() {
    let (service, workload) = WEB.split_once("---").unwrap();
    let misspelled = workload.replace("app: web", "app: wbe");
    let repository = Repository::with(&[
        ("common/web.yaml", service),
        ("prod/web.yaml", &misspelled),
        ("staging/web.yaml", workload),
        ("test/web.yaml", workload),
    ]);
    let run = |arguments: String| {
        let output = clean_command(BINARY)
            .into_std()
            .args(arguments.split(' '))
            .current_dir(&repository.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for command in ["explain web", "simulate"] {
        let text = run(format!("{command} -f ."));
        has(&text, &["Note DuplicateObject", "prod/web.yaml:", "staging/web.yaml:", "-f common,prod"]);
        assert!(!run(format!("{command} -f common,staging,test")).contains("DuplicateObject"));
    }
    assert!(!repository.check("-f .", 1).contains("DuplicateObject"));
}

#[test]
fn explain_and_simulate_name_an_ignored_definition_of_any_kind() {
    let (_, workload) = WEB.split_once("---").unwrap();
    let exported = workload.replace("{name: web}", "{name: other, uid: a}").replace("80", "NUMBER");
    let manifest = |version: &str, kind: &str, content: &str| {
        format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: other}}\n{content}\n")
    };
    let backend = "spec: {defaultBackend: {service: {name: web, port: {number: NUMBER}}}}";
    let rules = "spec: {podSelector: {}, ingress: [{ports: [{port: NUMBER}]}]}";
    for object in [
        exported,
        manifest("v1", "Service", "spec: {clusterIP: 10.96.0.NUMBER, ports: [{port: 80}]}")
            .replace("other", "other, namespace: default, uid: a"),
        manifest("v1", "Node", "spec: {podCIDR: 10.NUMBER.0.0/24}"),
        manifest("v1", "ConfigMap", "data: {PORT: 'NUMBER'}"),
        manifest("networking.k8s.io/v1", "Ingress", backend),
        manifest("networking.k8s.io/v1", "NetworkPolicy", rules),
        manifest("networking.k8s.io/v1", "ServiceCIDR", "spec: {cidrs: [10.NUMBER.0.0/16]}"),
        manifest("v1", "Endpoints", "subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: NUMBER}]}]"),
    ] {
        let repository = Repository::with(&[
            ("common/web.yaml", WEB),
            ("prod/other.yaml", &object.replace("NUMBER", "81")),
            ("staging/other.yaml", &object.replace("NUMBER", "80")),
        ]);
        for arguments in ["explain web -f .", "simulate -f ."] {
            let output = clean_command(BINARY)
                .into_std()
                .args(arguments.split(' '))
                .current_dir(&repository.0)
                .output()
                .unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            has(&text, &["Note DuplicateObject", "prod/other.yaml:", "staging/other.yaml:"]);
        }
    }
}

/// Runs a command in a directory with these files, and returns its exit status and all its output.
fn run_with_files(files: &[(&str, &str)], arguments: &str) -> (Option<i32>, String) {
    let repository = Repository::with(files);
    let output = clean_command(BINARY)
        .into_std()
        .args(arguments.split(' '))
        .current_dir(&repository.0)
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn ranges_and_proxy_report_a_service_that_is_defined_twice() {
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.5, ports: [{port: 80}]}}";
    let node = "{apiVersion: v1, kind: Node, metadata: {name: a}}";
    let files = [("node.yaml", node), ("a.yaml", service), ("b.yaml", &service.replace("0.5", "0.6"))];
    for command in ["ranges -f .", "proxy --dry-run --hostname-override a -f ."] {
        has(&run_with_files(&files, command).1, &["some Services", "web", "defined more than once"]);
        assert!(!run_with_files(&files[..2], command).1.contains("more than once"));
    }
}

#[test]
fn a_finding_in_a_replaced_definition_names_its_file() {
    let misspelled = WEB.replace("containerPort:", "nmae: a, containerPort:");
    let (_, text) = run_with_files(&[("a/web.yaml", &misspelled), ("b/web.yaml", WEB)], "simulate -f a,b");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    has(&text, &["UnknownField", "an earlier definition, at a/web.yaml:"]);
}

#[test]
fn simulate_fails_if_the_input_has_only_a_duplicated_workload() {
    let (_, workload) = WEB.split_once("---").unwrap();
    let (code, text) =
        run_with_files(&[("a.yaml", workload), ("b.yaml", &workload.replace("80", "81"))], "simulate -f .");
    assert_eq!(code, Some(1), "{text}");
    has(&text, &["nothing to simulate"]);
}

#[test]
fn check_reports_no_pods_only_if_a_workload_in_another_directory_nearly_matches() {
    let (service, workload) = WEB.split_once("---").unwrap();
    for (port, status, words) in
        [("port: 4222", 0, "Not checked: 1 selector."), ("port: 80", 1, "Problem NoPods")]
    {
        let service = service.replace("web", "nats").replace("port: 80", port);
        let repository = Repository::with(&[("nats/service.yaml", &service), ("web/app.yaml", workload)]);
        has(&repository.check("-f .", status), &[words]);
    }
}

#[test]
fn a_kustomization_is_not_mistaken_for_manifests() {
    let repository = Repository::with(&[
        ("app/kustomization.yaml", LABELING_KUSTOMIZATION),
        ("app/web.yaml", &unlabeled()),
    ]);
    for path in [".", "app", "app/kustomization.yaml"] {
        let text = repository.check(&format!("--allow-empty -f {path}"), 2);
        assert!(text.contains("kubectl kustomize") && !text.contains("Problem"), "{text}");
    }
    let output = repository.command("-k app").env("PATH", repository.0.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    has(&String::from_utf8_lossy(&output.stderr), &["cannot run kubectl"]);
}

#[test]
#[ignore = "needs kubectl"]
fn overlays_are_rendered_and_checked_separately() {
    require::programs(&["kubectl"]);
    let patch = "resources: [../base]\npatches: [{target: {kind: Service}, patch: '- {op: add, path: /spec/selector/app, value: wbe}'}]";
    let repository = Repository::with(&[
        ("base/kustomization.yaml", LABELING_KUSTOMIZATION),
        ("base/web.yaml", &unlabeled()),
        ("-dev/kustomization.yaml", "resources: [../base]"),
        ("prod/kustomization.yaml", patch),
        ("unfinished/kustomization.yaml", "resources: [absent.yaml]"),
        ("plain/web.yaml", WEB),
    ]);
    assert_eq!(repository.check("--kustomize=-dev", 0), output_without_findings("1 Service"));
    has(
        &repository.check("-f . -k .", 1),
        &[
            "NoPods: Service default/web (./prod/kustomization.yaml)",
            "Not read: ./unfinished/kustomization.yaml: kubectl kustomize failed",
            "Checked 3 Services: 1 problem.",
        ],
    );
    repository.check("-f . -k . --exclude prod", 2);
    assert_eq!(
        repository.check("-f . -k . --exclude prod,unfinished", 0),
        output_without_findings("2 Services")
    );
}

#[test]
fn check_with_both_f_and_k_needs_no_kustomization() {
    assert_eq!(
        Repository::with(&[("web.yaml", WEB)]).check("-f . -k .", 0),
        output_without_findings("1 Service")
    );
    has(&Repository::with(&[("web.yaml", WEB)]).check("-k .", 2), &["no kustomization found"]);
    let chart = Repository::with(&[
        ("Chart.yaml", "apiVersion: v2\nname: web"),
        ("templates/a.yaml", UNRENDERED_TEMPLATE),
    ]);
    has(&chart.check("-f . -k .", 2), &["Not read: ./Chart.yaml", "helm template"]);
    chart.check("-f . -k . --allow-empty", 0);
}

#[test]
#[ignore = "needs kubectl"]
fn every_file_is_checked_or_listed_as_not_read() {
    require::programs(&["kubectl"]);
    let patch = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {type: NodePort}";
    let repository = Repository::with(&[
        ("kustomization.yaml", "resources: [web.yaml]\npatches: [{path: patches/type.yaml}]"),
        ("web.yaml", WEB),
        ("patches/type.yaml", patch),
        ("disabled.yaml", patch),
        ("extra/shop.yaml", &web_with_selector_typo().replace("web", "shop")),
        ("unused/kustomization.yaml", "apiVersion: kustomize.config.k8s.io/v1alpha1\nkind: Component"),
        ("chart/kustomization.yaml", "helmCharts: [{name: a, valuesInline: {secret: hunter2}}]"),
    ]);
    let text = repository.check("-f . -k .", 1);
    has(
        &text,
        &[
            "NoPods: Service default/shop (./extra/shop.yaml:5)",
            "Not read: ./disabled.yaml: ",
            "Not read: ./unused/kustomization.yaml: ",
            "Not read: ./chart/kustomization.yaml: it uses helmCharts; pass --enable-helm",
            "Checked 2 Services: 1 problem. Not checked: 3 unread paths.",
        ],
    );
    assert!(!text.contains("hunter2"), "{text}");
}

#[test]
#[ignore = "needs kubectl"]
fn kustomizations_and_their_charts_are_checked_together() {
    require::programs(&["kubectl"]);
    // A fake `helm`, because the kustomize in kubectl 1.32 cannot run Helm 4.
    let helm =
        "#!/bin/sh\nif [ \"$1\" = version ]; then echo v3.17.0; else cat \"$CHART/templates/web.yaml\"; fi\n";
    let ingress = "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: edge}\n\
        spec: {defaultBackend: {service: {name: web, port: {number: 81}}}}";
    let repository = Repository::with(&[
        ("edge/kustomization.yaml", "resources: [ingress.yaml]"),
        ("edge/ingress.yaml", ingress),
        ("web/kustomization.yaml", "helmCharts: [{name: web}]"),
        ("web/charts/web/Chart.yaml", "apiVersion: v2\nname: web\nversion: 1.0.0"),
        ("web/charts/web/values.yaml", "{}"),
        ("web/charts/web/templates/web.yaml", WEB),
        ("bin/helm", helm),
    ]);
    let bin = repository.0.path().join("bin");
    std::fs::set_permissions(bin.join("helm"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = repository.command("-f . -k . --enable-helm");
    command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    let output = command.env("CHART", repository.0.path().join("web/charts/web")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    has(&text, &["IngressPortMissing: Service default/web (./web/kustomization.yaml)"]);
    assert!(!text.contains("Not read"), "{text}");
    assert_eq!(output.status.code(), Some(1), "{text}");
}

#[test]
fn sarif_locates_findings_and_unread_files() {
    let repository =
        Repository::with(&[("a.yaml", UNRENDERED_TEMPLATE), ("my app/web.yaml", &web_with_selector_typo())]);
    let log: Value = serde_json::from_str(&repository.check("-f . -o sarif", 1)).unwrap();
    let (run, location) = (
        &log["runs"][0],
        |uri, line| json!({"artifactLocation": {"uri": uri}, "region": {"startLine": line}}),
    );
    let (result, unread) = (&run["results"][0], &run["invocations"][0]["toolExecutionNotifications"][0]);
    assert_eq!([&log["version"], &result["ruleId"], &result["level"]], ["2.1.0", "NoPods", "error"]);
    assert_eq!(run["tool"]["driver"]["rules"][0]["id"], "NoPods");
    assert_eq!(result["locations"][0]["physicalLocation"], location("my%20app/web.yaml", 5));
    assert_eq!(unread["locations"][0]["physicalLocation"], location("a.yaml", 4));
}

#[test]
fn a_finding_in_several_copies_is_printed_once() {
    let typo = web_with_selector_typo();
    let repository = Repository::with(&[("a/web.yaml", &typo), ("b/web.yaml", &typo), ("c/web.yaml", &typo)]);
    let text = repository.check("-f .", 1);
    assert_eq!(text.matches("Problem NoPods").count(), 1, "{text}");
    has(&text, &["(./a/web.yaml:5)", "Also in: ./b/web.yaml:5, ./c/web.yaml:5", "3 problems"]);
    assert_eq!(repository.check("-f . -o json", 1).matches("\"NoPods\"").count(), 3);
}
