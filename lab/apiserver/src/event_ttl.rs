//! Deletes each Event some time after its last write, like `--event-ttl` of kube-apiserver, which also defaults to one hour.
//!
//! An Event is handled only when it is written and when it expires. It is deleted regardless of its finalizers and owners, just as upstream
//! deletes an Event when the Event's etcd lease expires.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::registry::LabIndex;
use crate::registry::error::ApiError;
use crate::registry::object;
use crate::registry::verbs::Api;
use crate::store::{Event, EventType, ListWatch, ResourceId, Store, Stored, Update, View, WriteError};

/// The default time for which an Event is kept after its last write.
pub(crate) const DEFAULT_TTL: Duration = Duration::from_hours(1);

/// The maximum number of deletions in one transaction, so that other writers are not blocked for long.
const BATCH_SIZE: usize = 500;

/// The delay before failed deletions are retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Deletes Events `ttl` after their last write, until `closing` is cancelled. A `ttl` of zero disables this.
pub(crate) async fn run(api: Arc<Api>, ttl: Duration, closing: CancellationToken) {
    let Some(id) = api.registry.id("", "events").filter(|_| !ttl.is_zero()) else { return };
    let mut expiries = Expiries::new(ttl);
    let mut events = ListWatch::new(&api.store, id, |view: &View<'_, LabIndex>| {
        view.list(id, None, None).cloned().collect::<Vec<_>>()
    });
    loop {
        let next = expiries.next_expiry();
        tokio::select! {
            () = closing.cancelled() => return,
            update = events.next() => match update {
                Update::Listed(listed) => {
                    expiries = Expiries::new(ttl);
                    expiries.add_listed(&listed, Timestamp::now(), Instant::now());
                }
                Update::Events(events) => {
                    for event in &events {
                        expiries.observe(event, Instant::now());
                    }
                }
            },
            () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                let due = expiries.take_due(Instant::now(), BATCH_SIZE);
                let (task_api, keys) = (Arc::clone(&api), due.clone());
                let deleted = tokio::task::spawn_blocking(move || delete(&task_api.store, id, &keys)).await;
                let error = match deleted {
                    Ok(result) => result.err().map(|error| error.to_string()),
                    Err(error) => Some(error.to_string()),
                };
                if let Some(error) = error {
                    tracing::error!(deleted = false, error, events = due.len(), "failed to delete expired Events");
                    expiries.postpone(due, Instant::now() + RETRY_DELAY);
                }
            }
        }
    }
}

