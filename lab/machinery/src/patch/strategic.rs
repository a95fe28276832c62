//! Strategic merge patches: lists merged by key, `$patch`, `$retainKeys`, `$setElementOrder/…`, `$deleteFromPrimitiveList/…`.

use std::collections::{HashMap, HashSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::{Map, Value};

use super::directive::{DIRECTIVE, PatchError, is_replace, missing_merge_key};
use super::{go, go_kind};
use crate::decode::{self, FieldValidation, bad_request, typed};
use crate::schema::{Field, KindSchema, Scalar, Type};

const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_PREFIX: &str = "$deleteFromPrimitiveList/";
const ORDER_PREFIX: &str = "$setElementOrder/";

/// Parses a patch. Also returns its duplicate keys.
///
/// # Errors
/// Returns 400 if the body is not a JSON object.
pub(super) fn read(body: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), Box<Status>> {
    let mut patch = decode::value(body).map_err(bad_request)?;
    service_yaml::whole_floats_to_integers(&mut patch);
    match patch {
        Value::Object(_) => {}
        Value::Null => return Ok((Value::Object(Map::new()), Vec::new())),
        other => {
            let kind = go_kind(&other);
            return Err(bad_request(format!(
                "json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"
            )));
        }
    }
    let duplicates = if validation == FieldValidation::Ignore { Vec::new() } else { typed::duplicates(body) };
    Ok((patch, duplicates))
}

/// Applies a patch to a copy of `live`.
///
/// # Errors
/// Returns 400 for a malformed directive, 422 for a list of lists, and 422 with the field's path for any other error.
pub(super) fn apply(kind: &'static KindSchema, live: &Value, patch: Value) -> Result<Value, Box<Status>> {
    let mut patched = live.as_object().cloned().unwrap_or_default();
    let Value::Object(patch) = patch else { return Ok(live.clone()) };
    let fields = ObjectSchema::Struct(kind.root());
    merge_map(&fields, &mut patched, patch).map_err(|error| error.status(kind, live))?;
    Ok(Value::Object(patched))
}

/// The schema of a JSON object: a struct with named fields, a map whose values all have one type, or unknown.
#[derive(Clone, Copy)]
enum ObjectSchema<'a> {
    Struct(&'static crate::schema::StructType),
    Values(&'a Type),
    Unknown,
}

impl ObjectSchema<'static> {
    fn field(&self, name: &str) -> Option<&'static Field> {
        match self {
            ObjectSchema::Struct(struct_type) => struct_type.field(name).map(|(_, field)| field),
            _ => None,
        }
    }

    fn child(&self, name: &str) -> ObjectSchema<'static> {
        match self {
            ObjectSchema::Struct(_) => {
                self.field(name).map_or(ObjectSchema::Unknown, |field| ObjectSchema::for_type(&field.ty))
            }
            ObjectSchema::Values(ty) => ObjectSchema::for_type(ty),
            ObjectSchema::Unknown => ObjectSchema::Unknown,
        }
    }

    fn for_type(ty: &'static Type) -> ObjectSchema<'static> {
        match ty {
            Type::Struct(_) => ty.as_struct().map_or(ObjectSchema::Unknown, ObjectSchema::Struct),
            Type::Map(map) => ObjectSchema::Values(&map.value),
            _ => ObjectSchema::Unknown,
        }
    }
}

/// How a list field is merged.
struct ListRule {
    /// The merge key. With `None`, the patch replaces the list. With an empty key, the list is merged as a set of scalars.
    key: Option<&'static str>,
    items: ObjectSchema<'static>,
}

impl ListRule {
    fn for_field(field: Option<&'static Field>) -> Self {
        match field.map(|field| (field.merge.key, &field.ty)) {
            Some((key, Type::List(list))) => ListRule { key, items: ObjectSchema::for_type(&list.item) },
            _ => ListRule { key: None, items: ObjectSchema::Unknown },
        }
    }
}

