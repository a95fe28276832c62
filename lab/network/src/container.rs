//! A container of a pod in the lab's network: what it runs, and its current sandbox.

use std::sync::Arc;

use serde_json::Value;

use crate::{
    program::{environment, program},
    sandbox::Sandbox,
    serving::listens,
};

/// What the lab runs for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    /// The container's own command.
    Command,
    /// The built-in servers.
    Servers,
    /// Neither, so the container never has output.
    Nothing,
}

/// A container. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct Container {
    pub name: String,
    pub image: String,
    pub environment: Vec<(String, String)>,
    pub workload: Workload,
    /// Whether it exists for one attached session, as with `kubectl run -i`.
    pub stdin_once: bool,
    pub sandbox: Arc<Sandbox>,
}

impl Container {
    pub(crate) fn new(pod: &Value, spec: &Value) -> Self {
        let workload = match program(pod, spec) {
            Some(_) => Workload::Command,
            None if listens(spec).is_empty() => Workload::Nothing,
            None => Workload::Servers,
        };
        Self {
            name: spec["name"].as_str().unwrap_or_default().to_owned(),
            image: spec["image"].as_str().unwrap_or_default().to_owned(),
            environment: environment(spec),
            workload,
            stdin_once: spec["stdinOnce"].as_bool().unwrap_or_default(),
            sandbox: Arc::default(),
        }
    }

    /// Discards the processes and files of a run that has terminated.
    pub(crate) fn reset(&mut self) {
        std::mem::take(&mut self.sandbox).stop();
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.sandbox.stop();
    }
}
