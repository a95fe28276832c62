//! Tests that the system objects are created and repaired, and are not written when they are correct.

use rstest::rstest;

use super::*;
use crate::registry::testing::{self, Lab};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 10, 10);

fn settings(ranges: &[&str], port: u16) -> Settings {
    Settings {
        service_cidrs: ranges.iter().map(|range| range.parse().unwrap()).collect(),
        node_ports: NodePortRange::default(),
        advertise: SocketAddr::new(ADDRESS.into(), port),
    }
}

fn lab(ranges: &[&str]) -> (Lab, Vec<Notice>) {
    let lab = testing::empty(ranges);
    let notices = run(&lab.store, &lab.registry, &settings(ranges, 6443), Timestamp::UNIX_EPOCH).unwrap();
    (lab, notices)
}

#[rstest]
#[case(&["10.96.0.0/12"], "10.96.0.1")]
#[case(&["fd00:10:96::/112", "10.96.0.0/12"], "fd00:10:96::1")]
#[case(&["10.97.0.0/30"], "10.97.0.1")]
fn the_default_service_has_the_first_address(#[case] ranges: &[&str], #[case] address: &str) {
    let (lab, notices) = lab(ranges);
    assert_eq!(notices, []);
    let service = lab.get("", "services", "default", "kubernetes").unwrap();
    assert_eq!(service["spec"]["clusterIPs"], json!([address]));
    assert_eq!(service["spec"]["ports"][0]["targetPort"], json!(6443));
    let ip_address = lab.get(NETWORKING, "ipaddresses", "", address).unwrap();
    assert_eq!(ip_address["spec"]["parentRef"]["name"], json!("kubernetes"));
    let range = lab.get(NETWORKING, "servicecidrs", "", "kubernetes").unwrap();
    assert_eq!(range["spec"]["cidrs"], json!(ranges));
    assert_eq!(range["metadata"].get("finalizers"), None);
}

#[test]
fn a_restart_writes_nothing() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let before = lab.revision();
    run(&lab.store, &lab.registry, &settings(&["10.96.0.0/12"], 6443), Timestamp::UNIX_EPOCH).unwrap();
    assert_eq!(lab.revision(), before);
}

#[test]
fn a_restart_on_another_port_updates_the_endpoint() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    run(&lab.store, &lab.registry, &settings(&["10.96.0.0/12"], 7500), Timestamp::UNIX_EPOCH).unwrap();
    let slice = lab.get("discovery.k8s.io", "endpointslices", "default", "kubernetes").unwrap();
    assert_eq!(slice["ports"][0]["port"], json!(7500));
    assert_eq!(slice["metadata"]["generation"], json!(2));
    assert_eq!(
        lab.get("", "endpoints", "default", "kubernetes").unwrap()["subsets"][0]["ports"][0]["port"],
        json!(7500)
    );
}

#[test]
fn a_different_range_is_reported_and_not_applied() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let notices =
        run(&lab.store, &lab.registry, &settings(&["10.200.0.0/16"], 6443), Timestamp::UNIX_EPOCH).unwrap();
    std::assert_matches!(&notices[..], [Notice::RangeDiffers(reported)] if reported.contains("10.96.0.0/12, not"));
    assert_eq!(lab.names("", "events"), ["kubernetes.kubernetesdefaultservicecidrinconsistent"]);
    let before = lab.revision();
    let new_settings = settings(&["10.200.0.0/16"], 6443);
    ensure_system_objects(&lab.store, &lab.registry, &new_settings, SyncMode::Resync, Timestamp::UNIX_EPOCH)
        .unwrap();
    assert_eq!(lab.revision(), before, "reported only once");
    assert_eq!(
        lab.get(NETWORKING, "servicecidrs", "", "kubernetes").unwrap()["spec"]["cidrs"],
        json!(["10.96.0.0/12"])
    );
}

#[test]
fn different_ranges_are_reported_in_the_condition_event_and_index() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let new_settings = settings(&["10.200.0.0/16"], 6443);
    run(&lab.store, &lab.registry, &new_settings, Timestamp::UNIX_EPOCH).unwrap();
    let range = || lab.get(NETWORKING, "servicecidrs", "", "kubernetes").unwrap();
    let consistent = &range()["status"]["conditions"][1];
    assert_eq!((&consistent["type"], &consistent["status"]), (&json!("Consistent"), &json!("False")));
    let message = consistent["message"].as_str().unwrap();
    assert!(message.contains("--service-cluster-ip-range 10.200.0.0/16"), "{message}");
    assert_eq!(range()["status"]["conditions"][0]["status"], json!("True"), "the range is still Ready");
    let event = "kubernetes.kubernetesdefaultservicecidrinconsistent";
    assert_eq!(lab.get("", "events", "default", event).unwrap()["message"], json!(message));
    let difference = || lab.store.read(|view| view.index().services.difference().map(str::to_owned));
    assert_eq!(difference().as_deref(), Some(message));

    // Restart with the stored range.
    run(&lab.store, &lab.registry, &settings(&["10.96.0.0/12"], 6443), Timestamp::UNIX_EPOCH).unwrap();
    assert_eq!(range()["status"]["conditions"].as_array().map(Vec::len), Some(1));
    assert_eq!(difference(), None);
}

