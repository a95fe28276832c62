//! Runs one task for each Node, which follows its Lease, checks its kubelet and reports the verdict. A standby does that too, so a new
//! leader knows the verdicts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_api::keys::{NODE_ANSWERS, NODE_SILENT};
use service_client::objects::NodeLeaseSpec;
use service_client::text::Text;
use service_controller::controller::ControllerId;
use service_controller::last_logged::LastLogged;
use service_controller::report::events::{ObjectEvent, Reporter};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until};

use super::connection::{self, Unaccepted};
use super::silence::Silence;
use super::{FLAG, confirm};
use crate::context::Context;
use crate::sockets;

const TARGET: &str = ControllerId::Slices.names().target;
/// The loss of a zone must not flood the API server, or delay the writes behind a rate limit.
const MAX_LEASE_READS: usize = 8;
/// The time between two warnings about unprotected Nodes.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A Node's Lease, or `None` if it was deleted.
type Lease = Option<NodeLeaseSpec>;

/// What the tasks of all Nodes share.
pub(super) struct Checker {
    context: Arc<Context>,
    events: Reporter,
    /// The Lease of each Node that has a task.
    leases: Mutex<HashMap<Text, watch::Sender<Lease>>>,
    sockets: Semaphore,
    lease_reads: Semaphore,
    last_warning: LastLogged,
}

impl Checker {
    pub(super) fn new(context: Arc<Context>, events: Reporter) -> Self {
        Self {
            context,
            events,
            leases: Mutex::default(),
            // The health checks may run in the same process.
            sockets: Semaphore::new((sockets::max_in_flight() / 2).max(1)),
            lease_reads: Semaphore::new(MAX_LEASE_READS),
            last_warning: LastLogged::default(),
        }
    }

    /// Passes a Lease to its Node's task. If there is no task, returns one to spawn.
    pub(super) fn set_lease(
        self: &Arc<Self>,
        node: Text,
        lease: Lease,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut leases = self.leases.lock();
        if let Some(sender) = leases.get(&node) {
            sender.send_replace(lease);
            return None;
        }
        // The first sight of a Lease does not show when it was renewed, so the task waits for the next renewal.
        let renew_time = lease.as_ref()?.renew_time.clone();
        let (sender, receiver) = watch::channel(lease);
        leases.insert(node.clone(), sender);
        Some(Arc::clone(self).follow(node, receiver, renew_time))
    }

    /// Judges one Node, until it has neither a Lease nor a verdict.
    async fn follow(
        self: Arc<Self>,
        node: Text,
        mut lease: watch::Receiver<Lease>,
        mut renew_time: Option<String>,
    ) {
        let mut silence = Silence::default();
        let (mut needs_event, mut has_warned, mut was_deleted) = (false, false, false);
        loop {
            let before = silence;
            tokio::select! {
                biased;
                _ = lease.changed() => match &*lease.borrow_and_update() {
                    Some(lease) if lease.renew_time != renew_time => {
                        renew_time.clone_from(&lease.renew_time);
                        silence.renewed(Instant::now(), lease.lease_duration_seconds);
                    }
                    None if !silence.is_silent => silence = Silence::default(),
                    _ => {}
                },
                Some((address, result)) = self.check(&node, &before, renew_time.as_deref()) => {
                    silence.checked(Instant::now(), address, connection::answer(&result));
                    // A Node can die just after a renewal, but not twice in a row.
                    let is_lasting = silence.unaccepted_renewals > 1;
                    has_warned = result.is_err_and(|why| has_warned || (is_lasting && self.warn_of_unprotected(&node, address, &why)));
                }
            }
            let is_deleted = silence.is_silent && !self.context.state.lock().index.nodes.contains_key(&node);
            if is_deleted && !was_deleted {
                tracing::info!(target: TARGET, node = &*node, "a silent Node was deleted; its pods stay withdrawn until they are gone");
            }
            was_deleted = is_deleted;
            if is_deleted && !self.context.state.lock().index.has_pod_on(&node) {
                silence = Silence::default();
            } else if silence.is_silent != before.is_silent {
                log_verdict(&node, silence.is_silent);
                // The leader may have died with the Node, so a standby emits the Event of a lasting verdict once it leads.
                needs_event = true;
            }
            self.store(&node, &before, &silence);
            needs_event = needs_event && !self.emit_event(&node, silence.is_silent) && silence.is_silent;
            if !silence.is_silent && self.forget_if_deleted(&node, &lease) {
                return;
            }
        }
    }

