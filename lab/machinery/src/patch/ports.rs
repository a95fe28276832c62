//! Merges ports in strategic merge patches, treating two protocols on the same port number as two entries.
//!
//! Upstream merges ports by number only, so it silently loses one of two ports that share a number. Clients also compute their patches by
//! number. This module therefore identifies a port by its number if only one entry has that number, and by its number and protocol
//! otherwise. Each entry is then given an "identity", such as `80/TCP`, and entries with the same identity are merged. The "order list"
//! is the patch's `$setElementOrder/ports`.
//!
//! In a patch from `kubectl apply`, the entries for ports that share a number are ambiguous or missing, so this module rebuilds those
//! entries from the last-applied annotation in the patch. `kubectl edit` sends no such annotation, so a change that could refer to several
//! ports is rejected.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Map, Value, json};
use service_api::cut::cut;

use super::directive::{DIRECTIVE, Identities, PatchError, is_delete, is_replace, missing_merge_key};
use crate::schema::KindSchema;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const PORTS: &str = "ports";
const ORDER: &str = "$setElementOrder/ports";
const PROTOCOL: &str = "protocol";
const NUMBER: &str = "port";

/// The maximum number of entries with the same port number. A valid object has at most three, one for each protocol.
const MAX_PER_NUMBER: usize = 16;

/// The length of the longest list in which a client pairs the ports predictably. Go sorts longer lists with another algorithm.
const MAX_PREDICTABLE: usize = 12;

/// If several ports share a number, rebuilds their entries in a `kubectl apply` patch from the applied configuration.
pub(super) fn rebuild_shared_ports(
    kind: &KindSchema,
    live: &Map<String, Value>,
    patch: &mut Map<String, Value>,
) {
    if kind.kind != "Service" {
        return;
    }
    let Some(desired) = applied_ports(patch) else { return };
    let Value::Object(spec) = patch.entry("spec").or_insert_with(|| json!({})) else { return };
    let patch_entries = match spec.get(PORTS) {
        None => Vec::new(),
        Some(Value::Array(patch_entries)) => patch_entries.clone(),
        Some(_) => return,
    };
    let previous = applied_ports(live).unwrap_or_default();
    let live_ports = live.get("spec").and_then(|spec| spec[PORTS].as_array()).cloned().unwrap_or_default();
    let lists = PortLists { desired, previous, live_ports, patch_entries };
    let shared = lists.shared_numbers();
    if shared.is_empty() || !lists.can_rebuild() {
        return;
    }
    // Validation rejects a configuration in which too many ports share a number, so the patch can stay as it is.
    let Some(entries) = lists.entries(&shared) else { return };
    spec.insert(ORDER.to_owned(), Value::Array(lists.order(&shared)));
    spec.insert(PORTS.to_owned(), Value::Array(entries));
}

/// The ports that `kubectl apply` works with.
struct PortLists {
    /// The ports of the configuration that is being applied.
    desired: Vec<Value>,
    /// The ports of the previously applied configuration.
    previous: Vec<Value>,
    /// The ports of the live object.
    live_ports: Vec<Value>,
    /// The entries of the patch.
    patch_entries: Vec<Value>,
}

impl PortLists {
    /// Returns whether the entries can be rebuilt. Every entry of the patch and of both configurations must have a port number, and must
    /// not be a `$patch: replace` directive.
    fn can_rebuild(&self) -> bool {
        let mut all = self.desired.iter().chain(&self.previous).chain(&self.patch_entries);
        all.all(|item| item.get(NUMBER).is_some() && !is_replace(item))
    }

    /// Returns the numbers that several ports share in any of the four lists.
    fn shared_numbers(&self) -> BTreeSet<String> {
        let mut shared = BTreeSet::new();
        for ports in [&self.desired, &self.previous, &self.live_ports, &self.patch_entries] {
            let mut seen = BTreeSet::new();
            let numbers = ports.iter().filter(|port| !is_delete(port)).map(|port| port[NUMBER].to_string());
            shared.extend(numbers.filter(|number| !seen.insert(number.clone())));
        }
        shared
    }

    /// Returns the desired order. An item includes the protocol only if several ports share its number.
    fn order(&self, shared: &BTreeSet<String>) -> Vec<Value> {
        let item = |port: &Value| {
            let number = &port[NUMBER];
            if shared.contains(&number.to_string()) {
                json!({NUMBER: number, PROTOCOL: protocol(port)})
            } else {
                json!({NUMBER: number})
            }
        };
        self.desired.iter().map(item).collect()
    }

