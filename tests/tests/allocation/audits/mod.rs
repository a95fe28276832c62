//! Tests the audit controllers on a lab that allocates nothing. Each *finding* (an inconsistency, such as a cluster IP without an
//! IPAddress) must be reported once, and repaired if a repair is safe.

mod own_deletion;
mod reports;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, Service};
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use service_allocation::ledger::IN_USE;
use service_allocation::{Gauges, Repair, Settings};
use service_allocators::PortSharing;
use service_api::crds::{NodePort, NodePortRange, ServicePool};
use service_controller::controller::ControllerId;
use service_lab_apiserver::server::Portless;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

const NODE_PORTS: &str = "30000-30019";

struct Cluster {
    _lab: Portless,
    client: Client,
    services: Api<Service>,
    controllers: JoinHandle<()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.controllers.abort();
    }
}

fn start_cluster(controllers: &[ControllerId], repair: Repair) -> Cluster {
    start_with_protection(controllers, repair, false)
}

fn start_with_protection(controllers: &[ControllerId], repair: Repair, protect: bool) -> Cluster {
    start_with_gauges(controllers, (repair, protect), Gauges::default())
}

fn open_lab() -> Portless {
    crate::lab(&["10.96.0.0/24"], NODE_PORTS)
}

/// Returns a lab with a Service `a` whose address or node port may be outside the current ranges. The Service is created while additional
/// ranges for 10.97.0.0/24 and port 31000 exist, and those ranges are then deleted.
async fn lab_with_stray_service(spec: Value) -> Portless {
    let lab = open_lab();
    let client = crate::client(&lab);
    let (ranges, cidrs) =
        (Api::<NodePortRange>::all(client.clone()), Api::<ServiceCIDR>::all(client.clone()));
    let range = json!({"metadata": {"name": "old"}, "spec": {"firstPort": 31000, "lastPort": 31000}});
    ranges.create(&PostParams::default(), &serde_json::from_value(range).unwrap()).await.unwrap();
    let cidr = json!({"metadata": {"name": "old"}, "spec": {"cidrs": ["10.97.0.0/24"]}});
    cidrs.create(&PostParams::default(), &serde_json::from_value(cidr).unwrap()).await.unwrap();
    let services: Api<Service> = Api::default_namespaced(client);
    services.create(&PostParams::default(), &crate::service("a", &spec)).await.unwrap();
    ranges.delete("old", &DeleteParams::default()).await.unwrap();
    cidrs.delete("old", &DeleteParams::default()).await.unwrap();
    lab
}

fn start_with_gauges(controllers: &[ControllerId], options: (Repair, bool), gauges: Gauges) -> Cluster {
    start_on(open_lab(), crate::client, controllers, options, gauges)
}

/// Starts controllers on `lab`. `connect` creates their client.
fn start_on(
    lab: Portless,
    connect: impl FnOnce(&Portless) -> Client,
    controllers: &[ControllerId],
    (repair, protect): (Repair, bool),
    gauges: Gauges,
) -> Cluster {
    let client = connect(&lab);
    let settings = Settings {
        controllers: controllers.iter().copied().collect(),
        node_ports: NODE_PORTS.parse().unwrap(),
        own_namespace: None,
        sharing: PortSharing::WithinService,
        repair,
        protect,
        gauges,
        ..Settings::default()
    };
    let controllers = tokio::spawn(crate::run_ledger(client.clone(), settings, CancellationToken::new()));
    Cluster { services: Api::namespaced(client.clone(), "default"), _lab: lab, client, controllers }
}

impl Cluster {
    async fn create(&self, name: &str, spec: Value) {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        self.services.create(&PostParams::default(), &serde_json::from_value(object).unwrap()).await.unwrap();
    }

    /// Returns the reason and the object name of every Event, sorted.
    async fn events(&self) -> Vec<(String, String)> {
        let all = Api::<Event>::all(self.client.clone()).list(&ListParams::default()).await.unwrap();
        let reason_and_name =
            |event: Event| (event.reason.unwrap_or_default(), event.involved_object.name.unwrap_or_default());
        let mut all: Vec<_> = all.items.into_iter().map(reason_and_name).collect();
        all.sort();
        all
    }

