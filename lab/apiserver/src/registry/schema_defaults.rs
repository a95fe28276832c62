//! Applies the defaults of a CRD's schema to a custom resource.

use std::collections::BTreeMap;

use serde_json::Value;

/// The number of bytes that defaults may add to an object at once. Defaults within lists of defaults can grow exponentially.
pub(super) const MAX_ADDED_BYTES: usize = 3 << 20;

/// The part of a schema that has or leads to a default.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SchemaDefaults {
    /// The default, and its size as JSON.
    value: Option<(Value, usize)>,
    is_nullable: bool,
    properties: BTreeMap<String, Self>,
    additional_properties: Option<Box<Self>>,
    items: Option<Box<Self>>,
}

impl SchemaDefaults {
    /// Extracts the defaults of an OpenAPI schema. Returns `None` if it has none.
    pub(super) fn of(schema: &Value) -> Option<Self> {
        let child = |field: &str| Self::of(schema.get(field)?).map(Box::new);
        let properties = schema["properties"].as_object().into_iter().flatten();
        let default = schema.get("default").filter(|value| !value.is_null());
        let defaults = Self {
            value: default.map(|value| (value.clone(), value.to_string().len())),
            is_nullable: false,
            properties: properties
                .filter_map(|(name, schema)| Some((name.clone(), Self::of(schema)?)))
                .collect(),
            additional_properties: child("additionalProperties"),
            items: child("items"),
        };
        (defaults != Self::default()).then(|| Self { is_nullable: schema["nullable"] == true, ..defaults })
    }

    /// Sets the fields that are missing, or null without being nullable. Returns whether there were any. Some remain if they would add
    /// more than [`MAX_ADDED_BYTES`].
    pub(super) fn apply(&self, object: &mut Value) -> bool {
        let mut added = 0;
        self.fill(object, false, &mut added);
        added > 0
    }

    fn fill(&self, value: &mut Value, is_missing: bool, added: &mut usize) {
        if let Some((default, size)) = &self.value
            && (is_missing || (value.is_null() && !self.is_nullable))
        {
            value.clone_from(default);
            *added += size;
        }
        match value {
            Value::Object(fields) => {
                for (name, schema) in &self.properties {
                    let is_missing = !fields.contains_key(name);
                    if *added <= MAX_ADDED_BYTES && (!is_missing || schema.value.is_some()) {
                        *added += if is_missing { name.len() } else { 0 };
                        schema.fill(fields.entry(name).or_insert(Value::Null), is_missing, added);
                    }
                }
                Self::fill_each(self.additional_properties.as_deref(), fields.values_mut(), added);
            }
            Value::Array(items) => Self::fill_each(self.items.as_deref(), items.iter_mut(), added),
            _ => {}
        }
    }

    fn fill_each<'a>(schema: Option<&Self>, values: impl Iterator<Item = &'a mut Value>, added: &mut usize) {
        let Some(schema) = schema else { return };
        for value in values {
            if *added <= MAX_ADDED_BYTES {
                schema.fill(value, false, added);
            }
        }
    }
}