    /// Returns the entries of the patch, with the entries for shared port numbers rebuilt from the applied configuration. Returns `None` if
    /// too many ports share a number.
    fn entries(&self, shared: &BTreeSet<String>) -> Option<Vec<Value>> {
        let is_shared = |port: &Value| shared.contains(&port[NUMBER].to_string());
        let (desired, previous) = (ByNumber::new(&self.desired)?, ByNumber::new(&self.previous)?);
        let mut changes: HashMap<String, usize> = HashMap::new();
        for (at, item) in
            self.patch_entries.iter().enumerate().filter(|(_, item)| !is_shared(item) && !is_delete(item))
        {
            changes.insert(item[NUMBER].to_string(), at);
        }
        let mut placed = vec![false; self.patch_entries.len()];
        let mut entries = Vec::new();
        for port in &self.desired {
            if is_shared(port) {
                entries.push(entry_for_port(port, previous.with_same_number(port)));
            } else if let Some(at) = changes.remove(&port[NUMBER].to_string()) {
                placed[at] = true;
                entries.push(self.patch_entries[at].clone());
            }
        }
        let rest = self.patch_entries.iter().zip(placed).filter(|(item, placed)| !placed && !is_shared(item));
        entries.extend(rest.map(|(item, _)| item.clone()));
        let deletes = self.patch_entries.iter().filter(|item| is_delete(item));
        let deleted: BTreeSet<String> = deletes.map(|item| item[NUMBER].to_string()).collect();
        // A live port is deleted if it was applied before and is no longer desired. A port that another client added is kept.
        let is_removed = |port: &&Value| {
            let was_applied = deleted.contains(&port[NUMBER].to_string()) || previous.has(port);
            is_shared(port) && !desired.has(port) && was_applied
        };
        let delete =
            |port: &Value| json!({DIRECTIVE: "delete", NUMBER: port[NUMBER], PROTOCOL: protocol(port)});
        entries.extend(self.live_ports.iter().filter(is_removed).map(delete));
        Some(entries)
    }
}

/// Ports grouped by number.
struct ByNumber<'a>(HashMap<String, Vec<&'a Value>>);

impl<'a> ByNumber<'a> {
    /// Returns `None` if too many ports share a number.
    fn new(ports: &'a [Value]) -> Option<Self> {
        let mut by_number: HashMap<String, Vec<&Value>> = HashMap::new();
        for port in ports {
            let same = by_number.entry(port[NUMBER].to_string()).or_default();
            same.push(port);
            if same.len() > MAX_PER_NUMBER {
                return None;
            }
        }
        Some(Self(by_number))
    }

    fn with_same_number(&self, port: &Value) -> &[&'a Value] {
        self.0.get(&port[NUMBER].to_string()).map_or(&[], Vec::as_slice)
    }

    fn has(&self, port: &Value) -> bool {
        self.with_same_number(port).iter().any(|other| is_same_port(other, port))
    }
}

/// Returns the ports in the last-applied annotation of `kubectl apply`.
fn applied_ports(object: &Map<String, Value>) -> Option<Vec<Value>> {
    let annotation = object.get("metadata")?["annotations"][LAST_APPLIED].as_str()?;
    let mut applied: Value = serde_json::from_str(annotation).ok()?;
    match applied["spec"][PORTS].take() {
        Value::Array(ports) => Some(ports),
        _ => None,
    }
}

/// Returns the patch entry that turns a port into `desired`. The entry sets a field to null if the field was applied before and is no
/// longer desired.
fn entry_for_port(desired: &Value, previous: &[&Value]) -> Value {
    let mut entry = Map::new();
    for port in previous.iter().filter(|port| is_same_port(port, desired)) {
        entry.extend(fields(port).map(|(field, _)| (field.clone(), Value::Null)));
    }
    entry.extend(desired.as_object().cloned().unwrap_or_default());
    entry.insert(PROTOCOL.to_owned(), protocol(desired).into());
    Value::Object(entry)
}

fn is_same_port(one: &Value, other: &Value) -> bool {
    one.get(NUMBER) == other.get(NUMBER) && protocol(one) == protocol(other)
}

fn protocol(entry: &Value) -> &str {
    entry.get(PROTOCOL).and_then(Value::as_str).unwrap_or("TCP")
}

