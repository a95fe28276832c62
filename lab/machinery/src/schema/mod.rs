//! The schema tree of every served kind. Decoding, patches, field ownership and OpenAPI all use it.
//!
//! Names, types and descriptions come from `k8s-openapi`. A table in this crate adds what those schemas omit: list keys, atomicity, Go type
//! names and the serialization of empty values. The module never inspects a request and has no mutable state.

use std::sync::OnceLock;

use serde_json::{Map, Value};

mod build;
mod custom;
mod markers;
mod stored;
mod untyped;

pub use build::definitions;
pub use stored::{StoredKind, stored_kinds};
pub use untyped::untyped;

/// The schema of one kind in one API version.
#[derive(Debug)]
pub struct KindSchema {
    /// API group, empty for core.
    pub group: &'static str,
    /// Version inside the group, such as `v1`.
    pub version: &'static str,
    /// Kind, such as `Service`.
    pub kind: &'static str,
    /// `group/version`, or the version alone for core.
    pub api_version: &'static str,
    root: Root,
    /// The serialized form of an empty object of this kind.
    zero: Value,
}

/// The top-level struct of a kind.
#[derive(Debug)]
enum Root {
    /// An index into the table of structs.
    BuiltIn(usize),
    Untyped(StructType),
}

impl KindSchema {
    /// Returns whether the kind is a custom resource whose schema was created by [`untyped()`].
    pub(crate) fn is_untyped(&self) -> bool {
        matches!(self.root, Root::Untyped(_))
    }

    /// Returns the top-level struct of the kind.
    pub fn root(&'static self) -> &'static StructType {
        match &self.root {
            Root::BuiltIn(index) => struct_at(*index),
            Root::Untyped(root) => root,
        }
    }

    /// The object that Go prints for a new, empty value of the kind (without `apiVersion` and `kind`).
    pub fn zero(&'static self) -> &'static Value {
        &self.zero
    }
}

/// A Go struct: named fields, sorted by their JSON names.
#[derive(Debug)]
pub struct StructType {
    /// The Go name, such as `ServicePort`.
    pub name: &'static str,
    /// The name in the OpenAPI documents, such as `io.k8s.api.core.v1.ServicePort`.
    pub id: &'static str,
    /// Its fields, sorted by name.
    pub fields: Vec<Field>,
    /// Whether server-side apply treats the whole struct as one value.
    pub atomic: bool,
    /// The fields that are serialized even if the client did not send them, with their values.
    pub always: Map<String, Value>,
}

impl StructType {
    /// Returns the field with this JSON name, and its index.
    pub fn field(&self, name: &str) -> Option<(usize, &Field)> {
        let at = self.fields.binary_search_by(|f| f.name.cmp(name)).ok()?;
        self.fields.get(at).map(|field| (at, field))
    }
}

/// When a field is omitted from the serialized object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omit {
    /// When it has its zero value (`omitempty`).
    Zero,
    /// When it is absent or null (a pointer with `omitempty`).
    Null,
    /// Never.
    Never,
}

/// One field of a struct.
#[derive(Debug)]
pub struct Field {
    /// JSON name.
    pub name: &'static str,
    /// The type of the field's value.
    pub ty: Type,
    /// When the field is omitted.
    pub omit: Omit,
    /// Whether it is a pointer in Go, so that an absent value differs from a zero value.
    pub pointer: bool,
    /// The default for a field that identifies list items, such as `TCP` for a port's `protocol`. It is used if an item omits the field.
    pub key_default: Option<&'static str>,
    /// How strategic merge patches treat it.
    pub merge: Merge,
}

/// How strategic merge patches treat a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Merge {
    /// The merge key, if the field is a merged list. With an empty key, the list is merged as a set of scalars.
    pub key: Option<&'static str>,
    /// Whether `$retainKeys` is supported.
    pub retain_keys: bool,
}

/// The type of a field, list item or map value.
#[derive(Debug)]
pub enum Type {
    /// A struct, identified by its index in the table of structs.
    Struct(usize),
    /// A list.
    List(Box<ListType>),
    /// A map with string keys.
    Map(Box<MapType>),
    /// A scalar, and its Go type as it appears in decode errors.
    Scalar(Scalar, &'static str),
}

impl Type {
    /// Returns the struct, if the type is one.
    pub fn as_struct(&self) -> Option<&'static StructType> {
        match self {
            Type::Struct(at) => Some(struct_at(*at)),
            _ => None,
        }
    }

    /// Returns the scalar, if the type is one.
    pub fn as_scalar(&self) -> Option<Scalar> {
        match self {
            Type::Scalar(scalar, _) => Some(*scalar),
            _ => None,
        }
    }

    /// The Go type as decode errors name it, such as `[]v1.ServicePort`.
    pub(crate) fn go_name(&self) -> String {
        match self {
            Type::Struct(at) => format!("v1.{}", struct_at(*at).name),
            Type::List(list) => format!("[]{}", list.item.go_name()),
            Type::Map(map) => {
                map.go.map_or_else(|| format!("map[string]{}", map.value.go_name()), ToOwned::to_owned)
            }
            Type::Scalar(_, go) => (*go).to_owned(),
        }
    }
}