    async fn until<T>(&self, what: &str, mut check: impl AsyncFnMut(&Client) -> Option<T>) -> T {
        for _ in 0..2000 {
            if let Some(found) = check(&self.client).await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("{what}: {:?}", self.events().await);
    }

    async fn names<K>(&self) -> Vec<String>
    where
        K: kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
    {
        let all = Api::<K>::all(self.client.clone()).list(&ListParams::default()).await.unwrap();
        all.items.iter().map(kube::ResourceExt::name_any).collect()
    }
}

fn node_port_spec(ip: &str, port: u16) -> Value {
    json!({"type": "NodePort", "clusterIP": ip, "ports": [{"port": 80, "nodePort": port}]})
}

fn cluster_ip_spec(ip: &str) -> Value {
    json!({"type": "ClusterIP", "clusterIP": ip, "ports": [{"port": 80}]})
}

#[tokio::test]
async fn a_missing_ip_address_is_recreated_and_reported_once() {
    let cluster = start_cluster(&[ControllerId::Addresses], Repair::Safe);
    cluster.create("a", cluster_ip_spec("10.96.0.5")).await;
    let addresses: Api<IPAddress> = Api::all(cluster.client.clone());
    let get_ip_address =
        async |client: &Client| Api::<IPAddress>::all(client.clone()).get_opt("10.96.0.5").await.unwrap();
    let created = cluster.until("the IPAddress", get_ip_address).await;
    assert_eq!(created.spec.parent_ref.name, "a");
    assert_eq!(created.labels()["ipaddress.kubernetes.io/managed-by"], "ipallocator.k8s.io");
    let reported = async |_: &Client| {
        cluster.events().await.contains(&("ClusterIPNotAllocated".to_owned(), "a".to_owned())).then_some(())
    };
    cluster.until("the Event", reported).await;
    // A deleted IPAddress is recreated.
    addresses.delete("10.96.0.5", &DeleteParams::default()).await.unwrap();
    cluster.until("the recreated IPAddress", get_ip_address).await;
    cluster.services.delete("a", &DeleteParams::default()).await.unwrap();
    let events = cluster.events().await;
    let events_about_a = events.iter().filter(|(_, name)| name == "a").count();
    assert!((1..=2).contains(&events_about_a), "{events:?}");
}

/// This imitates a slow update on kube-apiserver. The update releases the address, the audit recreates the IPAddress, and only then is the
/// update stored. The audit must then delete the recreated IPAddress, because nothing else will.
#[tokio::test]
async fn a_repaired_ip_address_is_released_without_an_event_once_the_update_is_stored() {
    let cluster = start_cluster(&[ControllerId::Addresses], Repair::Safe);
    let exists = async || cluster.names::<IPAddress>().await.contains(&"10.96.0.5".to_owned());
    cluster.create("a", cluster_ip_spec("10.96.0.5")).await;
    cluster.until("the repair", async |_: &Client| exists().await.then_some(())).await;
    let external = Patch::Merge(json!({"spec": {"type": "ExternalName", "externalName": "example.com"}}));
    cluster.services.patch("a", &PatchParams::default(), &external).await.unwrap();
    cluster.until("the release", async |_: &Client| (!exists().await).then_some(())).await;
    let events = cluster.events().await;
    assert!(events.iter().all(|(reason, _)| reason == "ClusterIPNotAllocated"), "{events:?}");
}

/// Repeatedly deletes the IPAddress of a Service and creates an IPAddress of the same name for another object. Returns how often that
/// create succeeded.
async fn try_to_take_address(cluster: &Cluster, tries: usize) -> usize {
    let addresses: Api<IPAddress> = Api::all(cluster.client.clone());
    let gateway_address = json!({"metadata": {"name": "10.96.0.5"},
        "spec": {"parentRef": {"group": "example.com", "resource": "gateways", "namespace": "x", "name": "y"}}});
    let gateway_address: IPAddress = serde_json::from_value(gateway_address).unwrap();
    let mut successes = 0;
    for _ in 0..tries {
        drop(addresses.delete("10.96.0.5", &DeleteParams::default()).await);
        successes += usize::from(addresses.create(&PostParams::default(), &gateway_address).await.is_ok());
        tokio::task::yield_now().await;
    }
    successes
}

#[tokio::test]
async fn protection_keeps_an_address_while_its_service_has_it() {
    let cluster = start_with_protection(&[ControllerId::Addresses], Repair::Safe, true);
    cluster.create("a", cluster_ip_spec("10.96.0.5")).await;
    let find = async || Api::<IPAddress>::all(cluster.client.clone()).get_opt("10.96.0.5").await.unwrap();
    let with_finalizer = async |_: &Client| find().await.filter(|entry| entry.finalizers() == [IN_USE]);
    let created = cluster.until("the finalizer", with_finalizer).await;
    assert_eq!(try_to_take_address(&cluster, 100).await, 0, "another client took the protected address");
    let current = find().await.unwrap();
    assert_eq!(
        (current.uid(), current.metadata.deletion_timestamp.is_some()),
        (created.uid(), true),
        "the original IPAddress should still exist and be terminating"
    );
    // The IPAddress is removed with its Service, which frees the address.
    cluster.services.delete("a", &DeleteParams::default()).await.unwrap();
    cluster.until("the deletion", async |_: &Client| find().await.is_none().then_some(())).await;
    assert_eq!(try_to_take_address(&cluster, 1).await, 1);
}

#[tokio::test]
async fn without_protection_the_finalizer_is_removed_and_a_conflict_is_reported() {
    let cluster = start_cluster(&[ControllerId::Addresses], Repair::Safe);
    let with_finalizer = json!({"metadata": {"name": "10.96.0.5", "finalizers": [IN_USE, "example.com/other"]},
        "spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "a"}}});
    let addresses: Api<IPAddress> = Api::all(cluster.client.clone());
    cluster.create("a", cluster_ip_spec("10.96.0.5")).await;
    // The audit would create this IPAddress only after two seconds.
    addresses.create(&PostParams::default(), &serde_json::from_value(with_finalizer).unwrap()).await.unwrap();
    let finalizer_removed = async |_: &Client| {
        let entry = addresses.get("10.96.0.5").await.unwrap();
        (entry.finalizers() == ["example.com/other"]).then_some(())
    };
    cluster.until("the removal of the finalizer", finalizer_removed).await;
    let clear_finalizers = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    addresses.patch("10.96.0.5", &PatchParams::default(), &clear_finalizers).await.unwrap();
    // The first create wins. Either the audit recreates the IPAddress, or it reports the conflict.
    if try_to_take_address(&cluster, 20).await == 0 {
        let recreated = async |_: &Client| addresses.get_opt("10.96.0.5").await.unwrap();
        assert_eq!(cluster.until("the IPAddress", recreated).await.spec.parent_ref.name, "a");
    } else {
        let reported = async |_: &Client| {
            let reported = ("ClusterIPAlreadyAllocated".to_owned(), "a".to_owned());
            let recreated =
                addresses.get_opt("10.96.0.5").await.unwrap().is_some_and(|e| e.spec.parent_ref.name == "a");
            (recreated || cluster.events().await.contains(&reported)).then_some(())
        };
        cluster.until("the Event", reported).await;
    }
}

#[tokio::test]
async fn a_finding_without_a_safe_repair_is_only_reported() {
    let cluster = start_cluster(&[ControllerId::Addresses], Repair::Safe);
    let holder = json!({"metadata": {"name": "10.96.0.9"},
        "spec": {"parentRef": {"group": "example.com", "resource": "gateways", "namespace": "x", "name": "y"}}});
    cluster.create("a", cluster_ip_spec("10.96.0.9")).await;
    let addresses: Api<IPAddress> = Api::all(cluster.client.clone());
    addresses.create(&PostParams::default(), &serde_json::from_value(holder).unwrap()).await.unwrap();
    let reported = async |_: &Client| {
        let events = cluster.events().await;
        events.contains(&("ClusterIPAlreadyAllocated".to_owned(), "a".to_owned())).then_some(())
    };
    cluster.until("the Event", reported).await;
    assert_eq!(addresses.get("10.96.0.9").await.unwrap().spec.parent_ref.resource, "gateways");
}

#[tokio::test]
async fn repair_mode_report_writes_only_events() {
    let lab = lab_with_stray_service(node_port_spec("10.96.0.5", 31000)).await;
    let controllers = [ControllerId::Addresses, ControllerId::NodePorts];
    let cluster = start_on(lab, crate::client, &controllers, (Repair::Report, false), Gauges::default());
    let reported = async |_: &Client| {
        let events = cluster.events().await;
        let has_event = |reason: &str| events.iter().any(|(actual, name)| actual == reason && name == "a");
        (has_event("ClusterIPNotAllocated") && has_event("PortOutOfRange")).then_some(())
    };
    cluster.until("the Events", reported).await;
    assert_eq!(cluster.names::<IPAddress>().await, [] as [&str; 0]);
    assert_eq!(cluster.names::<NodePort>().await, [] as [&str; 0]);
}

#[tokio::test]
async fn node_port_objects_follow_their_services() {
    let cluster = start_cluster(&[ControllerId::NodePorts], Repair::Safe);
    let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30003}]);
    cluster
        .create(
            "a",
            json!({"type": "LoadBalancer", "clusterIP": "10.96.0.5", "externalTrafficPolicy": "Local",
            "healthCheckNodePort": 30004, "ports": ports}),
        )
        .await;
    let get_node_port =
        async |name: &str| Api::<NodePort>::all(cluster.client.clone()).get_opt(name).await.unwrap();
    let port = cluster.until("the NodePort", async |_: &Client| get_node_port("30003").await).await;
    assert_eq!((port.spec.protocols, port.spec.port_names), (vec!["UDP".to_owned()], vec!["dns".to_owned()]));
    cluster.until("the health check's NodePort", async |_: &Client| get_node_port("30004").await).await;
    let renamed =
        json!({"spec": {"ports": [{"name": "d", "port": 53, "protocol": "TCP", "nodePort": 30003}]}});
    cluster.services.patch("a", &PatchParams::default(), &Patch::Merge(renamed)).await.unwrap();
    let updated = async |_: &Client| {
        get_node_port("30003").await.filter(|p| p.spec.port_names == ["d"] && p.spec.protocols == ["TCP"])
    };
    cluster.until("the update of the NodePort", updated).await;
    Api::<NodePort>::all(cluster.client.clone()).delete("30003", &DeleteParams::default()).await.unwrap();
    cluster.until("the recreated NodePort", async |_: &Client| get_node_port("30003").await).await;
    let reported = async |_: &Client| {
        let events = cluster.events().await;
        (events == [("PortNotAllocated".to_owned(), "a".to_owned())]).then_some(())
    };
    cluster.until("the Event", reported).await;
    cluster.services.delete("a", &DeleteParams::default()).await.unwrap();
    cluster
        .until("the deletion of all NodePorts", async |_: &Client| {
            cluster.names::<NodePort>().await.is_empty().then_some(())
        })
        .await;
    assert_eq!(cluster.events().await.len(), 1, "deleting the Service should cause no Event");
}

