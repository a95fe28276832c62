//! Tests the warning about who has a requested value. The webhook and the lab must give the same warnings.

use service_tests::servers::lab::Lab;

use super::*;

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_webhook_names_the_holder_of_a_value() {
    let cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    cluster.wait_until_synced().await;
    holders_are_named_only_in_their_namespace(&cluster.server.client).await;
    let log = cluster.replicas.lock()[0].output();
    assert!(!log.lines().any(|line| line.contains("as requested") && line.contains("second")), "{log}");
}

#[tokio::test]
async fn the_lab_names_the_holder_of_a_value() {
    let lab = Lab::start(&binary(), &CIDRS, PORTS).await.unwrap();
    holders_are_named_only_in_their_namespace(&lab.client).await;
}

async fn holders_are_named_only_in_their_namespace(client: &Client) {
    create_namespace(client, "shop", "none").await;
    let spec = with(node_port(30080), &json!({"clusterIP": "10.96.0.80"}));
    let post =
        async |namespace, name| send(client, "POST", &services_path(namespace), &service(name, &spec)).await;
    assert_eq!(post("shop", "till").await.code, 201);

    // The webhook's cache may not have the Service yet.
    let neighbour = eventually("both warnings", async || {
        Some(post("shop", "second").await).filter(|response| response.warnings().len() == 2)
    })
    .await;
    assert_eq!(neighbour.code, 422);
    assert_eq!(
        neighbour.warnings(),
        [
            "cluster IP 10.96.0.80 is already used by Service shop/till",
            "node port 30080 is already used by Service shop/till"
        ]
    );
    let stranger = post("default", "second").await.warnings().concat();
    assert!(
        stranger.contains("explain ip 10.96.0.80`") && stranger.contains("explain node-port 30080`"),
        "{stranger}"
    );
    assert!(!stranger.contains("shop") && !stranger.contains("till"), "{stranger}");
    assert_eq!(post("shop", "till").await.warnings(), [""; 0]);

    remove(client, &format!("{}/till", services_path("shop"))).await;
    let successor = post("default", "successor").await;
    assert_eq!((successor.code, successor.warnings()), (201, Vec::new()));
}