#[test]
fn deleted_system_objects_are_recreated() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    lab.delete(("", "services", "default", "kubernetes"));
    lab.delete((NETWORKING, "servicecidrs", "", "kubernetes"));
    assert_eq!(lab.get("", "endpoints", "default", "kubernetes"), None);
    let settings = settings(&["10.96.0.0/12"], 6443);
    let notices =
        ensure_system_objects(&lab.store, &lab.registry, &settings, SyncMode::Resync, Timestamp::UNIX_EPOCH);
    assert_eq!(notices.unwrap(), []);
    assert!(lab.get(NETWORKING, "servicecidrs", "", "kubernetes").is_some());
    assert_eq!(
        lab.get("", "services", "default", "kubernetes").unwrap()["spec"]["clusterIP"],
        json!("10.96.0.1")
    );
    assert!(lab.get("", "endpoints", "default", "kubernetes").is_some());
}

#[test]
fn a_second_family_is_added() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let both = ["10.96.0.0/12", "fd00:10:96::/112"];
    assert_eq!(run(&lab.store, &lab.registry, &settings(&both, 6443), Timestamp::UNIX_EPOCH).unwrap(), []);
    assert_eq!(lab.get(NETWORKING, "servicecidrs", "", "kubernetes").unwrap()["spec"]["cidrs"], json!(both));
}

fn reconcile_again(lab: &Lab, mode: SyncMode) {
    let settings = settings(&["10.96.0.0/12"], 6443);
    ensure_system_objects(&lab.store, &lab.registry, &settings, mode, Timestamp::UNIX_EPOCH).unwrap();
}

/// Updates an object through the same steps as a client's request.
fn edit(
    lab: &Lab,
    (group, resource): (&str, &str),
    change: impl FnOnce(&mut Value),
) -> Result<Value, ApiError> {
    lab.update((group, resource, "default", "kubernetes"), Subresource::None, change)
}

const ENDPOINTS: (&str, &str) = ("", "endpoints");
const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");

fn endpoints_of(lab: &Lab) -> (Value, Value) {
    let endpoints = lab.get("", "endpoints", "default", "kubernetes").unwrap()["subsets"].clone();
    let slice = lab.get("discovery.k8s.io", "endpointslices", "default", "kubernetes").unwrap();
    (
        endpoints,
        json!({"endpoints": slice["endpoints"], "ports": slice["ports"], "type": slice["addressType"]}),
    )
}

#[test]
fn labels_added_to_system_objects_are_kept() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    for kind in [ENDPOINTS, SLICES] {
        edit(&lab, kind, |object| object["metadata"]["labels"]["a"] = json!("b")).unwrap();
    }
    let before = lab.revision();
    reconcile_again(&lab, SyncMode::Resync);
    reconcile_again(&lab, SyncMode::Start);
    assert_eq!(lab.revision(), before, "other clients' labels do not trigger a write");
}

#[test]
fn edited_endpoints_are_repaired() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let expected_endpoints = endpoints_of(&lab);
    edit(&lab, ENDPOINTS, |object| {
        object["subsets"] =
            json!([{"notReadyAddresses": [{"ip": "192.0.2.3"}], "ports": [{"name": "https", "port": 1}]}]);
        object["metadata"]["labels"] = json!({});
    })
    .unwrap();
    edit(&lab, SLICES, |object| {
        object["endpoints"] = json!([]);
        object["metadata"]["labels"] = json!({"mine": "1"});
    })
    .unwrap();
    assert_ne!(endpoints_of(&lab), expected_endpoints);
    reconcile_again(&lab, SyncMode::Resync);
    assert_eq!(endpoints_of(&lab), expected_endpoints);
    let labels = |(group, resource): (&str, &str)| {
        lab.get(group, resource, "default", "kubernetes").unwrap()["metadata"]["labels"].clone()
    };
    assert_eq!(labels(ENDPOINTS), json!({"endpointslice.kubernetes.io/skip-mirror": "true"}));
    assert_eq!(labels(SLICES), json!({"kubernetes.io/service-name": "kubernetes", "mine": "1"}));
    let before = lab.revision();
    reconcile_again(&lab, SyncMode::Resync);
    assert_eq!(lab.revision(), before);
}

