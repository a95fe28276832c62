//! Reads workloads, routes, policies, ConfigMaps and custom resources. The findings need these kinds, but the controllers do not read them.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use serde::de::Error as _;
use serde_json::{Error, Value};
use service_allocators::pools::REQUIRE_POOL;
use service_api::keys;
use service_client::objects::MetaWire;

use super::workload::{self, MAX_PODS, Workload};
use super::{Input, Object, layout, references, strict, template};
use crate::explain::code::Code;
use crate::explain::pools::{PoolObjects, has_variable};
use crate::explain::profile::{Settings, injection};
use crate::explain::related::{NamespaceRequirement, ObjectId};

impl Input {
    pub(super) fn read_related(&mut self, object: Object<'_>, is_change: bool) -> Result<(), Error> {
        let Object { group, kind, json, .. } = object;
        if (group, kind) == ("", "Namespace") {
            let value = strict::parse(json)?;
            let metadata: MetaWire = strict::field(&value, &["metadata"])?;
            if injection(&value["metadata"]) == Some(true) {
                self.snapshot.related.injected_namespaces.insert(metadata.name.clone());
            }
            let (required, is_from_file) =
                (&mut self.snapshot.related.required_pools, !object.file.is_empty());
            if let Some(pool) = value["metadata"]["annotations"].get(REQUIRE_POOL)
                && (is_from_file || !required.contains_key(&metadata.name))
            {
                let pool = pool.as_str().unwrap_or_default().to_owned();
                required.insert(metadata.name.clone(), NamespaceRequirement { pool, is_from_file });
            }
            let labels = self.snapshot.related.namespace_labels.entry(metadata.name.clone()).or_default();
            for (key, value) in metadata.labels.into_map() {
                if !object.file.is_empty() || !labels.contains_key(&key) {
                    labels.insert(key, value);
                }
            }
            labels.insert(keys::NAMESPACE_NAME.to_owned(), metadata.name);
            return Ok(());
        }
        if (group, kind) == ("", "ConfigMap") {
            let value = strict::parse(json)?;
            self.report_replaced(object, &value, is_change);
            let key = self.identify(object, &value).key;
            self.snapshot.related.config_maps.insert(key, Settings::of_config_map(&value));
            return Ok(());
        }
        let misspelled =
            strict::misspelled_kind(group, kind).or_else(|| strict::misspelled_custom_kind(group, kind));
        let is_networking_kind = references::can_read(group, kind);
        let is_policy = kind.ends_with("NetworkPolicy");
        if misspelled.is_none()
            && !is_networking_kind
            && !is_policy
            && strict::is_built_in(group)
            && !workload::KINDS.contains(&kind)
        {
            return Ok(());
        }
        let value = strict::parse(json)?;
        let id = self.identify(object, &value);
        if let Some(message) = misspelled {
            self.record_source(object, &value);
            self.snapshot.related.pools.is_incomplete |= !strict::is_built_in(group);
            self.snapshot.related.report(id, Code::UnknownKind.problem(message));
        } else if PoolObjects::reads(group, kind) {
            self.report_replaced(object, &value, is_change);
            self.read_pool(object, id, &value, is_change);
        } else if is_networking_kind {
            self.report_replaced(object, &value, is_change);
            self.read_networking(object, id, &value)?;
        } else if is_policy {
            references::record_plugin_policy(&mut self.snapshot.related, id);
        } else if strict::is_built_in(group) || workload::is_custom_workload(&value) {
            self.read_workload(object, id, &value, is_change)?;
        } else if !layout::namespaces::applies_only(&value["spec"], &self.set.local_folders) {
            self.snapshot.related.scaled_by_others.extend(workload::scaled_by(&value, &id.key.0));
            self.snapshot.related.operators.add(group, kind, id.key, &value["spec"]);
        }
        Ok(())
    }

    fn read_pool(&mut self, object: Object<'_>, id: ObjectId, value: &Value, is_change: bool) {
        let name = format!("{} {}", id.kind, id.key.1);
        if self
            .snapshot
            .related
            .pool_ids
            .get(&name)
            .is_some_and(|earlier| self.is_overridden(object, earlier))
        {
            return;
        }
        self.record_source(object, value);
        let related = &mut self.snapshot.related;
        related.has_pool_manifests |= is_change || value["metadata"]["uid"].is_null();
        if has_variable(&value["spec"].to_string()) {
            related.pools.is_incomplete = true;
        } else if let Err(error) = related.pools.add(object.kind, object.json) {
            related
                .pool_errors
                .insert(id.clone(), Code::PoolInvalid.problem(format!("It cannot be read: {error}.")));
        }
        related.pool_ids.insert(name, id);
    }

