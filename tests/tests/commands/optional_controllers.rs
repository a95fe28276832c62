//! Tests `check`, `explain` and `ranges` on the objects that load-balancer-controller and endpoint-health-controller write.

use serde_json::{Value, json};
use service_tests::{
    cli::user::has,
    eventually::eventually,
    servers::{
        account::Account,
        api_server::ApiServer,
        external_controllers::{ExternalControllers, OWN, SERVICES, SLICES},
        lab::service,
    },
};

use crate::check::run;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const FLAGS: [&str; 2] =
    ["--controllers=load-balancer-controller,endpoint-health-controller", "--leader-elect=false"];
const MANIFEST: &str =
    "{apiVersion: v1, kind: Service, metadata: {name: new}, spec: {type: LoadBalancer, ports: [{port: 80}]}}";

#[tokio::test]
async fn the_commands_show_what_the_controllers_report() {
    let server = ApiServer::start(BINARY).await.unwrap();
    let (admin, namespace) = (server.kubeconfig(), server.namespace.clone());
    let run_as = async |kubeconfig: &str, line: &str| {
        run(&format!("{line} -n {namespace}"), MANIFEST, kubeconfig).await
    };
    let output = async |line: &str| run_as(&admin, line).await.1;
    let until = async |line: &str, words: &str| {
        eventually(words, async || Some(output(line).await).filter(|text| text.contains(words))).await
    };
    let balancer = json!({"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]});
    server.send("POST", SERVICES, &service("web", &balancer)).await.unwrap();
    has(&output("check").await, &["No load balancer controller has assigned one"]);

    let pools = format!("{OWN}/loadbalancerpools");
    server.apply(&json!(service_api::crds::load_balancer_definition())).await.unwrap();
    server.until("the CRD", &pools, |list| list["items"].is_array()).await.unwrap();
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "LoadBalancerPool",
        "metadata": {"name": "lan"}, "spec": {"addresses": ["192.0.2.10/32"]}});
    server.send("POST", &pools, &pool).await.unwrap();
    has(&output("check").await, &["There are pools (LoadBalancerPool lan), but no controller has written"]);
    if !server.is_lab() {
        let limited = server.kubeconfig_of(Account::Controllers, &server.target.url()).await.unwrap();
        let words = "No load balancer controller has assigned one";
        let text = eventually(words, async || {
            Some(run_as(&limited, "check").await.1).filter(|text| text.contains(words))
        })
        .await;
        assert!(!text.contains("loadbalancerpools") && !text.contains("metallb"), "{text}");
    }

    // The flags set no `--health-check-cidrs`, so endpoint-health-controller probes no address.
    let cluster = ExternalControllers::on(server, BINARY, Account::Admin, &FLAGS).await.unwrap();
    // No node announces the address. The test does not check the reported reason, which depends on whether the server has Nodes.
    has(
        &until("explain service web", "No node announces").await,
        &["192.0.2.10", "from LoadBalancerPool lan"],
    );
    has(
        &output("explain ip 192.0.2.10").await,
        &["Held: the load balancer address of Service", "No node announces"],
    );
    has(&output("check --from-server -f web.yaml").await, &["Problem AddressNotAssigned", "PoolFull"]);
    cluster.send("POST", SERVICES, &service("late", &balancer)).await.unwrap();
    has(&until("check", "PoolFull").await, &["no IPv4 address is free in LoadBalancerPool lan"]);
    // Parse only the first JSON value, because `output` appends the text of standard error to the report.
    let ranges = output("ranges -o json").await;
    let ranges: Value = serde_json::Deserializer::from_str(&ranges).into_iter().next().unwrap().unwrap();
    assert_eq!(ranges["loadBalancerPools"][0]["v4"], json!({"used": 1, "free": 0}));
    has(&output("ranges").await, &["LoadBalancerPool  192.0.2.10  1/1"]);

    cluster.send("POST", SERVICES, &service("db", &json!({"ports": [{"port": 5432}]}))).await.unwrap();
    let slice = json!({"addressType": "IPv4", "ports": [{"port": 5432}], "endpoints": [{"addresses": ["198.51.100.7"]}],
        "metadata": {"name": "db-1", "labels": {"kubernetes.io/service-name": "db"},
            "annotations": {"service-control-plane.io/health-check": "tcpSocket: {port: 5432}"}}});
    cluster.send("POST", SLICES, &slice).await.unwrap();
    for line in ["check", "explain service db", "explain endpointslice db-1"] {
        has(&until(line, "EndpointNotProbed").await, &["198.51.100.7 is outside --health-check-cidrs"]);
    }
    cluster.send("DELETE", &format!("{pools}/lan"), &Value::Null).await.unwrap();
    cluster.stop().await.unwrap();
}