fn identity(number: &Value, protocol: &str) -> String {
    format!("{number}/{protocol}")
}

/// The entries for one port number in the live list, the patch and the patch's order list (`$setElementOrder/ports`).
#[derive(Debug, Default)]
struct NumberEntries<'a> {
    live_ports: Vec<&'a Value>,
    /// The patch entries that change or add a port.
    entries: Vec<&'a Value>,
    /// How often the number appears in the order list, or `None` if there is no order list.
    order_count: Option<usize>,
    /// Whether the order list also specifies protocols. If a client computed the patch with the number as the merge key, its order list has
    /// no protocols.
    order_has_protocols: bool,
}

/// Assigns identities to the entries of the live list, the patch and its order list.
///
/// # Errors
/// Fails if an entry has no number, if too many entries share a number, or if a change could refer to several ports of a Service.
pub(super) fn resolve(
    key: &str,
    live_ports: &[Value],
    patch_entries: &[Value],
    order: Option<&[Value]>,
) -> Result<Identities, PatchError> {
    let number_of = |item: &'_ Value| item.get(key).cloned().ok_or_else(|| missing_merge_key(item, key));
    let mut numbers: BTreeMap<String, NumberEntries<'_>> = BTreeMap::new();
    let register_number = |numbers: &mut BTreeMap<String, NumberEntries<'_>>, number: &Value| {
        let entry = numbers.entry(number.to_string()).or_default();
        entry.order_count = entry.order_count.or(order.map(|_| 0));
    };
    for item in live_ports.iter().filter(|item| item.get(key).is_some()) {
        register_number(&mut numbers, &item[key]);
        numbers.entry(item[key].to_string()).or_default().live_ports.push(item);
    }
    for item in patch_entries.iter().filter(|item| !is_replace(item)) {
        let number = number_of(item)?;
        register_number(&mut numbers, &number);
        if !is_delete(item) {
            numbers.entry(number.to_string()).or_default().entries.push(item);
        }
    }
    for item in order.unwrap_or_default() {
        let number = number_of(item)?;
        register_number(&mut numbers, &number);
        let entry = numbers.entry(number.to_string()).or_default();
        entry.order_count = entry.order_count.map(|n| n + 1);
        entry.order_has_protocols |= item.get(PROTOCOL).is_some();
    }
    let has_too_many = |same_number: &NumberEntries<'_>| {
        same_number
            .live_ports
            .len()
            .max(same_number.entries.len())
            .max(same_number.order_count.unwrap_or_default())
            > MAX_PER_NUMBER
    };
    if let Some((number, _)) = numbers.iter().find(|(_, same_number)| has_too_many(same_number)) {
        return Err(PatchError::Ambiguous(format!(
            "there are more than {MAX_PER_NUMBER} entries for port {}",
            cut(number)
        )));
    }
    let entries_for = |number: &Value| numbers.get(&number.to_string());
    let mut out = Identities {
        live_ids: live_ports
            .iter()
            .map(|item| item.get(key).map(|number| identity(number, protocol(item))).unwrap_or_default())
            .collect(),
        ..Identities::default()
    };
    let mut added: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for item in patch_entries {
        if is_replace(item) {
            out.patch_ids.push(Vec::new());
            continue;
        }
        let number = number_of(item)?;
        let Some(same_number) = entries_for(&number) else { continue };
        if is_delete(item) {
            let deleted = same_number.deleted_ports(key, item, live_ports.len() <= MAX_PREDICTABLE);
            out.patch_ids.push(deleted.into_iter().map(|port| identity(&number, protocol(port))).collect());
            continue;
        }
        let added = added.entry(number.to_string()).or_default();
        let mut id = match same_number.candidate_ports(key, item).as_slice() {
            [] => same_number.changed_identity(&number, item, added.len()),
            [id] => id.clone(),
            candidates if key == NUMBER => return Err(ambiguous_port_error(&number, candidates)),
            _ => same_number.changed_identity(&number, item, added.len()),
        };
        // A duplicate port stays a separate entry, so that validation rejects it. Merging the duplicates would silently lose one of them.
        let is_duplicate = added.contains(&id) || same_number.only_adds_ports() && out.live_ids.contains(&id);
        if same_number.adds_second_protocol() {
            id = same_number.second_protocol_identity(&number, added.len());
        } else if key == NUMBER && is_duplicate {
            id = format!("{id} {}", added.len());
        }
        added.push(id.clone());
        out.patch_ids.push(vec![id]);
    }
    out.order = order_identities(key, order.unwrap_or_default(), &numbers, &added);
    Ok(out)
}

