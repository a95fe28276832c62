//! Tests the controllers with an admission webhook that delays, rejects or changes their writes.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::{Json, Router, routing::post};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::servers::account::Account;
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::external_controllers::{ExternalControllers, SLICES};
use service_tls::CertificateAuthority;
use service_tls::server::{Options, serve};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    ALL_SLICES, BINARY, Events, Namespace, server, service_of, until_published, watch_slices_and_endpoints,
};
use crate::order::restored_slice;

const FIRST_IP: &str = "10.1.0.1";
const SECOND_IP: &str = "10.1.0.2";

/// How the webhook responds to a create or an update of a slice or an Endpoints object.
pub(crate) enum Verdict {
    Allow,
    /// Allows the request after 300 ms.
    Delay,
    /// Allows the request after the given time.
    Hold(Duration),
    /// Denies the request with the given HTTP status.
    Deny(u16),
    /// Allows the request, and applies a JSON patch to the object.
    Patch(Value),
}

/// Starts a webhook and a kube-apiserver that calls it. Then starts the controllers, giving the EndpointSlice controller two workers.
pub(super) async fn cluster(
    decide: impl Fn(&Value) -> Verdict + Clone + Send + Sync + 'static,
) -> ExternalControllers {
    let flags = ["--leader-elect=false", "--concurrent-service-endpoint-syncs=2"];
    ExternalControllers::on(server_with_webhook(decide).await, BINARY, Account::Controllers, &flags)
        .await
        .unwrap()
}

/// Starts a webhook, and a kube-apiserver that calls it.
pub(crate) async fn server_with_webhook(
    decide: impl Fn(&Value) -> Verdict + Clone + Send + Sync + 'static,
) -> ApiServer {
    let review = move |Json(review): Json<Value>| async move {
        let request = &review["request"];
        let mut response = json!({"uid": request["uid"], "allowed": true});
        match if request["dryRun"] == true { Verdict::Deny(418) } else { decide(request) } {
            Verdict::Allow => {}
            Verdict::Delay => sleep(Duration::from_millis(300)).await,
            Verdict::Hold(time) => sleep(time).await,
            Verdict::Deny(code) => {
                (response["allowed"], response["status"]) =
                    (false.into(), json!({"code": code, "message": "denied"}));
            }
            Verdict::Patch(patch) => {
                (response["patchType"], response["patch"]) =
                    ("JSONPatch".into(), STANDARD.encode(patch.to_string()).into());
            }
        }
        Json(json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
    };
    let (authority, listener) =
        (CertificateAuthority::generate().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let (tls, router) = (
        authority.server_config(&[Ipv4Addr::LOCALHOST.into()]).unwrap(),
        Router::new().route("/", post(review)),
    );
    tokio::spawn(serve(
        listener,
        move || Arc::clone(&tls),
        router,
        Options::default(),
        CancellationToken::new(),
    ));
    let server = server().await;
    register(&server, &json!({"url": url, "caBundle": STANDARD.encode(authority.pem())})).await;
    server
}

/// Registers the webhook, and waits until the API server calls it. The webhook denies every dry run with status 418, so a dry run that
/// gets this status has reached the webhook.
async fn register(server: &ApiServer, client: &Value) {
    let outside_default =
        json!({"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["default"]});
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "test"},
        "webhooks": [{"name": "test.example.com", "clientConfig": client, "sideEffects": "None", "timeoutSeconds": 30,
            "admissionReviewVersions": ["v1"], "namespaceSelector": {"matchExpressions": [outside_default]},
            "rules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": ["", "discovery.k8s.io"], "apiVersions": ["v1"],
                "resources": ["endpoints", "endpointslices"]}]}]});
    server.apply(&configuration).await.unwrap();
    let (path, slice) = (server.at(&format!("{SLICES}?dryRun=All")), restored_slice("probe"));
    let is_called =
        async || (server.client.call("POST", &path, &slice).await.unwrap().0 == 418).then_some(());
    eventually("a call of the webhook", is_called).await;
}

