//! The resources that CustomResourceDefinitions add at run time.
//!
//! The store keeps the objects of each resource in a table, and the set of tables is fixed when the store opens. Some tables are therefore
//! reserved for custom resources, and each definition is assigned one reserved table. The assignment is not stored: after a restart, the
//! definition of each table is inferred from the objects in that table.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::Value;

use super::kinds::crd::CustomResource;
use super::kinds::generic::Generic;
use super::resource_info::{ResourceInfo, Scope, SubresourceInfo, Verb};
use super::schema_defaults::SchemaDefaults;
use super::table::table_of;
use super::{View, object};
use crate::schema::{self, KindSchema};
use crate::store::{ResourceId, Stored};

/// The number of reserved tables. A table stays assigned to the same definition name until the lab restarts, so an open watch never
/// sees objects of another kind.
pub(super) const TABLES: u16 = 512;

/// One version of a custom resource. It is never freed, because requests and metrics hold static references to it.
pub(crate) struct ServedVersion {
    pub(crate) info: ResourceInfo,
    pub(crate) schema: &'static KindSchema,
}

struct Assignment {
    name: String,
    /// The revision of the definition; `None` once the definition is deleted.
    revision: Option<u64>,
    spec: Spec,
    storage: &'static ServedVersion,
    /// The served versions, starting with the storage version.
    versions: Vec<&'static ServedVersion>,
}

#[derive(Default)]
pub(crate) struct CustomResources {
    /// The first reserved table.
    first: u16,
    /// Lock order: code that needs both locks must lock the store first, and these tables second.
    tables: RwLock<BTreeMap<u16, Assignment>>,
}

impl CustomResources {
    pub(super) fn starting_at(first: u16) -> Self {
        Self { first, ..Self::default() }
    }

    /// The reserved tables, assigned or not.
    pub(crate) fn reserved(&self) -> impl Iterator<Item = ResourceId> + use<> {
        (self.first..self.first.saturating_add(TABLES)).map(ResourceId)
    }

    /// Returns the storage version of the custom resource in a table, or `None` for a built-in resource.
    pub(crate) fn storage(&self, id: ResourceId) -> Option<&'static ServedVersion> {
        if id.0 < self.first { None } else { Some(self.tables.read().get(&id.0)?.storage) }
    }

    /// Returns the named version of the custom resource in a table. Returns `None` if that version is not served or the resource is
    /// built in.
    pub(crate) fn version(&self, id: ResourceId, version: &str) -> Option<&'static ServedVersion> {
        self.tables.read().get(&id.0)?.versions.iter().copied().find(|served| served.info.version == version)
    }

    pub(crate) fn id(&self, group: &str, resource: &str) -> Option<ResourceId> {
        let tables = self.tables.read();
        let mut defined = tables.iter().filter(|(_, table)| table.revision.is_some());
        defined
            .find(|(_, table)| table.spec.group == group && table.spec.names.plural == resource)
            .map(|(id, _)| ResourceId(*id))
    }

    /// Returns the assigned tables. The tables of deleted definitions come last. They are included so that the garbage collector
    /// still deletes the dependents of their objects.
    pub(super) fn ids(&self) -> Vec<(ResourceId, &ResourceInfo)> {
        let tables = self.tables.read();
        let mut tables: Vec<_> = tables.iter().collect();
        tables.sort_by_key(|(_, table)| table.revision.is_none());
        tables.into_iter().map(|(id, table)| (ResourceId(*id), &table.storage.info)).collect()
    }

    /// Every served version of every definition.
    pub(crate) fn served(&self) -> Vec<&ResourceInfo> {
        let tables = self.tables.read();
        let defined = tables.values().filter(|table| table.revision.is_some());
        defined.flat_map(|table| table.versions.iter().copied()).map(|served| &served.info).collect()
    }

    /// Checks that a new definition can be served. If it cannot be served, the error gives the reason.
    pub(crate) fn admit(&self, name: &str, group: &str, kind: &str) -> Result<(), String> {
        let tables = self.tables.read();
        let mut others = tables.values().filter(|table| table.name != name);
        if others.clone().count() >= usize::from(TABLES) {
            return Err(format!(
                "the lab serves at most {TABLES} definitions; deleted definitions count until the lab restarts"
            ));
        }
        match others.find(|table| {
            table.revision.is_some() && table.spec.group == group && table.spec.names.kind == kind
        }) {
            Some(other) => Err(format!("kind {kind} is already defined by {}", other.name)),
            None => Ok(()),
        }
    }

    /// Updates the table assignments so that exactly these definitions are served. Only new and changed definitions are parsed.
    pub(super) fn sync(&self, view: &View<'_>, mut definitions: BTreeMap<&str, &Stored>) {
        let mut tables = self.tables.write();
        for table in tables.values_mut() {
            match definitions.remove(table.name.as_str()) {
                Some(stored) if table.revision != Some(stored.revision) => {
                    table.revision = Some(stored.revision);
                    let changed = Spec::of(stored).filter(|spec| *spec != table.spec);
                    if let Some(changed) = changed.and_then(|spec| Assignment::new(stored, spec)) {
                        *table = changed;
                    }
                }
                Some(_) => {}
                None => table.revision = None,
            }
        }
        for new in definitions.into_values().filter_map(|stored| Assignment::new(stored, Spec::of(stored)?)) {
            let free = || self.reserved().filter(|id| !tables.contains_key(&id.0));
            let first_object = |id: &ResourceId| view.list(*id, None, None).next();
            let previous_table = free().find(|id| {
                first_object(id).is_some_and(|stored| new.spec.defines(&object::parse(&stored.body)))
            });
            let table = previous_table.or_else(|| free().find(|id| first_object(id).is_none()));
            tables.extend(table.map(|id| (id.0, new)));
        }
    }
}

