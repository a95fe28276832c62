//! The cached rows of each kind, and the changes that have not been sent to the browsers yet.
//!
//! The module does no I/O. Rows are stored as JSON strings, so responses are built by concatenation and no row is serialized twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::Arc,
};

use service_client::{objects::ObjectKind as Kind, watch::cache::ObjectName};

use crate::kinds::KINDS;

/// If a batch has more changes than this, browsers reload all rows instead.
const MAX_CHANGES: usize = 2000;

/// The sync state of a kind's rows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum State {
    /// The first list is not complete.
    #[default]
    Loading,
    /// The rows match the latest data from the API server.
    Current,
    /// The API server does not serve the kind.
    NotServed,
    /// The kind cannot be read, for this reason. Existing rows may be stale.
    Failing(String),
}

#[derive(Debug, Default)]
struct Table {
    rows: BTreeMap<Arc<str>, Arc<str>>,
    state: State,
    /// The keys that changed since the last update to the browsers.
    changed: BTreeSet<Arc<str>>,
}

/// The rows of all kinds.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    kinds: BTreeMap<Kind, Table>,
    /// The number of updates that were sent to the browsers.
    version: u64,
    /// A counter that increases with every change of an object or of a kind's state.
    change_count: u64,
    /// Whether the state of any kind has changed.
    state_changed: bool,
    /// Whether the browsers must reload all rows, because a kind has left the state `Loading`.
    needs_reload: bool,
}

/// A snapshot of the rows, so that the response can be built without holding the tables' lock.
#[derive(Debug)]
pub(crate) struct Rows {
    version: u64,
    change_count: u64,
    tables: Vec<(Kind, State, Vec<Arc<str>>)>,
}

/// An update for the browsers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Update {
    /// These changes, as JSON.
    Changes(String),
    /// The browsers must reload all rows.
    Reload,
}

impl Tables {
    fn table(&mut self, kind: Kind) -> &mut Table {
        self.kinds.entry(kind).or_default()
    }

    /// Stores or removes the row of an object that has changed.
    pub(crate) fn set(&mut self, kind: Kind, name: &ObjectName, row: Option<String>) {
        self.change_count += 1;
        let (table, key) = (self.table(kind), Arc::<str>::from(name.to_string()));
        if table.rows.get(&key).map(|stored| &**stored) == row.as_deref() {
            return;
        }
        match row {
            Some(row) => table.rows.insert(Arc::clone(&key), row.into()),
            None => table.rows.remove(&key),
        };
        // Changes are not tracked during the first list, because the browsers reload all rows after it.
        if table.state != State::Loading && table.changed.len() <= MAX_CHANGES {
            table.changed.insert(key);
        }
    }

    fn states(&self) -> impl Iterator<Item = (Kind, State)> {
        KINDS
            .into_iter()
            .map(|kind| (kind, self.kinds.get(&kind).map_or_default(|table| table.state.clone())))
    }

    /// Whether the first list of a kind has neither ended nor failed.
    pub(crate) fn is_loading(&self, kind: Kind) -> bool {
        self.kinds.get(&kind).is_none_or(|table| table.state == State::Loading)
    }

    /// The kinds whose objects are not known at present.
    pub(crate) fn unread(&self) -> Vec<Kind> {
        self.states().filter(|(_, state)| *state != State::Current).map(|(kind, _)| kind).collect()
    }

    /// Sets the state of a kind. The first change of the state makes the browsers reload all rows, because the rows of the first list are
    /// not sent as changes.
    pub(crate) fn set_state(&mut self, kind: Kind, state: State) {
        let table = self.table(kind);
        if table.state == state {
            return;
        }
        let is_first_change = table.state == State::Loading;
        table.state = state;
        self.change_count += 1;
        self.state_changed = true;
        self.needs_reload |= is_first_change;
    }