#[tokio::test]
async fn deleting_a_range_is_blocked_while_its_ports_are_allocated() {
    let cluster = start_cluster(&[ControllerId::PortRanges, ControllerId::NodePorts], Repair::Safe);
    let ranges: Api<NodePortRange> = Api::all(cluster.client.clone());
    let range = json!({"metadata": {"name": "more"}, "spec": {"firstPort": 31000, "lastPort": 31009}});
    ranges.create(&PostParams::default(), &serde_json::from_value(range).unwrap()).await.unwrap();
    let get = async || ranges.get_opt("more").await.unwrap();
    let condition = |range: &NodePortRange| range.status.as_ref().and_then(|s| s.conditions.first().cloned());
    let ready = async |_: &Client| {
        let range = get().await.unwrap();
        let ready = condition(&range).is_some_and(|c| c.status == "True");
        (ready && !range.finalizers().is_empty()).then_some(())
    };
    cluster.until("the condition", ready).await;
    cluster
        .create(
            "web",
            json!({"type": "NodePort", "clusterIP": "10.96.0.5", "ports": [{"port": 80, "nodePort": 31004}]}),
        )
        .await;
    let filled = async |_: &Client| {
        get()
            .await
            .unwrap()
            .status
            .and_then(|s| s.ports)
            .filter(|ports| ports.upper.used + ports.lower.used == 1)
    };
    cluster.until("the usage", filled).await;
    ranges.delete("more", &DeleteParams::default()).await.unwrap();
    let blocked = async |_: &Client| {
        condition(&get().await.unwrap()).filter(|c| c.reason == "Terminating").map(|c| c.message)
    };
    let message = cluster.until("the condition that blocks the deletion", blocked).await;
    assert!(
        message.contains("1 node port is still allocated")
            && message.contains("starting with 31004, to default/web"),
        "{message}"
    );
    let reported = async |_: &Client| {
        cluster.events().await.contains(&("NodePortRangeInUse".to_owned(), "more".to_owned())).then_some(())
    };
    cluster.until("the Event", reported).await;
    cluster.services.delete("web", &DeleteParams::default()).await.unwrap();
    cluster.until("the deletion", async |_: &Client| get().await.is_none().then_some(())).await;
}