/// A list, and how its items are identified.
#[derive(Debug)]
pub struct ListType {
    /// Type of the items.
    pub item: Type,
    /// How server-side apply treats it.
    pub kind: ListKind,
}

/// How server-side apply treats a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// As one value.
    Atomic,
    /// As a set of scalars.
    Set,
    /// As a map in which the values of these fields identify an item. The field names are sorted.
    Map(Vec<&'static str>),
}

/// A map with string keys.
#[derive(Debug)]
pub struct MapType {
    /// Type of the values.
    pub value: Type,
    /// Whether server-side apply treats the whole map as one value.
    pub atomic: bool,
    /// The Go name of the map type, if the type is named, such as `v1.ResourceList`.
    pub go: Option<&'static str>,
}

/// The scalar types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    /// A string.
    String,
    /// Bytes, encoded as a base64 string.
    Bytes,
    /// True or false.
    Bool,
    /// 32-bit integer.
    Int32,
    /// 64-bit integer.
    Int64,
    /// Floating point number.
    Double,
    /// A 32-bit integer or a string.
    IntOrString,
    /// A resource quantity.
    Quantity,
    /// A time in whole seconds.
    Time,
    /// A time in microseconds.
    MicroTime,
    /// Anything (raw extensions, `fieldsV1`).
    Any,
}

/// All kinds, and all structs that the kinds contain.
#[derive(Debug)]
struct Schemas {
    structs: Vec<StructType>,
    kinds: Vec<KindSchema>,
}

static SCHEMAS: OnceLock<Schemas> = OnceLock::new();

fn schemas() -> &'static Schemas {
    SCHEMAS.get_or_init(build::build)
}

fn struct_at(at: usize) -> &'static StructType {
    // Only `build` creates indices, and it also creates the table, so every index is in range.
    &schemas().structs[at]
}

/// The schema of a served kind, or `None`.
pub fn find(group: &str, version: &str, kind: &str) -> Option<&'static KindSchema> {
    kinds().iter().find(|k| k.kind == kind && k.group == group && k.version == version)
}

/// All kinds that have a schema.
pub fn kinds() -> &'static [KindSchema] {
    &schemas().kinds
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn field_at(group: &str, kind: &str, path: &[&str]) -> &'static Field {
        let mut struct_type = find(group, "v1", kind).unwrap().root();
        let mut field = None;
        for name in path {
            let found = struct_type.field(name).unwrap_or_else(|| panic!("{kind} has no {name}")).1;
            field = Some(found);
            struct_type = match &found.ty {
                Type::Struct(at) => struct_at(*at),
                Type::List(list) => list.item.as_struct().unwrap_or(struct_type),
                _ => struct_type,
            };
        }
        field.unwrap()
    }

    #[rstest]
    #[case("", "Service", &["spec", "ports"], "[]v1.ServicePort")]
    #[case("", "Service", &["spec", "type"], "v1.ServiceType")]
    #[case("", "Service", &["spec", "selector"], "map[string]string")]
    #[case("", "Service", &["metadata"], "v1.ObjectMeta")]
    #[case("", "Service", &["metadata", "uid"], "types.UID")]
    #[case("", "Service", &["spec", "ports", "port"], "int32")]
    #[case("", "Service", &["spec", "ipFamilies"], "[]v1.IPFamily")]
    #[case("", "Node", &["status", "capacity"], "v1.ResourceList")]
    #[case("discovery.k8s.io", "EndpointSlice", &["endpoints", "conditions", "ready"], "bool")]
    fn go_name_returns_the_go_type_of_a_field(
        #[case] group: &str,
        #[case] kind: &str,
        #[case] path: &[&str],
        #[case] expected: &str,
    ) {
        assert_eq!(field_at(group, kind, path).ty.go_name(), expected);
    }

    #[test]
    fn service_ports_are_keyed_by_port_and_protocol_and_merged_by_port() {
        let ports = field_at("", "Service", &["spec", "ports"]);
        let Type::List(list) = &ports.ty else { panic!("not a list") };
        assert_eq!(list.kind, ListKind::Map(vec!["port", "protocol"]));
        assert_eq!(ports.merge.key, Some("port"));
        assert_eq!(field_at("", "Service", &["spec", "ports", "protocol"]).key_default, Some("TCP"));
    }

    #[rstest]
    #[case("", "Service", serde_json::json!({"metadata": {}, "spec": {}, "status": {"loadBalancer": {}}}))]
    #[case("networking.k8s.io", "ServiceCIDR", serde_json::json!({"metadata": {}, "spec": {}, "status": {}}))]
    #[case("discovery.k8s.io", "EndpointSlice",
        serde_json::json!({"metadata": {}, "addressType": "", "endpoints": null, "ports": null}))]
    fn zero_has_the_fields_that_go_always_serializes(
        #[case] group: &str,
        #[case] kind: &str,
        #[case] expected: Value,
    ) {
        assert_eq!(find(group, "v1", kind).unwrap().zero(), &expected);
    }

    #[test]
    fn every_line_of_the_table_names_a_field_that_exists() {
        assert_eq!(build::unknown_markers(), Vec::<String>::new());
    }
}
