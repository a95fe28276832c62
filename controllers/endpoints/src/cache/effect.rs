//! Classifies how a change of a pod affects a Service that selects it. This module does no I/O.

use std::sync::Arc;

use super::pods::PodChange;
use crate::objects::Pod;

/// How a change of a pod affects a Service that selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The Service is not affected.
    None,
    /// Only the transition time of the pod's Ready condition changed. That needs no reconcile.
    TimestampOnly,
    /// No endpoint changes, but the Service is reconciled anyway, to update its trigger time (when it or one of its pods last changed).
    ReconcileOnly,
    /// An endpoint changes in a way that is not urgent. For example, it is added, becomes ready, or is removed while it is unready.
    Update,
    /// An endpoint that receives traffic is removed, becomes unready, or starts to terminate. Such a change is urgent.
    Removal,
}

impl Effect {
    /// The effect on a Service that selects the pod both before and after the change.
    #[must_use]
    pub(crate) fn of(change: &PodChange) -> Self {
        match (&change.old, &change.new) {
            (None, None) => Self::None,
            (Some(old), Some(new))
                if old == new && !change.services.iter().any(|(_, joined_or_left)| *joined_or_left) =>
            {
                Self::None
            }
            (Some(old), Some(new)) => Self::between(old, new),
            (Some(old), None) => Self::of_leaving(old),
            (None, Some(new)) => Self::of_joining(new),
        }
    }

    /// The effect on a Service that the pod joined or left.
    #[must_use]
    pub(crate) fn of_moving(change: &PodChange, selects_now: bool) -> Self {
        match (&change.old, &change.new) {
            (_, Some(new)) if selects_now => Self::of_joining(new),
            (Some(old), _) => Self::of_leaving(old),
            (None, Some(new)) => Self::of_leaving(new),
            (None, None) => Self::None,
        }
    }

    fn of_joining(pod: &Arc<Pod>) -> Self {
        if pod.can_be_endpoint() { Self::Update } else { Self::ReconcileOnly }
    }

    fn of_leaving(pod: &Arc<Pod>) -> Self {
        match (pod.can_be_endpoint(), pod.ready) {
            (false, _) => Self::ReconcileOnly,
            (true, true) => Self::Removal,
            // The pod gets no traffic, so its removal is not urgent.
            (true, false) => Self::Update,
        }
    }

    fn between(old: &Pod, new: &Pod) -> Self {
        let deletion_or_ips_changed = old.terminating != new.terminating || old.ips != new.ips;
        // A terminating pod triggers a reconcile even if only the transition time changed.
        let effect_of_time_change = if new.terminating { Self::ReconcileOnly } else { Self::TimestampOnly };
        if !old.can_be_endpoint() && !new.can_be_endpoint() {
            return if deletion_or_ips_changed || old.ready != new.ready {
                Self::ReconcileOnly
            } else {
                effect_of_time_change
            };
        }
        let only_time_changed = Pod { ready_since: old.ready_since, ..new.clone() } == *old;
        if only_time_changed {
            return effect_of_time_change;
        }
        let was_serving = old.can_be_endpoint() && old.ready;
        let stays_ready = new.can_be_endpoint() && new.ready && new.ips == old.ips;
        let stops_serving = !stays_ready || (new.terminating && !old.terminating);
        if was_serving && stops_serving { Self::Removal } else { Self::Update }
    }
}

#[cfg(test)]
mod tests {
    use smallvec::SmallVec;

    use super::*;

    fn pod(ready: bool, has_address: bool) -> Pod {
        let ips = if has_address {
            [service_client::text::Address::from("10.0.0.1")].into_iter().collect()
        } else {
            SmallVec::new()
        };
        Pod {
            name: "p".into(),
            uid: service_client::text::Uid::Absent,
            node: None,
            ips,
            hostname: None,
            subdomain: None,
            named_ports: Arc::new([]),
            ready_since: None,
            ready,
            terminating: false,
            finished: false,
        }
    }

    fn effect(old: Option<Pod>, new: Option<Pod>) -> Effect {
        Effect::of(&PodChange { old: old.map(Arc::new), new: new.map(Arc::new), services: SmallVec::new() })
    }

    #[test]
    fn a_pod_change_is_classified_by_its_effect_on_the_endpoint() {
        let (ready, unready, without_address) = (pod(true, true), pod(false, true), pod(false, false));
        let terminating = Pod { terminating: true, ..ready.clone() };
        let unready_terminating = Pod { terminating: true, ..unready.clone() };
        let finished = Pod { finished: true, ..ready.clone() };
        let with_new_ip = Pod {
            ips: [service_client::text::Address::from("10.0.0.2")].into_iter().collect(),
            ..ready.clone()
        };
        for (old, new, expected) in [
            (None, Some(&ready), Effect::Update),
            (None, Some(&unready), Effect::Update),
            (None, Some(&without_address), Effect::ReconcileOnly),
            (Some(&without_address), Some(&unready), Effect::Update),
            (Some(&unready), Some(&ready), Effect::Update),
            (Some(&ready), Some(&unready), Effect::Removal),
            (Some(&ready), Some(&terminating), Effect::Removal),
            (Some(&terminating), Some(&unready_terminating), Effect::Removal),
            (Some(&unready), Some(&unready_terminating), Effect::Update),
            (Some(&ready), Some(&finished), Effect::Removal),
            (Some(&ready), Some(&with_new_ip), Effect::Removal),
            (Some(&terminating), None, Effect::Removal),
            (Some(&unready_terminating), None, Effect::Update),
            (Some(&ready), Some(&ready), Effect::None),
        ] {
            assert_eq!(effect(old.cloned(), new.cloned()), expected, "{old:?} to {new:?}");
        }
    }
}
