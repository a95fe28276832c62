//! Given a wrong Service name, finds the Service that was probably meant.

use foldhash::HashMap;
use k8s_openapi::api::core::v1::Service;
use service_api::service::{ports, spec_of};

use crate::explain::related::Key;
use crate::explain::snapshot::Snapshot;

/// The maximum number of Services compared per index entry.
const MAX_CANDIDATES: usize = 20;

type Entries<'a> = Vec<(&'a Key, &'a Service)>;

#[derive(Default)]
pub(super) struct Names<'a> {
    by_name: HashMap<&'a str, Entries<'a>>,
    /// Services by namespace and by each word of their name. The empty word maps to all Services of the namespace.
    by_word: HashMap<(&'a str, &'a str), Entries<'a>>,
    /// Services by namespace and port.
    port_users: HashMap<(&'a str, i32), Entries<'a>>,
}

/// Splits a name into words, and omits the words that only indicate the kind of object, such as `svc`.
pub(crate) fn words(name: &str) -> Vec<&str> {
    let kinds = [
        "service",
        "svc",
        "srv",
        "deployment",
        "deploy",
        "depl",
        "pod",
        "clusterip",
        "nodeport",
        "servicemonitor",
    ];
    name.split(['-', '_']).filter(|word| !kinds.contains(word)).collect()
}

impl<'a> Names<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        let mut index = Self::default();
        for entry @ ((namespace, name), service) in &snapshot.services {
            index.by_name.entry(name).or_default().push(entry);
            for word in words(name).into_iter().chain([""]) {
                index.by_word.entry((namespace, word)).or_default().push(entry);
            }
            for port in ports(spec_of(service)) {
                index.port_users.entry((namespace, port.port)).or_default().push(entry);
            }
        }
        index
    }

    pub(super) fn has_namespace(&self, namespace: &str) -> bool {
        self.by_word.contains_key(&(namespace, ""))
    }

    pub(super) fn with_port(&self, namespace: &'a str, port: u16) -> Option<&'a Key> {
        Some(self.port_users.get(&(namespace, port.into()))?.first()?.0)
    }

    /// Returns the Service of this name in `preferred_namespace`, or else in any other namespace.
    pub(super) fn anywhere(&self, name: &str, preferred_namespace: &str) -> Option<&'a Key> {
        let services = self.by_name.get(name)?;
        Some(services[services.binary_search_by_key(&preferred_namespace, |(key, _)| &key.0).unwrap_or(0)].0)
    }

    /// A Service whose name differs from `name` by a typo or by a word such as `svc`. If the Service has `port`, its name may also differ
    /// by other words.
    pub(super) fn similar(&self, namespace: &'a str, name: &'a str, port: Option<u16>) -> Option<&'a Key> {
        let wanted = words(name);
        let lists = wanted.iter().chain(&[""]).filter_map(|word| self.by_word.get(&(namespace, *word)));
        let scored = lists.flat_map(|list| list.iter().take(MAX_CANDIDATES)).filter_map(|(key, service)| {
            let candidate = words(&key.1);
            let is_subset = |subset: &[&str], superset: &[&str]| {
                !subset.is_empty() && subset.iter().all(|word| superset.contains(word))
            };
            let has_port = port.map(|port| {
                ports(spec_of(service)).iter().any(|service_port| service_port.port == i32::from(port))
            });
            let is_typo = name.len() > 2
                && name.len().abs_diff(key.1.len()) <= 2
                && strsim::osa_distance(name, &key.1) <= 1 + usize::from(name.len() > 7);
            let is_variant = match has_port {
                Some(has_port) => {
                    has_port
                        && (is_subset(&candidate, &wanted)
                            || is_subset(&wanted, &candidate)
                            || candidate.last() == wanted.last())
                }
                None => !wanted.is_empty() && candidate.ends_with(&wanted),
            };
            (candidate == wanted || is_variant || (is_typo && has_port != Some(false)))
                .then(|| (strsim::osa_distance(name, &key.1), *key))
        });
        scored.min().map(|(_, key)| key)
    }
}
