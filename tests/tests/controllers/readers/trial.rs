//! Feeds the watch events of one Service to the models of EndpointSlice readers, such as kube-proxy. Records a `Harm` whenever a reader
//! ends up with wrong backends or briefly has none, and whenever a write breaks a rule of upstream's packing.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value;
use service_tests::eventually::eventually;
use service_tests::servers::api_server::ApiServer;

use super::objects::{Objects, PORT_NAME};
use super::packing::{self, Violation};
use super::rules::{Endpoint, KUBERESOLVER, Readers, ready_addresses};
use super::script::{Change, Step, generate};
use crate::faults::Events;
use crate::order::elements;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Symptom {
    /// The slices are correct, but the reader's backends are wrong.
    WrongBackends,
    /// The reader had no backend after some event, although there were ready pods before and after the step.
    NoBackends,
    /// The slice that kuberesolver uses has lost its last ready pod, and no other slice was written afterwards. With the same packing, that
    /// happens equally often with either controller.
    Stranded,
    /// The write could harm a reader for which we have no model.
    Packing(Violation),
}

pub(super) struct Harm {
    pub change: Change,
    /// Whether the change was made while no controller ran.
    pub at_takeover: bool,
    pub reader: &'static str,
    pub symptom: Symptom,
    /// The seed and the events of the step.
    pub details: String,
}

/// One run of a random sequence of changes, with either kube-controller-manager or our controller. A seed determines the sequence.
pub(super) struct Trial {
    namespace: String,
    script: [Vec<Step>; 3],
    objects: Objects,
    events: Events,
    readers: Readers,
    pub harms: Vec<Harm>,
}

impl Trial {
    pub(super) async fn create(server: &ApiServer, label: &str, seed: u64) -> Self {
        let namespace = format!("{label}-seed-{seed}");
        let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
        Self {
            script: generate(seed),
            objects: Objects::create(server, namespace.clone()).await,
            events: Events::follow(server, &slices).await,
            readers: Readers::default(),
            harms: Vec::new(),
            namespace,
        }
    }

    /// Applies the first step of `script[process]`. Call this before that controller process starts, so that it finds pending work.
    pub(super) async fn prepare(&mut self, process: usize) {
        self.objects.change_to(&self.script[process][0].workload).await;
    }

    /// Applies each step of `script[process]` while that controller process runs, and checks the readers after each step.
    pub(super) async fn run(&mut self, process: usize) {
        for (index, step) in std::mem::take(&mut self.script[process]).iter().enumerate() {
            self.objects.change_to(&step.workload).await;
            // A deleted Node is noticed only when a pod changes.
            if !step.workload.has_pods_without_node() {
                self.observe(step.change, index == 0).await;
            }
        }
    }

    /// Applies events until the slices list exactly the workload's endpoints, and then checks each reader.
    pub(super) async fn observe(&mut self, change: Change, at_takeover: bool) {
        let mut expected = self.objects.workload.endpoints();
        expected.sort();
        let wanted = ready_addresses(&expected);
        let may_be_empty = wanted.is_empty() || ready_addresses(self.readers.endpoints()).is_empty();
        let (mut symptoms, mut log) = (BTreeSet::new(), Vec::new());
        // Whether the last event with ready endpoints was a deletion.
        let mut ends_with_deletion = false;
        eventually(&format!("the slices of {} after {change:?}", self.namespace), async || {
            for event in self.events.take() {
                let slice = event["object"]["metadata"]["name"].as_str().unwrap();
                let (listed, is_deleted) = (endpoints_of(&event["object"]), event["type"] == "DELETED");
                let new = (!is_deleted).then_some(&listed[..]);
                if change.is_gradual()
                    && let Some(violation) = packing::check(&self.readers.slices, slice, new, &expected)
                {
                    symptoms.insert(("any reader", Symptom::Packing(violation)));
                }
                if listed.iter().any(|endpoint| endpoint.ready) {
                    ends_with_deletion = is_deleted;
                }
                let old = self.readers.apply(slice, &listed, is_deleted);
                log.push(format!(
                    "  {slice}: [{}] -> [{}]",
                    describe(&old),
                    new.map_or("deleted".into(), describe)
                ));
                for (reader, backends) in self.readers.backends() {
                    if backends.is_empty() && !may_be_empty {
                        symptoms.insert((reader, Symptom::NoBackends));
                    }
                }
            }
            let mut published: Vec<_> = self.readers.endpoints().cloned().collect();
            published.retain(|endpoint| endpoint.mirrored == self.objects.workload.is_selector_removed);
            published.sort();
            (published == expected).then_some(())
        })
        .await;

        for (reader, backends) in self.readers.backends() {
            let symptom = match reader {
                // It never has more than one slice's pods, and never drops its last ones.
                KUBERESOLVER if backends.is_subset(&wanted) || wanted.is_empty() => continue,
                KUBERESOLVER if !ends_with_deletion => Symptom::Stranded,
                _ if backends == wanted => continue,
                _ => Symptom::WrongBackends,
            };
            symptoms.insert((reader, symptom));
            log.push(format!("  {reader} has {backends:?} instead of {wanted:?}"));
        }
        if !symptoms.is_empty() {
            self.readers.restart();
        }
        for (reader, symptom) in symptoms {
            let details =
                format!("{}, {change:?}: {symptom:?} in {reader}\n{}", self.namespace, log.join("\n"));
            self.harms.push(Harm { change, at_takeover, reader, symptom, details });
        }
    }
}

fn endpoints_of(slice: &Value) -> Vec<Endpoint> {
    let port = elements(&slice["ports"]).find(|port| port["name"] == PORT_NAME);
    let Some(port) = port else { return Vec::new() };
    let port = u16::try_from(port["port"].as_u64().unwrap()).unwrap();
    let read = |endpoint: &Value| Endpoint {
        pod: endpoint["targetRef"]["name"].as_str().unwrap().to_owned(),
        address: SocketAddr::new(endpoint["addresses"][0].as_str().unwrap().parse().unwrap(), port),
        ready: endpoint["conditions"]["ready"] != false,
        serving: endpoint["conditions"]["serving"] != false,
        port_count: elements(&slice["ports"]).count(),
        mirrored: slice["metadata"]["ownerReferences"][0]["kind"] == "Endpoints",
    };
    elements(&slice["endpoints"]).map(read).collect()
}

fn describe(endpoints: &[Endpoint]) -> String {
    let describe = |Endpoint { pod, address, ready, .. }: &Endpoint| {
        format!("{pod} {address}{}", if *ready { "" } else { " (not ready)" })
    };
    endpoints.iter().map(describe).collect::<Vec<_>>().join(", ")
}
