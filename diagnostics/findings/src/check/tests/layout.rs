//! Tests of `check` on a repository of manifests. The folder layout determines which objects are checked together, and in which namespace.

use rstest::rstest;
use serde_json::Value;

use super::{DEPLOYMENT, SERVICE, ingress, object, policy, project_resource};
use crate::check::{CheckReport, Scope, check};
use crate::explain::report::Severity;
use crate::explain::{Settings, Snapshot, Subject};
use crate::input::{Input, Layout, Object};

/// The path and the content of each file. The content has one object per line.
type Files<'a> = &'a [(&'a str, String)];

/// Each line, with the path of its file.
fn lines(files: Files<'_>) -> impl Iterator<Item = (&str, &str)> {
    files.iter().flat_map(|(name, text)| text.lines().map(move |line| (*name, line)))
}

fn read(name: &str, line: &str, add: impl FnOnce(Object<'_>)) {
    let value: Value = serde_saphyr::from_str(line).unwrap();
    let group = value["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
    add(Object::new(group, value["kind"].as_str().unwrap(), value.to_string().as_bytes()).at(
        name,
        1,
        &|_| 1,
    ));
}

/// A file named `k` stands for a rendered kustomization.
fn is_rendered(file: &str) -> bool {
    file.ends_with("/k")
}

fn layout(files: Files<'_>) -> Layout {
    let mut layout = Layout::default();
    for (name, line) in lines(files) {
        read(name, line, |object| layout.add(object, is_rendered(name)));
    }
    layout
}

pub(super) fn check_files(files: Files<'_>) -> CheckReport {
    let reports = layout(files).sets("default", false).into_iter().map(|set| {
        let mut input = Input::new(Snapshot::new(Subject::All), "default");
        input.assume_namespace();
        let positions = set.objects().to_vec();
        input.arrange(set);
        for position in positions {
            let (name, line) = lines(files).nth(position).unwrap();
            read(name, line, |object| input.add(object).unwrap());
        }
        check(&input.finish(0), &Scope::default(), &Settings::default())
    });
    let mut report = CheckReport::default();
    report.merge_sets(reports.collect(), &is_rendered);
    report
}

pub(super) fn app(name: &str) -> String {
    [SERVICE, DEPLOYMENT].join("\n").replace("web", name)
}

fn with_spec(app: &str, fields: &str) -> String {
    app.replace("spec: {selector: {app", &format!("spec: {{{fields}, selector: {{app"))
}

fn with_selector_typo(app: &str) -> String {
    app.replace("selector: {app: web", "selector: {app: wbe")
}

fn load_balancer_app(name: &str, address: &str) -> String {
    with_spec(&app(name), &format!("type: LoadBalancer, loadBalancerIP: {address}"))
}

pub(super) fn node_port_app(name: &str) -> String {
    with_spec(&app(name), "type: NodePort").replace("{port: 80", "{port: 80, nodePort: 30080")
}

fn pool() -> String {
    project_resource("LoadBalancerPool", "{addresses: [192.0.2.10-192.0.2.12]}")
}

/// Puts the Deployment of `app` into the namespace `shop`, and leaves the Service without a namespace.
fn with_deployment_namespace(app: &str) -> String {
    app.replace("Deployment, metadata: {", "Deployment, metadata: {namespace: shop, ")
}

fn argo_application() -> String {
    object(
        "argoproj.io/v1alpha1",
        "Application",
        "{source: {path: apps/shop}, destination: {namespace: shop}}",
    )
}

fn flux_kustomization() -> String {
    object("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "{path: ./apps/shop/, targetNamespace: shop}")
}

fn workload(name: &str, label: &str) -> String {
    DEPLOYMENT.replace("name: web", &format!("name: {name}")).replace("app: web", &format!("app: {label}"))
}

fn relabeled_deployment() -> String {
    DEPLOYMENT.replace("app: web", "app: v2")
}

/// Each case has the files, the expected number of checked Services, and the expected findings as `Severity Code file`.
#[rstest]
#[case::environments(
    &[("dev/a", app("web")), ("prod/a", with_selector_typo(&app("web"))), ("staging/a", app("web"))],
    3, &["Problem NoPods prod/a", "Note DuplicateService staging/a"]
)]
#[case::nested_folders(
    &[("eu/apps/a", DEPLOYMENT.into()), ("eu/svc/a", SERVICE.into()), ("us/apps/a", relabeled_deployment()), ("us/svc/a", SERVICE.replace("app: web", "app: v2"))],
    2, &["Note DuplicateService us/svc/a"]
)]
#[case::a_later_workload(&[("a/a", app("web")), ("b/a", relabeled_deployment())], 1, &[])]
#[case::a_service_between_two_workloads(&[("a/a", relabeled_deployment()), ("b/a", DEPLOYMENT.into()), ("c/a", SERVICE.into())], 1, &["Problem NoPods c/a"])]
#[case::workloads_named_after_their_environments(
    &[("common/a", SERVICE.into()), ("dev/a", workload("web-dev", "web")), ("prod/a", workload("web-prod", "wbe"))],
    1, &["Problem NoPods common/a"]
)]
#[case::a_selector_that_chooses_an_environment(
    &[("common/a", SERVICE.replace("web", "web-prod")), ("dev/a", workload("web-dev", "web-dev")), ("prod/a", workload("web-prod", "web-prod"))],
    1, &[]
)]
#[case::capitalized_environments(&[("Dev/a", node_port_app("a")), ("PROD/a", node_port_app("b"))], 2, &[])]
#[case::a_shared_workload(
    &[("base/a", DEPLOYMENT.into()), ("dev/a", SERVICE.into()), ("prod/a", with_selector_typo(SERVICE))],
    2, &["Problem NoPods prod/a", "Note DuplicateService prod/a"]
)]
#[case::a_repeated_service(
    &[("db", app("db")), ("services", [SERVICE, &SERVICE.replace("web", "db")].join("\n")), ("web", DEPLOYMENT.into())],
    3, &["Note DuplicateService services"]
)]
#[case::a_correct_bundle_next_to_a_fault(
    &[("install", app("web") + "\n" + &app("db")), ("k8s/db", app("db")), ("k8s/services", with_selector_typo(SERVICE) + "\n" + &SERVICE.replace("web", "db")), ("k8s/web", DEPLOYMENT.into())],
    5, &["Problem NoPods k8s/services", "Note DuplicateService k8s/services", "Note DuplicateService k8s/services"]
)]
#[case::a_workload_with_its_own_service(
    &[("a/a", SERVICE.into()), ("b/a", DEPLOYMENT.into()), ("c/a", app("web").replace("app: web", "app: v2"))],
    2, &["Note DuplicateService c/a"]
)]
#[case::examples_with_the_same_labels(
    &[("1/a", app("web")), ("2/a", app("web").replace("80", "81")), ("3/a", app("web").replace("80", "82").replace("name: web", "name: shop"))],
    3, &["Note DuplicateService 2/a"]
)]
#[case::addresses(
    &[("a/k", load_balancer_app("a", "192.0.2.10")), ("b/k", load_balancer_app("b", "192.0.2.10")), ("c/k", load_balancer_app("c", "198.51.100.1")), ("infra/k", pool())],
    3, &["Problem AddressNotAssigned b/k", "Warning AddressNotAssigned c/k"]
)]
#[case::addresses_in_the_second_environment(
    &[("a/dev/k", app("a")), ("a/prod/k", load_balancer_app("a", "192.0.2.10")), ("b/prod/k", load_balancer_app("b", "192.0.2.10")), ("infra/k", pool())],
    3, &["Problem AddressNotAssigned b/prod/k"]
)]
#[case::a_route(&[("edge/k", ingress("{name: web, port: {number: 81}}")), ("web/k", app("web"))], 1, &["Problem IngressPortMissing web/k"])]
#[case::a_route_to_a_shared_service(
    &[("dev/k", ingress("{name: web, port: {number: 80}}")), ("prod/k", ingress("{name: web, port: {number: 81}}")), ("web/k", app("web"))],
    1, &["Problem IngressPortMissing web/k"]
)]
#[case::one_node_port(&[("a/k", node_port_app("a")), ("b/k", node_port_app("b"))], 2, &["Problem Rejected b/k"])]
#[case::one_node_port_in_each_overlay(&[("overlays/a/k", node_port_app("a")), ("overlays/b/k", node_port_app("b"))], 2, &[])]
#[case::one_node_port_and_an_unrelated_copy(
    &[("1/a", node_port_app("a")), ("2/a", node_port_app("b")), ("3/a", app("c")), ("old/a", app("c"))],
    4, &["Problem Rejected 2/a", "Note DuplicateService old/a"]
)]
#[case::variants_of_a_service(
    &[("a/lb", node_port_app("a").replace("NodePort", "LoadBalancer").replace("name: a", "name: lb")), ("a/np", node_port_app("a"))],
    2, &[]
)]
#[case::an_application_whose_folder_was_read(
    &[("./argo", argo_application()), ("./apps/shop/k", app("web") + "\n" + &policy("[]"))],
    1, &["Warning NetworkPolicyBlocks ./apps/shop/k"]
)]
#[case::an_application_from_elsewhere(
    &[("./argo", argo_application().replace("shop}}", "default}}")), ("./web/k", app("web") + "\n" + &policy("[]"))],
    1, &["Note NetworkPolicyBlocks ./web/k"]
)]
#[case::a_fault_in_a_base(&[("dev/k", with_selector_typo(&app("web"))), ("prod/k", with_selector_typo(&app("web")))], 2, &["Problem NoPods dev/k"])]
#[case::argo_cd(&[("./argo", argo_application()), ("./apps/shop/k", with_deployment_namespace(&app("web")))], 1, &[])]
#[case::flux(&[("/r/flux", flux_kustomization()), ("/r/apps/shop/k", with_deployment_namespace(&with_selector_typo(&app("web"))))], 1, &["Problem NoPods /r/apps/shop/k"])]
#[case::an_omitted_namespace(&[("shop/a", with_deployment_namespace(&app("web")))], 1, &["Note NamespaceOmitted shop/a"])]
#[case::an_omitted_namespace_in_another_folder(&[("a/a", SERVICE.into()), ("b/a", with_deployment_namespace(DEPLOYMENT))], 1, &["Note NoPods a/a"])]
fn references_are_resolved_according_to_the_repository_layout(
    #[case] files: Files<'_>,
    #[case] services: usize,
    #[case] expected: &[&str],
) {
    let report = check_files(files);
    let found: Vec<String> = report
        .findings
        .iter()
        .map(|found| format!("{} {} {}", found.severity, found.code, found.file.as_deref().unwrap()))
        .collect();
    assert_eq!(found, expected, "{report:#?}");
    assert_eq!(report.services, services);
}

