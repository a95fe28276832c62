//! Tests the webhook and the ledger (the controllers that audit allocations) after etcd was restored from a snapshot. The restore bumps the
//! revision, as etcd recommends for Kubernetes.

use super::*;

const WARNING: &str = "restored to an earlier state";

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_ledger_and_the_webhook_use_the_restored_state_after_an_etcd_restore() {
    let mut cluster = Cluster::start("KUBEBUILDER_ASSETS", 1).await;
    let ledger = cluster.start_ledger(&[]).await;
    cluster.create_team_pool("shop", json!({"nodePorts": [span(31000, 31001)]})).await;
    cluster.wait_until_synced().await;
    cluster.create("shop", "old", &node_port(31000)).await;
    until_node_ports_are(&cluster, &[("31000", "old")]).await;
    cluster.server.snapshot().await.unwrap();
    let (client, path) = (cluster.client(), services_path("shop"));
    call_ok(&client, "PATCH", &format!("{path}/old"), &json!({"spec": node_port(31001)})).await;
    until_node_ports_are(&cluster, &[("31001", "old")]).await;

    cluster.server.restore().await.unwrap();
    eventually("the webhook to choose the port that the restore freed", async || {
        let dry_run = format!("{path}?dryRun=All");
        let (_, response) = client.call("POST", &dry_run, &service("new", &node_port(0))).await.unwrap();
        (response["spec"]["ports"][0]["nodePort"] == 31001).then_some(())
    })
    .await;
    assert_eq!(port_of(&cluster.create("shop", "new", &node_port(0)).await), 31001);
    until_node_ports_are(&cluster, &[("31000", "old"), ("31001", "new")]).await;
    for process in [&ledger, &cluster.remove_replica()] {
        eventually("the warning", async || process.output().contains(WARNING).then_some(())).await;
    }
}

/// Waits until the NodePort objects match `expected`, which lists each port with the name of its Service.
async fn until_node_ports_are(cluster: &Cluster, expected: &[(&str, &str)]) {
    let matches = |list: &Value| {
        let ports = list["items"].as_array().into_iter().flatten();
        let ports = ports.map(|port| json!([port["metadata"]["name"], port["spec"]["parentRef"]["name"]]));
        ports.collect::<Value>() == json!(expected)
    };
    cluster.server.until("the NodePorts", &format!("{OWN}/nodeports"), matches).await.unwrap();
}