#[tokio::test]
async fn a_full_range_gets_one_event() {
    let cluster = start_cluster(&[ControllerId::PortRanges], Repair::Safe);
    let ranges: Api<NodePortRange> = Api::all(cluster.client.clone());
    for (name, first, role) in [("more", 31000, "Dynamic"), ("fixed", 31010, "StaticOnly")] {
        let range = json!({"metadata": {"name": name},
            "spec": {"firstPort": first, "lastPort": first + 1, "role": role}});
        ranges.create(&PostParams::default(), &serde_json::from_value(range).unwrap()).await.unwrap();
    }
    for (i, port) in [31010, 31011, 31000, 31001].into_iter().enumerate() {
        let spec = json!({"type": "NodePort", "clusterIP": format!("10.96.0.{}", 20 + i),
            "ports": [{"port": 80, "nodePort": port}]});
        cluster.create(&format!("s{i}"), spec).await;
    }
    let reported = async |_: &Client| {
        cluster.events().await.contains(&("PortRangeFull".to_owned(), "more".to_owned())).then_some(())
    };
    cluster.until("the Event", reported).await;
    let full = async |_: &Client| {
        let ports = ranges.get("more").await.unwrap().status.and_then(|status| status.ports)?;
        (ports.upper.free + ports.lower.free == 0).then_some(())
    };
    cluster.until("the status", full).await;
    assert_eq!(cluster.events().await.len(), 1, "a full StaticOnly range should get no Event");
}

