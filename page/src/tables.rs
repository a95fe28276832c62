//! The cached rows of each kind, and the changes that have not been sent to the browsers yet.
//!
//! The module does no I/O. Rows are stored as JSON strings, so responses are built by concatenation and no row is serialized twice.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt::Write as _,
    sync::Arc,
};

use crate::kinds::Kind;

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
    /// The keys seen so far in a list that is in progress.
    listed_keys: Option<HashSet<Arc<str>>>,
    /// The keys that changed since the last update to the browsers.
    changed: BTreeSet<Arc<str>>,
}

/// The rows of all kinds.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    kinds: [Table; Kind::ALL.len()],
    /// The number of updates that were sent to the browsers.
    version: u64,
    /// A counter that increases with every change of a row or of a kind's state.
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
        &mut self.kinds[kind as usize]
    }

    /// Records the start of a list.
    pub(crate) fn begin_list(&mut self, kind: Kind) {
        self.table(kind).listed_keys = Some(HashSet::new());
    }

    /// Stores the row of an object from a list or a watch event.
    pub(crate) fn set(&mut self, kind: Kind, key: String, row: String) {
        let table = self.table(kind);
        let key: Arc<str> = key.into();
        if let Some(listed) = &mut table.listed_keys {
            listed.insert(Arc::clone(&key));
        }
        if table.rows.get(&key).is_some_and(|stored| **stored == *row) {
            return;
        }
        table.rows.insert(Arc::clone(&key), row.into());
        self.mark_changed(kind, key);
    }

    /// Removes the row of a deleted object.
    pub(crate) fn remove(&mut self, kind: Kind, key: &str) {
        if let Some((key, _)) = self.table(kind).rows.remove_entry(key) {
            self.mark_changed(kind, key);
        }
    }

    /// Records the end of a list, and removes the rows of the objects that it did not contain.
    pub(crate) fn end_list(&mut self, kind: Kind) {
        let table = self.table(kind);
        let Some(listed) = table.listed_keys.take() else { return };
        let deleted: Vec<Arc<str>> =
            table.rows.keys().filter(|key| !listed.contains(*key)).cloned().collect();
        for key in deleted {
            self.remove(kind, &key);
        }
        self.set_state(kind, State::Current);
    }

    /// Sets the state of a kind. The first change of the state makes the browsers reload all rows, because the rows of the first list are
    /// not sent as changes.
    pub(crate) fn set_state(&mut self, kind: Kind, state: State) {
        let table = self.table(kind);
        if table.state == state {
            return;
        }
        let is_first_change = table.state == State::Loading;
        if state == State::NotServed {
            table.rows.clear();
        }
        table.state = state;
        self.change_count += 1;
        self.state_changed = true;
        self.needs_reload |= is_first_change;
    }

    fn mark_changed(&mut self, kind: Kind, key: Arc<str>) {
        self.change_count += 1;
        let table = self.table(kind);
        // Changes are not tracked during the first list, because the browsers reload all rows after it.
        if table.state != State::Loading && table.changed.len() <= MAX_CHANGES {
            table.changed.insert(key);
        }
    }

    /// Returns the change counter. If the counter is unchanged, so are the rows.
    pub(crate) const fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the update since the last call, if anything changed.
    pub(crate) fn take_update(&mut self) -> Option<Update> {
        let changes: usize = self.kinds.iter().map(|table| table.changed.len()).sum();
        let state_changed = std::mem::take(&mut self.state_changed);
        if changes == 0 && !state_changed {
            return None;
        }
        self.version += 1;
        if changes > MAX_CHANGES {
            self.needs_reload = false;
            self.kinds.iter_mut().for_each(|table| table.changed.clear());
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
        for kind in Kind::ALL {
            let table = self.table(kind);
            let changed = std::mem::take(&mut table.changed);
            let (present, missing): (Vec<_>, Vec<_>) =
                changed.iter().partition(|key| table.rows.contains_key(*key));
            let rows: Vec<&str> =
                present.iter().filter_map(|key| table.rows.get(*key)).map(|row| &**row).collect();
            if !rows.is_empty() {
                set.push(format!("{:?}:[{}]", kind.name(), rows.join(",")));
            }
            if !missing.is_empty() {
                let keys: Vec<String> = missing.iter().map(|key| quoted(key)).collect();
                removed.push(format!("{:?}:[{}]", kind.name(), keys.join(",")));
            }
        }
        let states = if include_states {
            format!(
                ",\"kinds\":{}",
                states_json(Kind::ALL.iter().zip(self.kinds.iter().map(|table| &table.state)))
            )
        } else {
            String::new()
        };
        format!(
            "{{\"version\":{},\"set\":{{{}}},\"gone\":{{{}}}{states}}}",
            self.version,
            set.join(","),
            removed.join(",")
        )
    }

    /// All rows as they are now.
    pub(crate) fn rows(&self) -> Rows {
        let tables = Kind::ALL.iter().zip(&self.kinds);
        let tables =
            tables.map(|(kind, table)| (*kind, table.state.clone(), table.rows.values().cloned().collect()));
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
        let states = states_json(self.tables.iter().map(|(kind, state, _)| (kind, state)));
        // Writing to a String cannot fail.
        let _ = write!(text, "{{\"version\":{},{settings_json},\"kinds\":{states},\"rows\":{{", self.version);
        for (at, (kind, _, rows)) in self.tables.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            let _ = write!(text, "{comma}{:?}:[", kind.name());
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
fn states_json<'a>(states: impl Iterator<Item = (&'a Kind, &'a State)>) -> String {
    let states = states.map(|(kind, state)| {
        let (state_name, reason) = match state {
            State::Loading => ("reading", None),
            State::Current => ("current", None),
            State::NotServed => ("absent", None),
            State::Failing(reason) => ("failing", Some(reason)),
        };
        let reason = reason.map_or_else(String::new, |reason| format!(",\"why\":{}", quoted(reason)));
        format!("{:?}:{{\"state\":\"{state_name}\"{reason}}}", kind.name())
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
        tables.set(Kind::Services, key.to_owned(), json!({"name": key, "n": n}).to_string());
    }

    fn tables_after_list(keys: &[&str]) -> Tables {
        let mut tables = Tables::default();
        tables.begin_list(Kind::Services);
        for key in keys {
            set(&mut tables, key, 0);
        }
        tables.end_list(Kind::Services);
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
        tables.remove(Kind::Services, "b");
        tables.remove(Kind::Services, "unknown");
        let update =
            json!({"version": 2, "set": {"services": [{"name": "a", "n": 2}]}, "gone": {"services": ["b"]}});
        assert_eq!(take_update_json(&mut tables), Some(update));
        assert_eq!(take_update_json(&mut tables), None);
    }

    #[test]
    fn a_relist_removes_the_rows_that_it_does_not_contain() {
        let mut tables = tables_after_list(&["a", "b"]);
        tables.take_update();
        tables.begin_list(Kind::Services);
        set(&mut tables, "b", 0);
        set(&mut tables, "c", 0);
        tables.end_list(Kind::Services);
        let update = take_update_json(&mut tables).unwrap();
        assert_eq!(update["set"]["services"], json!([{"name": "c", "n": 0}]));
        assert_eq!(update["gone"]["services"], json!(["a"]));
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
        tables.set_state(Kind::Services, State::NotServed);
        let all: Value = serde_json::from_str(&tables.rows().json("\"about\":1")).unwrap();
        assert_eq!(all["rows"]["services"], json!([]));
    }
}