fn merge_map(
    fields: &ObjectSchema<'static>,
    original: &mut Map<String, Value>,
    mut patch: Map<String, Value>,
) -> Result<(), PatchError> {
    if let Some(directive) = patch.get(DIRECTIVE) {
        match directive.as_str() {
            Some("replace") => {
                patch.remove(DIRECTIVE);
                *original = patch;
            }
            Some("delete") => original.clear(),
            _ => return Err(bad_directive(directive, &patch)),
        }
        return Ok(());
    }
    retain_keys(original, &mut patch)?;
    check_list_directives(fields, &patch)?;
    merge_ordered_lists(fields, original, &mut patch)?;
    for (key, value) in patch {
        let (key, is_delete_directive) = match key.strip_prefix(DELETE_PREFIX) {
            Some(key) => (key.to_owned(), true),
            None => (key, false),
        };
        if value.is_null() {
            original.remove(&key);
            continue;
        }
        match (original.get_mut(&key), value) {
            (Some(Value::Object(live_value)), Value::Object(patch_value)) => {
                merge_map(&fields.child(&key), live_value, patch_value)
                    .map_err(|error| error.prepend_field(&key))?;
            }
            (Some(Value::Array(live_value)), Value::Array(patch_value)) => {
                let rule = ListRule::for_field(fields.field(&key));
                if is_delete_directive {
                    let to_delete: HashSet<String> = patch_value.iter().map(ToString::to_string).collect();
                    live_value.retain(|item| !to_delete.contains(&item.to_string()));
                } else if rule.key.is_some() {
                    let merged = merge_list(&rule, std::mem::take(live_value), patch_value, None);
                    *live_value = merged.map_err(|error| error.prepend_field(&key))?;
                } else {
                    *live_value = patch_value;
                }
            }
            (_, value) if !is_delete_directive => match without_directives(value) {
                Some(value) => {
                    original.insert(key, value);
                }
                None => {
                    original.remove(&key);
                }
            },
            _ => {}
        }
    }
    Ok(())
}

fn bad_directive(directive: &Value, map: &Map<String, Value>) -> PatchError {
    let map = go::text(&Value::Object(map.clone()));
    PatchError::other(format!("unknown patch type: {} in map: {map}", go::text(directive)))
}

/// Checks that each list directive is well-formed and refers to a field of this map.
fn check_list_directives(
    fields: &ObjectSchema<'static>,
    patch: &Map<String, Value>,
) -> Result<(), PatchError> {
    for (name, value) in patch {
        let (prefix, format_error) = if name.starts_with(ORDER_PREFIX.trim_end_matches('/')) {
            (ORDER_PREFIX, "invalid patch format of setElementOrder list")
        } else if name.starts_with(DELETE_PREFIX.trim_end_matches('/')) {
            (DELETE_PREFIX, "invalid patch format of primitive list")
        } else {
            continue;
        };
        let field = name.strip_prefix(prefix).ok_or(PatchError::Format(format_error))?;
        let ObjectSchema::Struct(struct_type) = fields else { continue };
        let Some(schema_field) = fields.field(field) else {
            let detail = format!(
                "unable to find api field in struct {} for the json field {field:?}",
                struct_type.name
            );
            return Err(PatchError::other(detail));
        };
        let has_item_type = |item: &Value| match &schema_field.ty {
            Type::List(list) if matches!(list.item, Type::Struct(_)) => item.is_object(),
            Type::List(list) if matches!(list.item, Type::Scalar(Scalar::String, _)) => item.is_string(),
            _ => true,
        };
        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        if prefix == DELETE_PREFIX && !items.iter().all(has_item_type) {
            let detail = format!("list element types are not identical: {}", go::text(value));
            return Err(PatchError::other(detail).prepend_field(field));
        }
    }
    Ok(())
}

/// Drops the fields of `original` that `$retainKeys` does not list.
fn retain_keys(original: &mut Map<String, Value>, patch: &mut Map<String, Value>) -> Result<(), PatchError> {
    const INVALID_FORMAT: PatchError = PatchError::Format("invalid patch format of retainKeys");
    let Some(keys) = patch.remove(RETAIN_KEYS) else { return Ok(()) };
    let Value::Array(keys) = keys else { return Err(INVALID_FORMAT) };
    let keys: HashSet<&str> = keys.iter().filter_map(Value::as_str).collect();
    let listed = |name: &String| keys.contains(name.as_str());
    let has_unlisted_field = patch.iter().any(|(name, value)| {
        !value.is_null()
            && !name.starts_with(DELETE_PREFIX)
            && !name.starts_with(ORDER_PREFIX)
            && !listed(name)
    });
    if has_unlisted_field {
        return Err(INVALID_FORMAT);
    }
    original.retain(|name, _| listed(name));
    Ok(())
}

