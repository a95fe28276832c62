//! Each *cell* (a case of the fault matrix benchmark) compares two controller managers, which are called its *sides*. This module manages
//! a side's namespace, its process, and the changes that the side has to publish.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::cell::Cell;
use super::injector::{Injector, NAMESPACE_LABEL};
use super::outcome::{Delays, Measurement};
use super::{MatrixError, NODE, Program};
use crate::measure::load::{LoadConnection, LoadRequest};
use crate::measure::ready_addresses::ReadyAddressWatch;
use crate::servers::http::Target;
use crate::servers::lab::SERVICE_CIDRS;
use crate::servers::launch::kubeconfig_text;
use crate::servers::process::Process;

/// Both controller managers run the same controllers with the same rate limit. Their other settings keep the defaults.
const FLAGS: [&str; 6] = [
    "--controllers=endpointslice-controller,endpoints-controller,endpointslice-mirroring-controller,service-cidr-controller",
    "--kube-api-qps=1000",
    "--kube-api-burst=2000",
    "--bind-address=127.0.0.1",
    "--secure-port=0",
    "--leader-elect-resource-name=leader",
];
/// The addresses of the pod that stays ready, the pod that becomes unready and the pod that is added.
const STAYING_POD_IP: &str = "10.1.0.1";
const LEAVING_POD_IP: &str = "10.1.0.2";
const ADDED_POD_IP: &str = "10.1.0.3";
/// The address in the Endpoints object that the controller manager mirrors to an EndpointSlice.
const MIRRORED_IP: &str = "10.1.0.4";
/// The time limit for a controller manager to start, and for a change to be published after the fault has ended.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How often the process is checked, and restarted if it has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Side {
    pub(super) injector: Injector,
    pub(super) manager: Manager,
    pub(super) workload: Workload,
}

/// The controller manager's process. It is restarted when it exits, as a kubelet would restart a container.
pub(super) struct Manager {
    program: Program,
    namespace: String,
    dir: PathBuf,
    process: Process,
    exits: usize,
}

/// The objects in the namespace.
pub(super) struct Workload {
    namespace: String,
    admin: LoadConnection,
    published: [ReadyAddressWatch; 2],
}

impl Side {
    /// Creates the objects, starts the program with its files in `dir`, and waits until it has published their endpoints.
    pub(super) async fn start(
        server: &Target,
        cell: &Cell,
        program: &Program,
        namespace: String,
        dir: PathBuf,
    ) -> Result<Self, MatrixError> {
        let workload = Workload::create(server, namespace.clone()).await?;
        std::fs::create_dir_all(&dir)?;
        let injector = Injector::start(server, cell, &namespace, &dir.join("requests.log")).await?;
        std::fs::write(dir.join("kubeconfig"), kubeconfig_text(injector.url()))?;
        let process = spawn(program, &namespace, &dir, 0)?;
        let [slices, endpoints] = &workload.published;
        let expected = [(slices, LEAVING_POD_IP), (endpoints, LEAVING_POD_IP), (slices, MIRRORED_IP)];
        let published = try_join_all(expected.map(|(resource, address)| resource.until_ready_in(address, 1)));
        timeout(TIMEOUT, published)
            .await
            .map_err(|_| process.not_ready("it has not published the endpoints of its Services"))??;
        let manager = Manager { program: program.clone(), namespace, dir, process, exits: 0 };
        Ok(Self { injector, manager, workload })
    }

    pub(super) async fn finish(self, delays: Delays) -> Result<Measurement, MatrixError> {
        let measurement = Measurement {
            delays,
            requests: self.injector.requests(),
            affected: self.injector.affected(),
            exits: self.manager.exits,
        };
        self.manager.process.kill().await?;
        Ok(measurement)
    }
}

fn spawn(program: &Program, namespace: &str, dir: &Path, exits: usize) -> Result<Process, MatrixError> {
    let mut command = Command::new(&program.path);
    command.args(program.arguments).args(FLAGS);
    command.arg(format!("--leader-elect-resource-namespace={namespace}"));
    command.arg("--kubeconfig").arg(dir.join("kubeconfig"));
    Ok(Process::start(command, &dir.join(format!("process-{exits}.log")))?)
}

impl Manager {
    /// Counts the exits of the process and restarts it. Returns only if a restart fails.
    pub(super) async fn supervise(&mut self) -> Result<!, MatrixError> {
        loop {
            sleep(EXIT_CHECK_INTERVAL).await;
            if self.process.check_running().is_err() {
                self.exits += 1;
                self.process = spawn(&self.program, &self.namespace, &self.dir, self.exits)?;
            }
        }
    }
}

