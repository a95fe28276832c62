//! Tables of the IP families and policies that result from creating and updating Services.
#![allow(clippy::needless_pass_by_value, reason = "JSON literals read best as plain arguments")]

use rstest::rstest;
use serde_json::{Value, json};
use service_api::errors::aggregate;

use super::*;

const IPV4_ONLY: ClusterFamilies = ClusterFamilies { primary: Family::V4, dual: false };
const IPV6_ONLY: ClusterFamilies = ClusterFamilies { primary: Family::V6, dual: false };
const DUAL_IPV4_FIRST: ClusterFamilies = ClusterFamilies { primary: Family::V4, dual: true };
const DUAL_IPV6_FIRST: ClusterFamilies = ClusterFamilies { primary: Family::V6, dual: true };

const NOT_DUAL_STACK_ERROR: &str = "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": \
                        this cluster is not configured for dual-stack services";
const TWO_FAMILIES_ERROR: &str = "spec.ipFamilyPolicy: Invalid value: \"SingleStack\": \
    must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified";
const TWO_IPS_ERROR: &str = "spec.ipFamilyPolicy: Invalid value: \"SingleStack\": \
    must be 'RequireDualStack' or 'PreferDualStack' when multiple cluster IPs are specified";

fn spec(mut value: Value) -> ServiceSpec {
    if value["clusterIP"].is_null() && value["clusterIPs"].is_array() {
        value["clusterIP"] = value["clusterIPs"][0].clone();
    }
    if value["clusterIPs"].is_null() && value["clusterIP"].is_string() {
        value["clusterIPs"] = json!([value["clusterIP"]]);
    }
    serde_json::from_value(value).unwrap()
}

/// The resulting policy, families and addresses, or the errors.
fn outcome(new: Value, old: Option<Value>, cluster: ClusterFamilies) -> String {
    let mut new = spec(new);
    match fill_in(&mut new, old.map(spec).as_ref(), cluster) {
        Ok(()) => {
            let families = families(&new).join(",");
            let ips = cluster_ips(&new).join(",");
            format!("{} {families} {ips}", new.ip_family_policy.as_deref().unwrap_or("-"))
                .trim_end()
                .to_owned()
        }
        Err(errors) => aggregate(&errors),
    }
}

#[rstest]
#[case(json!({}), "SingleStack IPv4")]
#[case(json!({"ipFamilies": []}), "SingleStack IPv4")]
#[case(json!({"ipFamilies": ["IPv6"]}), "SingleStack IPv6")]
#[case(json!({"ipFamilies": ["IPv6", "IPv4"]}), TWO_FAMILIES_ERROR)]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack IPv4,IPv6")]
#[case(json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]}), "RequireDualStack IPv6,IPv4")]
#[case(json!({"clusterIP": "fd00::1"}), "SingleStack IPv6 fd00::1")]
#[case(json!({"clusterIP": "fd00::1", "ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack IPv6,IPv4 fd00::1")]
#[case(json!({"clusterIPs": ["10.0.0.1", "fd00::1"]}), TWO_IPS_ERROR)]
#[case(
    json!({"clusterIPs": ["fd00::1", "10.0.0.1"], "ipFamilyPolicy": "RequireDualStack"}),
    "RequireDualStack IPv6,IPv4 fd00::1,10.0.0.1"
)]
#[case(
    json!({"clusterIP": "10.0.0.1", "ipFamilies": ["IPv6"]}),
    "spec.clusterIPs[0]: Invalid value: \"10.0.0.1\": expected an IPv6 value as indicated by `ipFamilies[0]`"
)]
#[case(json!({"clusterIP": "None", "selector": {"a": "b"}}), "SingleStack IPv4 None")]
#[case(
    json!({"clusterIP": "None", "selector": {"a": "b"}, "ipFamilyPolicy": "PreferDualStack"}),
    "PreferDualStack IPv4,IPv6 None"
)]
#[case(json!({"clusterIP": "None"}), "RequireDualStack IPv4,IPv6 None")]
#[case(json!({"clusterIP": "None", "selector": {}}), "RequireDualStack IPv4,IPv6 None")]
#[case(json!({"clusterIP": "None", "ipFamilyPolicy": "SingleStack"}), "SingleStack IPv4 None")]
#[case(json!({"type": "ExternalName", "externalName": "x.y"}), "-")]
#[case(
    json!({"ipFamilies": ["IPv5"]}),
    "spec.ipFamilies[0]: Unsupported value: \"IPv5\": supported values: \"IPv4\", \"IPv6\""
)]
#[case(json!({"ipFamilies": ["IPv4", "IPv4"]}), "spec.ipFamilies[1]: Duplicate value: \"IPv4\"")]
#[case(
    json!({"ipFamilyPolicy": "DualStack"}),
    "spec.ipFamilyPolicy: Unsupported value: \"DualStack\": \
     supported values: \"PreferDualStack\", \"RequireDualStack\", \"SingleStack\""
)]
fn create_on_a_dual_stack_cluster(#[case] new: Value, #[case] expected: &str) {
    assert_eq!(outcome(new, None, DUAL_IPV4_FIRST), expected);
}

