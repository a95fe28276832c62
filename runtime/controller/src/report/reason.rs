//! The states with which the logged reason of a pod can begin. A colon and a word from the pod's status may follow.

/// The reason that is logged if a running pod fails its readiness probe or has not passed it yet.
pub const NOT_READY: &str = "not ready";

/// Whether a reason says no more than [`NOT_READY`], apart from the names of the containers, as in `not ready: container exporter`.
#[must_use]
pub fn is_probe_reason(reason: &str) -> bool {
    reason.strip_prefix(NOT_READY).is_some_and(|rest| rest.is_empty() || rest.starts_with(": container"))
}

/// The pod's phase is `Failed`.
pub const FAILED: &str = "failed";
/// The phase of a batch pod is `Succeeded`. Releases up to 0.10.0 also logged this instead of [`STOPPED`].
pub const COMPLETED: &str = "completed";
/// The phase of a pod that restarts its containers is `Succeeded`. Such a pod cannot complete by itself.
pub const STOPPED: &str = "stopped by its kubelet";
/// The pod is being deleted.
pub const TERMINATING: &str = "terminating";
/// The pod is being deleted, and its containers have stopped.
pub(crate) const TERMINATED: &str = "terminated";
/// The pod no longer exists.
pub const DELETED: &str = "deleted";
/// The pod's labels no longer match the Service's selector.
pub const NOT_SELECTED: &str = "not selected";
/// The pod's Node was deleted.
pub(crate) const NODE_GONE: &str = "its Node is gone";
/// Neither the pod nor its Node is ready.
pub(crate) const NODE_NOT_READY: &str = "its Node is not ready";
/// The pod is Ready, but was withdrawn because its Node is silent.
pub const NODE_SILENT: &str = "its Node does not answer";
/// The Service needs an IPv4 endpoint, and the pod has only an IPv6 address.
pub(crate) const NO_IPV4: &str = "no IPv4 address";
/// The Service needs an IPv6 endpoint, and the pod has only an IPv4 address.
pub(crate) const NO_IPV6: &str = "no IPv6 address";
/// The pod has not been given an address, or has lost it.
pub(crate) const NO_ADDRESS: &str = "no address";

/// The word of a pod that was evicted through the API, as in a drain.
pub const EVICTED: &str = "EvictionByEvictionAPI";

/// Defines [`Reason`] from a table, so that no variant can lack its text or its kind.
macro_rules! reasons {
    ($($variant:ident => $text:expr, $kind:ident;)*) => {
        /// The state with which a logged reason begins.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)] // the text describes each variant
        pub enum Reason {
            $($variant,)*
        }

        impl Reason {
            /// Every state.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its text in the log.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            /// Its kind, if no word from the pod's status follows.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$variant => Kind::$kind,)*
                }
            }
        }
    };
}

reasons! {
    NotReady => NOT_READY, Probe;
    Failed => FAILED, Fault;
    Completed => COMPLETED, Fault;
    Stopped => STOPPED, Fault;
    Terminating => TERMINATING, Routine;
    Terminated => TERMINATED, Routine;
    Deleted => DELETED, Routine;
    Recreated => "recreated", Routine;
    NotSelected => NOT_SELECTED, Routine;
    NodeGone => NODE_GONE, NodeFailure;
    NodeNotReady => NODE_NOT_READY, NodeFailure;
    NodeSilent => NODE_SILENT, NodeFailure;
    NoAddress => NO_ADDRESS, Routine;
    NoIpv4 => NO_IPV4, Fault;
    NoIpv6 => NO_IPV6, Fault;
    NoAddressInFamily => "no address in the Service's IP family", Fault;
    AddressChanged => "its address changed", Routine;
    ExternalName => "the Service is an ExternalName", Routine;
    NoSelector => "the Service has no selector", Routine;
    PublishedUnready => "publishNotReadyAddresses", Routine;
    ServingWhileTerminating => "serving while terminating", Routine;
    NoLongerServing => "no longer serving", Routine;
    BatchPod => "batch pod", Routine;
}

impl Reason {
    /// Splits a logged reason into its state and the word from the pod's status, which may be empty.
    #[must_use]
    pub fn parse(text: &str) -> Option<(Self, &str)> {
        let (state, word) = text.split_once(": ").unwrap_or((text, ""));
        Some((*Self::ALL.iter().find(|known| known.text() == state)?, word))
    }

    /// Prints the reason for the log, with a word from the pod's status.
    #[must_use]
    pub fn print(self, word: Option<&str>) -> String {
        word.map_or_else(|| self.text().to_owned(), |word| format!("{}: {word}", self.text()))
    }
}

/// If the reason says that the pod is being deleted because of a disruption, returns the word for it, such as [`EVICTED`].
#[must_use]
pub fn disruption(reason: &str) -> Option<&str> {
    let (state, word) = Reason::parse(reason)?;
    (matches!(state, Reason::Terminating | Reason::Terminated) && !word.is_empty()).then_some(word)
}

/// If the reason is that of a pod that runs to completion, returns the part that any other pod would have. The whole reason is routine.
#[must_use]
pub fn of_batch_pod(reason: &str) -> Option<&str> {
    Reason::parse(reason).filter(|(state, _)| *state == Reason::BatchPod).map(|(_, rest)| rest)
}

/// What a logged reason means for the pod's Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The reason is normal in a rollout, as for a pod that starts or is deleted.
    Routine,
    /// The containers run, but a readiness probe fails or has not passed yet.
    Probe,
    /// The pod's Node has failed or is gone.
    NodeFailure,
    /// Anything else that keeps a pod from serving.
    Fault,
}

impl Kind {
    /// Classifies a reason from the log of any release.
    #[must_use]
    pub fn of(reason: &str) -> Self {
        let Some((state, word)) = Reason::parse(reason) else {
            // A later release may have logged it.
            return if reason.contains(": ") { Self::Fault } else { Self::Routine };
        };
        match (state.kind(), word) {
            (kind, _) if kind.is_unusual() || is_probe_reason(reason) || state == Reason::BatchPod => kind,
            (_, "" | "ContainerCreating" | "PodInitializing") => Self::Routine,
            _ => Self::Fault,
        }
    }

    /// Whether the reason is a failure even for a pod that is starting.
    #[must_use]
    pub const fn is_unusual(self) -> bool {
        matches!(self, Self::NodeFailure | Self::Fault)
    }
}

/// Shortens a reason for a list, by leaving out a state that its word implies: `not ready: OOMKilled` becomes `OOMKilled`.
#[must_use]
pub fn shorten(reason: &str) -> &str {
    match reason.split_once(": ") {
        Some((NOT_READY | NO_ADDRESS, word)) if Kind::of(reason) != Kind::Probe => word,
        _ => reason,
    }
}
