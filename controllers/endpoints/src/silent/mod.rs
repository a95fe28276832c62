//! Finds the silent Nodes for `--withdraw-unreachable-nodes`, and reports them. `silence` has the rule, and [`EndpointRules`] decides what
//! happens to their pods.
//!
//! Each Node has a task that follows its Lease and checks its kubelet. A standby does that too, so a new leader knows the verdicts.
//!
//! [`EndpointRules`]: crate::verdict::EndpointRules

mod connection;
mod silence;

use std::net::SocketAddr;
use std::sync::{Arc, Once};

use foldhash::HashMap;
use service_client::objects::{Lenient, NodeLease, NodeLeaseSpec};
use service_client::text::Text;
use service_client::watch::cache::Cache;
use service_client::watch::stream::{Selectors, WatchEvent};
use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::pacing::Urgency;
use service_controllers_runtime::reconcile::{Attempt, WorkItem};
use service_controllers_runtime::report::events::Reporter;
use service_controllers_runtime::report::note::Note;
use service_controllers_runtime::report::trigger::Event;
use service_controllers_runtime::sockets;
use service_controllers_runtime::startup::{Runtime, Watch};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::silence::{Answer, Silence};
use crate::context::Context;
use crate::state::State;
use crate::verdict::EndpointRules;

const FLAG: &str = "--withdraw-unreachable-nodes";
const TARGET: &str = Controller::Slices.names().target;

/// What the tasks of all Nodes share.
struct Checker {
    context: Arc<Context>,
    leases: Watch,
    events: Reporter,
    sockets: Semaphore,
    warned_of_unreachable: Once,
    warned_of_shortage: Once,
}

/// Starts the watch of Leases. Neither readiness nor any reconcile waits for it.
pub(crate) fn start(runtime: &mut Runtime, context: Arc<Context>) {
    context.state.lock().index.check_nodes();
    let leases = runtime.optional_watch::<NodeLease>(FLAG);
    let checker = Arc::new(Checker {
        context,
        leases: leases.clone(),
        events: runtime.events().clone(),
        // The health checks may run in the same process.
        sockets: Semaphore::new((sockets::max_in_flight() / 2).max(1)),
        warned_of_unreachable: Once::new(),
        warned_of_shortage: Once::new(),
    });
    let mut cache = Cache::<NodeLeaseSpec>::default();
    let mut renewals: HashMap<Text, watch::Sender<Option<i64>>> = HashMap::default();
    let mut tasks = JoinSet::new();
    let selectors = Selectors { fields: Some("metadata.namespace=kube-node-lease".to_owned()), labels: None };
    runtime.follow_selected(leases, &[], selectors, move |event: WatchEvent<Lenient<NodeLease>>| {
        for (name, old) in cache.apply(event, |lease| Some(lease.spec)) {
            match (old, cache.get(&name)) {
                // The first sight of a Lease does not show when it was renewed.
                (None, _) => {
                    let (sender, receiver) = watch::channel(None);
                    tasks.spawn(Arc::clone(&checker).follow(name.name.clone(), receiver));
                    renewals.insert(name.name, sender);
                }
                (Some(_), None) => drop(renewals.remove(&name.name)),
                (Some(old), Some(new)) => {
                    if let Some(sender) =
                        renewals.get(&name.name).filter(|_| old.renew_time != new.renew_time)
                    {
                        sender.send_replace(new.lease_duration_seconds);
                    }
                }
            }
        }
        // The runtime supervises this handler, but not its tasks.
        while let Some(result) = tasks.try_join_next() {
            if let Some(panic) = result.err().and_then(|error| error.try_into_panic().ok()) {
                std::panic::resume_unwind(panic);
            }
        }
    });
}

