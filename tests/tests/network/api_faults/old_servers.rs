//! Tests every component that watches the API (a consumer) against real API servers that initially lack our CRDs. Servers older than 1.33
//! also lack ServiceCIDRs and IPAddresses. The process `ledger` runs the controllers for audits, node port ranges and pools.

use std::path::Path;

use rstest::rstest;
use service_tests::{
    require,
    servers::{api_server::ranges, http::Client, launch::kubeconfig_text, real_server::RealServer},
};

use super::{
    WITH_PROXY,
    consumers::{Consumers, secure_port_client, until},
};

/// Each component must work with the kinds that the server has, and log each missing kind exactly once.
#[rstest]
#[case::v1_30("KUBE_BIN_1_30", false)]
#[case::v1_32("KUBE_BIN_1_32", false)]
#[case::v1_33("KUBE_BIN_1_33", true)]
#[tokio::test]
#[ignore = "needs root, nft, and kube-apiserver 1.30, 1.32 and 1.33"]
async fn components_run_on_old_servers_and_log_each_missing_kind_once(
    #[case] binaries: &str,
    #[case] serves_cidrs: bool,
) {
    require::programs(&["nft"]);
    require::private_namespaces();
    super::add_default_route();
    let server = RealServer::start(Path::new(&require::variable(binaries)), &ranges()).await.unwrap();
    let (client, dir) = (Client::new(server.target.clone()), tempfile::tempdir().unwrap());
    let mut consumers =
        Consumers::start(&kubeconfig_text(&server.target.url()), dir.path(), WITH_PROXY).await;
    consumers.until_service_seen(&client).await;

    for crd in service_api::crds::definitions() {
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let (code, response) = client.call("POST", path, &serde_json::json!(crd)).await.unwrap();
        assert_eq!(code, 201, "{response}");
    }
    let diff = consumers.command(&["diff", "--shadow-grace=1s"]).await;
    assert!(diff.status.success(), "{diff:?}");
    consumers.until_pool_seen(&client).await;

    for process in consumers.processes() {
        assert_eq!(
            process.output().matches("does not serve ServiceCIDR").count(),
            usize::from(!serves_cidrs)
        );
    }
    for message in ["does not serve ServicePool", "now serves ServicePool"] {
        assert_eq!(consumers.ledger.output().matches(message).count(), 1, "{message}");
    }
    let served =
        format!(r#"service_controller_kind_served{{kind="servicecidrs"}} {}"#, u8::from(serves_cidrs));
    until(&secure_port_client(&consumers.run), "/metrics", |text| text.as_str().unwrap().contains(&served))
        .await;
    // kube-apiserver's own repair loop emits a warning if it sees a new Service before its IPAddress.
    let is_ours =
        |event: &&serde_json::Value| event["metadata"]["managedFields"][0]["manager"] != "kube-apiserver";
    let (_, warnings) = client.get("/api/v1/events?fieldSelector=type=Warning").await.unwrap();
    assert_eq!(warnings["items"].as_array().unwrap().iter().find(is_ours), None);
}
