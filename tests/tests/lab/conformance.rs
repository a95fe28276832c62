//! Replays the conformance cases. A case is a sequence of requests ("steps") with the responses that were recorded from upstream
//! Kubernetes. If we differ from upstream on purpose in a step, `differing-steps.yaml` defines the expected response instead.
//!
//! Environment variables:
//!
//! - `CASES=a,b` runs only the cases whose name contains `a` or `b`.
//! - `KEEP_GOING=1` continues a case on kube-apiserver after a failed step. On the lab, a case always continues.
//! - `CONTROL_PLANE_BINARY=FILE` tests that binary instead of the one that cargo built.

use std::{
    path::{Path, PathBuf},
    time::Instant,
};

use rstest::rstest;
use serde_json::{Value, json};
use service_client::protobuf::ContentType;
use service_tests::{
    case::Case,
    replay::{
        intended_differences::Intended,
        known_failures,
        runner::{Options, Servers},
        suite,
    },
    servers::{
        api_server::ASSETS,
        launch::{GARBAGE_COLLECTOR, Launcher},
    },
};

fn binary() -> PathBuf {
    std::env::var_os("CONTROL_PLANE_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_control-plane-under-test")), PathBuf::from)
}

fn conformance_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("conformance")
}

fn load_intended_differences() -> Intended {
    let file = conformance_dir().join("../tests/lab/differing-steps.yaml");
    serde_saphyr::from_str(&std::fs::read_to_string(file).unwrap()).unwrap()
}

/// Loads the cases of a folder, sorted by name. In the steps that differ from upstream on purpose, our response replaces the recorded one.
fn cases(folder: &str) -> Vec<Case> {
    let differences = load_intended_differences();
    let load = |entry: std::io::Result<std::fs::DirEntry>| {
        let mut case: Value = serde_json::from_slice(&std::fs::read(entry.unwrap().path()).unwrap()).unwrap();
        differences.apply(&mut case).unwrap();
        serde_json::from_value(case).unwrap()
    };
    let mut cases: Vec<Case> = std::fs::read_dir(conformance_dir().join(folder)).unwrap().map(load).collect();
    cases.sort_by(|one, other| one.name.cmp(&other.name));
    cases
}

/// The cases that the environment variable `CASES` selects, or all cases if it is not set.
fn selected(folder: &str) -> Vec<Case> {
    let mut cases = cases(folder);
    let Ok(parts) = std::env::var("CASES") else { return cases };
    cases.retain(|case| parts.split(',').any(|part| case.name.contains(part)));
    assert!(!cases.is_empty(), "CASES matches no case in conformance/{folder}");
    cases
}

async fn assert_pass(mut cases: Vec<Case>, concurrency: usize, assets: Option<&Path>, encoding: ContentType) {
    if let Some(assets) = assets {
        let needs_garbage_collector =
            |case: &Case| case.controllers.iter().any(|name| name == GARBAGE_COLLECTOR);
        for case in cases.extract_if(.., |case| needs_garbage_collector(case)) {
            println!("{} needs a garbage collector and runs only on the lab", case.name);
        }
        let version = std::process::Command::new(assets.join("kube-apiserver"))
            .arg("--version")
            .output()
            .unwrap()
            .stdout;
        let minor: u32 = String::from_utf8(version).unwrap().split('.').nth(1).unwrap().parse().unwrap();
        let expects_deletion =
            |case: &mut Case| ["ep-service-deleted-custom", "mirror-service-deleted"].contains(&&*case.name);
        for case in cases.extract_if(.., |case| minor >= 37 && expects_deletion(case)) {
            println!(
                "{} expects the server to delete a Service's Endpoints, which ended with Kubernetes 1.36",
                case.name
            );
        }
    }
    for case in &mut cases {
        case.controller_args.insert("kube-api-content-type".to_owned(), encoding.as_str().into());
    }
    let options = Options {
        servers: Servers::Fresh(Launcher::Binary(binary())),
        controllers: binary(),
        keep_going: assets.is_none() || std::env::var_os("KEEP_GOING").is_some(),
    };
    let started = Instant::now();
    let reports = match assets {
        Some(assets) => suite::run_on_real(cases, &options, assets, concurrency).await.unwrap(),
        None => suite::run(cases, &options, concurrency).await,
    };
    println!("{}", suite::summary(&reports, started));
    let failed: Vec<_> =
        reports.iter().filter(|report| !report.passed()).map(|report| &report.name).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn each_known_failure_exists_and_states_our_response() {
    let known = known_failures::parse(
        &std::fs::read_to_string(conformance_dir().join("known-failures.txt")).unwrap(),
    )
    .unwrap();
    assert_eq!(known.keys().collect::<Vec<_>>(), load_intended_differences().0.keys().collect::<Vec<_>>());
    let all = [cases("api"), cases("controllers")].concat();
    assert_eq!(all.iter().filter(|case| known.contains_key(&case.name)).count(), known.len());
}

#[rstest]
#[case("{a: {1: [{extend: /expect/body}]}}", "no such step")]
#[case("{a: {0: [{extend: /expect/code}]}}", "/expect/code is not a string")]
#[case("{a: {0: [{op: replace, path: /method, value: PUT}]}}", "/method is not an expectation")]
#[case("{a: {0: [{op: replace, path: /expect/code, value: 200}]}}", "nothing differs from the recording")]
fn a_differing_step_must_change_an_existing_expectation(#[case] yaml: &str, #[case] expected: &str) {
    let mut case = json!({"name": "a", "steps": [{"method": "GET", "expect": {"code": 200}}]});
    let error = serde_saphyr::from_str::<Intended>(yaml).unwrap().apply(&mut case).unwrap_err();
    assert!(error.ends_with(expected), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api() {
    assert_pass(selected("api"), 4, None, ContentType::default()).await;
}

/// These cases spend most of their time waiting for the controllers to settle, so many run concurrently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers() {
    assert_pass(selected("controllers"), 40, None, ContentType::default()).await;
}

#[rstest]
#[case::protobuf(ContentType::Protobuf)]
#[case::json(ContentType::Json)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn controllers_on_kube_apiserver(#[case] encoding: ContentType) {
    let assets = service_tests::require::variable(ASSETS);
    assert_pass(selected("controllers"), 10, Some(Path::new(&assets)), encoding).await;
}
