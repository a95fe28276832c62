//! Tests a race in the ledger (the audit controllers). A Service releases its node port, so the ledger deletes the NodePort object. While
//! that deletion is in flight, the Service takes the same port again.

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use http::Method;
use service_tests::eventually::eventually;
use service_tests::servers::launch::{kubeconfig_text, start_controllers};
use tokio::net::TcpListener;
use tokio::process::Command;

use super::*;
use crate::{client, lab, service};

/// Serves a lab, and blocks every DELETE request until `open` is cancelled.
struct Gate {
    url: String,
    /// Cancelled when the first DELETE request arrives.
    reached: CancellationToken,
    open: CancellationToken,
}

impl Gate {
    async fn start(lab: &Portless) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (reached, open) = (CancellationToken::new(), CancellationToken::new());
        let gate = Self { url, reached: reached.clone(), open: open.clone() };
        let hold = move |request: Request, next: Next| {
            let (reached, open) = (reached.clone(), open.clone());
            async move {
                if request.method() == Method::DELETE {
                    reached.cancel();
                    open.cancelled().await;
                }
                next.run(request).await
            }
        };
        tokio::spawn(
            axum::serve(listener, crate::unauthenticated_router(lab).layer(from_fn(hold))).into_future(),
        );
        gate
    }
}

/// Returns a spec with this node port and an explicit cluster IP. This lab allocates nothing, and the ledger does not delete the NodePort
/// objects of a Service that still lacks its cluster IP.
fn spec_with_node_port(port: u16) -> Value {
    let address = format!("10.96.0.{}", port - 30000);
    json!({"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]})
}

#[tokio::test]
async fn a_node_port_that_the_ledger_deleted_is_recreated_without_an_event() {
    let lab = lab(&["10.96.0.0/28"], "30000-32767");
    let gate = Gate::start(&lab).await;
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, kubeconfig_text(&gate.url)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_control-plane-under-test"));
    command.args(["run", "--controllers=node-port-audit-controller", "--leader-elect=false"]);
    command.args(["--bind-address=127.0.0.1", "--kubeconfig"]).arg(kubeconfig);
    let _ledger = start_controllers(command, &dir.path().join("log")).await.unwrap();

    let services: Api<Service> = Api::namespaced(client(&lab), "default");
    let ports: Api<NodePort> = Api::all(client(&lab));
    let uid_of = async |port: u16| ports.get_opt(&port.to_string()).await.unwrap()?.uid();
    let create = async |name: &str, port: u16| {
        services.create(&PostParams::default(), &service(name, &spec_with_node_port(port))).await.unwrap();
        eventually("the NodePort", async || uid_of(port).await).await
    };
    let update = async |spec: Value| {
        services.patch("web", &PatchParams::default(), &Patch::Merge(json!({"spec": spec}))).await.unwrap();
    };
    let first = create("web", 30005).await;
    update(json!({"type": "ClusterIP"})).await;
    eventually("the deletion", async || gate.reached.is_cancelled().then_some(())).await;
    update(spec_with_node_port(30005)).await;
    // A watch delivers events in order, so the marker's NodePort shows that the ledger has seen the update.
    create("marker", 30006).await;
    gate.open.cancel();
    eventually("a new NodePort", async || uid_of(30005).await.filter(|uid| *uid != first)).await;

    // A deletion by another client still causes an Event. If the ledger had emitted an Event about `web`, that Event would arrive first.
    ports.delete("30006", &DeleteParams::default()).await.unwrap();
    let events: Api<Event> = Api::all(client(&lab));
    let reported = eventually("the marker's Event", async || {
        let all = events.list(&ListParams::default()).await.unwrap();
        let names: Vec<String> = all.into_iter().filter_map(|event| event.involved_object.name).collect();
        names.iter().any(|name| name == "marker").then_some(names)
    })
    .await;
    assert_eq!(reported, ["marker"]);
}