impl Assignment {
    fn new(stored: &Stored, spec: Spec) -> Option<Self> {
        let name = stored.name.to_string();
        let storage_version = spec.versions.iter().find(|version| version.storage)?;
        let storage = spec.serve(&name, storage_version);
        let others = spec.versions.iter().filter(|version| version.served && !version.storage);
        let versions = storage_version
            .served
            .then_some(storage)
            .into_iter()
            .chain(others.map(|version| spec.serve(&name, version)))
            .collect();
        Some(Self { name, revision: Some(stored.revision), spec, storage, versions })
    }
}

/// The parts of a definition that the lab reads.
#[derive(Deserialize, PartialEq)]
struct Spec {
    group: String,
    names: Names,
    scope: String,
    versions: Vec<Version>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct Names {
    kind: String,
    plural: String,
    singular: String,
    #[serde(rename = "shortNames")]
    short: Vec<String>,
    categories: Vec<String>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct Version {
    name: String,
    served: bool,
    storage: bool,
    subresources: Value,
    #[serde(deserialize_with = "read_schema")]
    schema: Schema,
}

/// The parts of a version's schema that the lab reads.
#[derive(Default, PartialEq)]
struct Schema {
    /// The top-level fields, and whether each field is an object.
    fields: Vec<(String, bool)>,
    defaults: Option<Arc<SchemaDefaults>>,
}

fn read_schema<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Schema, D::Error> {
    let schema = Value::deserialize(deserializer)?;
    let schema = &schema["openAPIV3Schema"];
    let properties = schema["properties"].as_object().into_iter().flatten();
    Ok(Schema {
        fields: properties.map(|(name, property)| (name.clone(), property["type"] == "object")).collect(),
        defaults: SchemaDefaults::of(schema).map(Arc::new),
    })
}

impl Spec {
    fn of(stored: &Stored) -> Option<Self> {
        serde_json::from_value(object::parse(&stored.body).get_mut("spec")?.take()).ok()
    }

    fn defines(&self, object: &Value) -> bool {
        let group = object["apiVersion"].as_str().and_then(|text| text.split('/').next());
        group == Some(self.group.as_str()) && object["kind"] == self.names.kind
    }

    fn serve(&self, definition: &str, version: &Version) -> &'static ServedVersion {
        let leak = |text: &String| -> &'static str { text.clone().leak() };
        let fields: Vec<_> =
            version.schema.fields.iter().map(|(name, is_object)| (name.as_str(), *is_object)).collect();
        // LoadBalancerPool is served through its definition, but its schema is built in.
        let built_in = schema::find(&self.group, &version.name, &self.names.kind)
            .filter(|_| self.group == service_api::crds::GROUP);
        let schema = built_in
            .unwrap_or_else(|| schema::untyped(&self.group, &version.name, &self.names.kind, &fields));
        let generic = Generic {
            namespaced: self.scope == "Namespaced",
            has_status: version.subresources.get("status").is_some(),
        };
        let storage = self.versions.iter().find(|version| version.storage);
        let info = ResourceInfo {
            group: schema.group,
            version: schema.version,
            kind: schema.kind,
            resource: leak(&self.names.plural),
            singular: leak(&self.names.singular),
            short_names: self.names.short.iter().map(leak).collect::<Vec<_>>().leak(),
            categories: self.names.categories.iter().map(leak).collect::<Vec<_>>().leak(),
            scope: if generic.namespaced { Scope::Namespaced } else { Scope::Cluster },
            verbs: Verb::ALL,
            subresources: if generic.has_status { &[SubresourceInfo::STATUS] } else { &[] },
            fields: &[],
            table: table_of(if self.group == service_api::crds::GROUP { schema.kind } else { "" }),
            strategy: Arc::new(CustomResource {
                definition: definition.to_owned(),
                generic,
                defaults: version.schema.defaults.clone().filter(|_| !version.storage),
                storage_defaults: storage.and_then(|storage| storage.schema.defaults.clone()),
            }),
            view_of: None,
            review: None,
        };
        Box::leak(Box::new(ServedVersion { info, schema }))
    }
}
