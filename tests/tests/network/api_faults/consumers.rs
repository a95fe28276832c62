//! Runs each component that watches the API (a consumer) as a process, and checks that each consumer sees changes.

use std::{path::Path, process::Output};

use serde_json::{Value, json};
use service_tests::{
    eventually::eventually,
    servers::{
        http::{Client, Target},
        lab::{SERVICES, service},
        launch::{secure_port, start_controllers},
        process::Process,
        tls,
    },
};
use tokio::process::Command;

pub(super) const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const POOLS: &str = "/apis/service-control-plane.io/v1alpha1/servicepools";
const LEDGER_CONTROLLERS: &str = "--controllers=ip-address-audit-controller,node-port-audit-controller,node-port-range-controller,service-pool-controller";
const ALLOW_ALL_PATHS: &str = "--authorization-always-allow-paths=/*";

/// How the consumers are started.
#[derive(Clone, Copy, Default)]
pub(super) struct Setup {
    /// Whether the node proxy runs. It needs a network namespace of its own.
    pub(super) proxy: bool,
    /// Whether HTTP/2 is disabled. Without HTTP/2 pings, only TCP keepalive can detect a dead connection.
    pub(super) http1: bool,
    /// Whether the server is kube-apiserver, which offers protobuf. The lab responds only in JSON.
    pub(super) protobuf: bool,
}

pub(super) struct Consumers {
    /// The default controllers and the web UI.
    pub(super) run: Process,
    /// The controllers that audit IP addresses and node ports, and manage node port ranges and pools.
    pub(super) ledger: Process,
    pub(super) webhook: Process,
    pub(super) proxy: Option<Process>,
    /// The value of `KUBECONFIG`.
    kubeconfig_paths: String,
    /// Counts the test Services, so that each Service and pool gets a unique name.
    service_count: u16,
}

impl Consumers {
    /// Starts the consumers with a `KUBECONFIG` list whose first file only selects the context.
    pub(super) async fn start(kubeconfig: &str, dir: &Path, setup: Setup) -> Self {
        std::fs::write(dir.join("current"), "current-context: c\n").unwrap();
        std::fs::write(dir.join("clusters"), kubeconfig).unwrap();
        let kubeconfig_paths = format!("{0}/current:{0}/missing:{0}/clusters", dir.display());
        let command = |args: &[&str]| {
            let mut command = program();
            command
                .args(args)
                .env("KUBECONFIG", &kubeconfig_paths)
                .env("DISABLE_HTTP2", if setup.http1 { "1" } else { "" });
            command
        };
        let start =
            async |log: &str, args: &[&str]| start_controllers(command(args), &dir.join(log)).await.unwrap();
        let proxy = command(&["proxy", "--hostname-override=node", "--nodeport-addresses=all"]);
        let proxy = setup.proxy.then(|| Process::start(proxy, &dir.join("proxy.log")).unwrap());
        let run = start("run.log", &["run", "--leader-elect=false", "--page", ALLOW_ALL_PATHS]).await;
        let ledger = start(
            "ledger.log",
            &["run", "--leader-elect=false", "--context=c", LEDGER_CONTROLLERS, ALLOW_ALL_PATHS],
        )
        .await;
        let webhook =
            start("webhook.log", &["webhook", "--webhook-port=0", "--context=c", ALLOW_ALL_PATHS]).await;
        Self { run, ledger, webhook, proxy, kubeconfig_paths, service_count: 0 }
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        [&self.run, &self.ledger, &self.webhook].into_iter().chain(&self.proxy)
    }

    /// The number of watches on Services. Each process has one watch, and the web UI has another.
    pub(super) fn watch_count(&self) -> usize {
        self.processes().count() + 1
    }

    /// Runs a one-off command.
    pub(super) async fn command(&self, args: &[&str]) -> Output {
        program()
            .args(args)
            .env("KUBECONFIG", &self.kubeconfig_paths)
            .kill_on_drop(true)
            .output()
            .await
            .unwrap()
    }

