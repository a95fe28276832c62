//! Builds a [`Snapshot`] from any mix of stored objects and manifests.
//!
//! A stored object comes from a cluster and is taken as it is. A manifest is applied as an API server would apply it: it gets a namespace
//! and defaults, and is validated. A Service then gets its cluster IPs and node ports, and a workload gets ready pods.

pub(crate) mod apply;
mod custom;
mod layout;
mod references;
mod related;
pub(crate) mod strict;
mod template;
pub(crate) mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Error, Value};
use service_allocators::NodePortRange;
use service_allocators::pools::required_pool;
use service_api::errors::aggregate;
use service_api::service::spec_of;
use service_client::objects::ObjectKind;
use service_client::objects::partial;

use self::apply::Manifests;
pub use self::layout::{Layout, Set};
pub use self::strict::misspelled_custom_kind;
use self::workload::Workload;
use crate::explain::admission;
use crate::explain::code::{Code, IGNORE_ANNOTATION};
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::kind::kind_named;
use crate::explain::pools::PoolObjects;
use crate::explain::related::{ObjectId, Source};
use crate::explain::{Snapshot, Subject};

/// For [`Input::mark_related_missing`]: the Services outside the namespaces of the manifests.
pub const OTHER_SERVICES: &str = "Services of other namespaces";
/// For [`Input::mark_related_missing`]: the kind that shows whether the cluster has our webhook.
pub const WEBHOOK_CONFIGURATIONS: &str = "MutatingWebhookConfiguration";

/// An object in JSON, and where it was read.
#[derive(Clone, Copy)]
pub struct Object<'a> {
    pub(crate) group: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) json: &'a [u8],
    file: &'a str,
    line: usize,
    line_of: &'a dyn Fn(&str) -> usize,
    merged_at: Option<usize>,
}

impl<'a> Object<'a> {
    /// Creates an object with this API group and kind. `group` is empty for the core group.
    #[must_use]
    pub fn new(group: &'a str, kind: &'a str, json: &'a [u8]) -> Self {
        Self { group, kind, json, file: "", line: 0, line_of: &|_| 0, merged_at: None }
    }

    /// Adds the object's file and first line. `line_of` gives the line of a field, such as `spec.ports[0].port`.
    #[must_use]
    pub fn at(self, file: &'a str, line: usize, line_of: &'a dyn Fn(&str) -> usize) -> Self {
        Self { file, line, line_of, ..self }
    }

    /// Adds the line on which the next object starts, if no `---` separates the two.
    #[must_use]
    pub fn merged_at(self, line: Option<usize>) -> Self {
        Self { merged_at: line, ..self }
    }

    /// Describes the locations of an earlier definition, at `file` and `line`, and of this definition.
    fn describe_locations(&self, file: &str, line: usize) -> String {
        if file.is_empty() {
            return "more than once".to_owned();
        }
        format!("in {file}:{line} and in {}:{}", self.file, self.line)
    }
}

/// The metadata that distinguishes a stored object from a manifest. A stored object in a namespace has all of these fields.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ServerMetadata {
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
}

/// Collects objects in any order.
#[derive(Debug)]
pub struct Input {
    pub(crate) snapshot: Snapshot,
    pub(crate) manifests: Manifests,
    pub(crate) changes: Manifests,
    /// The workloads that come from a cluster. If the input has no pods, their templates are used instead.
    pub(crate) stored_workloads: BTreeMap<ObjectId, Workload>,
    pub(crate) namespace: String,
    /// Whether `namespace` is only a guess.
    assumes_namespace: bool,
    set: Set,
    replicas: usize,
    manifest_kinds: BTreeSet<ObjectKind>,
    /// Whether a ServicePool that only reserves is applied to a cluster.
    has_reserving_pool: bool,
}

impl Input {
    /// Creates an input that adds its objects to `snapshot`. Objects without a namespace are put in `namespace`.
    #[must_use]
    pub fn new(mut snapshot: Snapshot, namespace: &str) -> Self {
        snapshot.defer_pods();
        Self {
            snapshot,
            manifests: Manifests::default(),
            changes: Manifests::default(),
            stored_workloads: BTreeMap::new(),
            namespace: namespace.to_owned(),
            assumes_namespace: false,
            set: Set::default(),
            replicas: 0,
            manifest_kinds: BTreeSet::new(),
            has_reserving_pool: false,
        }
    }

    /// The stored objects read so far.
    pub fn snapshot(&mut self) -> &mut Snapshot {
        &mut self.snapshot
    }

