//! One Service's part of a table.

use crate::{
    nft::{
        model::{Container, Element, Fragment, Key, Verdict},
        shared::SharedPart,
    },
    rank::{Outcome, Rank},
    scheduler::Scheduler,
};

/// Everything that a Service contributes to a table, searchable by key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Part {
    /// When the Service was created. If two Services with endpoints have the same external address and port, the older one gets the traffic.
    pub(crate) created: i64,
    /// The Service's chains, sets and elements.
    pub(crate) fragment: Fragment,
    /// The Service's routes and affinity chains, if the table has the layout in which Services share chains.
    pub(crate) shared: SharedPart,
    /// The scheduler that replaces the random choices in `fragment`.
    pub(crate) scheduler: Scheduler,
}

impl Part {
    pub(crate) fn new(
        created: i64,
        mut fragment: Fragment,
        mut shared: SharedPart,
        scheduler: Scheduler,
    ) -> Self {
        let elements = &mut fragment.elements;
        elements.sort_by_key(|element| (element.key, element.container));
        elements.dedup_by_key(|element| (element.key, element.container));
        elements.shrink_to_fit();
        fragment.chains.shrink_to_fit();
        shared.routes.sort_by_key(|route| route.frontend);
        shared.routes.dedup_by_key(|route| route.frontend);
        shared.routes.shrink_to_fit();
        Self { created, fragment, shared, scheduler }
    }

    /// The keys that the Service claims, meaning the keys of its elements and routes. A key may occur more than once.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        let routes = self.shared.routes.iter().map(|route| route.frontend);
        self.fragment.elements.iter().map(|element| element.key).chain(routes)
    }

    pub(super) fn claims(&self, key: Key) -> bool {
        !self.elements(key).is_empty() || self.shared.route(key).is_some()
    }

    /// The Service's elements with this key, in all containers.
    pub(super) fn elements(&self, key: Key) -> &[Element] {
        let all = &self.fragment.elements;
        &all[all.partition_point(|element| element.key < key)
            ..all.partition_point(|element| element.key <= key)]
    }

    /// Returns the rank of the Service's claim to `key`.
    pub(super) fn rank(&self, key: Key) -> Rank {
        let cluster_ip = matches!(key, Key::AddressAndPort(ip, ..)
            if self.elements(Key::Address(ip)).iter().any(|element| element.container == Container::ClusterIps));
        let unserved = self.elements(key).iter().find(|element| {
            matches!(element.container, Container::NoEndpointServices | Container::NoEndpointNodePorts)
        });
        let outcome = match unserved.map(|element| &element.verdict) {
            None => Outcome::Served,
            Some(Some(Verdict::Drop)) => Outcome::Dropped,
            Some(_) => Outcome::Rejected,
        };
        Rank { is_external: !cluster_ip, outcome, created: self.created }
    }
}