impl Workload {
    async fn create(server: &Target, namespace: String) -> Result<Self, MatrixError> {
        let mut admin = LoadConnection::connect(server).await?;
        admin
            .send(&LoadRequest::json(
                Method::POST,
                "/api/v1/namespaces",
                &json!({"metadata": {"name": namespace}}),
            ))
            .await?;
        let published = ReadyAddressWatch::watch_slices_and_endpoints(server, &namespace).await?;
        let mut workload = Self { namespace, admin, published };
        workload.add_pod("staying", "web", STAYING_POD_IP).await?;
        workload.add_pod("leaving", "web", LEAVING_POD_IP).await?;
        for name in ["web", "obsolete"] {
            workload.send(Method::POST, "services", &service(name)).await?;
        }
        let mut mirrored = service("mirrored");
        mirrored["spec"]["selector"].take();
        workload.send(Method::POST, "services", &mirrored).await?;
        let subset = json!({"addresses": [{"ip": MIRRORED_IP}], "ports": [{"port": 80}]});
        workload
            .send(Method::POST, "endpoints", &json!({"metadata": {"name": "mirrored"}, "subsets": [subset]}))
            .await?;
        Ok(workload)
    }

    /// Makes one pod unready, adds another pod with its own Service, and deletes the mirrored Endpoints.
    pub(super) async fn change(&mut self, cell: &Cell) -> Result<Delays, MatrixError> {
        self.provoke_other_requests(cell).await?;
        self.add_pod("added", "new", ADDED_POD_IP).await?;
        let mut new = service("new");
        // Topology hints need zones. The Node has no zone, so this annotation makes the controller manager write an Event.
        new["metadata"]["annotations"] = json!({"service.kubernetes.io/topology-mode": "Auto"});
        let changed = Instant::now();
        self.send(Method::POST, "services", &new).await?;
        self.set_status("leaving", LEAVING_POD_IP, false).await?;
        self.send(Method::DELETE, "endpoints/mirrored", &json!({})).await?;

        let delay = async |published: &ReadyAddressWatch, address: &str, objects| {
            let seen = timeout(cell.length() + TIMEOUT, published.until_ready_in(address, objects)).await;
            seen.ok().transpose().map(|seen| seen.map(|seen| seen - changed))
        };
        let [slices, endpoints] = &self.published;
        let delays = tokio::try_join!(
            delay(slices, LEAVING_POD_IP, 0),
            delay(endpoints, LEAVING_POD_IP, 0),
            delay(slices, ADDED_POD_IP, 1),
            delay(endpoints, ADDED_POD_IP, 1),
            delay(slices, MIRRORED_IP, 0),
        )?;
        Ok(delays.into())
    }

    /// Triggers kinds of requests that pod changes would not cause. It makes the controller manager delete an Endpoints object and patch a
    /// ServiceCIDR. If the fault affects `create` or `get` of Leases, the controller manager also has to recreate or reread its Lease.
    async fn provoke_other_requests(&mut self, cell: &Cell) -> Result<(), MatrixError> {
        self.send(Method::DELETE, "services/obsolete", &json!({})).await?;
        let metadata = json!({"name": self.namespace, "labels": {NAMESPACE_LABEL: self.namespace}});
        let range = json!({"metadata": metadata, "spec": {"cidrs": ["10.97.0.0/24"]}});
        self.admin.send(&LoadRequest::json(Method::POST, SERVICE_CIDRS, &range)).await?;

        let lease = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases/leader", self.namespace);
        let request = match (&*cell.resource, &*cell.verb) {
            ("leases", "create") => LoadRequest::json(Method::DELETE, &lease, &json!({})),
            ("leases", "get") => {
                LoadRequest::json(Method::PATCH, &lease, &json!({"metadata": {"labels": {"a": "b"}}}))
            }
            _ => return Ok(()),
        };
        Ok(self.admin.send(&request).await?)
    }

    async fn add_pod(&mut self, name: &str, app: &str, address: &str) -> Result<(), MatrixError> {
        let pod = json!({"metadata": {"name": name, "labels": {"app": app}},
            "spec": {"nodeName": NODE, "containers": [{"name": "c", "image": "x"}]}});
        self.send(Method::POST, "pods", &pod).await?;
        self.set_status(name, address, true).await
    }

    async fn set_status(&mut self, pod: &str, address: &str, ready: bool) -> Result<(), MatrixError> {
        let status = json!({"status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}});
        self.send(Method::PATCH, &format!("pods/{pod}/status"), &status).await
    }

    async fn send(&mut self, method: Method, path: &str, body: &Value) -> Result<(), MatrixError> {
        let path = format!("/api/v1/namespaces/{}/{path}", self.namespace);
        Ok(self.admin.send(&LoadRequest::json(method, &path, body)).await?)
    }
}

/// Builds a headless Service. A Service with a cluster IP would get an IPAddress, which the controller managers of all cells would see.
fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": "None", "selector": {"app": name}, "ports": [{"port": 80}]}})
}
