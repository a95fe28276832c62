//! A simulated cluster. Each step applies manifests, calls the controllers' planners and stores what they would write.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use service_client::api::{Verb, Write as Request};
use service_client::objects::ObjectKind;
use service_client::objects::SliceWire;
use service_client::protobuf::ContentType;
use service_client::text::{Text, Uid};
use service_endpoints::cache::endpoints::EndpointsObject;
use service_endpoints::endpoints::plan as endpoints_plan;
use service_endpoints::mirroring::plan as mirroring_plan;
use service_endpoints::objects::{Service, Slice, SliceManager};
use service_endpoints::requests::endpoints as endpoints_request;
use service_endpoints::requests::slices::{SliceWrite, request};

use super::pods::Scheduler;
use super::report::{Step, Write};
use super::{lines, values};
use crate::explain::Snapshot;
use crate::explain::planned::{Pair, Planned, pairs};
use crate::input::apply::{Applied, Manifests};

/// The default limit on how many addresses of an Endpoints subset are mirrored.
const MAX_MIRRORED: usize = 1000;

/// A simulated cluster.
pub(super) struct World<'a> {
    pub(super) snapshot: Snapshot,
    pub(super) scheduler: Scheduler,
    pub(super) max_per_slice: usize,
    /// A callback that runs in each step, after each Service has been planned.
    pub(super) on_planned: &'a dyn Fn(),
    pub(super) steps: Vec<Step>,
    /// The number of objects written so far.
    pub(super) write_count: u64,
}