    /// Whether a manifest of this kind was added.
    #[must_use]
    pub fn has_manifest(&self, kind: ObjectKind) -> bool {
        self.manifest_kinds.contains(&kind)
    }

    /// Whether a finding can depend on what enforces the rules: an object requires a pool, a Service's manifest meets a rule, or a
    /// ServicePool only reserves. Such a pool of the cluster counts only if `checks_all_pools` is true.
    #[must_use]
    pub fn depends_on_enforcer(&self, checks_all_pools: bool) -> bool {
        let snapshot = &self.snapshot;
        let mut manifests =
            self.manifests.services.iter().chain(&self.changes.services).map(|(_, service)| service);
        let has_rules =
            !snapshot.pools.is_empty() || !snapshot.port_ranges.is_empty() || !snapshot.node_ports.is_empty();
        let requires_pool =
            |service: &Service| required_pool(service.metadata.annotations.as_ref()).is_some();
        self.has_reserving_pool
            || (checks_all_pools && snapshot.has_reserving_pools())
            || !snapshot.related.required_pools.is_empty()
            || snapshot.services.values().any(requires_pool)
            || manifests.any(|service| has_rules || requires_pool(service))
    }

    /// The namespaces of the manifests added so far, and the namespaces of the known Services that those manifests refer to. Invalid
    /// namespace names are left out.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<String> {
        let (related, services) = (&self.snapshot.related, &self.snapshot.services);
        let workloads = self.manifests.workloads.values().chain(self.changes.workloads.values());
        let containers = workloads
            .flat_map(|workload| workload.profile.containers.iter().chain(&workload.profile.init_containers));
        let settings = containers
            .map(|container| &container.settings)
            .chain(related.config_maps.values().flat_map(BTreeMap::values));
        let in_settings = settings
            .flat_map(|settings| settings.services(""))
            .filter_map(|key| services.get_key_value(&key));
        let routed =
            related.references.values().flatten().filter_map(|to| services.get_key_value(&to.service));
        let defined = related.sources.keys().map(|id| &id.key).chain(related.config_maps.keys());
        defined
            .chain(in_settings.chain(routed).map(|(key, _)| key))
            .map(|(namespace, _)| namespace)
            .filter(|name| {
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            })
            .cloned()
            .collect()
    }

    /// Records that the namespace given to [`Self::new`] is only a default, which the user did not choose. Call this before adding objects.
    pub fn assume_namespace(&mut self) {
        self.assumes_namespace = true;
    }

    /// Records a path that was not read. Objects that are missing from the other files may be defined there.
    pub fn mark_path_unread(&mut self, path: &str) {
        self.snapshot.related.unread.get_or_insert_with(|| path.to_owned());
    }

    /// Records a manifest that could not be parsed. Objects that are missing from the files in the same folder may be defined there.
    pub fn mark_manifest_unparsable(&mut self, file: &str) {
        if let Some(folder) = std::path::Path::new(file).parent() {
            self.snapshot
                .related
                .unparsable_by_folder
                .entry(folder.to_owned())
                .or_insert_with(|| file.to_owned());
        }
    }

    /// Records that the cluster has no pod of the announcer, the node agent that announces load balancer addresses.
    pub fn mark_announcers_absent(&mut self) {
        self.snapshot.related.lacks_announcers = true;
    }

    /// Sets the API server's `--service-node-port-range`.
    pub fn set_node_port_range(&mut self, range: Option<NodePortRange>) {
        self.snapshot.related.node_ports = range;
    }

    /// The node port range that the ledger has published.
    pub fn published_range(&mut self) -> &mut crate::server_range::PublishedRange {
        &mut self.snapshot.related.published_range
    }

    /// Sets endpoint-health-controller's `--health-check-cidrs`.
    pub fn set_health_check_cidrs(&mut self, cidrs: Option<Vec<ipnet::IpNet>>) {
        self.snapshot.health.cidrs = cidrs;
    }

    /// Records that one of [`crate::explain::pools::KINDS`] could not be listed.
    pub fn mark_pools_incomplete(&mut self) {
        self.snapshot.related.pools.is_incomplete = true;
    }

    /// Records that a related kind could not be listed. A related kind, such as NetworkPolicy, has no variant in [`Kind`].
    pub fn mark_related_missing(&mut self, kind: &'static str, why: String) {
        self.snapshot.related.unreadable.push((kind, why));
    }

    /// Adds a stored object or a manifest, and distinguishes the two by their content. Unrelated kinds are ignored.
    ///
    /// # Errors
    /// If a field has the wrong type, or the manifests request more than [`MAX_PODS`] pods.
    pub fn add(&mut self, object: Object<'_>) -> Result<(), Error> {
        self.read(object, false)
    }

    /// Adds a manifest to apply on top of all other objects.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn add_change(&mut self, object: Object<'_>) -> Result<(), Error> {
        self.read(object, true)
    }

    /// Applies the manifests at time `now`, in seconds since 1970.
    #[must_use]
    pub fn finish(mut self, now: i64) -> Snapshot {
        self.snapshot.settle();
        self.snapshot.now = now;
        let subject = self.snapshot.subject();
        if !self.snapshot.knows(ObjectKind::Pods) && (subject.is_of_services() || *subject == Subject::All) {
            let mut workloads = self.stored_workloads;
            workloads.retain(|id, _| {
                !self.manifests.workloads.contains_key(id) && !self.changes.workloads.contains_key(id)
            });
            Manifests { workloads, ..Manifests::default() }.apply(&mut self.snapshot);
            // The simulated pods represent pods that already run, so the stored status and endpoints of their Services are still valid.
            self.snapshot.related.changed.clear();
        }
        self.manifests.apply(&mut self.snapshot);
        self.changes.apply(&mut self.snapshot);
        self.snapshot
    }

    fn batch(&mut self, is_change: bool) -> &mut Manifests {
        if is_change { &mut self.changes } else { &mut self.manifests }
    }

    fn read(&mut self, object: Object<'_>, is_change: bool) -> Result<(), Error> {
        if !self.set.contains(object) {
            return Ok(());
        }
        self.published_range().add(object.kind, object.json);
        if object.merged_at.is_some() {
            self.report_missing_separator(object)?;
        }
        if custom::is_checked(object.group, object.kind) && self.report_rejected_custom_resource(object)? {
            return Ok(());
        }
        let Some(kind) = kind_named(object.group, object.kind) else {
            return self.read_related(object, is_change);
        };
        if matches!(object.kind, "Node" | "ServicePool" | "NodePortRange" | "ServiceCIDR")
            && !object.file.is_empty()
        {
            self.report_replaced(object, &strict::parse(object.json)?, is_change);
        }
        if matches!(kind, ObjectKind::Cidrs | ObjectKind::NodePortRanges) {
            // Findings are reported on these objects, so their location and their ignore annotation must be recorded.
            self.record_source(object, &strict::parse(object.json)?);
        }
        let namespaced = matches!(
            kind,
            ObjectKind::Services | ObjectKind::Pods | ObjectKind::Endpoints | ObjectKind::Slices
        );
        let is_arriving_pool =
            kind == ObjectKind::Pools && self.snapshot.is_from_server && !object.file.is_empty();
        if (is_change && !namespaced) || is_arriving_pool {
            let mut alone = Snapshot::new(Subject::All);
            alone.add(kind, object.json)?;
            if alone.has_reserving_pools() {
                // An export that was saved from a cluster has a UID, and so no recorded source yet.
                self.record_source(object, &strict::parse(object.json)?);
                self.has_reserving_pool = true;
            }
            self.batch(is_change).objects.push((kind, object.json.to_vec()));
            return Ok(());
        }
        if !namespaced || (!is_change && self.snapshot.is_from_server && object.file.is_empty()) {
            return self.snapshot.add(kind, object.json);
        }
        let server_metadata: ServerMetadata = partial::metadata(object.json)?;
        let specifies_namespace = server_metadata.namespace.is_some_and(|namespace| !namespace.is_empty());
        if !is_change && specifies_namespace && server_metadata.uid.is_some_and(|uid| !uid.is_empty()) {
            if kind == ObjectKind::Services {
                let value = strict::parse(object.json)?;
                self.record_source(object, &value);
                self.report_replaced(object, &value, is_change);
            }
            // An edited dump may have nulls, which kubectl accepts.
            return self.snapshot.add(kind, object.json).or_else(|error| {
                let value = strict::parse(object.json)?;
                let is_read =
                    value["metadata"]["name"].is_string() && self.read_stored(kind, &value, false).is_ok();
                is_read.ok_or(error)
            });
        }
        let mut value = strict::parse(object.json)?;
        let id = self.record_source(object, &value);
        if kind == ObjectKind::Services && value["spec"]["selector"]["matchLabels"].is_object() {
            return Err(Error::custom(
                "spec.selector.matchLabels: a Service has no matchLabels; put the labels directly under spec.selector",
            ));
        }
        if kind == ObjectKind::Services && strict::is_foreign_service(&value) {
            return Err(Error::custom(
                "it has no apiVersion, and its spec has no field of a Kubernetes Service",
            ));
        }
        // Objects in a dump that was edited or written by hand may have no UID, so stored objects are also recognized by other fields.
        let is_stored = match kind {
            ObjectKind::Pods => value["status"].as_object().is_some_and(|status| !status.is_empty()),
            ObjectKind::Services => {
                value["spec"]["clusterIP"].is_string()
                    && (server_metadata.resource_version.is_some() || value["status"].is_object())
            }
            _ => server_metadata.resource_version.is_some(),
        };
        if (is_stored || kind != ObjectKind::Pods)
            && let Some(fields) = value.as_object_mut()
            && let Some(metadata) =
                fields.entry("metadata").or_insert_with(|| serde_json::json!({})).as_object_mut()
        {
            metadata.insert("namespace".to_owned(), id.key.0.as_str().into());
        }
        let read = if is_stored && (!is_change || kind == ObjectKind::Pods) {
            self.read_stored(kind, &value, is_change)
        } else {
            self.read_manifest(kind, object, id, &value, is_change)
        };
        // On failure, decode the original text again, because only an error from that text has a position in the file.
        read.or_else(|error| Snapshot::new(Subject::All).add(kind, object.json).and(Err(error)))
    }

    /// Validates the manifest of a pool or a range, and reports its mistakes. Returns whether the API server would reject the manifest.
    fn report_rejected_custom_resource(&mut self, object: Object<'_>) -> Result<bool, Error> {
        let server_metadata: ServerMetadata = partial::metadata(object.json)?;
        if server_metadata.uid.is_some() {
            return Ok(false);
        }
        let value = strict::parse(object.json)?;
        let id = self.record_source(object, &value);
        let found = custom::findings(object.kind, &value);
        let is_rejected = !found.is_empty();
        self.report_at(object, &id, found);
        let related = &mut self.snapshot.related;
        related.pools.is_incomplete |= is_rejected && PoolObjects::reads(object.group, object.kind);
        related.has_allocation_policy_manifests |= matches!(object.kind, "ServicePool" | "NodePortRange");
        Ok(is_rejected)
    }

    /// Reports a missing `---`. Concatenated `kubectl get` output has no separators either, but is exempt because it is not meant to be
    /// applied.
    fn report_missing_separator(&mut self, object: Object<'_>) -> Result<(), Error> {
        let value = strict::parse(object.json)?;
        if value["metadata"]["uid"].is_null() && value["metadata"]["resourceVersion"].is_null() {
            let id = self.record_source(object, &value);
            let finding = Code::MissingSeparator.problem(format!(
                "No `---` separates this {} from the next object, so kubectl would not create it.",
                id.kind
            ));
            self.snapshot.related.findings.entry(id).or_default().push((finding, object.merged_at));
        }
        Ok(())
    }

    fn read_stored(&mut self, kind: ObjectKind, value: &Value, is_change: bool) -> Result<(), Error> {
        let json = serde_json::to_vec(value)?;
        if !is_change {
            return self.snapshot.add(kind, &json);
        }
        Snapshot::new(Subject::All).add(kind, &json)?;
        self.changes.objects.push((kind, json));
        Ok(())
    }

    fn read_manifest(
        &mut self,
        kind: ObjectKind,
        object: Object<'_>,
        id: ObjectId,
        value: &Value,
        is_change: bool,
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(value)?;
        self.manifest_kinds.insert(kind);
        let (round_tripped, errors) = match kind {
            ObjectKind::Pods => return self.read_workload(object, id, value, is_change),
            ObjectKind::Services => {
                let service: Service = service_client::objects::stored::from_slice(&json)?;
                self.report_unknown_fields(
                    object,
                    &id,
                    strict::unknown_fields(value, &serde_json::to_value(&service)?),
                );
                if let Some(source) = self.snapshot.related.sources.get_mut(&id) {
                    source.fields =
                        ["spec.selector", "spec.ports"].map(|field| (field, (object.line_of)(field))).into();
                }
                self.report_duplicate_service(object, &id, &service, is_change);
                self.batch(is_change).services.push((id.key, service));
                return Ok(());
            }
            ObjectKind::Endpoints => {
                let mut endpoints: Endpoints = serde_json::from_slice(&json)?;
                let round_tripped = serde_json::to_value(&endpoints)?;
                service_api::endpoints::default(&mut endpoints);
                (round_tripped, service_api::endpoints::validate_create(&endpoints))
            }
            _ => {
                let mut slice: EndpointSlice = serde_json::from_slice(&json)?;
                let round_tripped = serde_json::to_value(&slice)?;
                service_api::endpointslice::default(&mut slice);
                (round_tripped, service_api::endpointslice::validate_create(&slice))
            }
        };
        self.report_unknown_fields(object, &id, strict::unknown_fields(value, &round_tripped));
        if !errors.is_empty() {
            self.snapshot.related.report(id, admission::rejection(object.kind, &aggregate(&errors)));
        }
        self.report_replaced(object, value, is_change);
        self.batch(is_change).objects.push((kind, json));
        Ok(())
    }

    /// Reports a Service that is defined a second time in the same batch of manifests.
    fn report_duplicate_service(
        &mut self,
        object: Object<'_>,
        id: &ObjectId,
        service: &Service,
        is_change: bool,
    ) {
        let own_file = self.snapshot.index.shared.texts.text(object.file);
        let batch = self.batch(is_change);
        let location = (own_file, object.line, batch.services.len());
        let Some((file, line, earlier)) = batch.service_locations.insert(id.key.clone(), location) else {
            return;
        };
        let is_different = spec_of(&batch.services[earlier].1).selector != spec_of(service).selector;
        let locations = object.describe_locations(&file, line);
        let message = format!("The Service is defined {locations}. Only the last definition is checked.");
        // Definitions in separate files are usually alternatives. But different selectors in the same folder suggest that a file was copied
        // for other pods and the Service was not renamed.
        let same_directory = Path::new(&*file).parent() == Path::new(object.file).parent();
        let is_mistake = *file == *object.file || (same_directory && is_different);
        self.snapshot.related.redefined.extend(is_different.then(|| id.key.clone()));
        let code = Code::DuplicateService;
        let finding =
            if is_mistake { code.warning(message) } else { code.note(message).with_fix(Fix::OneEnvironment) };
        self.snapshot.related.report(id.clone(), finding);
    }

    /// The namespace to use for the objects of `file` that have no namespace, and whether that namespace is only a guess.
    fn namespace_of(&self, file: &str) -> (&str, bool) {
        match self.set.namespaces.get(file) {
            Some((namespace, is_guess)) => (namespace, *is_guess),
            None => (&self.namespace, self.assumes_namespace),
        }
    }

    fn identify(&self, object: Object<'_>, value: &Value) -> ObjectId {
        identify(object.kind, value, self.namespace_of(object.file).0)
    }

    /// Whether the object comes from a server and a file has already replaced it.
    fn is_overridden(&self, object: Object<'_>, id: &ObjectId) -> bool {
        object.file.is_empty() && self.snapshot.related.is_from_file(id)
    }

    /// Records where the object was read.
    fn record_source(&mut self, object: Object<'_>, value: &Value) -> ObjectId {
        let id = self.identify(object, value);
        let has_namespace = value["metadata"]["namespace"].as_str().is_some_and(|name| !name.is_empty());
        let source = Source {
            file: self.snapshot.index.shared.texts.text(object.file),
            line: object.line,
            fields: Vec::new(),
            assumes_namespace: !has_namespace && self.namespace_of(object.file).1,
            ignored: value["metadata"]["annotations"][IGNORE_ANNOTATION]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        };
        if !self.is_overridden(object, &id) {
            self.snapshot.related.set_source(&id, source);
        }
        id
    }

    fn report_unknown_fields(&mut self, object: Object<'_>, id: &ObjectId, paths: Vec<String>) {
        let findings = paths
            .into_iter()
            .take(strict::MAX_UNKNOWN_FIELDS)
            .map(|path| (strict::unknown_field(&path), path));
        self.report_at(object, id, findings);
    }

    /// Records findings, each at the line of its field.
    fn report_at(
        &mut self,
        object: Object<'_>,
        id: &ObjectId,
        found: impl IntoIterator<Item = (Finding, String)>,
    ) {
        for (finding, path) in found {
            let findings = self.snapshot.related.findings.entry(id.clone()).or_default();
            findings.push((finding, Some((object.line_of)(&path))));
        }
    }
}

/// The kind, namespace and name of an object. `namespace` is used if the object does not specify a namespace.
fn identify(kind: &str, value: &Value, namespace: &str) -> ObjectId {
    let text = |field: &str| value["metadata"][field].as_str().filter(|text| !text.is_empty());
    let name = text("name").map(ToOwned::to_owned).or_else(|| Some(format!("{}sim", text("generateName")?)));
    let namespace = text("namespace").unwrap_or(namespace);
    ObjectId::new(
        kind,
        if references::is_cluster_scoped(kind) { "" } else { namespace },
        &name.unwrap_or_default(),
    )
}