#[tokio::test]
async fn overlapping_ranges_are_reported_and_invalid_ones_rejected() {
    let cluster = start_cluster(&[ControllerId::PortRanges], Repair::Safe);
    let ranges: Api<NodePortRange> = Api::all(cluster.client.clone());
    let range = |name: &str, first: i32, last: i32| -> NodePortRange {
        serde_json::from_value(
            json!({"metadata": {"name": name}, "spec": {"firstPort": first, "lastPort": last}}),
        )
        .unwrap()
    };
    ranges.create(&PostParams::default(), &range("more", 30010, 30029)).await.unwrap();
    let overlaps = async |_: &Client| {
        let status = ranges.get("more").await.unwrap().status?;
        status.conditions.into_iter().find(|condition| condition.message.contains("it overlaps kubernetes"))
    };
    assert_eq!(cluster.until("the overlap condition", overlaps).await.status, "True");
    for (first, last, field) in [
        (9, 1, "spec.lastPort"),
        (0, 5, "spec.firstPort"),
        (1, 70000, "spec.lastPort"),
        (-4, 4, "spec.firstPort"),
    ] {
        let error = ranges.create(&PostParams::default(), &range("invalid", first, last)).await.unwrap_err();
        assert!(error.to_string().contains(field), "{error}");
    }
}

/// A client that finds no CRDs until `crds_installed` is set.
fn without_crds(lab: &Portless, crds_installed: &Arc<AtomicBool>) -> Client {
    let (router, crds_installed) = (crate::unauthenticated_router(lab), Arc::clone(crds_installed));
    let service = tower::service_fn(move |mut request: http::Request<kube::client::Body>| {
        let (router, crds_installed) = (router.clone(), crds_installed.load(Ordering::Relaxed));
        async move {
            if !crds_installed && request.uri().path().starts_with("/apis/service-control-plane.io") {
                *request.uri_mut() =
                    http::Uri::from_static("/apis/service-control-plane.example.com/v1/things");
            }
            router.oneshot(request).await
        }
    });
    Client::new(service, "default")
}

#[tokio::test]
async fn audits_run_without_the_crds_and_use_them_once_installed() {
    let crds_installed = Arc::new(AtomicBool::new(false));
    let cluster = start_on(
        lab_with_stray_service(node_port_spec("10.96.0.5", 31000)).await,
        |lab| without_crds(lab, &crds_installed),
        &[ControllerId::Addresses, ControllerId::NodePorts, ControllerId::Pools, ControllerId::PortRanges],
        (Repair::Safe, false),
        Gauges::default(),
    );
    let valid_spec =
        json!({"type": "NodePort", "clusterIP": "10.96.0.6", "ports": [{"port": 80, "nodePort": 30005}]});
    cluster.create("b", valid_spec).await;
    let created =
        async |client: &Client| Api::<IPAddress>::all(client.clone()).get_opt("10.96.0.5").await.unwrap();
    cluster.until("the IPAddress", created).await;
    let reported = async |_: &Client| {
        cluster.events().await.contains(&("PortOutOfRange".to_owned(), "a".to_owned())).then_some(())
    };
    assert_eq!(reported(&cluster.client).await, None, "only the flag defines the range so far");
    // Once the CRDs are installed, the range is known, and the existing Services get their NodePort objects too.
    crds_installed.store(true, Ordering::Relaxed);
    cluster.until("the Event", reported).await;
    cluster
        .until("the NodePorts", async |_: &Client| {
            (cluster.names::<NodePort>().await == ["30005", "31000"]).then_some(())
        })
        .await;
}

