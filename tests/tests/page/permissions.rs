//! The web UI of `run --page` works with the controllers' default role, which kube-apiserver enforces.

use serde_json::json;
use service_tests::{account::Account, beside::Beside, cluster::service, person::has};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

#[tokio::test]
async fn a_service_is_shown_and_explained_with_the_default_role() {
    let web = service("web", &json!({"selector": {"app": "none"}, "ports": [{"port": 80}]}));
    let objects = [("/api/v1/namespaces/{namespace}/services", web)];
    let beside = Beside::start(BINARY, Account::Controllers, &objects, &["--page"]).await.unwrap();
    let token = beside.server.target.token.clone();
    for (path, expected) in [
        ("service/{namespace}/web", r#""app":"none""#),
        ("object/services/{namespace}/web", r#""app":"none""#),
        ("object/servicecidrs/kubernetes", "cidrs"),
        ("explain/service/{namespace}/web", "NoPods"),
        ("findings", "NoPods"),
    ] {
        let path = format!("/page/{}", beside.server.at(path));
        let (code, body) = beside.ask_controllers(&path, token.as_deref()).await.unwrap();
        assert_eq!(code, 200, "{path}: {body}");
        has(&body, &[expected]);
    }
    beside.stop().await.unwrap();
}
