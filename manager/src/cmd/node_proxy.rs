//! Runs the proxy for a node of `lab --network`: either the built-in proxy on a thread in the node's network namespace, or an external
//! program in that namespace.

use std::{error::Error, io, path::Path, process::Stdio, thread, time::Duration};

use kube::Client;
use serde_json::json;
use service_lab_network::Namespace;
use service_proxy::agent;
use tokio::{process::Command, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::private_directory::PrivateDirectory;

/// The delay before a program that exited is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A node and the settings of its proxy.
pub(super) struct ProxyLauncher {
    /// The node's name.
    pub(crate) node: String,
    /// The node's network namespace.
    pub(crate) namespace: Namespace,
    /// The settings of the node's proxy.
    pub(crate) settings: agent::Settings,
}

/// A component that is running on one node.
pub(super) enum RunningComponent {
    /// The thread of the built-in proxy or announcer.
    Thread(thread::JoinHandle<()>),
    /// The task that runs and restarts an external program.
    Program(JoinHandle<()>),
}

impl RunningComponent {
    /// Runs a component of a node on a thread that is in the node's namespace.
    pub(super) fn thread<E: Error + 'static, F: Future<Output = Result<(), E>>>(
        component: &'static str,
        node: String,
        namespace: Namespace,
        run: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = thread::Builder::new().name(format!("{component} {node}")).spawn(move || {
            let run = || -> Result<(), Box<dyn Error>> {
                namespace.enter()?;
                Ok(runtime.block_on(run())?)
            };
            if let Err(error) = run() {
                tracing::error!(node, %error, "the node's {component} failed");
            }
        })?;
        Ok(Self::Thread(thread))
    }

    /// Waits for the component to stop, which it does once the shutdown token is cancelled.
    pub(super) async fn wait_until_stopped(self) {
        match self {
            Self::Thread(thread) => {
                let _ = tokio::task::spawn_blocking(move || thread.join()).await;
            }
            Self::Program(task) => {
                let _ = task.await;
            }
        }
    }
}

impl ProxyLauncher {
    /// Starts the built-in proxy on a thread in the node's network namespace.
    pub(super) fn start(self, client: Client, shutdown: CancellationToken) -> io::Result<RunningComponent> {
        RunningComponent::thread("proxy", self.node, self.namespace, move || {
            agent::run(client, self.settings, prometheus_client::registry::Registry::default(), shutdown)
        })
    }

    /// Starts a kube-proxy-compatible program in the node's network namespace, with `--config` and a KubeProxyConfiguration file. The
    /// program is restarted whenever it exits.
    pub(super) fn start_program(
        self,
        command_line: &[String],
        kubeconfig: &Path,
        shutdown: CancellationToken,
    ) -> io::Result<RunningComponent> {
        let Some((program, arguments)) = command_line.split_first() else {
            return Err(io::Error::other("--proxy-command is empty"));
        };
        let directory = PrivateDirectory::new(&std::env::temp_dir())?;
        let file = directory.path().join(format!("{}.json", self.node));
        std::fs::write(&file, self.configuration(kubeconfig))?;
        let (program, arguments) = (program.clone(), arguments.to_vec());
        let task = tokio::spawn(async move {
            let _directory = directory;
            while !shutdown.is_cancelled() {
                let mut command = Command::new(&program);
                command.args(&arguments).arg("--config").arg(&file).stdin(Stdio::null()).kill_on_drop(true);
                self.supervise(command, &shutdown).await;
            }
        });
        Ok(RunningComponent::Program(task))
    }

    async fn supervise(&self, mut command: Command, shutdown: &CancellationToken) {
        let (namespace, runtime) = (self.namespace.clone(), tokio::runtime::Handle::current());
        let started = tokio::task::spawn_blocking(move || {
            namespace.within(|| {
                let _runtime = runtime.enter();
                command.spawn()
            })
        });
        let exit_status = match started.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(mut child) => tokio::select! {
                exit_status = child.wait() => exit_status.map(|status| status.to_string()),
                () = shutdown.cancelled() => {
                    let _ = child.kill().await;
                    return;
                }
            },
            Err(error) => Err(error),
        };
        let cause = exit_status.unwrap_or_else(|error| error.to_string());
        tracing::error!(node = self.node, why = cause, "the node's proxy exited; restarting it");
        tokio::select! {
            () = tokio::time::sleep(RESTART_DELAY) => {}
            () = shutdown.cancelled() => {}
        }
    }

    /// Returns the kube-proxy configuration that is equivalent to the built-in proxy's settings for this node.
    fn configuration(&self, kubeconfig: &Path) -> String {
        let mut configuration = configuration(&self.settings);
        configuration["hostnameOverride"] = json!(self.node);
        configuration["clientConnection"] = json!({"kubeconfig": kubeconfig});
        configuration.to_string()
    }
}

/// Converts these settings to a KubeProxyConfiguration.
pub(super) fn configuration(settings: &agent::Settings) -> serde_json::Value {
    let networks: Vec<String> = match &settings.rules.local_traffic {
        service_proxy::config::LocalTraffic::ClusterCidrs(networks) => {
            networks.iter().map(ToString::to_string).collect()
        }
        _ => Vec::new(),
    };
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clusterCIDR": networks.join(","),
        "mode": "nftables",
        "nodePortAddresses": null,
        // A simulated node must not change the host's conntrack settings.
        "conntrack": {"maxPerCore": 0, "min": 0},
        "healthzBindAddress": settings.health.map_or_default(|address| address.to_string()),
        "metricsBindAddress": settings.metrics.map_or_default(|address| address.to_string()),
    })
}
