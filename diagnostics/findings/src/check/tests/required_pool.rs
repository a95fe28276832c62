//! Tests the annotation `require-pool`, and Services that arrive together with their pool.

use rstest::rstest;
use serde_json::Value;
use service_allocators::admission::Enforcer;
use service_client::objects::ObjectKind;

use super::CIDR;
use crate::check::{Scope, check};

use crate::explain::{Settings, Snapshot, Subject};
use crate::input::{Input, Object};

const NAMESPACE: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: default}}";
const REQUIRING: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: default, annotations: {service-control-plane.io/require-pool: gold}}}";
const POOL: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: ServicePool, metadata: {name: gold}, spec: {addresses: [10.96.2.0/24]}}";
const OTHERS_POOL: &str = "{apiVersion: service-control-plane.io/v1alpha1, kind: ServicePool, metadata: {name: gold}, \
    spec: {addresses: [10.96.2.0/24], serviceSelector: {matchLabels: {a: b}}}}";
const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}";
const FIXED: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.2.5, ports: [{port: 80}]}}";
const HEADLESS: &str =
    "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: None, ports: [{port: 80}]}}";
const ANNOTATED: &str = "{apiVersion: v1, kind: Service, metadata: {name: web, annotations: {service-control-plane.io/require-pool: ''}}, \
    spec: {ports: [{port: 80}]}}";

/// Checks files against the objects of a cluster, or alone if there is no enforcer. Returns the findings that concern this subject.
fn findings(enforcer: Option<Enforcer>, cluster: &[&str], files: &[&str]) -> Vec<String> {
    let snapshot =
        if enforcer.is_some() { Snapshot::of_server(Subject::All) } else { Snapshot::new(Subject::All) };
    let mut input = Input::new(snapshot, "default");
    for (file, objects) in [("app.yaml", files), ("", cluster), ("", &[CIDR, NAMESPACE])] {
        for text in objects {
            let value: Value = serde_saphyr::from_str(text).unwrap();
            let group = value["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
            let json = value.to_string();
            input
                .add(Object::new(group, value["kind"].as_str().unwrap(), json.as_bytes()).at(file, 1, &|_| 1))
                .unwrap();
        }
    }
    if let Some(enforcer) = enforcer {
        input.snapshot().mark_known(ObjectKind::Pools);
        input.snapshot().set_enforcer(enforcer);
    }
    let report = check(&input.finish(0), &Scope::default(), &Settings::default());
    let relevant = report
        .findings
        .iter()
        .filter(|found| ["Rejected", "PoolArrivesLate", "RequiredPoolNotEnforced"].contains(&found.code));
    relevant.map(|found| format!("{} {} {}", found.severity, found.code, found.kind)).collect()
}

#[rstest]
#[case::missing_pool(&[REQUIRING], &[SERVICE], &["Problem Rejected Service"])]
#[case::not_selected(&[OTHERS_POOL], &[REQUIRING, SERVICE], &["Problem Rejected Service"])]
#[case::empty_annotation(&[POOL], &[ANNOTATED], &["Problem Rejected Service"])]
#[case::nothing_allocated(&[REQUIRING], &[HEADLESS], &[])]
#[case::existing_pool(&[POOL], &[REQUIRING, SERVICE], &[])]
#[case::waits_for_the_pool(&[], &[REQUIRING, POOL, SERVICE], &["Note PoolArrivesLate Service"])]
#[case::misses_the_pool(&[], &[POOL, SERVICE], &["Warning PoolArrivesLate Service"])]
#[case::requests_its_address(&[], &[POOL, FIXED], &[])]
#[case::pool_applied_again(&[POOL], &[POOL, SERVICE], &[])]
#[case::pool_for_others(&[], &[OTHERS_POOL, SERVICE], &[])]
fn manifests_are_checked_against_a_cluster(
    #[case] cluster: &[&str],
    #[case] files: &[&str],
    #[case] expected: &[&str],
) {
    assert_eq!(findings(Some(Enforcer::Server), cluster, files), expected);
}

#[rstest]
fn an_annotation_that_nothing_enforces_is_reported(
    #[values(Enforcer::Nothing, Enforcer::Webhook { namespace: "default".to_owned() })] enforcer: Enforcer,
) {
    assert_eq!(
        findings(Some(enforcer), &[], &[REQUIRING, ANNOTATED]),
        ["Warning RequiredPoolNotEnforced Service", "Warning RequiredPoolNotEnforced Namespace"]
    );
}

#[rstest]
#[case(&[REQUIRING, SERVICE], &["Warning Rejected Service"])]
#[case(&[REQUIRING, OTHERS_POOL, SERVICE], &["Problem Rejected Service"])]
#[case(&[POOL, SERVICE], &[])]
fn files_alone_do_not_prove_that_a_pool_is_missing(#[case] files: &[&str], #[case] expected: &[&str]) {
    assert_eq!(findings(None, &[], files), expected);
}
