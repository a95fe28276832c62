//! Merges ports in strategic merge patches, treating two protocols on the same port number as two entries.
//!
//! Upstream merges ports by number only, so it silently loses one of two ports that share a number. Clients compute their patches with that
//! merge key. The number therefore identifies a port as long as only one entry has that number. If several entries share a number, the
//! number and the protocol together identify the port.
//!
//! In a patch from `kubectl apply`, the entries for ports that share a number are ambiguous or missing, so this module rebuilds those
//! entries from the last-applied annotation in the patch. `kubectl edit` sends no such annotation, so a change that could refer to several
//! ports is rejected.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Map, Value, json};
use service_api::cut::cut;

use super::directive::{DIRECTIVE, Identities, PatchError, is_delete, is_replace, no_key};
use crate::schema::KindSchema;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const PORTS: &str = "ports";
const ORDER: &str = "$setElementOrder/ports";
const PROTOCOL: &str = "protocol";
const NUMBER: &str = "port";

/// The maximum number of entries with the same port number. A valid object has at most three, one for each protocol.
const MAX_PER_NUMBER: usize = 16;

/// Rebuilds the entries of a `kubectl apply` patch for ports that share a number, so that they match the applied configuration.
pub(super) fn rebuild_shared_ports(
    kind: &KindSchema,
    live: &Map<String, Value>,
    patch: &mut Map<String, Value>,
) {
    if kind.kind != "Service" {
        return;
    }
    let Some(wanted) = applied_ports(patch) else { return };
    let Value::Object(spec) = patch.entry("spec").or_insert_with(|| json!({})) else { return };
    let patch_entries = match spec.get(PORTS) {
        None => Vec::new(),
        Some(Value::Array(patch_entries)) => patch_entries.clone(),
        Some(_) => return,
    };
    let before = applied_ports(live).unwrap_or_default();
    let live_ports = live.get("spec").and_then(|spec| spec[PORTS].as_array()).cloned().unwrap_or_default();
    let apply = Apply { wanted, before, live_ports, patch_entries };
    let shared = apply.shared();
    if shared.is_empty() || !apply.can_rebuild() {
        return;
    }
    // Validation rejects a configuration in which too many ports share a number, so the patch can stay as it is.
    let Some(entries) = apply.entries(&shared) else { return };
    spec.insert(ORDER.to_owned(), Value::Array(apply.order(&shared)));
    spec.insert(PORTS.to_owned(), Value::Array(entries));
}

/// The ports that `kubectl apply` works with.
struct Apply {
    /// The ports of the configuration that is being applied.
    wanted: Vec<Value>,
    /// The ports of the previously applied configuration.
    before: Vec<Value>,
    /// The ports of the live object.
    live_ports: Vec<Value>,
    /// The entries of the patch.
    patch_entries: Vec<Value>,
}

impl Apply {
    /// Returns whether the lists contain only entries that have a port number, and no directive that replaces the list.
    fn can_rebuild(&self) -> bool {
        let mut all = self.wanted.iter().chain(&self.before).chain(&self.patch_entries);
        all.all(|item| item.get(NUMBER).is_some() && !is_replace(item))
    }

