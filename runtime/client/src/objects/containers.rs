//! The statuses of a pod's containers, reduced to the reason why a container is not ready.

use prost::Message;
use serde::Deserialize;

use super::Time;

/// The kubelet may restart a container this many seconds before it reports the pod as not ready.
const REPORTING_DELAY_SECONDS: i64 = 2;
/// The longest reason that is kept for the log. The API restricts neither the length nor the characters of a reason.
const MAX_REASON_LENGTH: usize = 64;
/// A container's name is a DNS label.
const MAX_NAME_LENGTH: usize = 63;

/// A container's status.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatus {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, optional, tag = 2)]
    state: Option<ContainerState>,
    #[prost(message, optional, tag = 3)]
    last_state: Option<ContainerState>,
    #[prost(bool, tag = 4)]
    ready: bool,
}

#[derive(Clone, Deserialize, Message)]
#[serde(default)]
struct ContainerState {
    #[prost(message, optional, tag = 1)]
    waiting: Option<Waiting>,
    #[prost(message, optional, tag = 2)]
    running: Option<Running>,
    #[prost(message, optional, tag = 3)]
    terminated: Option<Terminated>,
}

#[derive(Clone, Deserialize, Message)]
#[serde(default)]
struct Waiting {
    #[prost(string, tag = 1)]
    reason: String,
}

#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
struct Running {
    #[prost(message, required, tag = 1)]
    started_at: Time,
}

#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
struct Terminated {
    #[prost(int32, tag = 1)]
    exit_code: i32,
    #[prost(string, tag = 3)]
    reason: String,
}

impl ContainerStatus {
    /// The container's name, if it is safe to log. The API validates the names in a pod's spec, but not those in its status.
    pub(super) fn name(&self) -> Option<&str> {
        let is_valid = (1..=MAX_NAME_LENGTH).contains(&self.name.len())
            && self.name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        is_valid.then_some(self.name.as_str())
    }

    /// Whether the container runs, but has not passed its readiness or startup probe.
    pub(super) fn awaits_probe(&self) -> bool {
        !self.ready && self.is_running()
    }

    pub(super) fn is_running(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.running.is_some())
    }

    /// Whether this is an init container that has done its work. The kubelet marks it as ready.
    pub(super) fn is_done(&self) -> bool {
        self.ready && self.state.as_ref().is_some_and(|state| state.terminated.is_some())
    }

    /// The reason why this container is not ready, in a pod that has been unready since `unready_since` (Unix seconds).
    ///
    /// Returns `None` for a running container that merely fails its readiness probe.
    pub(super) fn reason(&self, unready_since: Option<i64>) -> Option<&str> {
        let state = self.state.as_ref().filter(|_| !self.ready)?;
        match (&state.waiting, &state.terminated, &state.running) {
            (Some(waiting), ..) => Some(waiting.reason.as_str()),
            (_, Some(terminated), _) => Some(terminated.reason.as_str()),
            // `lastState` describes the previous exit, however long ago it was. That exit counts as the reason only if the pod has stayed
            // unready ever since the container restarted.
            (.., Some(running)) => {
                let restarted_at = running.started_at.unix_seconds()?;
                self.last_exit().map(|exit| exit.reason.as_str()).filter(|_| {
                    unready_since.is_some_and(|since| since <= restarted_at + REPORTING_DELAY_SECONDS)
                })
            }
            _ => None,
        }
    }

    /// Adds the container's latest exit to its [`reason`](Self::reason), as in `CrashLoopBackOff after Error with exit code 1`.
    pub(super) fn describe(&self, reason: &str) -> String {
        let exit = self.state.as_ref().and_then(|state| state.terminated.as_ref()).or(self.last_exit());
        let Some(exit) = exit.filter(|exit| is_single_word(&exit.reason)) else { return reason.to_owned() };
        let description = match exit.reason.as_str() {
            "OOMKilled" => exit.reason.clone(),
            other => format!("{other} with exit code {}", exit.exit_code),
        };
        match reason {
            "CrashLoopBackOff" => format!("{reason} after {description}"),
            _ if reason == exit.reason => description,
            _ => reason.to_owned(),
        }
    }

    /// The exit of the previous instance of this container.
    fn last_exit(&self) -> Option<&Terminated> {
        self.last_state.as_ref()?.terminated.as_ref()
    }
}

pub(super) fn is_single_word(reason: &str) -> bool {
    (1..=MAX_REASON_LENGTH).contains(&reason.len()) && reason.bytes().all(|byte| byte.is_ascii_alphanumeric())
}