impl World<'_> {
    /// Returns a new resource version, which is higher than the resource version of any real object.
    fn next_version(&mut self) -> u64 {
        self.write_count += 1;
        (1 << 62) + self.write_count
    }

    /// Applies manifests to the current objects, and records the controllers' writes as a step.
    pub(super) fn step(&mut self, name: &str, manifests: Manifests) {
        if manifests.objects.iter().any(|(kind, _)| *kind == ObjectKind::Cidrs) {
            // The stored conditions describe the previous ranges, and would hide a finding.
            for status in self.snapshot.pools.iter_mut().filter_map(|pool| pool.status.as_mut()) {
                status.conditions.clear();
            }
        }
        let Applied { allocated, mut notes } = manifests.apply(&mut self.snapshot);
        let mut writes: Vec<Write> =
            allocated.iter().map(|(key, value)| values::allocation(&self.snapshot, key, *value)).collect();
        for (namespace, service) in self.services() {
            if self.snapshot.related.rejected.contains(&(namespace.to_string(), service.to_string())) {
                continue;
            }
            let mut controllers =
                [Self::reconcile_slices, Self::reconcile_endpoints, Self::reconcile_mirrors];
            // For a Service without a selector, the EndpointSlice controller runs last, because it looks at the mirrored slices to decide
            // whether to keep the slices of an earlier selector.
            if self
                .snapshot
                .index
                .service(&namespace, &service)
                .is_some_and(|service| service.selector.is_none())
            {
                controllers.rotate_left(1);
            }
            for reconcile in controllers {
                reconcile(self, &namespace, &service, &mut writes);
            }
            (self.on_planned)();
        }
        notes.extend(values::notes(&self.snapshot));
        self.steps.push(Step { name: name.to_owned(), writes, notes, ..Step::default() });
    }

    /// Returns the sorted names of all Services, and of Endpoints objects that have mirrored slices but no Service.
    fn services(&self) -> BTreeSet<(Text, Text)> {
        let by_namespace = self.snapshot.index.namespaces.iter();
        by_namespace
            .flat_map(|(namespace, in_namespace)| {
                let names = in_namespace.services.keys().chain(in_namespace.mirrors.keys());
                names.map(move |name| (Arc::clone(namespace), Arc::clone(name)))
            })
            .collect()
    }

    fn reconcile_slices(&mut self, namespace: &Text, name: &Text, out: &mut Vec<Write>) {
        let Some(service) = self.snapshot.index.service(namespace, name).cloned() else { return };
        let pods_known = self.snapshot.can_plan(&service);
        let planned = Planned::of_pods(&self.snapshot, &service, self.max_per_slice, pods_known);
        self.write_slices(namespace, name, planned.pairs, out);
    }

    fn reconcile_mirrors(&mut self, namespace: &Text, name: &Text, out: &mut Vec<Write>) {
        let Some(in_namespace) = self.snapshot.index.namespace(namespace) else { return };
        let slices = in_namespace.slices_of(SliceManager::Mirrors, name);
        let service: Option<&Arc<Service>> = in_namespace.services.get(name);
        let object = in_namespace.endpoints.get(name).filter(|object| {
            mirroring_plan::is_mirrored(object) && service.is_some_and(|service| service.selector.is_none())
        });
        let subsets = object.and_then(|object| object.subsets.clone());
        let writes = match (object, subsets) {
            (Some(object), Some(subsets)) => {
                mirroring_plan::plan(name, object, &subsets, slices, MAX_MIRRORED).writes
            }
            (Some(_), None) => return,
            (None, _) => mirroring_plan::remove(slices),
        };
        let pairs = pairs(slices, &writes);
        self.write_slices(namespace, name, pairs, out);
    }

    fn write_slices(&mut self, namespace: &Text, service: &Text, pairs: Vec<Pair>, out: &mut Vec<Write>) {
        for pair in pairs {
            let Some(message) = pair.change() else { continue };
            let write = match (&pair.old, &pair.new) {
                (Some(old), Some(new)) => SliceWrite::Update { old: Arc::clone(old), new: Slice::clone(new) },
                (Some(old), None) => SliceWrite::Delete(Arc::clone(old)),
                (None, Some(new)) => SliceWrite::Create(Slice::clone(new)),
                (None, None) => continue,
            };
            let Ok(sent) = request(ContentType::Json, namespace, &write) else { continue };
            let name = self.store_write(namespace, &write, &sent);
            let event_bytes = match &write {
                SliceWrite::Delete(old) => serialized_size(namespace, old),
                _ => sent.body.len(),
            };
            out.push(Write {
                verb: verb(sent.verb),
                kind: ObjectKind::Slices.name(),
                namespace: namespace.to_string(),
                name,
                service: format!("{namespace}/{service}"),
                message,
                lines: lines::diff(&pair),
                bytes: sent.body.len(),
                event_bytes,
                nodes: self.snapshot.index.nodes.len(),
            });
        }
    }

    /// Stores a write as the API server would, and returns the slice's name.
    fn store_write(&mut self, namespace: &Text, write: &SliceWrite, sent: &Request) -> String {
        if let SliceWrite::Delete(old) = write {
            self.snapshot.index.delete_slice(namespace, &old.name);
            return old.name.to_string();
        }
        let version = self.next_version();
        let mut object: Value = serde_json::from_slice(&sent.body).unwrap_or_default();
        if let SliceWrite::Create(new) = write {
            let prefix = new.generate_name.as_deref().unwrap_or_default();
            object["metadata"]["name"] = format!("{prefix}sim{}", self.write_count).into();
            object["metadata"]["uid"] = format!("sim-{}", self.write_count).into();
        }
        object["metadata"]["resourceVersion"] = version.to_string().into();
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if let Ok(wire) = serde_json::from_value::<SliceWire>(object) {
            self.snapshot.index.apply_slice(wire);
        }
        name
    }

    fn reconcile_endpoints(&mut self, namespace: &Text, name: &Text, out: &mut Vec<Write>) {
        let index = &self.snapshot.index;
        let Some(service) = index.service(namespace, name).cloned() else { return };
        let cached = index.endpoints(namespace, name).cloned();
        if !service.selects_pods() || !self.snapshot.can_plan(&service) {
            return;
        }
        let desired = endpoints_plan::of_service(index, &service);
        let Some(after) = endpoints_plan::after(cached.as_ref(), &desired, None) else { return };
        let (labels, annotations) = (&after.labels, &after.annotations);
        let sent = endpoints_request::put(
            ContentType::Json,
            namespace,
            name,
            cached.as_ref(),
            labels,
            annotations,
            &desired.subsets,
        );
        let Ok(sent) = sent else { return };
        let (ready, not_ready) = desired.subsets.iter().fold((0, 0), |(ready, not_ready), subset| {
            (ready + subset.ready.len(), not_ready + subset.not_ready.len())
        });
        let version = self.next_version();
        let uid = cached.map_or(Uid::from(format!("sim-{version}").as_str()), |cached| cached.uid);
        let object = EndpointsObject { uid, version, subsets: Some(Arc::new(desired.subsets)), ..after };
        self.snapshot.index.put_endpoints(namespace, name, object);
        let truncated = if desired.truncated { ", truncated" } else { "" };
        let message = format!("{ready} ready, {not_ready} not ready{truncated}");
        out.push(endpoints_write(namespace, name, &sent, message));
    }
}

fn endpoints_write(namespace: &Text, name: &Text, sent: &Request, message: String) -> Write {
    Write {
        verb: verb(sent.verb),
        kind: ObjectKind::Endpoints.name(),
        namespace: namespace.to_string(),
        name: name.to_string(),
        service: format!("{namespace}/{name}"),
        message,
        lines: Vec::new(),
        bytes: sent.body.len(),
        event_bytes: sent.body.len(),
        // Proxies watch only EndpointSlices.
        nodes: 0,
    }
}

fn verb(verb: Verb) -> &'static str {
    match verb {
        Verb::Create => "Create",
        Verb::Delete => "Delete",
        _ => "Update",
    }
}

/// The serialized size of an existing slice, in bytes.
fn serialized_size(namespace: &Text, slice: &Arc<Slice>) -> usize {
    let same = SliceWrite::Update { old: Arc::clone(slice), new: Slice::clone(slice) };
    request(ContentType::Json, namespace, &same).map_or(0, |sent| sent.body.len())
}
