//! Tests how a webhook replica treats the claims of other replicas. A *claim* briefly reserves the addresses and ports that a replica chose
//! for a request. The replicas share their claims in the annotations of a Lease.
//!
//! The tests write the claims themselves instead of running a second replica, so that the order of events is deterministic.

use futures::future::join_all;
use jiff::Timestamp;
use rstest::rstest;
use service_allocation::webhook::CLAIM_NOT_WRITTEN;
use service_tests::servers::http::Target;

use super::*;

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/service-webhook";
const WEB: &str = "/api/v1/namespaces/gold/services/web";
/// The tests claim this address, which is one of the two addresses in the pool.
const CLAIMED: &str = "10.96.16.4";
/// The only other address of the pool.
const FREE: &str = "10.96.16.5";

/// Starts one replica, and lets it create the Lease.
async fn start() -> Cluster {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    cluster
        .create_team_pool(
            "gold",
            json!({"addresses": ["10.96.16.4/31"], "exclusive": true, "coolDownSeconds": 1}),
        )
        .await;
    cluster.wait_until_synced().await;
    cluster.create("default", "first", &json!({})).await;
    cluster
}

async fn annotate(client: &Client, path: &str, key: &str, text: &str) -> Value {
    call_ok(client, "PATCH", path, &json!({"metadata": {"annotations": {key: text}}})).await
}

/// Claims [`CLAIMED`] for an update of the current version of a Service.
async fn claim(client: &Client, name: &str, outcome: &str) {
    let stored = call_ok(client, "GET", &format!("{}/{name}", services_path("gold")), &Value::Null).await;
    let version = stored["metadata"]["resourceVersion"].as_str().unwrap();
    let now = Timestamp::now().as_millisecond();
    let key = format!("claims.service-control-plane.io/{version}-{}", now / 20_000);
    let line = format!("{now} {version} {version} gold/{name} {CLAIMED} base={version} {outcome}");
    annotate(client, LEASE, &key, &line).await;
}

/// Writes a copy of a Service's newest claim to the Lease, dated three seconds in the future. This extends the claim's *turn*: the time
/// during which the webhook delays the next request for the same Service.
pub(super) async fn prolong_turn(client: &Client, service: &str) {
    let lease = call_ok(client, "GET", LEASE, &Value::Null).await;
    let texts = lease["metadata"]["annotations"].as_object().unwrap().values();
    let lines = texts.filter_map(Value::as_str).flat_map(str::lines);
    let newest = lines.filter(|line| line.contains(service)).max().unwrap();
    let (_, fields) = newest.split_once(' ').unwrap();
    let later = Timestamp::now().as_millisecond() + 3000;
    let key = format!("claims.service-control-plane.io/copy-{}", later / 20_000);
    annotate(client, LEASE, &key, &format!("{later} {fields}")).await;
}

/// The earlier events that make the webhook prefer the address [`CLAIMED`] for a Service.
enum History {
    /// Three updates of the Service claimed the address, but none was stored.
    DeniedUpdates,
    /// An update of the Service claimed the address, and the claim is marked as rejected.
    RejectedUpdate,
    /// A deleted Service of the same name had the address. The cool-down, during which other Services cannot get the address, has ended.
    EndedCoolDown,
}