    fn read_networking(&mut self, object: Object<'_>, id: ObjectId, value: &Value) -> Result<(), Error> {
        if self.is_overridden(object, &id) {
            if object.kind == "NetworkPolicy" {
                references::record_replaced_policy(&mut self.snapshot.related, id, value)?;
            }
            return Ok(());
        }
        self.record_source(object, value);
        if value["metadata"]["uid"].is_null() {
            let unknown = match object.kind {
                "Ingress" => strict::unknown_fields_of::<Ingress>(value),
                "NetworkPolicy" => strict::unknown_fields_of::<NetworkPolicy>(value),
                _ => Vec::new(),
            };
            self.report_unknown_fields(object, &id, unknown);
            self.report_at(object, &id, template::removed_version(object.kind, value));
        }
        references::read(&mut self.snapshot.related, id, value)
    }

    pub(super) fn read_workload(
        &mut self,
        object: Object<'_>,
        id: ObjectId,
        value: &Value,
        is_change: bool,
    ) -> Result<(), Error> {
        let Some(mut workload) = Workload::read(&id.kind, value, is_change || self.snapshot.is_from_server)?
        else {
            if let Some(labels) = workload::hook_labels(&id.kind, value) {
                self.snapshot
                    .related
                    .hooks
                    .entry(id.key.0)
                    .or_default()
                    .push((format!("{} {}", id.kind, id.key.1), labels));
            }
            return Ok(());
        };
        self.record_source(object, value);
        self.report_replaced(object, value, is_change);
        if let Some(service) = workload.service_name() {
            references::record_stateful_set(&mut self.snapshot.related, id.clone(), service);
        }
        if !is_change
            && (value["metadata"]["uid"].is_string() || value["status"]["observedGeneration"].is_number())
        {
            workload.stored = true;
            self.snapshot.related.templates.insert(id.clone(), workload.template());
            self.stored_workloads.insert(id, workload);
            return Ok(());
        }
        self.replicas = self.replicas.saturating_add(workload.replicas.unwrap_or(1));
        if self.replicas > MAX_PODS {
            return Err(Error::custom(format!(
                "spec.replicas: the manifests exceed the limit of {MAX_PODS} simulated pods"
            )));
        }
        self.report_unknown_fields(
            object,
            &id,
            strict::unknown_port_fields(value, workload::template_path(&id.kind)),
        );
        self.report_at(object, &id, template::findings(&id.kind, value));
        if memchr::memmem::find(object.json, b"kubectl label").is_some() {
            self.snapshot
                .related
                .self_labeling
                .insert((id.key.0.clone(), format!("{} {}", id.kind, id.key.1)));
        }
        self.batch(is_change).workloads.insert(id, workload);
        Ok(())
    }

    /// Reports an object from a file if it replaces a different definition of the same object in the same batch of manifests.
    pub(super) fn report_replaced(&mut self, object: Object<'_>, value: &Value, is_change: bool) {
        // Objects with a generated name replace nothing.
        if object.file.is_empty() || value["metadata"]["name"].is_null() {
            return;
        }
        let (id, metadata) = (self.identify(object, value), &value["metadata"]);
        let content =
            ["spec", "data", "webhooks", "subsets", "endpoints", "ports"].map(|field| &value[field]);
        let hash = FixedState::default().hash_one((&metadata["labels"], &metadata["annotations"], content));
        let location = (self.snapshot.index.shared.texts.text(object.file), object.line, hash);
        // A manifest is meant to replace a stored object, so manifests and stored objects have separate keys and are not compared.
        let key = (id.clone(), metadata["uid"].is_string());
        if let Some((file, line, earlier)) = self.batch(is_change).other_locations.insert(key, location)
            && earlier != hash
        {
            self.record_source(object, value);
            let locations = object.describe_locations(&file, line);
            let message =
                format!("The {} is defined {locations}. Only the last definition is checked.", id.kind);
            self.snapshot.related.report(id, Code::DuplicateObject.note(message));
        }
    }
}