impl NumberEntries<'_> {
    /// Returns whether the number alone identifies the entry.
    fn is_unique_number(&self, entry: &Value) -> bool {
        let appears_once =
            self.live_ports.len() <= 1 && self.entries.len() <= 1 && self.order_count.is_none_or(|n| n <= 1);
        // Without an order list, an entry with an existing number but a different name and protocol is a second port.
        let is_second_port = self.order_count.is_none()
            && self.live_ports.first().is_some_and(|live_port| {
                protocol(live_port) != protocol(entry)
                    && entry.get(PROTOCOL).is_some()
                    && entry.get("name").is_some_and(|name| live_port.get("name") != Some(name))
            });
        appears_once && !is_second_port
    }

    /// Returns how often the number appears in the order list, if a client computed that list with the number as the merge key. Returns
    /// `None` if there is no order list, or if it specifies protocols.
    fn computed_order_count(&self) -> Option<usize> {
        self.order_count.filter(|_| !self.order_has_protocols)
    }

    /// Returns whether the user added a second protocol after the existing port. A client sends this change as two entries: the first turns
    /// the live port into the new port, and the second adds a copy of the live port.
    fn adds_second_protocol(&self) -> bool {
        match (self.live_ports.as_slice(), self.entries.as_slice(), self.computed_order_count()) {
            ([live_port], [new_port, live_copy], Some(2)) => {
                new_port.get(PROTOCOL).is_some()
                    && protocol(new_port) != protocol(live_port)
                    && protocol(live_copy) == protocol(live_port)
            }
            _ => false,
        }
    }

    /// Returns the identity of one of the two entries that `adds_second_protocol` describes. The first entry gets the identity of the live
    /// port. The second entry gets an arbitrary suffix, so that it matches no live port and is added.
    fn second_protocol_identity(&self, number: &Value, position: usize) -> String {
        let live_id =
            self.live_ports.first().map(|port| identity(number, protocol(port))).unwrap_or_default();
        if position == 0 { live_id } else { format!("{live_id} like") }
    }

    /// Returns whether every patch entry adds a port. That is the case if the order list has one item for each live port and one for each
    /// patch entry.
    fn only_adds_ports(&self) -> bool {
        self.computed_order_count() == Some(self.live_ports.len() + self.entries.len())
    }

    fn entries_omit_protocol(&self) -> bool {
        self.entries.iter().all(|entry| entry.get(PROTOCOL).is_none())
    }

    /// Returns the identities of the live ports that an entry could refer to. The result is empty unless the entries omit the protocol and
    /// the order list shows that only some of the ports with this number change.
    ///
    /// A client such as `kubectl edit` computes the entry as the difference between the old and the new port. A port that already has one
    /// of the entry's values is therefore not a candidate.
    fn candidate_ports(&self, key: &str, entry: &Value) -> Vec<String> {
        let changes_some_ports = self.computed_order_count() == Some(self.live_ports.len())
            && self.entries.len() < self.live_ports.len();
        if !changes_some_ports || !self.entries_omit_protocol() {
            return Vec::new();
        }
        let could_be_changed = |live_port: &&&Value| {
            fields(entry).filter(|(field, _)| *field != key).all(|(field, value)| {
                live_port.get(field) != Some(value) && (!value.is_null() || live_port.get(field).is_some())
            })
        };
        self.live_ports
            .iter()
            .filter(could_be_changed)
            .map(|live_port| identity(&live_port[key], protocol(live_port)))
            .collect()
    }

    /// Returns the identity of the port that `entry` changes or adds. `position` is the entry's position among the entries with this
    /// number.
    ///
    /// Several entries that all omit the protocol are matched to the live ports by position. A client that computes an order list sends
    /// these entries in reverse order, because its sort reverses items with the same number.
    fn changed_identity(&self, number: &Value, entry: &Value, position: usize) -> String {
        let by_position = self.entries.len() > 1 && self.entries_omit_protocol();
        let is_reversed =
            self.computed_order_count().is_some() && self.entries.len() == self.live_ports.len();
        let position =
            if is_reversed { self.live_ports.len().saturating_sub(position + 1) } else { position };
        match self.live_ports.get(if by_position { position } else { 0 }) {
            Some(live_port) if by_position || self.is_unique_number(entry) => {
                identity(number, protocol(live_port))
            }
            _ => identity(number, protocol(entry)),
        }
    }

    /// Returns the ports that a delete directive removes. `is_short_list` is whether the live list has at most [`MAX_PREDICTABLE`] ports.
    ///
    /// A client that removes one of several ports with one number compares the remaining ports with the last live ports. It sends the
    /// differences, and a directive for the number. If these do not show which ports remain, all are removed, as upstream does.
    fn deleted_ports(&self, key: &str, directive: &Value, is_short_list: bool) -> Vec<&Value> {
        let mut removed = self.live_ports.clone();
        let values = || fields(directive).filter(|(field, _)| *field != key && *field != DIRECTIVE);
        // Helm merges the differences into the directive, which then describes the remaining port. A difference never repeats a value of
        // the port with which it was compared.
        let repeats_last_port = is_short_list
            && removed.last().is_some_and(|last| values().all(|(field, value)| last[field] == *value));
        let remaining_count = self.computed_order_count().unwrap_or_default();
        if remaining_count > 0 && values().next().is_some() && !repeats_last_port {
            if remaining_count == 1 && self.entries.is_empty() {
                let is_described = |port: &Value| {
                    self.live_ports.iter().any(|other| *other != port && turns_into(other, directive, port))
                };
                removed.retain(|port| !is_described(port));
            }
        } else if directive.get(PROTOCOL).is_some() {
            removed.retain(|port| protocol(port) == protocol(directive));
        } else if let Some(order_count) = self.order_count {
            removed.retain(|port| self.entries.iter().all(|entry| entry.get(PROTOCOL) != port.get(PROTOCOL)));
            // Without any difference, the last ports remain. An entry does not show this, because Helm merges several entries into one.
            if is_short_list && self.entries.is_empty() {
                removed.truncate(removed.len().saturating_sub(order_count));
            }
        }
        removed
    }
}