pub(super) fn is_slice_request(request: &Value, operation: &str) -> bool {
    request["resource"]["resource"] == "endpointslices" && request["operation"] == operation
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_failed_write_and_a_deleted_slice_are_repaired_under_a_backlog() {
    let failed = Arc::new(AtomicBool::new(false));
    let failed_in_webhook = Arc::clone(&failed);
    let cluster = cluster(move |request| match service_of(&request["object"]) {
        _ if !is_slice_request(request, "UPDATE") => Verdict::Allow,
        "failing" if !failed_in_webhook.swap(true, SeqCst) => Verdict::Deny(500),
        _ => Verdict::Delay,
    })
    .await;
    let (namespace, slices) =
        (Namespace::of(&cluster.server), Events::follow(&cluster.server, ALL_SLICES).await);
    for app in ["busy", "failing", "deleted"] {
        namespace.add_pod(app, app, FIRST_IP).await;
    }
    let busy = (0..8).map(|number| (format!("busy-{number}"), "busy"));
    for (name, app) in busy.chain(["failing", "deleted"].map(|app| (app.to_owned(), app))) {
        namespace.add_service(&name, app).await;
        slices.until_ready(&name, &[FIRST_IP]).await;
    }
    let (before, mut faults_injected) = (slices.writes().len(), false);
    let deleted = slices.objects("deleted")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let replaced = || slices.objects("deleted").iter().any(|slice| slice["metadata"]["name"] != *deleted);
    for round in 0_usize.. {
        namespace.set_status("busy", &format!("10.2.{}.{}", round / 250, 1 + round % 250), true).await;
        let writes = slices.writes().len() - before;
        if writes >= 4 && !std::mem::replace(&mut faults_injected, true) {
            namespace.set_status("failing", FIRST_IP, false).await;
            cluster.send("DELETE", &format!("{SLICES}/{deleted}"), &Value::Null).await.unwrap();
        }
        let repaired = [slices.has_ready_addresses("failing", &[]), replaced()];
        if repaired == [true; 2] {
            break;
        }
        // The limit is ten times as many writes as there are Services.
        assert!(
            writes < 100 && round < 1000,
            "a slice is still not repaired after {writes} writes; [failed write, deleted slice] repaired: {repaired:?}\n{}",
            cluster.output()
        );
        sleep(Duration::from_millis(200)).await;
    }
    assert!(failed.load(SeqCst) && slices.has_ready_addresses("deleted", &[FIRST_IP]));
}

#[rstest::rstest]
#[case::restored_from_a_backup(false)]
#[case::after_the_selector_is_removed(true)]
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_slice_stays_until_its_replacement_is_stored(#[case] removes_selector: bool) {
    let rejections = Arc::new(AtomicUsize::new(0));
    let remaining = Arc::clone(&rejections);
    let cluster = cluster(move |request| {
        let rejects = is_slice_request(request, "CREATE")
            && remaining.try_update(SeqCst, SeqCst, |count| count.checked_sub(1)).is_ok();
        if rejects { Verdict::Deny(403) } else { Verdict::Allow }
    })
    .await;
    let (namespace, watches) =
        (Namespace::of(&cluster.server), watch_slices_and_endpoints(&cluster.server).await);
    let slices = &watches[0];
    namespace.add_pod("web", "web", FIRST_IP).await;
    if removes_selector {
        namespace.add_service("web", "web").await;
        until_published(&watches, "web", &[FIRST_IP]).await;
    } else {
        let mut slice = restored_slice("web");
        slice["endpoints"][0]["addresses"][0] = FIRST_IP.into();
        cluster.send("POST", SLICES, &slice).await.unwrap();
        slices.until_ready("web", &[FIRST_IP]).await;
    }
    let old = slices.objects("web")[0]["metadata"]["uid"].clone();
    rejections.store(3, SeqCst);
    if removes_selector {
        namespace.send("PATCH", "services/web", &json!({"spec": {"selector": null}})).await;
    } else {
        namespace.add_service("web", "web").await;
    }
    // After the selector is removed, the old slice stays alongside the mirrored slice, so that the endpoint does not move between slices.
    let expected = (usize::from(removes_selector), 1);
    let is_replaced = async || {
        let objects = slices.objects("web");
        let kept = objects.iter().filter(|slice| slice["metadata"]["uid"] == old).count();
        ((kept, objects.len() - kept) == expected).then_some(())
    };
    eventually("the replacement", is_replaced).await;
    assert_eq!(rejections.load(SeqCst), 0);
    let (states, _) = slices.replay("web");
    let mut since_ready = states.iter().skip_while(|ready| ready.is_empty());
    assert!(since_ready.all(|ready| ready.contains(FIRST_IP)), "{states:?}\n{}", cluster.output());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn updates_keep_the_annotation_and_the_finalizer_that_admission_added() {
    const KEY: &str = "example.com/admitted";
    let denied = Arc::new(AtomicBool::new(false));
    let denied_in_webhook = Arc::clone(&denied);
    let cluster = cluster(move |request| {
        let mut metadata = request["object"]["metadata"].clone();
        if request["operation"] == "CREATE" {
            (metadata["annotations"][KEY], metadata["finalizers"]) = ("true".into(), json!([KEY]));
            return Verdict::Patch(json!([{"op": "replace", "path": "/metadata", "value": metadata}]));
        }
        if metadata["annotations"][KEY].is_string() {
            return Verdict::Allow;
        }
        denied_in_webhook.store(true, SeqCst);
        Verdict::Deny(403)
    })
    .await;
    let (namespace, watches) =
        (Namespace::of(&cluster.server), watch_slices_and_endpoints(&cluster.server).await);
    namespace.add_pod("first", "web", FIRST_IP).await;
    namespace.add_pod("second", "web", SECOND_IP).await;
    namespace.add_service("web", "web").await;
    until_published(&watches, "web", &[FIRST_IP, SECOND_IP]).await;
    namespace.set_status("second", SECOND_IP, false).await;
    for events in &watches {
        eventually("the update", async || {
            assert!(!denied.load(SeqCst), "an update lacked the annotation\n{}", cluster.output());
            events.has_ready_addresses("web", &[FIRST_IP]).then_some(())
        })
        .await;
        let metadata = &events.objects("web")[0]["metadata"];
        assert_eq!((&metadata["annotations"][KEY], &metadata["finalizers"]), (&json!("true"), &json!([KEY])));
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn unready_pods_and_other_namespaces_overtake_a_backlog() {
    const QUEUED: usize = 60;
    let cluster =
        cluster(|request| if is_slice_request(request, "UPDATE") { Verdict::Delay } else { Verdict::Allow })
            .await;
    let slices = Events::follow(&cluster.server, ALL_SLICES).await;
    cluster.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": "other"}})).await.unwrap();
    let (busy, other) = (Namespace::of(&cluster.server), Namespace(&cluster.server, "other"));
    let prioritized = [
        (busy, "unready-here", false),
        (other, "unready-elsewhere", false),
        (other, "ready-elsewhere", true),
    ];
    for (namespace, name, ready) in prioritized {
        namespace.add_pod(name, name, FIRST_IP).await;
        namespace.set_status(name, FIRST_IP, !ready).await;
        namespace.add_service(name, name).await;
        slices.until_ready(name, if ready { &[] } else { &[FIRST_IP] }).await;
    }
    busy.add_pod("first", "queued", FIRST_IP).await;
    for number in 0..QUEUED {
        busy.add_service(&format!("queued-{number}"), "queued").await;
    }
    for number in 0..QUEUED {
        slices.until_ready(&format!("queued-{number}"), &[FIRST_IP]).await;
    }
    let before = slices.writes().len();
    busy.add_pod("second", "queued", SECOND_IP).await;
    eventually("the first write of the backlog", async || (slices.writes().len() > before).then_some(()))
        .await;
    let changes = prioritized.map(|(namespace, name, ready)| namespace.set_status(name, FIRST_IP, ready));
    let changed = futures::future::join_all(changes).await;
    for ((_, name, ready), changed) in prioritized.into_iter().zip(changed) {
        slices.until_ready(name, if ready { &[FIRST_IP] } else { &[] }).await;
        let writes = slices.writes().split_off(before);
        let position = writes.iter().position(|(service, _)| service == name).unwrap();
        let ahead = writes[..position].iter().filter(|(_, revision)| *revision > changed).count();
        // If the queue were processed in order of arrival, this Service would be written last.
        assert!(ahead <= QUEUED / 3 && position < QUEUED, "{name} waited for {ahead} writes: {writes:?}");
    }
}
