//! The schema of a custom resource: typed metadata, and top-level fields that may hold any JSON value.

use std::collections::BTreeMap;

use serde_json::{Map, json};

use super::{Field, KindSchema, MapType, Merge, Omit, Root, Scalar, StructType, Type, kinds};

/// Builds the schema for one version of a CRD. Each item of `fields` is the name of a top-level field, and a flag that is true if the
/// field holds an object.
///
/// The schema is never freed, so build it once per definition.
pub fn untyped(group: &str, version: &str, kind: &str, fields: &[(&str, bool)]) -> &'static KindSchema {
    let leak = |text: &str| -> &'static str { text.to_owned().leak() };
    let any_type = || Type::Scalar(Scalar::Any, "interface {}");
    let object_type = || Type::Map(Box::new(MapType { value: any_type(), atomic: false, go: None }));
    let mut types = BTreeMap::from([("spec", any_type()), ("status", any_type())]);
    types.extend(
        fields
            .iter()
            .map(|(name, is_object)| (leak(name), if *is_object { object_type() } else { any_type() })),
    );
    types.extend(["apiVersion", "kind"].map(|name| (name, Type::Scalar(Scalar::String, "string"))));
    // Every kind has the same `metadata` type, so take it from the first built-in kind.
    if let Some((_, Field { ty: Type::Struct(metadata), .. })) =
        kinds().first().and_then(|kind| kind.root().field("metadata"))
    {
        types.insert("metadata", Type::Struct(*metadata));
    }
    let field = |(name, ty)| Field {
        name,
        ty,
        omit: Omit::Null,
        pointer: true,
        key_default: None,
        merge: Merge::default(),
    };
    let (kind, always) = (leak(kind), Map::from_iter([("metadata".to_owned(), json!({}))]));
    let root = StructType {
        name: kind,
        id: kind,
        fields: types.into_iter().map(field).collect(),
        atomic: false,
        always,
    };
    Box::leak(Box::new(KindSchema {
        group: leak(group),
        version: leak(version),
        kind,
        api_version: leak(&format!("{group}/{version}")),
        zero: root.always.clone().into(),
        root: Root::Untyped(root),
    }))
}