#[rstest]
#[case(json!({}), "SingleStack IPv4")]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack IPv4")]
#[case(json!({"ipFamilyPolicy": "RequireDualStack"}), NOT_DUAL_STACK_ERROR)]
#[case(json!({"ipFamilies": ["IPv6"]}), "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster")]
#[case(json!({"ipFamilies": ["IPv4", "IPv6"]}), TWO_FAMILIES_ERROR)]
#[case(
    json!({"ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": "PreferDualStack"}),
    "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster"
)]
#[case(
    json!({"clusterIP": "fd00::1"}),
    "spec.clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster"
)]
#[case(
    json!({"clusterIP": "fd00::1", "ipFamilies": ["IPv6"]}),
    "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster"
)]
#[case(json!({"clusterIP": "None"}), "RequireDualStack IPv4,IPv6 None")]
#[case(json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), "RequireDualStack IPv6,IPv4 None")]
#[case(
    json!({"clusterIP": "None", "ipFamilies": ["IPv6"], "ipFamilyPolicy": "SingleStack"}),
    "SingleStack IPv6 None"
)]
#[case(json!({"clusterIP": "None", "selector": {"a": "b"}, "ipFamilyPolicy": "RequireDualStack"}), NOT_DUAL_STACK_ERROR)]
fn create_on_a_single_stack_cluster(#[case] new: Value, #[case] expected: &str) {
    assert_eq!(outcome(new, None, IPV4_ONLY), expected);
}

#[rstest]
#[case(
    json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4"]}),
    IPV6_ONLY,
    format!("[{NOT_DUAL_STACK_ERROR}, spec.ipFamilies[0]: Invalid value: \"IPv4\": not configured on this cluster]")
)]
#[case(
    json!({"clusterIPs": ["fd00::1", "10.0.0.1"]}),
    IPV4_ONLY,
    format!("[{TWO_IPS_ERROR}, spec.clusterIPs[0]: Invalid value: [\"fd00::1\",\"10.0.0.1\"]: IPv6 is not configured on this cluster]")
)]
#[case(
    json!({"clusterIPs": ["10.0.0.1", "fd00::1"], "ipFamilies": ["IPv4", "IPv6"]}),
    DUAL_IPV4_FIRST,
    format!("[{TWO_IPS_ERROR}, {TWO_FAMILIES_ERROR}]")
)]
fn create_reports_errors_in_upstreams_order(
    #[case] new: Value,
    #[case] cluster: ClusterFamilies,
    #[case] expected: String,
) {
    assert_eq!(outcome(new, None, cluster), expected);
}

#[rstest]
#[case(json!({}), "SingleStack IPv6")]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack IPv6,IPv4")]
#[case(json!({"clusterIP": "None"}), "RequireDualStack IPv6,IPv4 None")]
fn create_defaults_to_the_family_of_the_first_range(#[case] new: Value, #[case] expected: &str) {
    assert_eq!(outcome(new, None, DUAL_IPV6_FIRST), expected);
}

fn single_stack_spec() -> Value {
    json!({"type": "ClusterIP", "clusterIP": "10.0.0.1", "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"})
}

fn dual_stack_spec(policy: &str) -> Value {
    json!({
        "type": "ClusterIP", "clusterIPs": ["10.0.0.1", "fd00::1"],
        "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": policy,
    })
}

/// `base` with some fields replaced; `null` removes a field.
fn with_fields(mut base: Value, change: Value) -> Value {
    for (field, value) in change.as_object().unwrap() {
        base[field] = value.clone();
    }
    base
}

#[rstest]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), DUAL_IPV4_FIRST, "PreferDualStack IPv4,IPv6 10.0.0.1")]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), IPV4_ONLY, "PreferDualStack IPv4 10.0.0.1")]
#[case(json!({"ipFamilyPolicy": "RequireDualStack"}), IPV4_ONLY, NOT_DUAL_STACK_ERROR)]
#[case(json!({"ipFamilyPolicy": null, "ipFamilies": null}), DUAL_IPV4_FIRST, "SingleStack IPv4 10.0.0.1")]
#[case(json!({"ipFamilies": ["IPv4", "IPv6"]}), DUAL_IPV4_FIRST, TWO_FAMILIES_ERROR)]
#[case(json!({"clusterIPs": ["10.0.0.1", "fd00::9"]}), DUAL_IPV4_FIRST, TWO_IPS_ERROR)]
#[case(
    json!({"clusterIPs": ["10.0.0.1", "fd00::9"], "ipFamilyPolicy": "RequireDualStack", "ipFamilies": null}),
    DUAL_IPV4_FIRST,
    "RequireDualStack IPv4,IPv6 10.0.0.1,fd00::9"
)]
#[case(
    json!({"ipFamilies": ["IPv6"]}),
    DUAL_IPV4_FIRST,
    "spec.clusterIPs[0]: Invalid value: \"10.0.0.1\": expected an IPv6 value as indicated by `ipFamilies[0]`"
)]
fn update_of_a_single_stack_service(
    #[case] change: Value,
    #[case] cluster: ClusterFamilies,
    #[case] expected: &str,
) {
    assert_eq!(
        outcome(with_fields(single_stack_spec(), change), Some(single_stack_spec()), cluster),
        expected
    );
}