/// Merges the lists that have a `$setElementOrder` directive, and removes those lists and their directives from the patch.
fn merge_ordered_lists(
    fields: &ObjectSchema<'static>,
    original: &mut Map<String, Value>,
    patch: &mut Map<String, Value>,
) -> Result<(), PatchError> {
    let directives: Vec<String> = patch.keys().filter(|key| key.starts_with(ORDER_PREFIX)).cloned().collect();
    for directive in directives {
        let Some(order) = patch.remove(&directive) else { continue };
        let key = directive.strip_prefix(ORDER_PREFIX).unwrap_or_default().to_owned();
        let Value::Array(order) = order else {
            return Err(PatchError::Format("invalid patch format of setElementOrder list"));
        };
        let rule = ListRule::for_field(fields.field(&key));
        let list_of = |value: Option<Value>| match value {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Array(items)) => Ok(Some(items)),
            Some(_) => Err(PatchError::Format("invalid patch format of setElementOrder list")),
        };
        let is_set_to_null = patch.get(&key).is_some_and(Value::is_null);
        let patch_items = list_of(patch.remove(&key))?;
        let live_items = if is_set_to_null { None } else { list_of(original.get(&key).cloned())? };
        let merged = match (live_items, patch_items) {
            (None, None) => {
                if is_set_to_null {
                    original.remove(&key);
                }
                continue;
            }
            (None, Some(patch_items)) => patch_items.into_iter().filter_map(without_directives).collect(),
            (Some(live_items), patch_items) if rule.key.is_some() => {
                merge_list(&rule, live_items, patch_items.unwrap_or_default(), Some(&order))
                    .map_err(|error| error.prepend_field(&key))?
            }
            (Some(live_items), patch_items) => patch_items.unwrap_or(live_items),
        };
        original.insert(key, Value::Array(merged));
    }
    Ok(())
}

/// A list item and its identity, which is a string derived from the item's merge key. Items with the same identity are merged.
struct Item {
    id: String,
    value: Value,
}

fn merge_list(
    rule: &ListRule,
    live_items: Vec<Value>,
    patch_items: Vec<Value>,
    order: Option<&[Value]>,
) -> Result<Vec<Value>, PatchError> {
    let all_items = live_items.iter().chain(&patch_items);
    if all_items.clone().any(Value::is_array) {
        return Err(PatchError::ListOfLists);
    }
    let key = rule.key.unwrap_or_default();
    if key.is_empty() || !all_items.clone().any(Value::is_object) {
        return Ok(merge_scalars(live_items, patch_items, order));
    }
    if let Some(other) = all_items.clone().find(|item| !item.is_object()) {
        return Err(PatchError::other(format!(
            "expected a map in a list merged by {key}, but received a {}",
            go_kind(other)
        )));
    }
    merge_items(rule, key, live_items, patch_items, order)
}

/// Merges lists of maps by `key` alone. As in upstream, ports that share a number are not told apart by their protocol.
fn merge_items(
    rule: &ListRule,
    key: &str,
    live_items: Vec<Value>,
    patch_items: Vec<Value>,
    order: Option<&[Value]>,
) -> Result<Vec<Value>, PatchError> {
    let id_of =
        |item: &Value| item.get(key).map(ToString::to_string).ok_or_else(|| missing_merge_key(item, key));
    let patch_ids: Vec<String> = patch_items
        .iter()
        .map(|item| if is_replace(item) { Ok(String::new()) } else { id_of(item) })
        .collect::<Result<_, _>>()?;
    let order_ids: Vec<String> = order.unwrap_or_default().iter().map(id_of).collect::<Result<_, _>>()?;
    let live_count = live_items.len();
    // Live items without the key match nothing.
    let mut items: Vec<Option<Item>> = live_items
        .into_iter()
        .map(|value| Some(Item { id: id_of(&value).unwrap_or_default(), value }))
        .collect();
    let mut position: HashMap<String, usize> = HashMap::new();
    for (at, item) in items.iter().enumerate() {
        if let Some(item) = item {
            position.entry(item.id.clone()).or_insert(at);
        }
    }
    let mut to_merge: Vec<(String, Map<String, Value>)> = Vec::new();
    let mut deleted: HashSet<String> = HashSet::new();
    let mut replaced = false;
    for (item, id) in patch_items.into_iter().zip(patch_ids) {
        let Value::Object(map) = item else { continue };
        match map.get(DIRECTIVE).map(|d| (d.as_str(), d)) {
            None => to_merge.push((id, map)),
            Some((Some("replace"), _)) => replaced = true,
            Some((Some("delete"), _)) => deleted.extend([id]),
            Some((Some("merge"), _)) => {
                return Err(PatchError::other("merging lists cannot yet be specified in the patch"));
            }
            Some((_, directive)) => return Err(bad_directive(directive, &map)),
        }
    }
    for item in items.iter_mut().filter(|item| item.as_ref().is_some_and(|item| deleted.contains(&item.id))) {
        *item = None;
    }
    position.retain(|id, _| !deleted.contains(id));
    if replaced {
        let own_order: Vec<String> = to_merge.iter().map(|(id, _)| id.clone()).collect();
        let item = |(id, map)| Some(Item { id, value: without_directives(Value::Object(map))? });
        return Ok(order_items(to_merge.into_iter().filter_map(item).collect(), &order_ids, &own_order));
    }
    let remaining_count = items.iter().flatten().count();
    if let Some(order) = order {
        check_order(&to_merge, order, key)?;
    }
    let patch_order: Vec<String> =
        if order.is_some() { order_ids } else { to_merge.iter().map(|(id, _)| id.clone()).collect() };
    for (id, map) in to_merge {
        let at = position.get(&id).copied();
        if let Some(Some(Item { value: Value::Object(live_map), .. })) = at.and_then(|at| items.get_mut(at)) {
            merge_map(&rule.items, live_map, map)?;
        } else {
            position.insert(id.clone(), items.len());
            items.push(without_directives(Value::Object(map)).map(|value| Item { id, value }));
        }
    }
    let items: Vec<Item> = items.into_iter().flatten().collect();
    // Upstream edits the live list in place. With an order list, it then reads that list up to its old length, so an added item counts as
    // a live item if a deletion made room for it.
    let live_count = if order.is_some() { live_count } else { remaining_count };
    let live_order: Vec<String> = items.iter().take(live_count).map(|item| item.id.clone()).collect();
    Ok(order_items(items, &patch_order, &live_order))
}