    pub(super) async fn until_all_logged(&self, text: &str) {
        eventually(text, async || {
            self.processes().all(|process| process.output().contains(text)).then_some(())
        })
        .await;
    }

    /// Creates a Service and a pool directly on the server, and waits until every consumer has acted on them.
    pub(super) async fn until_changes_seen(&mut self, server: &Client) {
        self.until_service_seen(server).await;
        self.until_pool_seen(server).await;
        for process in [&self.run, &self.ledger, &self.webhook] {
            let fresh = r#"service_controller_watch_stale_seconds{kind="services"} 0.0"#;
            until(&secure_port_client(process), "/metrics", |text| {
                text.as_str().unwrap().lines().any(|line| line == fresh)
            })
            .await;
        }
    }

    pub(super) async fn until_service_seen(&mut self, server: &Client) {
        self.service_count += 1;
        let name = format!("round-{}", self.service_count);
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
        let (code, created) = server.call("POST", SERVICES, &service(&name, &spec)).await.unwrap();
        assert_eq!(code, 201, "{created}");
        let has_name = |body: &Value| body.to_string().contains(&name);
        until(server, "/apis/discovery.k8s.io/v1/endpointslices", has_name).await;
        until(&secure_port_client(&self.run), "/page/data", |data| has_name(&data["rows"]["services"])).await;
        if self.proxy.is_some() {
            let element = format!("{} . tcp . 80", created["spec"]["clusterIP"].as_str().unwrap());
            eventually("the proxy's rule", async || {
                nft("list ruleset").await.contains(&element).then_some(())
            })
            .await;
        }
    }

    pub(super) async fn until_pool_seen(&self, server: &Client) {
        let (name, port) = (format!("round-{}", self.service_count), 30_000 + 2 * self.service_count);
        let labels = json!({"pool": name});
        let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool", "metadata": {"name": name},
            "spec": {"serviceSelector": {"matchLabels": labels}, "nodePorts": [{"firstPort": port, "lastPort": port + 1}]}});
        until(server, POOLS, |list| list["items"].is_array()).await;
        let (code, created) = server.call("POST", POOLS, &pool).await.unwrap();
        assert_eq!(code, 201, "{created}");
        until(server, &format!("{POOLS}/{name}"), |pool| pool["status"]["conditions"].is_array()).await;

        let mut member =
            service("member", &json!({"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP"}]}));
        member["metadata"] = json!({"name": "member", "namespace": "default", "labels": labels});
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
            "uid": name, "kind": {"group": "", "version": "v1", "kind": "Service"}, "userInfo": {},
            "resource": {"group": "", "version": "v1", "resource": "services"}, "name": "member",
            "namespace": "default", "operation": "CREATE", "object": member, "dryRun": true}});
        let log = self.webhook.output();
        let line = log.lines().find(|line| line.contains("webhook") && line.contains("address=")).unwrap();
        let url = format!("https://{}", line.split_once("address=").unwrap().1);
        let webhook = Client::new(Target::new(&url, tls::trusting_any_server().unwrap(), None).unwrap());
        eventually("the webhook's use of the pool", async || {
            webhook.call("POST", "/mutate", &review).await.unwrap().1["response"]["patch"]
                .is_string()
                .then_some(())
        })
        .await;
    }
}

impl Drop for Consumers {
    /// Prints the logs of all processes. The test harness shows this output when a test fails.
    fn drop(&mut self) {
        self.processes().for_each(|process| println!("{}", process.output()));
    }
}

fn program() -> Command {
    let mut command = Command::new(BINARY);
    service_tests::servers::process::clear_settings(&mut command);
    command
}

/// A client for the secure port of a process.
pub(super) fn secure_port_client(process: &Process) -> Client {
    Client::new(secure_port(process).unwrap())
}

pub(super) async fn until(client: &Client, path: &str, holds: impl Fn(&Value) -> bool) {
    eventually(path, async || holds(&client.get(path).await.unwrap().1).then_some(())).await;
}

pub(super) async fn nft(script: &str) -> String {
    let output = Command::new("nft").arg(script).output().await.unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