    /// Returns the change counter. If the counter is unchanged, so are the rows.
    pub(crate) const fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the update since the last call, if anything changed.
    pub(crate) fn take_update(&mut self) -> Option<Update> {
        let changes: usize = self.kinds.values().map(|table| table.changed.len()).sum();
        let state_changed = std::mem::take(&mut self.state_changed);
        if changes == 0 && !state_changed {
            return None;
        }
        self.version += 1;
        if changes > MAX_CHANGES {
            self.needs_reload = false;
            self.kinds.values_mut().for_each(|table| table.changed.clear());
            return Some(Update::Reload);
        }
        // The changed keys stay queued for the next update. They are redundant for a browser that has reloaded by then.
        if std::mem::take(&mut self.needs_reload) {
            return Some(Update::Reload);
        }
        Some(Update::Changes(self.take_changes_json(state_changed)))
    }

    fn take_changes_json(&mut self, include_states: bool) -> String {
        let (mut set, mut removed) = (Vec::new(), Vec::new());
        for kind in KINDS {
            let table = self.table(kind);
            let changed = std::mem::take(&mut table.changed);
            let (present, missing): (Vec<_>, Vec<_>) =
                changed.iter().partition(|key| table.rows.contains_key(*key));
            let rows: Vec<&str> =
                present.iter().filter_map(|key| table.rows.get(*key)).map(|row| &**row).collect();
            if !rows.is_empty() {
                set.push(format!("{:?}:[{}]", kind.resource(), rows.join(",")));
            }
            if !missing.is_empty() {
                let keys: Vec<String> = missing.iter().map(|key| quoted(key)).collect();
                removed.push(format!("{:?}:[{}]", kind.resource(), keys.join(",")));
            }
        }
        let states =
            if include_states { format!(",\"kinds\":{}", states_json(self.states())) } else { String::new() };
        format!(
            "{{\"version\":{},\"set\":{{{}}},\"gone\":{{{}}}{states}}}",
            self.version,
            set.join(","),
            removed.join(",")
        )
    }

    /// All rows as they are now.
    pub(crate) fn rows(&self) -> Rows {
        let rows =
            |kind| self.kinds.get(&kind).into_iter().flat_map(|table| table.rows.values().cloned()).collect();
        let tables = self.states().map(|(kind, state)| (kind, state, rows(kind)));
        Rows { version: self.version, change_count: self.change_count, tables: tables.collect() }
    }
}

impl Rows {
    /// Returns the value of the tables' change counter when this snapshot was taken.
    pub(crate) const fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns a JSON object with all rows. `settings_json` has additional `"key":value` pairs, which are copied into the object.
    pub(crate) fn json(&self, settings_json: &str) -> String {
        let size: usize = self.tables.iter().flat_map(|(_, _, rows)| rows).map(|row| row.len() + 1).sum();
        let mut text = String::with_capacity(size + 1024);
        let states = states_json(self.tables.iter().map(|(kind, state, _)| (*kind, state.clone())));
        // Writing to a String cannot fail.
        let _ = write!(text, "{{\"version\":{},{settings_json},\"kinds\":{states},\"rows\":{{", self.version);
        for (at, (kind, _, rows)) in self.tables.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            let _ = write!(text, "{comma}{:?}:[", kind.resource());
            for (at, row) in rows.iter().enumerate() {
                if at > 0 {
                    text.push(',');
                }
                text.push_str(row);
            }
            text.push(']');
        }
        text.push_str("}}");
        text
    }
}

/// The states of kinds, as a JSON object.
fn states_json(states: impl Iterator<Item = (Kind, State)>) -> String {
    let states = states.map(|(kind, state)| {
        let (state_name, reason) = match &state {
            State::Loading => ("reading", None),
            State::Current => ("current", None),
            State::NotServed => ("absent", None),
            State::Failing(reason) => ("failing", Some(reason)),
        };
        let reason = reason.map_or_else(String::new, |reason| format!(",\"why\":{}", quoted(reason)));
        format!("{:?}:{{\"state\":\"{state_name}\"{reason}}}", kind.resource())
    });
    format!("{{{}}}", states.collect::<Vec<_>>().join(","))
}

