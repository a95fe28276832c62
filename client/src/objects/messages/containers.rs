//! The statuses of a pod's containers, reduced to the reason why a container is not ready.

use prost::Message;
use serde::Deserialize;

use super::Time;

/// The kubelet may restart a container this many seconds before it reports the pod as not ready.
const REPORTING_DELAY: i64 = 2;

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContainerStatus {
    #[prost(message, optional, tag = 2)]
    state: Option<ContainerState>,
    #[prost(message, optional, tag = 3)]
    last_state: Option<ContainerState>,
    #[prost(bool, tag = 4)]
    ready: bool,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct ContainerState {
    #[prost(message, optional, tag = 1)]
    waiting: Option<Waiting>,
    #[prost(message, optional, tag = 2)]
    running: Option<Running>,
    #[prost(message, optional, tag = 3)]
    terminated: Option<Terminated>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Waiting {
    #[prost(string, tag = 1)]
    reason: String,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Running {
    #[serde(deserialize_with = "Time::from_json")]
    #[prost(message, required, tag = 1)]
    started_at: Time,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Terminated {
    #[prost(string, tag = 3)]
    reason: String,
}

impl ContainerStatus {
    /// The reason why this container is not ready, in a pod that has been unready since `unready_since` (Unix seconds).
    ///
    /// A container that runs and fails its readiness probe has no reason.
    pub(super) fn reason(&self, unready_since: Option<i64>) -> Option<&str> {
        let state = self.state.as_ref().filter(|_| !self.ready)?;
        match (&state.waiting, &state.terminated, &state.running) {
            (Some(waiting), ..) => Some(waiting.reason.as_str()),
            (_, Some(terminated), _) => Some(terminated.reason.as_str()),
            // `lastState` stays until the next restart. It is the cause only if the pod has not been ready since the container restarted.
            (.., Some(running)) => {
                let restarted = running.started_at.second()?;
                self.last_exit()
                    .filter(|_| unready_since.is_some_and(|since| since <= restarted + REPORTING_DELAY))
            }
            _ => None,
        }
    }

    /// The reason why the previous instance of this container exited.
    pub(super) fn last_exit(&self) -> Option<&str> {
        Some(self.last_state.as_ref()?.terminated.as_ref()?.reason.as_str())
    }
}
