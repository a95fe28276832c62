//! Tests the plans for StatefulSets, DaemonSets and Jobs.

use super::*;

fn owner(mut spec: Value) -> Value {
    spec["template"] =
        json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"image": "1"}]}});
    json!({"metadata": {"name": "db", "uid": "u", "generation": 1}, "spec": spec})
}

fn change_image(owner: &mut Value) {
    owner["spec"]["template"]["spec"]["containers"][0]["image"] = json!("2");
}

/// Computes and applies plans until nothing is left to do. New pods are ready immediately.
///
/// Returns the steps, such as `+db-0 -db-0`. `+` marks a created pod, `-` marks a deleted pod, and a space separates reconciles. A
/// DaemonSet's pod appears as the name of its node.
fn converge(pods: &mut Vec<Value>, plan: impl Fn(&[Value]) -> Plan<'_>) -> String {
    let id = |pod: &Value| format!("{}{}", meta(pod, "name"), replicas::node(pod));
    let mut steps = Vec::new();
    for _ in 0..20 {
        let before = pods.clone();
        let Plan { create, delete, .. } = plan(&before);
        let mut step: Vec<String> = delete.iter().map(|pod| format!("-{}", id(pod))).collect();
        pods.retain(|pod| !delete.contains(&pod));
        for mut pod in create {
            step.push(format!("+{}", id(&pod)));
            pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            pods.push(pod);
        }
        steps.push(step.concat());
    }
    steps.join(" ").trim_end().to_owned()
}

#[test]
fn a_stateful_set_scales_and_updates_in_order() {
    let (mut set, mut pods) = (owner(json!({"replicas": 3, "serviceName": "peers"})), Vec::new());
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "+db-0 +db-1 +db-2");
    assert_eq!(
        (&pods[1]["spec"]["hostname"], &pods[1]["spec"]["subdomain"]),
        (&json!("db-1"), &json!("peers"))
    );
    change_image(&mut set);
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"partition": 1}});
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "-db-2 +db-2 -db-1 +db-1");
    set["spec"]["replicas"] = json!(1);
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "-db-2 -db-1");
    set["spec"]["replicas"] = json!(2);
    // While `db-0` is not ready, `db-1` is not created.
    pods[0]["status"] = json!({});
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "");
}

#[test]
fn a_parallel_stateful_set_starts_together_and_still_updates_one_by_one() {
    let mut set = owner(json!({"replicas": 2, "podManagementPolicy": "Parallel", "ordinals": {"start": 5}}));
    let mut pods = Vec::new();
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "+db-5+db-6");
    change_image(&mut set);
    assert_eq!(converge(&mut pods, |pods| stateful_set::plan(&set, pods)), "-db-6 +db-6 -db-5 +db-5");
}

#[test]
fn a_daemon_set_follows_nodes_and_taints() {
    let node = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let tainted = json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]});
    let mut nodes =
        vec![node("a", json!({})), node("b", json!({"unschedulable": true})), node("c", tainted.clone())];
    let (mut set, mut pods) = (owner(json!({})), Vec::new());
    assert_eq!(converge(&mut pods, |pods| daemon_set::plan(&set, pods, &nodes)), "+a+b");
    change_image(&mut set);
    assert_eq!(converge(&mut pods, |pods| daemon_set::plan(&set, pods, &nodes)), "-a +a -b +b");
    nodes = vec![node("a", tainted)];
    assert_eq!(converge(&mut pods, |pods| daemon_set::plan(&set, pods, &nodes)), "-b");
}

#[rstest::rstest]
#[case(&[], 2, None)]
#[case(&["Succeeded", "Succeeded", "Failed"], 1, None)]
#[case(&["Succeeded", "Succeeded", "Succeeded"], 0, Some("Complete"))]
#[case(&["Failed", "Failed"], 0, Some("Failed"))]
fn a_job_finishes_at_its_completions_or_backoff_limit(
    #[case] phases: &[&str],
    #[case] created: usize,
    #[case] final_condition: Option<&str>,
) {
    let mut job = owner(json!({"completions": 3, "parallelism": 2, "backoffLimit": 1}));
    let pods: Vec<Value> = phases.iter().map(|phase| json!({"status": {"phase": phase}})).collect();
    let plan = job::plan(&job, &pods, "now");
    assert_eq!(
        (plan.create.len(), plan.status["conditions"][0]["type"].as_str()),
        (created, final_condition)
    );
    job["status"] = plan.status;
    assert_eq!(job::plan(&job, &[], "later").create.is_empty(), final_condition.is_some());
}