/// Encodes a string as JSON.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn set(tables: &mut Tables, key: &str, n: u32) {
        tables.set(Kind::Services, &ObjectName::new("", key), Some(json!({"name": key, "n": n}).to_string()));
    }

    fn tables_after_list(keys: &[&str]) -> Tables {
        let mut tables = Tables::default();
        for key in keys {
            set(&mut tables, key, 0);
        }
        tables.set_state(Kind::Services, State::Current);
        tables
    }

    fn take_update_json(tables: &mut Tables) -> Option<Value> {
        match tables.take_update() {
            Some(Update::Changes(text)) => Some(serde_json::from_str(&text).unwrap()),
            Some(Update::Reload) => Some(json!("reload")),
            None => None,
        }
    }

    #[test]
    fn the_first_list_triggers_a_full_reload() {
        let mut tables = tables_after_list(&["a", "b"]);
        assert_eq!(take_update_json(&mut tables), Some(json!("reload")));
        let all: Value = serde_json::from_str(&tables.rows().json("\"about\":1")).unwrap();
        assert_eq!(all["rows"]["services"], json!([{"name": "a", "n": 0}, {"name": "b", "n": 0}]));
        assert_eq!(all["kinds"]["services"], json!({"state": "current"}));
        assert_eq!(all["kinds"]["endpointslices"], json!({"state": "reading"}));
        assert_eq!((&all["version"], &all["about"]), (&json!(1), &json!(1)));
        assert_eq!(take_update_json(&mut tables), None);
    }

    #[test]
    fn changes_are_batched_and_sent_once() {
        let mut tables = tables_after_list(&["a", "b", "c"]);
        tables.take_update();
        set(&mut tables, "a", 1);
        set(&mut tables, "a", 2);
        set(&mut tables, "c", 0);
        tables.set(Kind::Services, &ObjectName::new("", "b"), None);
        tables.set(Kind::Services, &ObjectName::new("", "unknown"), None);
        let update =
            json!({"version": 2, "set": {"services": [{"name": "a", "n": 2}]}, "gone": {"services": ["b"]}});
        assert_eq!(take_update_json(&mut tables), Some(update));
        assert_eq!(take_update_json(&mut tables), None);
    }

    #[test]
    fn a_change_after_the_first_list_is_sent_after_the_reload() {
        let mut tables = tables_after_list(&["a"]);
        set(&mut tables, "b", 1);
        assert_eq!(take_update_json(&mut tables), Some(json!("reload")));
        assert_eq!(take_update_json(&mut tables).unwrap()["set"]["services"], json!([{"name": "b", "n": 1}]));
        assert_eq!(take_update_json(&mut tables), None);
    }

    #[test]
    fn too_many_changes_trigger_a_full_reload() {
        let mut tables = tables_after_list(&[]);
        tables.take_update();
        for n in 0..5000 {
            set(&mut tables, &n.to_string(), n);
        }
        assert_eq!(take_update_json(&mut tables), Some(json!("reload")));
        set(&mut tables, "one", 1);
        assert_eq!(
            take_update_json(&mut tables).unwrap()["set"]["services"],
            json!([{"name": "one", "n": 1}])
        );
    }

    #[test]
    fn a_failing_kind_reports_the_reason_and_keeps_its_rows() {
        let mut tables = tables_after_list(&["a"]);
        tables.take_update();
        tables.set_state(Kind::Services, State::Failing("a \"reason\"".to_owned()));
        let update = take_update_json(&mut tables).unwrap();
        assert_eq!(update["kinds"]["services"], json!({"state": "failing", "why": "a \"reason\""}));
        let all: Value = serde_json::from_str(&tables.rows().json("\"about\":1")).unwrap();
        assert_eq!(all["rows"]["services"].as_array().unwrap().len(), 1);
    }
}
