//! A container of a pod in the lab's network: what it runs, and its current sandbox.

use std::sync::Arc;

use serde_json::Value;

use crate::{
    program::{environment, program},
    sandbox::Sandbox,
    serving::listening_ports,
};

/// What the lab runs for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    /// The container's own command.
    Command,
    /// The lab's built-in servers, which listen on the container's ports in place of the image's program.
    Servers,
    /// Neither a command nor a server, so the container never has output.
    Nothing,
}

/// A container. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) environment: Vec<(String, String)>,
    /// The paths at which a cluster would mount non-empty volumes.
    mount_paths: Vec<String>,
    pub(crate) workload: Workload,
    /// Whether the container exists only for one attached session, as with `kubectl run -i`.
    pub(crate) stdin_once: bool,
    pub(crate) sandbox: Arc<Sandbox>,
}

impl Container {
    /// Creates a container from its spec. The container's own environment variables override the variables in `service_links`.
    pub(crate) fn new(pod: &Value, spec: &Value, service_links: &[(String, String)]) -> Self {
        let workload = match program(pod, spec) {
            Some(_) => Workload::Command,
            None if listening_ports(spec).is_empty() => Workload::Nothing,
            None => Workload::Servers,
        };
        Self {
            name: spec["name"].as_str().unwrap_or_default().to_owned(),
            image: spec["image"].as_str().unwrap_or_default().to_owned(),
            environment: [service_links, &environment(spec)].concat(),
            mount_paths: mount_paths(pod, spec),
            workload,
            stdin_once: spec["stdinOnce"].as_bool().unwrap_or_default(),
            sandbox: Arc::default(),
        }
    }

    /// If `argument` contains a mount path, returns a hint to explain that the lab mounts no volumes. It is printed when a command fails.
    pub(crate) fn volume_hint(&self, argument: &str) -> Option<String> {
        let path = self.mount_paths.iter().find(|path| argument.contains(path.as_str()))?;
        Some(format!(
            "the lab does not mount the volume at {path}; copy files to /tmp with \"kubectl cp\", and use \"curl -k\" for HTTPS\n"
        ))
    }

    /// Discards the processes and files of the container after it has terminated, so that a restart begins with a new sandbox.
    pub(crate) fn reset(&mut self) {
        std::mem::take(&mut self.sandbox).stop();
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.sandbox.stop();
    }
}

fn mount_paths(pod: &Value, container: &Value) -> Vec<String> {
    let has_content = |mount: &&Value| {
        let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        volumes.any(|volume| volume["name"] == mount["name"] && volume["emptyDir"].is_null())
    };
    let mounts = container["volumeMounts"].as_array().into_iter().flatten().filter(has_content);
    mounts.filter_map(|mount| mount["mountPath"].as_str().map(str::to_owned)).collect()
}