const RELEASE_IP_ERROR: &str = "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": \
                        must be 'SingleStack' to release the secondary cluster IP";
const RELEASE_FAMILY_ERROR: &str = "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": \
                            must be 'SingleStack' to release the secondary IP family";

#[rstest]
#[case(json!({"ipFamilyPolicy": "SingleStack"}), "SingleStack IPv4 10.0.0.1")]
#[case(json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": null}), "SingleStack IPv4 10.0.0.1")]
#[case(json!({"ipFamilyPolicy": "SingleStack", "clusterIPs": ["10.0.0.1"]}), "SingleStack IPv4 10.0.0.1")]
#[case(json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]}), "SingleStack IPv4 10.0.0.1")]
#[case(json!({"clusterIPs": ["10.0.0.1"]}), RELEASE_IP_ERROR)]
#[case(json!({"ipFamilies": ["IPv4"], "ipFamilyPolicy": null}), RELEASE_FAMILY_ERROR)]
#[case(json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack IPv4,IPv6 10.0.0.1,fd00::1")]
fn update_of_a_dual_stack_service(#[case] change: Value, #[case] expected: &str) {
    let old = dual_stack_spec("RequireDualStack");
    assert_eq!(outcome(with_fields(old.clone(), change), Some(old), DUAL_IPV4_FIRST), expected);
}

#[test]
fn update_that_shortens_both_lists_gets_two_errors() {
    let old = dual_stack_spec("RequireDualStack");
    let new = with_fields(old.clone(), json!({"clusterIPs": ["10.0.0.1"], "ipFamilies": ["IPv4"]}));
    assert_eq!(
        outcome(new, Some(old), DUAL_IPV4_FIRST),
        format!("[{RELEASE_IP_ERROR}, {RELEASE_FAMILY_ERROR}]")
    );
}

#[test]
fn update_does_not_convert_an_unchanged_prefer_dual_stack_service() {
    let old = with_fields(single_stack_spec(), json!({"ipFamilyPolicy": "PreferDualStack"}));
    assert_eq!(outcome(old.clone(), Some(old.clone()), DUAL_IPV4_FIRST), "PreferDualStack IPv4 10.0.0.1");
    let dual = dual_stack_spec("PreferDualStack");
    assert_eq!(outcome(dual.clone(), Some(dual), IPV4_ONLY), "PreferDualStack IPv4,IPv6 10.0.0.1,fd00::1");
    let other_type = with_fields(old.clone(), json!({"type": "NodePort"}));
    assert_eq!(outcome(other_type, Some(old), DUAL_IPV4_FIRST), "PreferDualStack IPv4,IPv6 10.0.0.1");
}

#[rstest]
#[case(json!({"clusterIP": "None", "selector": {"a": "b"}}), "SingleStack IPv4 None")]
#[case(json!({"clusterIP": "None"}), "RequireDualStack IPv4,IPv6 None")]
#[case(json!({}), "SingleStack IPv4")]
fn update_of_an_external_name(#[case] new: Value, #[case] expected: &str) {
    let old = json!({"type": "ExternalName", "externalName": "x.y"});
    assert_eq!(outcome(new, Some(old), DUAL_IPV4_FIRST), expected);
}

#[rstest]
#[case(json!({}), "RequireDualStack IPv6,IPv4")]
#[case(json!({"ipFamilyPolicy": "SingleStack"}), "SingleStack IPv6")]
fn update_keeps_the_primary_family_of_a_pending_service(#[case] new: Value, #[case] expected: &str) {
    let old = json!({"ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": "RequireDualStack"});
    assert_eq!(outcome(new, Some(old), DUAL_IPV4_FIRST), expected);
}

#[test]
fn update_may_change_the_family_of_a_headless_service() {
    let old = json!({
        "type": "ClusterIP", "clusterIP": "None", "selector": {"a": "b"},
        "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
    });
    let new = with_fields(old.clone(), json!({"ipFamilies": ["IPv6"]}));
    assert_eq!(outcome(new, Some(old), DUAL_IPV4_FIRST), "SingleStack IPv6 None");
}
