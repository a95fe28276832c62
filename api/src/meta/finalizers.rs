//! Validation of finalizers.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::bad_value::go_quote;
use crate::errors::{FieldError, FieldErrors, Path, forbidden, invalid};
use crate::names;

/// The finalizer that keeps dependents alive.
pub const FINALIZER_ORPHAN: &str = "orphan";
/// The finalizer that waits until the dependents are deleted.
pub const FINALIZER_FOREGROUND: &str = "foregroundDeletion";
const FINALIZER_KUBERNETES: &str = "kubernetes";

pub(super) fn validate_finalizers(meta: &ObjectMeta, path: &Path) -> FieldErrors {
    let path = path.child("finalizers");
    let finalizers = meta.finalizers.as_deref().unwrap_or_default();
    let mut errors = FieldErrors::new();
    for finalizer in finalizers {
        // As in upstream, this error has the path of the whole list. Only `validate_finalizer_names` reports the index of the finalizer.
        for message in names::qualified_name(finalizer) {
            errors.push(invalid(&path, finalizer, message));
        }
    }
    let has_finalizer = |name: &str| finalizers.iter().any(|f| f == name);
    if has_finalizer(FINALIZER_ORPHAN) && has_finalizer(FINALIZER_FOREGROUND) {
        errors.push(invalid(
            &path,
            finalizers,
            format!("finalizer {FINALIZER_ORPHAN} and {FINALIZER_FOREGROUND} cannot be both set"),
        ));
    }
    errors
}

pub(super) fn validate_finalizer_names(meta: &ObjectMeta, path: &Path) -> FieldErrors {
    let path = path.child("finalizers");
    let names = meta.finalizers.iter().flatten().enumerate();
    names.filter_map(|(i, name)| nonstandard_name_error(name, path.index(i))).collect()
}

fn nonstandard_name_error(name: &str, path: Path) -> Option<FieldError> {
    let standard = [FINALIZER_KUBERNETES, FINALIZER_ORPHAN, FINALIZER_FOREGROUND];
    let is_allowed = name.contains('/') || standard.contains(&name);
    let detail = "name is neither a standard finalizer name nor is it fully qualified";
    (!is_allowed).then(|| invalid(path, name, detail))
}

/// Validates the name of a finalizer outside `metadata`, such as an entry of a Namespace's `spec.finalizers`.
pub fn validate_finalizer_name(name: &str, path: &Path) -> FieldErrors {
    let mut errors: FieldErrors =
        names::qualified_name(name).into_iter().map(|message| invalid(path, name, message)).collect();
    errors.extend(nonstandard_name_error(name, path.clone()));
    errors
}

pub(super) fn validate_no_new_finalizers(new: &ObjectMeta, old: &ObjectMeta, path: &Path) -> FieldErrors {
    let finalizers_of =
        |meta: &ObjectMeta| -> BTreeSet<String> { meta.finalizers.iter().flatten().cloned().collect() };
    let old = finalizers_of(old);
    let new = finalizers_of(new);
    let added: Vec<String> = new.difference(&old).map(|f| go_quote(f)).collect();
    if added.is_empty() {
        return FieldErrors::new();
    }
    vec![forbidden(
        path.child("finalizers"),
        format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.join(", ")
        ),
    )].into()
}
