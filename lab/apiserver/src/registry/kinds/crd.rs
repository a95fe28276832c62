//! CustomResourceDefinition, and the rules of the custom resources that it defines.

use std::sync::Arc;

use serde_json::{Value, json};
use service_api::errors::{self, FieldErrors};
use service_api::{crds, names, status};

use super::generic::Generic;
use super::loadbalancerpool;
use crate::registry::Tx;
use crate::registry::error::ApiError;
use crate::registry::fields::{default_fields, list, text};
use crate::registry::object;
use crate::registry::schema_defaults::{MAX_ADDED_BYTES, SchemaDefaults};
use crate::registry::strategy::{Context, Findings, Strategy, Subresource};

pub(crate) const GROUP: &str = "apiextensions.k8s.io";
pub(crate) const RESOURCE: &str = "customresourcedefinitions";
const ONLY_DEFAULTS_APPLY: &str = "the lab applies only the defaults of a CRD's schema, so its objects get no \
    validation, pruning, list keys or conversion; test these features on a real cluster";
const GENERIC: Generic = Generic { namespaced: false, has_status: true };

/// The rules of CustomResourceDefinition. A definition gets the `Established` condition as soon as it is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crd;

impl Strategy for Crd {
    fn default(&self, obj: &mut Value) {
        let kind = text(obj, "/spec/names/kind");
        let derived = [("singular", json!(kind.to_lowercase())), ("listKind", json!(format!("{kind}List")))];
        default_fields(&mut obj["spec"]["names"], derived);
    }

    fn prepare_create(&self, obj: &mut Value) {
        GENERIC.prepare_create(obj);
        set_established_status(obj);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = GENERIC.validate_create(obj);
        check_spec(obj, &mut field_errors);
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        if text(new, "/spec/group") == crds::GROUP || sub != Subresource::None {
            return Vec::new();
        }
        vec![ONLY_DEFAULTS_APPLY.to_owned()]
    }

    fn begin_create(&self, obj: &mut Value, _tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        let name = text(obj, "/metadata/name");
        let admitted =
            ctx.registry.custom.admit(name, text(obj, "/spec/group"), text(obj, "/spec/names/kind"));
        admitted.map_err(|detail| status::forbidden(GROUP, RESOURCE, name, &detail).into())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        GENERIC.prepare_update(new, old, sub);
        set_established_status(new);
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        let mut field_errors = GENERIC.validate_update(new, old, sub);
        check_spec(new, &mut field_errors);
        for (field, pointer) in [("spec.scope", "/spec/scope"), ("spec.names.kind", "/spec/names/kind")] {
            if text(new, pointer) != text(old, pointer) {
                field_errors.push(errors::invalid(field, text(new, pointer), "field is immutable"));
            }
        }
        field_errors
    }

    /// Deletes the custom resources too. Their finalizers are ignored, since no operator runs in the lab.
    fn after_delete(&self, old: &Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        let Some(id) = ctx.registry.custom.id(text(old, "/spec/group"), text(old, "/spec/names/plural"))
        else {
            return Ok(());
        };
        for stored in tx.list(id, None) {
            tx.delete(id, &stored.namespace, &stored.name, object::parse(&stored.body))?;
        }
        Ok(())
    }
}

fn storage_versions(crd: &Value) -> Vec<&Value> {
    list(crd, "/spec/versions")
        .iter()
        .filter(|version| version["storage"] == true)
        .map(|version| &version["name"])
        .collect()
}

fn set_established_status(crd: &mut Value) {
    let since = text(crd, "/metadata/creationTimestamp");
    let conditions = [("NamesAccepted", "NoConflicts"), ("Established", "InitialNamesAccepted")]
        .map(|(name, reason)| json!({"type": name, "status": "True", "reason": reason, "lastTransitionTime": since}));
    crd["status"] = json!({"acceptedNames": crd["spec"]["names"], "conditions": conditions, "storedVersions": storage_versions(crd)});
}