impl Checker {
    /// Judges one Node until its Lease is deleted. `renewals` has the Lease's duration.
    async fn follow(self: Arc<Self>, node: Text, mut renewals: watch::Receiver<Option<i64>>) {
        let (mut silence, mut has_lease, mut needs_event) = (Silence::default(), true, false);
        while has_lease {
            let before = silence;
            tokio::select! {
                biased;
                renewal = renewals.changed() => {
                    has_lease = renewal.is_ok();
                    silence.renewed(Instant::now(), *renewals.borrow_and_update());
                }
                Some((address, answer)) = self.check(&node, silence.next_check) => silence.checked(Instant::now(), address, answer),
            }
            if (silence.is_silent, silence.is_refusing) != (before.is_silent, before.is_refusing) {
                if silence.is_silent != before.is_silent {
                    log_verdict(&node, silence.is_silent);
                    needs_event = silence.is_silent;
                }
                self.context.update(|state| {
                    state.index.set_refusing(&node, silence.is_refusing);
                    state.set_silent(&node, silence.is_silent);
                });
            }
            // The leader may have died with the Node, so a standby emits the Event once it leads.
            needs_event = needs_event && !self.emit_event(&node);
            // A Node can die just after a renewal, but not twice in a row.
            if silence.unanswered_renewals > 1 {
                self.warned_of_unreachable.call_once(|| {
                    tracing::warn!(target: TARGET, node = &*node, "a live Node's kubelet cannot be reached, so {FLAG} ignores such Nodes; allow connections to its port");
                });
            }
        }
    }

    /// Checks a Node when that is due. Returns `None` if no check is due.
    async fn check(&self, node: &str, due: Option<Instant>) -> Option<(Option<SocketAddr>, Answer)> {
        sleep_until(due?).await;
        let _permit = self.sockets.acquire().await;
        let address = self.context.state.lock().index.kubelet(node).map(|(address, _)| *address);
        let Some(kubelet) = address else { return Some((None, Answer::Undecided)) };
        let answer = connection::check(kubelet).await.unwrap_or_else(|error| {
            self.warned_of_shortage.call_once(|| {
                tracing::warn!(target: TARGET, node, why = %error, "this process cannot open a connection, so {FLAG} skips checks; raise its limit on open files");
            });
            Answer::Undecided
        });
        // Without the watch, a renewal may only seem to be overdue.
        Some((
            address,
            if answer == Answer::None && self.leases.is_failing() { Answer::Undecided } else { answer },
        ))
    }

    /// Returns false if this replica does not lead.
    fn emit_event(&self, node: &Text) -> bool {
        let state = self.context.state.lock();
        let (Some(&controller), Some((address, uid))) = (state.running.first(), state.index.kubelet(node))
        else {
            return false;
        };
        let message = format!(
            "The Node does not renew its Lease, and {address} does not answer. Its pods are withdrawn from the Services that have enough other pods"
        );
        let (namespace, name, uid) = (Text::default(), node.clone(), uid.clone());
        let note = Note {
            kind: "Node",
            api_version: "v1",
            namespace,
            name,
            uid,
            warning: true,
            reason: "NodeSilent",
            message,
            controller,
        };
        self.events.send(note, None);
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

impl State {
    pub(crate) fn set_silent(&mut self, node: &Text, is_silent: bool) {
        let urgency = if is_silent { Urgency::REMOVAL } else { Urgency::Now };
        for (namespace, service) in self.index.set_silent(node, is_silent) {
            for controller in [Controller::Slices, Controller::Endpoints] {
                let key = Key::new(controller, &namespace, &service);
                self.enqueue(WorkItem::new(key, urgency, Event::NodeChanged).about(Some(node)));
            }
        }
    }
}

/// Shadow mode and `diff` check no Node, so they report the pods that they assume to be withdrawn.
pub(crate) fn warn_of_assumption(attempt: &Attempt, rules: &EndpointRules<'_>) {
    if let Some(pod) = rules.withdrawn().min_by_key(|pod| &pod.name) {
        let (name, node) = (&pod.name, pod.node.as_deref().unwrap_or_default());
        let message = format!(
            "Pod {name} is Ready but does not serve, so it was possibly withdrawn because its Node {node} is silent"
        );
        attempt.warn(Note::on(rules.service, Controller::Slices, "PossiblyWithdrawn", message), node);
    }
}
