//! The registry of kinds, and the generic verbs that work on all of them.
//!
//! This module defines the steps of a create, update, patch or delete, their order, and their transaction. It does not depend on
//! headers, media types or connections. It handles each kind through its [`resource_info::ResourceInfo`], and the kinds
//! themselves are in [`kinds`].

pub(crate) mod attempts;
pub(crate) mod custom;
pub mod error;
pub mod fields;
pub mod kinds;
pub mod ledger_index;
pub mod object;
pub(crate) mod options;
pub(crate) mod owner_index;
pub(crate) mod resource_info;
mod schema_defaults;
pub(crate) mod selectors;
pub(crate) mod strategy;
pub mod table;
pub(crate) mod target;
#[cfg(test)]
pub(crate) mod testing;
pub mod verbs;

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::schema::{self, KindSchema};
use crate::store::ResourceId;
use custom::CustomResources;
use parking_lot::RwLock;
use resource_info::ResourceInfo;

pub use ledger_index::{Allocation, LabIndex};
pub(crate) use target::Target;

/// A write transaction of the lab's store: `get`, `put`, `delete`, `index`.
pub type Tx<'a> = crate::store::Tx<'a, LabIndex>;

/// A read-only view of the lab's store.
pub(crate) type View<'a> = crate::store::View<'a, LabIndex>;

/// The lab's store.
pub type Store = crate::store::Store<LabIndex>;

/// The table of all kinds. A kind's index is its [`ResourceId`].
pub struct Registry {
    entries: Vec<ResourceInfo>,
    derived: Vec<Derived>,
    by_path: HashMap<(&'static str, &'static str), ResourceId>,
    pub(crate) custom: CustomResources,
    /// Maps an API group and resource to the warning that a client gets when it creates such an object.
    create_warnings: RwLock<Vec<((&'static str, &'static str), &'static str)>>,
    load_balancer_warning: OnceLock<&'static str>,
}

/// The values that are computed once for each `ResourceInfo`.
struct Derived {
    schema: &'static KindSchema,
    /// The prefix of each stored body.
    prefix: String,
    /// The resource that stores the objects: this resource itself, unless it is a view of another resource.
    stored: ResourceId,
}

impl Registry {
    /// Registers a warning that is returned whenever a client creates an object of this resource. Use it for resources that this lab does
    /// not act on.
    pub fn warn_on_create(&self, group: &'static str, resource: &'static str, warning: &'static str) {
        self.create_warnings.write().push(((group, resource), warning));
    }

    /// Registers a warning that is returned whenever a client gives a Service the type LoadBalancer. Only the first call has an effect.
    pub fn warn_about_load_balancers(&self, warning: &'static str) {
        self.load_balancer_warning.get_or_init(|| warning);
    }

    pub(crate) fn create_warning(&self, info: &ResourceInfo) -> Option<&'static str> {
        let warnings = self.create_warnings.read();
        warnings
            .iter()
            .find(|(resource, _)| *resource == (info.group, info.resource))
            .map(|(_, warning)| *warning)
    }

    /// Creates a registry of these kinds. A kind without a schema cannot be decoded, so it is omitted.
    pub(crate) fn new(entries: Vec<ResourceInfo>) -> Self {
        let mut out = Self {
            entries: Vec::new(),
            derived: Vec::new(),
            by_path: HashMap::new(),
            custom: CustomResources::default(),
            create_warnings: RwLock::default(),
            load_balancer_warning: OnceLock::new(),
        };
        let with_schemas = entries.into_iter().filter_map(|info| {
            let schema = schema::find(info.group, info.version, info.kind)?;
            Some((info, schema))
        });
        for (index, (info, schema)) in (0..).zip(with_schemas) {
            let prefix = format!("{{\"kind\":\"{}\",\"apiVersion\":\"{}\",", info.kind, info.api_version());
            out.by_path.insert((info.group, info.resource), ResourceId(index));
            out.entries.push(info);
            out.derived.push(Derived { schema, prefix, stored: ResourceId(index) });
        }
        for index in 0..out.entries.len() {
            let original =
                out.entries[index].view_of.and_then(|(group, resource, _)| out.id(group, resource));
            if let Some(original) = original {
                out.derived[index].stored = original;
            }
        }
        out.custom = CustomResources::starting_at(out.ids().last().map_or(0, |(id, _)| id.0 + 1));
        out
    }