/// Checks that the patch's items are in the order of its `$setElementOrder` list. Only the merge key is compared.
fn check_order(
    to_merge: &[(String, Map<String, Value>)],
    order: &[Value],
    key: &str,
) -> Result<(), PatchError> {
    let mut rest = order.iter();
    if to_merge.iter().all(|(_, map)| rest.any(|item| item.get(key) == map.get(key))) {
        return Ok(());
    }
    let list = Value::Array(to_merge.iter().map(|(_, map)| Value::Object(map.clone())).collect());
    Err(PatchError::other(format!(
        "The order in patch list:\n{}\n doesn't match $setElementOrder list:\n{}\n",
        go::text(&list),
        go::text(&Value::Array(order.to_vec()))
    )))
}

/// Orders a merged list. Items in `patch_order` are sorted in that order, and the remaining items are sorted in `live_order`.
///
/// The two sequences are then interleaved by comparing their next items. The patch's item goes first, unless it came after the other item
/// in the live list.
fn order_items(items: Vec<Item>, patch_order: &[String], live_order: &[String]) -> Vec<Value> {
    let rank = |order: &[String]| {
        let mut ranks: HashMap<String, usize> = HashMap::with_capacity(order.len());
        for (at, id) in order.iter().enumerate() {
            ranks.entry(id.clone()).or_insert(at);
        }
        ranks
    };
    let (patch_rank, live_rank) = (rank(patch_order), rank(live_order));
    let (mut patched, mut kept): (Vec<Item>, Vec<Item>) =
        items.into_iter().partition(|item| patch_rank.contains_key(&item.id));
    patched.sort_by_key(|item| patch_rank.get(&item.id).copied());
    kept.sort_by_key(|item| live_rank.get(&item.id).copied().unwrap_or(usize::MAX));
    let mut out = Vec::with_capacity(patched.len() + kept.len());
    let (mut kept, mut patched) = (kept.into_iter().peekable(), patched.into_iter().peekable());
    while let (Some(left), Some(right)) = (kept.peek(), patched.peek()) {
        let ranks = (live_rank.get(&left.id), live_rank.get(&right.id));
        let left_first = matches!(ranks, (Some(l), Some(r)) if l < r);
        out.extend(if left_first { kept.next() } else { patched.next() });
    }
    out.extend(kept);
    out.extend(patched);
    out.into_iter().map(|item| item.value).collect()
}

fn merge_scalars(live_items: Vec<Value>, patch_items: Vec<Value>, order: Option<&[Value]>) -> Vec<Value> {
    let id = ToString::to_string;
    let live_order: Vec<String> = live_items.iter().map(id).collect();
    let patch_order: Vec<String> = order.unwrap_or(&patch_items).iter().map(id).collect();
    let mut seen = HashSet::new();
    let items = live_items
        .into_iter()
        .chain(patch_items)
        .map(|value| Item { id: value.to_string(), value })
        .filter(|item| seen.insert(item.id.clone()))
        .collect();
    order_items(items, &patch_order, &live_order)
}

/// Strips nulls and directives from a value that the patch adds, because there is no live value for them to act on. Returns `None` if the
/// value itself is a delete directive.
fn without_directives(value: Value) -> Option<Value> {
    match value {
        Value::Object(map) => {
            if map.get(DIRECTIVE).and_then(Value::as_str) == Some("delete") {
                return None;
            }
            let kept = map
                .into_iter()
                .filter(|(name, value)| {
                    !value.is_null()
                        && name != DIRECTIVE
                        && name != RETAIN_KEYS
                        && !name.starts_with(DELETE_PREFIX)
                        && !name.starts_with(ORDER_PREFIX)
                })
                .filter_map(|(name, value)| without_directives(value).map(|value| (name, value)))
                .collect();
            Some(Value::Object(kept))
        }
        Value::Array(items) => Some(Value::Array(
            items.into_iter().filter(|item| !is_replace(item)).filter_map(without_directives).collect(),
        )),
        other => Some(other),
    }
}