/// Checks the fields that routing and discovery use.
fn check_spec(crd: &Value, field_errors: &mut FieldErrors) {
    let [name, group, plural, kind, scope] =
        ["/metadata/name", "/spec/group", "/spec/names/plural", "/spec/names/kind", "/spec/scope"]
            .map(|field| text(crd, field));
    if name != format!("{plural}.{group}") {
        field_errors.push(errors::invalid(
            "metadata.name",
            name,
            r#"must be spec.names.plural+"."+spec.group"#,
        ));
    }
    if !group.contains('.') {
        field_errors.push(errors::invalid("spec.group", group, "should be a domain with at least one dot"));
    }
    if !matches!(scope, "Cluster" | "Namespaced") {
        field_errors.push(errors::not_supported("spec.scope", scope, &["Cluster", "Namespaced"]));
    }
    if storage_versions(crd).len() != 1 {
        field_errors.push(errors::required(
            "spec.versions",
            "must have exactly one version marked as storage version",
        ));
    }
    let mut check_dns_label = |field: &str, value: &str| {
        field_errors
            .extend(names::dns_label(value).into_iter().map(|detail| errors::invalid(field, value, detail)));
    };
    check_dns_label("spec.names.plural", plural);
    check_dns_label("spec.names.kind", &kind.to_ascii_lowercase());
    for (index, version) in list(crd, "/spec/versions").iter().enumerate() {
        check_dns_label(&format!("spec.versions[{index}].name"), text(version, "/name"));
    }
}

/// The rules of a custom resource. It follows the generic rules, and its objects can be created only while its definition exists.
#[derive(Clone, Debug)]
pub(crate) struct CustomResource {
    pub(crate) definition: String,
    pub(crate) generic: Generic,
    /// The defaults of this version, if it is not the storage version.
    pub(crate) defaults: Option<Arc<SchemaDefaults>>,
    /// The defaults of the storage version. As in upstream, they apply to whatever is stored, even if it is older than they are.
    pub(crate) storage_defaults: Option<Arc<SchemaDefaults>>,
}

impl Strategy for CustomResource {
    fn default(&self, obj: &mut Value) {
        for defaults in self.defaults.iter().chain(&self.storage_defaults) {
            defaults.apply(obj);
        }
    }

    /// Rejects an object whose defaults were too large to be applied in full.
    fn early_errors(&self, obj: &Value) -> FieldErrors {
        let is_incomplete = self.decorates() && self.on_read(&mut obj.clone());
        let detail =
            || format!("the defaults of the CRD may add at most {MAX_ADDED_BYTES} bytes to an object");
        is_incomplete.then(|| errors::forbidden("spec", detail())).into_iter().collect()
    }

    fn decorates(&self) -> bool {
        self.storage_defaults.is_some()
    }

    fn on_read(&self, obj: &mut Value) -> bool {
        self.storage_defaults.as_ref().is_some_and(|defaults| defaults.apply(obj))
    }

    fn check_create(&self, obj: &mut Value) -> Findings {
        let mut findings = self.generic.check_create(obj);
        // This also restores the defaults of the status, which a create resets.
        self.on_read(obj);
        if self.definition == loadbalancerpool::DEFINITION {
            findings.faults.extend(loadbalancerpool::validate(obj));
        }
        findings
    }

    fn check_update(&self, new: &mut Value, old: &Value, sub: Subresource) -> Findings {
        let mut findings = self.generic.check_update(new, old, sub);
        // An earlier release may have stored an invalid LoadBalancerPool. Validate only changes of the spec, so that the status and
        // metadata of such a pool stay writable.
        if self.definition == loadbalancerpool::DEFINITION
            && sub == Subresource::None
            && new["spec"] != old["spec"]
        {
            findings.faults.extend(loadbalancerpool::validate(new));
        }
        findings
    }

    /// Checks that the definition still exists, because it may have been deleted since the request was routed.
    fn begin_create(&self, _obj: &mut Value, tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
        let definition = ctx.registry.id(GROUP, RESOURCE).and_then(|id| tx.get(id, "", &self.definition));
        definition.map(|_| ()).ok_or_else(|| status::no_such_resource().into())
    }
}