    /// Returns the ID of the resource that stores the CustomResourceDefinitions.
    pub(crate) fn definitions(&self) -> Option<ResourceId> {
        self.id(kinds::crd::GROUP, kinds::crd::RESOURCE)
    }

    /// Reloads the stored CustomResourceDefinitions, so that their resources are served. A definition is ignored if a built-in resource
    /// has the same name.
    pub(crate) fn load_definitions(&self, store: &Store) {
        let Some(id) = self.definitions() else { return };
        let is_built_in = |name: &str| {
            name.split_once('.')
                .is_some_and(|(resource, group)| self.by_path.contains_key(&(group, resource)))
        };
        store.read(|view| {
            let definitions = view.list(id, None, None).filter(|stored| !is_built_in(&stored.name));
            self.custom.sync(view, definitions.map(|stored| (&*stored.name, &**stored)).collect());
        });
    }

    /// Every served version of every kind, custom resources included.
    pub(crate) fn served(&self) -> impl Iterator<Item = &ResourceInfo> {
        self.entries.iter().chain(std::iter::once(&self.custom).flat_map(CustomResources::served))
    }

    /// The built-in kinds, in table order.
    pub(crate) fn entries(&self) -> &[ResourceInfo] {
        &self.entries
    }

    /// Returns all kinds with their IDs.
    pub(crate) fn ids(&self) -> impl Iterator<Item = (ResourceId, &ResourceInfo)> {
        (0..)
            .map(ResourceId)
            .zip(&self.entries)
            .chain(std::iter::once(&self.custom).flat_map(CustomResources::ids))
    }

    /// Returns the kind with this ID, which must come from this registry.
    pub(crate) fn info(&self, id: ResourceId) -> &ResourceInfo {
        self.custom.storage(id).map_or_else(|| &self.entries[usize::from(id.0)], |served| &served.info)
    }

    /// Returns the schema of the kind with this ID.
    pub(crate) fn schema(&self, id: ResourceId) -> &'static KindSchema {
        self.custom.storage(id).map_or_else(|| self.derived[usize::from(id.0)].schema, |served| served.schema)
    }

    /// Returns the resource that stores the objects of `id`. The result differs from `id` if `id` is a view of another resource.
    pub(crate) fn stored(&self, id: ResourceId) -> ResourceId {
        self.derived.get(usize::from(id.0)).map_or(id, |derived| derived.stored)
    }

    /// Returns the prefix of each stored body of the kind: `kind` and `apiVersion`, including the comma after them.
    pub(crate) fn prefix(&self, id: ResourceId) -> &str {
        self.derived.get(usize::from(id.0)).map_or("", |derived| &derived.prefix)
    }

    /// Returns the ID of the resource with this group and plural name.
    pub fn id(&self, group: &str, resource: &str) -> Option<ResourceId> {
        self.by_path.get(&(group, resource)).copied().or_else(|| self.custom.id(group, resource))
    }

    /// Returns the ID of `kind`. Only the group in `api_version` is compared, not the version.
    pub(crate) fn id_of_kind(&self, api_version: &str, kind: &str) -> Option<ResourceId> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        self.ids().find(|(_, info)| info.group == group && info.kind == kind).map(|(id, _)| id)
    }

    /// Returns the names of the resources on disk, indexed by ID.
    pub(crate) fn storage_names(&self) -> Vec<String> {
        let reserved = (0..custom::TABLES).map(|table| format!("custom-{table}"));
        self.entries.iter().map(ResourceInfo::qualified_resource).chain(reserved).collect()
    }
}