/// Deletes the expired Events. `due` has the revision at which each Event expired. An Event that has been written since then has a new
/// expiry time, and is kept.
fn delete(store: &Store<LabIndex>, id: ResourceId, due: &[(Key, u64)]) -> Result<(), WriteError<ApiError>> {
    store.write(|tx| {
        for (Key { namespace, name }, revision) in due {
            let Some(stored) = tx.get(id, namespace, name).filter(|stored| stored.revision == *revision)
            else {
                continue;
            };
            let last = object::parse(&stored.body);
            tx.delete(id, namespace, name, last).map_err(ApiError::from)?;
        }
        Ok(())
    })
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key {
    namespace: Arc<str>,
    name: Arc<str>,
}

impl Key {
    fn of(stored: &Stored) -> Self {
        Self { namespace: Arc::clone(&stored.namespace), name: Arc::clone(&stored.name) }
    }
}

/// The expiry times of all Events.
#[derive(Debug)]
struct Expiries {
    ttl: Duration,
    order: BTreeSet<(Instant, Key)>,
    /// The expiry time and the latest revision of each Event.
    by_key: HashMap<Key, (Instant, u64)>,
}

impl Expiries {
    fn new(ttl: Duration) -> Self {
        Self { ttl, order: BTreeSet::new(), by_key: HashMap::new() }
    }

    fn set(&mut self, key: Key, expiry: Instant, revision: u64) {
        self.forget(&key);
        self.order.insert((expiry, key.clone()));
        self.by_key.insert(key, (expiry, revision));
    }

    fn forget(&mut self, key: &Key) {
        if let Some((expiry, _)) = self.by_key.remove(key) {
            self.order.remove(&(expiry, key.clone()));
        }
    }

    /// Adds listed Events. Their last write was not observed, so their age is taken from their timestamps.
    fn add_listed(&mut self, stored: &[Arc<Stored>], now: Timestamp, now_instant: Instant) {
        for stored in stored {
            let written = last_written(&object::parse(&stored.body)).unwrap_or(now);
            let age = Duration::try_from(now.duration_since(written)).unwrap_or_default();
            self.set(Key::of(stored), now_instant + self.ttl.saturating_sub(age), stored.revision);
        }
    }

    fn observe(&mut self, event: &Event, now_instant: Instant) {
        let key = Key::of(&event.object);
        if event.ty == EventType::Deleted {
            self.forget(&key);
        } else {
            self.set(key, now_instant + self.ttl, event.object.revision);
        }
    }

    fn next_expiry(&self) -> Option<Instant> {
        self.order.first().map(|(expiry, _)| *expiry)
    }

    /// Removes and returns at most `limit` expired Events.
    fn take_due(&mut self, now: Instant, limit: usize) -> Vec<(Key, u64)> {
        let mut due = Vec::new();
        while due.len() < limit
            && let Some((expiry, key)) = self.order.pop_first()
        {
            if expiry > now {
                self.order.insert((expiry, key));
                break;
            }
            if let Some((_, revision)) = self.by_key.remove(&key) {
                due.push((key, revision));
            }
        }
        due
    }

    fn postpone(&mut self, due: Vec<(Key, u64)>, expiry: Instant) {
        for (key, revision) in due {
            self.set(key, expiry, revision);
        }
    }
}

/// Estimates when the Event was last written, by taking the latest of its timestamps.
fn last_written(event: &Value) -> Option<Timestamp> {
    let times = ["/metadata/creationTimestamp", "/lastTimestamp", "/eventTime", "/series/lastObservedTime"];
    let timestamps = times.iter().filter_map(|pointer| event.pointer(pointer));
    let managed = event.pointer("/metadata/managedFields").and_then(Value::as_array).into_iter().flatten();
    timestamps
        .chain(managed.filter_map(|entry| entry.get("time")))
        .filter_map(|time| time.as_str()?.parse().ok())
        .max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::local::{EVENTS, Local};
    use crate::server::{LabConfig, Portless};

    const TTL: Duration = Duration::from_mins(10);

    fn event(name: &str) -> Value {
        json!({"metadata": {"name": name, "namespace": "default"}, "reason": "Tried", "type": "Normal",
            "involvedObject": {"kind": "Service", "namespace": "default", "name": "web"}})
    }

    struct Fixture {
        api: Arc<Api>,
        local: Local,
    }

    impl Fixture {
        fn start(ttl: Duration, listed: &[&str]) -> Self {
            let api = Portless::open(&LabConfig::local()).unwrap().api();
            let fixture = Self { local: Local::new(Arc::clone(&api), "test"), api };
            for name in listed {
                fixture.write(name);
            }
            tokio::spawn(run(Arc::clone(&fixture.api), ttl, CancellationToken::new()));
            fixture
        }

        fn write(&self, name: &str) {
            self.local.create(EVENTS, "default", &event(name)).unwrap();
        }

        fn names(&self) -> Vec<String> {
            let names = |event: &Value| event["metadata"]["name"].as_str().unwrap().to_owned();
            self.local.list(EVENTS, Some("default")).iter().map(names).collect()
        }

        /// Waits for `time`, then asserts which Events remain.
        async fn assert_remaining_after(&self, time: Duration, expected: &[&str]) {
            tokio::time::sleep(time).await;
            // The paused clock does not advance while the deletions run on their blocking thread.
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(self.names(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_expires_after_its_last_write() {
        let fixture = Fixture::start(TTL, &["listed"]);
        fixture.write("written-once");
        fixture.write("updated");
        tokio::time::sleep(TTL / 2).await;
        fixture.local.update(EVENTS, ("default", "updated"), |event| event["count"] = json!(2)).unwrap();
        fixture.assert_remaining_after(TTL / 4, &["listed", "updated", "written-once"]).await;
        fixture.assert_remaining_after(TTL / 2, &["updated"]).await;
        fixture.assert_remaining_after(TTL / 2, &[]).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_zero_ttl_disables_expiry() {
        let fixture = Fixture::start(Duration::ZERO, &["listed"]);
        fixture.write("new");
        fixture.assert_remaining_after(Duration::from_hours(1000), &["listed", "new"]).await;
    }

    #[tokio::test]
    async fn an_event_that_was_updated_concurrently_is_kept() {
        let fixture = Fixture::start(Duration::ZERO, &["a", "b"]);
        let id = fixture.api.registry.id("", "events").unwrap();
        let (listed, _, _) = fixture.api.store.list_and_watch(id, None);
        let due: Vec<_> = listed.iter().map(|stored| (Key::of(stored), stored.revision)).collect();
        fixture.local.update(EVENTS, ("default", "b"), |event| event["count"] = json!(2)).unwrap();
        delete(&fixture.api.store, id, &due).unwrap();
        assert_eq!(fixture.names(), ["b"]);
    }

    #[test]
    fn last_written_returns_the_latest_timestamp() {
        let event = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z", "managedFields": [
            {"time": "2026-01-01T00:00:05Z"}]}, "lastTimestamp": "2026-01-01T00:00:07Z", "eventTime": null,
            "series": {"lastObservedTime": "2026-01-01T00:00:09.5Z"}});
        assert_eq!(last_written(&event), Some("2026-01-01T00:00:09.5Z".parse().unwrap()));
        assert_eq!(last_written(&json!({"lastTimestamp": "never"})), None);
    }

    #[test]
    fn failed_deletions_are_retried() {
        let (mut expiries, now) = (Expiries::new(TTL), Instant::now());
        let key = |name: &str| Key { namespace: "default".into(), name: name.into() };
        for (index, name) in ["a", "b", "c"].iter().enumerate() {
            expiries.set(key(name), now + Duration::from_secs(index as u64), 7);
        }
        assert_eq!(expiries.take_due(now + TTL, 2), [(key("a"), 7), (key("b"), 7)]);
        expiries.postpone(vec![(key("a"), 7)], now + Duration::from_secs(1));
        assert_eq!(expiries.next_expiry(), Some(now + Duration::from_secs(1)));
        assert_eq!(expiries.take_due(now + Duration::from_secs(1), 9), [(key("a"), 7)]);
        assert_eq!(expiries.by_key.len(), 1);
    }

    #[test]
    fn a_listed_event_older_than_the_ttl_expires_immediately() {
        let stored = |name: &str, time: &str| {
            let body = json!({"metadata": {"name": name, "creationTimestamp": time}});
            Arc::new(Stored {
                resource: ResourceId(0),
                namespace: "default".into(),
                name: name.into(),
                revision: 1,
                created_revision: 1,
                labels: [].into(),
                body: body.to_string().into(),
            })
        };
        let (mut expiries, now_instant) = (Expiries::new(TTL), Instant::now());
        let now: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        let times = ["2026-01-01T11:00:00Z", "2026-01-01T11:55:00Z", "2026-01-01T13:00:00Z"];
        let stored: Vec<_> =
            ["old", "young", "future"].iter().zip(times).map(|(n, t)| stored(n, t)).collect();
        expiries.add_listed(&stored, now, now_instant);
        let expiry = |name: &str| {
            expiries.by_key[&Key { namespace: "default".into(), name: name.into() }].0 - now_instant
        };
        assert_eq!((expiry("old"), expiry("young"), expiry("future")), (Duration::ZERO, TTL / 2, TTL));
    }
}