#[rstest]
#[case::denied_updates(History::DeniedUpdates)]
#[case::rejected_update(History::RejectedUpdate)]
#[case::ended_cool_down(History::EndedCoolDown)]
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_service_does_not_get_its_earlier_address_while_another_update_holds_it(#[case] history: History) {
    let cluster = start().await;
    let client = &cluster.server.client;
    let external = json!({"type": "ExternalName", "externalName": "example.test"});
    cluster.create("gold", "web", &external).await;
    match history {
        History::DeniedUpdates => {
            for attempt in ["1", "2", "3"] {
                claim(client, "web", "").await;
                annotate(client, WEB, "attempt", attempt).await;
            }
        }
        History::RejectedUpdate => claim(client, "web", "rejected").await,
        History::EndedCoolDown => {
            let requested = json!({"type": "ClusterIP", "clusterIP": CLAIMED, "ports": [{"port": 80}]});
            call_ok(client, "PATCH", WEB, &json!({"spec": requested})).await;
            cluster.delete("gold", "web").await;
            cluster.create("gold", "web", &external).await;
            // Wait for a fixed time, because there is no signal that both the cool-down and the claim of the update above have ended.
            tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        }
    }
    // This request makes the replica read all existing claims, so that only the next claim is new to the replica.
    cluster.create("default", "second", &json!({})).await;
    cluster.create("gold", "slow", &external).await;
    claim(client, "slow", "").await;

    let updated = call_ok(client, "PATCH", WEB, &json!({"spec": {"type": "ClusterIP"}})).await;
    assert_eq!(address_of(&updated["spec"]), FREE);
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_new_claim_is_written_when_the_lease_is_full_of_obsolete_claims() {
    let cluster = start().await;
    let client = &cluster.server.client;
    let obsolete = "claims.service-control-plane.io/dead-1";
    let mut text = "20000 1 1 gold/old 10.96.16.4 base=1\n".repeat(10_000);
    text.truncate(256 * 1024 - obsolete.len());
    call_ok(client, "PATCH", LEASE, &json!({"metadata": {"annotations": null}})).await;
    annotate(client, LEASE, obsolete, &text).await;

    let spec = cluster.create("gold", "web", &json!({})).await;

    let annotations = call_ok(client, "GET", LEASE, &Value::Null).await["metadata"]["annotations"].take();
    assert!(annotations.get(obsolete).is_none(), "the obsolete annotation should have been removed");
    assert!(annotations.to_string().contains(&format!("gold/web {}", address_of(&spec))), "{annotations}");
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_create_warns_and_an_update_gets_no_address_while_the_lease_cannot_be_written() {
    const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/rolebindings";
    let cluster = start().await;
    let client = &cluster.server.client;
    let create_warns = async || {
        let response = cluster.post("default", &format!("s{}", rand::random::<u32>()), &json!({})).await;
        assert_eq!(response.code, 201, "{}", response.json());
        response.warnings().iter().any(|warning| warning.starts_with(CLAIM_NOT_WRITTEN))
    };
    assert!(!create_warns().await);

    let mut binding = call_ok(client, "GET", &format!("{BINDINGS}/service-webhook"), &Value::Null).await;
    remove(client, &format!("{BINDINGS}/service-webhook")).await;
    eventually("the warning", async || create_warns().await.then_some(())).await;
    // Only a claim protects the address that an update adds.
    cluster.create("gold", "web", &json!({"type": "ExternalName", "externalName": "example.test"})).await;
    let update = json!({"spec": {"type": "ClusterIP"}});
    let (code, status) = client.call("PATCH", WEB, &update).await.unwrap();
    assert!(code == 500 && status.to_string().contains("failed calling webhook"), "{status}");
    // The failed update has not leaked an address, although another write follows it. So one of the two remains for it.
    annotate(client, WEB, "error", "the update failed").await;
    cluster.create("gold", "other", &json!({})).await;

    binding["metadata"] = json!({"name": "service-webhook"});
    call_ok(client, "POST", BINDINGS, &binding).await;
    eventually("the end of the warning", async || (!create_warns().await).then_some(())).await;
    call_ok(client, "PATCH", WEB, &update).await;
}

/// No request is stored, because the test sends the reviews itself.
#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn a_client_is_warned_while_claims_of_unstored_requests_do_not_fit_the_lease() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 2).await;
    cluster.create_team_pool("gold", json!({"addresses": ["10.96.16.0/22"]})).await;
    cluster.wait_until_synced().await;
    let targets: Vec<_> = cluster.endpoints.lock().iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let defaulted = json!({"type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
        "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]});
    let has_warning = async |replica: usize, number: usize| {
        let target = Target { authority: targets[replica].clone(), ..cluster.server.target.clone() };
        let name = format!("a-service-with-a-long-name-{number}");
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
            "uid": name, "resource": {"group": "", "resource": "services"}, "namespace": "gold", "operation": "CREATE",
            "object": service(&name, &defaulted),
        }});
        let response = call_ok(&Client::new(target), "POST", "/mutate", &review).await["response"].take();
        assert!(response["patch"].is_string(), "{response}");
        response["warnings"].to_string().contains("do not fit")
    };

    // Hundreds of concurrent TLS handshakes could time out.
    let group = |first: usize| join_all((first..first + 20).map(|number| has_warning(0, number)));
    for first in (0..100).step_by(20) {
        assert!(!group(first).await.contains(&true));
    }
    assert!(!has_warning(1, 402).await);
    for first in (100..400).step_by(20) {
        group(first).await;
    }
    assert!(has_warning(1, 400).await && has_warning(0, 401).await);
}