#[test]
fn the_number_of_objects_in_all_sets_grows_linearly() {
    let objects_in_sets = |count: usize| {
        let names: Vec<String> = (0..2 * count).map(|number| format!("{number}/a")).collect();
        let text = |number: usize| if number < count { app("web") } else { app(&format!("app-{number}")) };
        let files: Vec<_> =
            names.iter().enumerate().map(|(number, name)| (name.as_str(), text(number))).collect();
        layout(&files).sets("default", false).iter().map(|set| set.objects().len()).sum::<usize>()
    };
    assert!(objects_in_sets(200) <= 10 * objects_in_sets(20));
}

#[rstest]
fn the_finding_for_a_shared_service_identifies_the_broken_environment(#[values(0, 1, 11)] broken: usize) {
    let names: Vec<String> = (0..12).map(|number| format!("envs/{number}/a")).collect();
    let mut files: Vec<_> = names.iter().map(|name| (name.as_str(), DEPLOYMENT.to_owned())).collect();
    files[broken].1 = DEPLOYMENT.replace("app: web", "app: wbe");
    files.push(("common/a", SERVICE.into()));
    let report = check_files(&files);
    let [found] = &report.findings[..] else { panic!("{report:#?}") };
    assert_eq!((found.severity, found.code, report.services), (Severity::Problem, "NoPods", 1));
    assert!(found.message.contains(&names[broken]), "{found:?}");
}
