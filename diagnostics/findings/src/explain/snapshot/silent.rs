//! Finds the silent Nodes from the Events of controllers that run with `--withdraw-unreachable-nodes`.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use service_api::keys::{NODE_ANSWERS, NODE_SILENT};

use super::Snapshot;
use crate::explain::report::EventSummary;
use crate::explain::wire::EventWire;

/// An Event about the start or the end of a Node's silence. Later Events are greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SilenceEvent {
    time: Timestamp,
    /// Times are whole seconds. An Event's name ends in a timestamp in nanoseconds, so the name breaks ties.
    name: String,
    is_silent: bool,
}

impl Snapshot {
    /// Remembers an Event about a Node, if it is the latest about that Node's silence.
    pub(super) fn add_node_event(&mut self, wire: EventWire) {
        let (node, name) = (wire.involved_object.name.clone(), wire.metadata.name.clone());
        let EventSummary { time, reason, .. } = wire.into();
        let is_silent = reason == NODE_SILENT;
        if let Ok(time) = time.parse()
            && (is_silent || reason == NODE_ANSWERS)
        {
            let event = SilenceEvent { time, name, is_silent };
            if self.silence_events.get(&node).is_none_or(|latest| *latest < event) {
                self.silence_events.insert(node, event);
            }
        }
    }

    /// Whether the snapshot shows which Nodes are silent. Without any Event about that, the Nodes' Events may not have been read.
    pub(crate) fn knows_silent_nodes(&self) -> bool {
        self.knows_nodes() && !self.silence_events.is_empty()
    }

    /// Stores the verdicts that still apply in the index.
    ///
    /// A controller that restarts reports no end of a verdict, so a later heartbeat of the Node ends it too. A Node that is not ready
    /// needs no verdict to be reported, unless pods on it are still Ready, as after an interrupted graceful shutdown. A deleted Node keeps
    /// its verdict, as it does in the controller.
    pub(super) fn find_silent_nodes(&mut self) {
        if !self.knows_silent_nodes() {
            return;
        }
        let groups = self.index.namespaces.values().flat_map(|namespace| namespace.pods.by_labels());
        let ready_pods = groups.flat_map(|(_, pods)| pods).filter(|pod| pod.ready);
        let with_ready_pods: BTreeSet<_> = ready_pods.filter_map(|pod| pod.node.clone()).collect();
        for (name, event) in self.silence_events.iter().filter(|(_, event)| event.is_silent) {
            let node = self.related.pools.nodes.get(name);
            if node.is_none_or(|node| {
                (node.failure().is_none() || with_ready_pods.contains(name.as_str()))
                    && node.heartbeat() <= Some(event.time)
            }) {
                self.index.set_silent(&name.as_str().into(), true);
            }
        }
    }
}