    /// Checks a Node when that is due. Returns `None` if no check is due.
    async fn check(
        &self,
        node: &str,
        silence: &Silence,
        renew_time: Option<&str>,
    ) -> Option<(Option<SocketAddr>, Result<(), Unaccepted>)> {
        sleep_until(silence.next_check?).await;
        let address = self.context.state.lock().index.kubelet(node).map(|(address, _)| *address);
        let Some(kubelet) = address else { return Some((None, Err(Unaccepted::NoAddress))) };
        let connect = || async {
            let _permit = self.sockets.acquire().await;
            connection::check(kubelet).await
        };
        let is_overdue = async {
            let _permit = self.lease_reads.acquire().await;
            confirm::is_last_renewal(self.context.api.get(confirm::lease_path(node)).await, renew_time)
        };
        let result = if silence.can_withdraw() {
            confirm::check_twice(connect, is_overdue).await
        } else {
            connect().await
        };
        Some((address, result))
    }

    fn store(&self, node: &Text, before: &Silence, silence: &Silence) {
        if silence.is_unprotected != before.is_unprotected {
            self.context.state.lock().index.set_unprotected(node, silence.is_unprotected);
        }
        if (silence.is_silent, silence.is_refusing) != (before.is_silent, before.is_refusing) {
            self.context.update(|state| {
                state.index.set_refusing(node, silence.is_refusing);
                state.set_silent(node, silence.is_silent);
            });
        }
    }

    /// Returns whether the task must end, because it has seen that its Lease was deleted. The lock keeps a new Lease from getting lost.
    fn forget_if_deleted(&self, node: &Text, lease: &watch::Receiver<Lease>) -> bool {
        let mut leases = self.leases.lock();
        let lease = lease.borrow();
        lease.is_none() && !lease.has_changed() && leases.remove(node).is_some()
    }

    /// Returns whether the warning was logged. If not, the Node's next check tries again.
    fn warn_of_unprotected(&self, node: &str, address: Option<SocketAddr>, why: &Unaccepted) -> bool {
        let is_due = self.context.state.lock().index.nodes.contains_key(node)
            && self.last_warning.is_due(WARNING_INTERVAL);
        if is_due {
            let address = address.map(tracing::field::display);
            tracing::warn!(target: TARGET, node, address, %why, "a live Node's kubelet cannot be reached, so {FLAG} does not protect that Node");
        }
        is_due
    }

    /// Emits the Event for the start or the end of a verdict. Returns false if this replica does not lead.
    fn emit_event(&self, node: &Text, is_silent: bool) -> bool {
        let state = self.context.state.lock();
        let (Some(&controller), Some((address, uid))) = (state.running.first(), state.index.kubelet(node))
        else {
            return false;
        };
        let (reason, message) = if is_silent {
            let effect = "Any pods on it are withdrawn from the Services that have enough other pods";
            (
                NODE_SILENT,
                format!("The Node does not renew its Lease, and {address} does not answer. {effect}"),
            )
        } else {
            (NODE_ANSWERS, "The Node is no longer silent".to_owned())
        };
        let note = ObjectEvent {
            kind: "Node".into(),
            api_version: "v1".into(),
            namespace: Text::default(),
            name: node.clone(),
            uid: uid.clone(),
            warning: is_silent,
            reason,
            message,
        };
        self.events.send(controller, note, None);
        true
    }
}

/// These lines name no controller, because the timeline would take a standby for a leader.
fn log_verdict(node: &str, is_silent: bool) {
    if is_silent {
        tracing::warn!(target: TARGET, node, "a Node is silent: it neither renews its Lease nor answers, so its pods are withdrawn");
    } else {
        tracing::info!(target: TARGET, node, "a Node is no longer silent");
    }
}