    /// Returns the numbers that several ports share in any of the four lists.
    fn shared(&self) -> BTreeSet<String> {
        let mut shared = BTreeSet::new();
        for ports in [&self.wanted, &self.before, &self.live_ports, &self.patch_entries] {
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
        self.wanted.iter().map(item).collect()
    }

    /// Returns the entries of the patch, with the entries for shared port numbers rebuilt from the applied configuration. Returns `None` if
    /// too many ports share a number.
    fn entries(&self, shared: &BTreeSet<String>) -> Option<Vec<Value>> {
        let is_shared = |port: &Value| shared.contains(&port[NUMBER].to_string());
        let (wanted, before) = (ByNumber::of(&self.wanted)?, ByNumber::of(&self.before)?);
        let mut changes: HashMap<String, usize> = HashMap::new();
        for (at, item) in
            self.patch_entries.iter().enumerate().filter(|(_, item)| !is_shared(item) && !is_delete(item))
        {
            changes.insert(item[NUMBER].to_string(), at);
        }
        let mut placed = vec![false; self.patch_entries.len()];
        let mut entries = Vec::new();
        for port in &self.wanted {
            if is_shared(port) {
                entries.push(entry_for_port(port, before.of_number(port)));
            } else if let Some(at) = changes.remove(&port[NUMBER].to_string()) {
                placed[at] = true;
                entries.push(self.patch_entries[at].clone());
            }
        }
        let rest = self.patch_entries.iter().zip(placed).filter(|(item, placed)| !placed && !is_shared(item));
        entries.extend(rest.map(|(item, _)| item.clone()));
        let deletes = self.patch_entries.iter().filter(|item| is_delete(item));
        let deleted: BTreeSet<String> = deletes.map(|item| item[NUMBER].to_string()).collect();
        // A live port is deleted if it was applied before and is no longer desired. Ports that other clients added stay.
        let is_removed = |port: &&Value| {
            let known = deleted.contains(&port[NUMBER].to_string()) || before.has(port);
            is_shared(port) && !wanted.has(port) && known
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
    fn of(ports: &'a [Value]) -> Option<Self> {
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

    fn of_number(&self, port: &Value) -> &[&'a Value] {
        self.0.get(&port[NUMBER].to_string()).map_or(&[], Vec::as_slice)
    }

    fn has(&self, port: &Value) -> bool {
        self.of_number(port).iter().any(|other| is_same(other, port))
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

/// Returns the patch entry that turns a port into `wanted`. It clears previously applied fields that are no longer desired.
fn entry_for_port(wanted: &Value, before: &[&Value]) -> Value {
    let mut entry = Map::new();
    for port in before.iter().filter(|port| is_same(port, wanted)) {
        entry.extend(port.as_object().into_iter().flatten().map(|(field, _)| (field.clone(), Value::Null)));
    }
    entry.extend(wanted.as_object().cloned().unwrap_or_default());
    entry.insert(PROTOCOL.to_owned(), protocol(wanted).into());
    Value::Object(entry)
}

fn is_same(one: &Value, other: &Value) -> bool {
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
    let number_of = |item: &'_ Value| item.get(key).cloned().ok_or_else(|| no_key(item, key));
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
            "there are more than {MAX_PER_NUMBER} entries of port {}",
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
            out.patch_ids.push(same_number.deleted_identities(&number, item));
            continue;
        }
        let added = added.entry(number.to_string()).or_default();
        let mut id = match same_number.candidate_ports(key, item).as_slice() {
            [] => same_number.changed_identity(&number, item, added.len()),
            [id] => id.clone(),
            several if key == NUMBER => return Err(ambiguous(&number, several)),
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
    out.order = order_of(key, order.unwrap_or_default(), &numbers, &added);
    Ok(out)
}

impl NumberEntries<'_> {
    /// Returns whether the number alone identifies the entry.
    fn is_unique_number(&self, entry: &Value) -> bool {
        let single =
            self.live_ports.len() <= 1 && self.entries.len() <= 1 && self.order_count.is_none_or(|n| n <= 1);
        // Without an order list, an entry with an existing number but a different name and protocol is a second port.
        let second = self.order_count.is_none()
            && self.live_ports.first().is_some_and(|live_port| {
                protocol(live_port) != protocol(entry)
                    && entry.get(PROTOCOL).is_some()
                    && entry.get("name").is_some_and(|name| live_port.get("name") != Some(name))
            });
        single && !second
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

    fn second_protocol_identity(&self, number: &Value, position: usize) -> String {
        let ours = self.live_ports.first().map(|ours| identity(number, protocol(ours))).unwrap_or_default();
        if position == 0 { ours } else { format!("{ours} like") }
    }

    /// Returns whether every patch entry adds a port. That is the case if the order list has one item for each live port and one for each
    /// patch entry.
    fn only_adds_ports(&self) -> bool {
        self.computed_order_count() == Some(self.live_ports.len() + self.entries.len())
    }

    fn entries_omit_protocol(&self) -> bool {
        self.entries.iter().all(|entry| entry.get(PROTOCOL).is_none())
    }

    /// Returns the live ports that an entry could change, if the order list shows that the entry changes one of several ports.
    ///
    /// A client such as `kubectl edit` computes the entry as the difference between the old and the new port. A port that already has one
    /// of the entry's values is therefore not a candidate.
    fn candidate_ports(&self, key: &str, entry: &Value) -> Vec<String> {
        let changes = self.computed_order_count() == Some(self.live_ports.len())
            && self.entries.len() < self.live_ports.len();
        if !changes || !self.entries_omit_protocol() {
            return Vec::new();
        }
        let could_be_changed = |live_port: &&&Value| {
            let mut fields = entry.as_object().into_iter().flatten().filter(|(field, _)| *field != key);
            fields.all(|(field, value)| {
                live_port.get(field) != Some(value) && (!value.is_null() || live_port.get(field).is_some())
            })
        };
        self.live_ports
            .iter()
            .filter(could_be_changed)
            .map(|live_port| identity(&live_port[key], protocol(live_port)))
            .collect()
    }

    /// Returns the identity that a patch entry changes or adds. `position` is the entry's position among the entries with this number.
    ///
    /// If there are several entries and no entry has a protocol, each entry refers to a different live port, by position. If the patch has
    /// an order list, the entries are in reverse order, because the client sorted them by number with a comparison that reverses equal
    /// items.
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

    /// Returns the identities that a delete of this number removes.
    fn deleted_identities(&self, number: &Value, entry: &Value) -> Vec<String> {
        if entry.get(PROTOCOL).is_some() {
            return vec![identity(number, protocol(entry))];
        }
        // The order list shows how many ports stay. A patch that a client computed keeps the ports whose protocol one of its entries names.
        // If more ports must stay, the last of the remaining live ports are kept.
        let protocol_in_patch = |live_port: &&&Value| {
            self.entries.iter().any(|entry| entry.get(PROTOCOL) == live_port.get(PROTOCOL))
        };
        let keep_count = self.order_count.unwrap_or_default().saturating_sub(self.entries.len());
        let mut removed: Vec<&&Value> = self
            .live_ports
            .iter()
            .filter(|live_port| self.order_count.is_none() || !protocol_in_patch(live_port))
            .collect();
        removed.truncate(removed.len().saturating_sub(keep_count));
        removed.into_iter().map(|live_port| identity(number, protocol(live_port))).collect()
    }
}

fn ambiguous(number: &Value, several: &[String]) -> PatchError {
    PatchError::Ambiguous(format!(
        "the patch changes port {number} without its protocol, and may mean any of {}; name the protocol, or replace the \
         whole object",
        several.join(", ")
    ))
}

/// Returns the identities for the order list, whose items may have only the number.
fn order_of(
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
                let live_ports = same_number.map(|a| a.live_ports.as_slice()).unwrap_or_default();
                let known = live_ports.iter().map(|live_port| identity(number, protocol(live_port)));
                let added = added.get(&number.to_string()).cloned().unwrap_or_default();
                let mut ids: Vec<String> = Vec::new();
                for id in known.chain(added) {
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