#[test]
fn a_slice_of_the_other_family_is_recreated() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let mut settings = settings(&["10.96.0.0/12"], 6443);
    settings.advertise = "[fd00:192:168:10::10]:6443".parse().unwrap();
    run(&lab.store, &lab.registry, &settings, Timestamp::UNIX_EPOCH).unwrap();
    let (_, slice) = endpoints_of(&lab);
    assert_eq!(
        (&slice["type"], &slice["endpoints"][0]["addresses"]),
        (&json!("IPv6"), &json!(["fd00:192:168:10::10"]))
    );
}

#[test]
fn an_edited_service_is_repaired_at_the_next_start() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let created = lab.get("", "services", "default", "kubernetes").unwrap();
    edit(&lab, ("", "services"), |object| {
        object["spec"]["type"] = json!("NodePort");
        object["spec"]["ports"][0]["targetPort"] = json!(1);
    })
    .unwrap();
    let before = lab.revision();
    reconcile_again(&lab, SyncMode::Resync);
    assert_eq!(lab.revision(), before, "a running server does not revert the edit");
    reconcile_again(&lab, SyncMode::Start);
    assert_eq!(lab.get("", "services", "default", "kubernetes").unwrap()["spec"], created["spec"]);
}

#[rstest]
#[case("", "services", "default", "kubernetes", &[None])]
#[case("", "endpoints", "default", "kubernetes", &[None])]
#[case("discovery.k8s.io", "endpointslices", "default", "kubernetes", &[None])]
#[case("", "namespaces", "", "kube-system", &[None])]
#[case(NETWORKING, "servicecidrs", "", "kubernetes", &[None, Some("status")])]
fn system_objects_have_the_server_as_field_manager(
    #[case] group: &str,
    #[case] resource: &str,
    #[case] namespace: &str,
    #[case] name: &str,
    #[case] subresources: &[Option<&str>],
) {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let object = lab.get(group, resource, namespace, name).unwrap();
    let managers: Vec<_> = object["metadata"]["managedFields"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| (entry["manager"].as_str(), entry["operation"].as_str(), entry["subresource"].as_str()))
        .collect();
    let expected: Vec<_> =
        subresources.iter().map(|name| (Some("kube-apiserver"), Some("Update"), *name)).collect();
    assert_eq!(managers, expected);
}

#[tokio::test]
async fn an_edit_is_reverted_while_the_server_runs() {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let api = Arc::new(lab.into_api());
    let closing = CancellationToken::new();
    let settings = settings(&["10.96.0.0/12"], 6443);
    let reconcile_task = tokio::spawn(maintain(Arc::clone(&api), settings, closing.clone()));
    let local = crate::local::Local::new(api, "test");
    let kind = ("", "endpoints");
    let (_, mut watch) = local.list_and_watch(kind).unwrap();
    // Let the task start its watches. If the watches started after the edit, only the task's next resync would find the edit.
    tokio::task::yield_now().await;
    local.update(kind, ("default", "kubernetes"), |object| object["subsets"] = json!([])).unwrap();
    let repaired = async {
        while local.get(kind, "default", "kubernetes").unwrap().pointer("/subsets/0/addresses").is_none() {
            let _ = watch.next_batch().await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), repaired).await.unwrap();
    closing.cancel();
    reconcile_task.await.unwrap();
}

#[rstest]
#[case::by_the_watch(true, 2)]
#[case::by_the_resync(false, 12)]
#[tokio::test(start_paused = true)]
async fn the_default_node_port_range_is_recreated_despite_unrelated_events(
    #[case] is_watched: bool,
    #[case] seconds: u32,
) {
    let (lab, _) = lab(&["10.96.0.0/12"]);
    let api = Arc::new(lab.into_api());
    let settings = settings(&["10.96.0.0/12"], 6443);
    let task = tokio::spawn(maintain(Arc::clone(&api), settings, CancellationToken::new()));
    if is_watched {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let ranges = (service_api::crds::GROUP, "nodeportranges");
    let id = api.registry.id(ranges.0, ranges.1).unwrap();
    let local = crate::local::Local::new(Arc::clone(&api), "test");
    let range = local.get(ranges, "", "kubernetes").unwrap();
    commit(&api.store, "a deletion", |tx| tx.delete(id, "", "kubernetes", range).map_err(ApiError::from))
        .unwrap();
    assert!(local.get(ranges, "", "kubernetes").is_none());
    for second in 0..seconds {
        let relabel = |object: &mut Value| object["metadata"]["labels"]["second"] = json!(second.to_string());
        local.update(("", "namespaces"), ("", "default"), relabel).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(local.get(ranges, "", "kubernetes").is_some());
    task.abort();
}