/// Waits for an Event with this reason on the named object, and returns its message.
async fn until_event_message(cluster: &Cluster, reason: &str, name: &str) -> String {
    let find = async |client: &Client| {
        let all = Api::<Event>::all(client.clone()).list(&ListParams::default()).await.unwrap();
        let is_match = |event: &Event| {
            event.reason.as_deref() == Some(reason) && event.involved_object.name.as_deref() == Some(name)
        };
        all.items.into_iter().find(is_match)
    };
    cluster.until(reason, find).await.message.unwrap_or_default()
}

#[tokio::test]
async fn a_pool_reports_its_usage_and_largest_users() {
    let cluster = start_cluster(&[ControllerId::Pools], Repair::Safe);
    let pools: Api<ServicePool> = Api::all(cluster.client.clone());
    let pool = json!({"metadata": {"name": "gold"}, "spec": {"addresses": ["10.96.0.128/28"]}});
    pools.create(&PostParams::default(), &serde_json::from_value(pool).unwrap()).await.unwrap();
    let system_services: Api<Service> = Api::namespaced(cluster.client.clone(), "kube-system");
    let outside = json!({"metadata": {"name": "outside-ranges"}, "spec": {"addresses": ["10.97.0.0/29"]}});
    pools.create(&PostParams::default(), &serde_json::from_value(outside).unwrap()).await.unwrap();
    let condition = async |name: &str, kind: &str| {
        let status = pools.get(name).await.unwrap().status?;
        status.conditions.into_iter().find(|c| c.type_ == kind)
    };
    let outside = async |_: &Client| {
        condition("outside-ranges", "Ready").await.filter(|c| c.reason == "OutsideOfRanges")
    };
    cluster.until("the OutsideOfRanges condition", outside).await;
    let fill = async |numbers: std::ops::Range<usize>| {
        for i in numbers {
            let services = if i < 3 { &system_services } else { &cluster.services };
            let object = json!({"metadata": {"name": format!("s{i}")}, "spec": cluster_ip_spec(&format!("10.96.0.{}", 128 + i))});
            services.create(&PostParams::default(), &serde_json::from_value(object).unwrap()).await.unwrap();
        }
    };
    fill(0..12).await;
    let used = async |_: &Client| {
        let ipv4 = pools.get("gold").await.unwrap().status?.v4?;
        (ipv4.upper.used + ipv4.lower.used == 12).then_some(())
    };
    cluster.until("12 of 16 addresses to be used", used).await;
    assert_eq!(condition("gold", "Filling").await.unwrap().status, "False");
    for (new_services, reason, expected_message) in [
        (
            12..13,
            "EightyPercentUsed",
            "13 of 16 IPv4 addresses are used; largest users: default (10), kube-system (3)",
        ),
        (
            13..15,
            "NinetyPercentUsed",
            "15 of 16 IPv4 addresses are used; largest users: default (12), kube-system (3)",
        ),
        (15..16, "Full", "16 of 16 IPv4 addresses are used; largest users: default (13), kube-system (3)"),
    ] {
        fill(new_services).await;
        assert_eq!(until_event_message(&cluster, reason, "gold").await, expected_message);
        let condition = async |_: &Client| condition("gold", "Filling").await.filter(|c| c.reason == reason);
        let condition = cluster.until(reason, condition).await;
        assert_eq!(
            (condition.status.as_str(), condition.message.as_str()),
            ("True", expected_message.split(';').next().unwrap())
        );
    }
    let status = pools.get("gold").await.unwrap().status.unwrap();
    let largest: Vec<(&str, i64)> =
        status.largest_users.iter().map(|user| (user.namespace.as_str(), user.values)).collect();
    assert_eq!(largest, [("default", 13), ("kube-system", 3)]);
    let events_about_gold = cluster.events().await.iter().filter(|(_, name)| name == "gold").count();
    assert_eq!(events_about_gold, 3, "each usage threshold should be reported once");
}