/// Returns whether the values in a delete directive turn the port `from` into the port `to`. The node ports may differ, because
/// manifests usually omit them.
fn turns_into(from: &Value, directive: &Value, to: &Value) -> bool {
    let has_values = fields(directive).all(|(field, value)| field == DIRECTIVE || to[field] == *value);
    let mut other_values =
        fields(to).filter(|(field, _)| directive.get(field).is_none() && *field != "nodePort");
    has_values && other_values.all(|(field, value)| from[field] == *value)
}

fn fields(entry: &Value) -> impl Iterator<Item = (&String, &Value)> {
    entry.as_object().into_iter().flatten()
}

fn ambiguous_port_error(number: &Value, candidates: &[String]) -> PatchError {
    PatchError::Ambiguous(format!(
        "the patch changes port {number} but specifies no protocol, so it may mean any of {}; add the protocol to the \
         patch, or replace the whole object",
        candidates.join(", ")
    ))
}

/// Returns the identities for the order list, whose items may have only the number.
fn order_identities(
    key: &str,
    order: &[Value],
    numbers: &BTreeMap<String, NumberEntries<'_>>,
    added: &BTreeMap<String, Vec<String>>,
) -> Vec<String> {
    let mut queues: BTreeMap<String, std::vec::IntoIter<String>> = BTreeMap::new();
    order
        .iter()
        .filter_map(|item| {
            let number = item.get(key)?;
            if item.get(PROTOCOL).is_some() {
                return Some(identity(number, protocol(item)));
            }
            let queue = queues.entry(number.to_string()).or_insert_with(|| {
                let same_number = numbers.get(&number.to_string());
                let live_ports = same_number.map(|entries| entries.live_ports.as_slice()).unwrap_or_default();
                let live_ids = live_ports.iter().map(|live_port| identity(number, protocol(live_port)));
                let added = added.get(&number.to_string()).cloned().unwrap_or_default();
                let mut ids: Vec<String> = Vec::new();
                for id in live_ids.chain(added) {
                    if !ids.contains(&id) {
                        ids.push(id);
                    }
                }
                if same_number.is_some_and(NumberEntries::adds_second_protocol) {
                    ids.reverse();
                }
                ids.into_iter()
            });
            queue.next().or_else(|| Some(identity(number, "TCP")))
        })
        .collect()
}
