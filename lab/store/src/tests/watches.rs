//! Tests that watches deliver events in order and without gaps, and return `Gone` when events are no longer available.

use std::{collections::BTreeMap, task::Poll, thread};

use futures::poll;
use rstest::rstest;

use super::*;

#[rstest]
#[tokio::test]
async fn a_watch_delivers_the_events_after_its_list(
    #[values(Backing::Memory, Backing::Disk)] backing: Backing,
) {
    let fixture = Fixture::new(backing);
    fixture.put(PODS, pod("d", "one", 1));
    let (objects, revision, mut watch) = fixture.store.list_and_watch(PODS, None);
    assert_eq!((names(&objects), revision), (vec!["d/one".to_owned()], 2));
    fixture
        .store
        .write(|tx| {
            tx.put(PODS, pod("d", "two", 1))?;
            tx.put(PODS, pod("d", "one", 2))?;
            tx.delete(PODS, "d", "two", pod("d", "two", 1))
        })
        .unwrap();
    let events = watch.next_batch().await.unwrap();
    let seen: Vec<_> = events.iter().map(|event| (event.ty, event.revision, &*event.object.name)).collect();
    assert_eq!(
        seen,
        [(EventType::Added, 3, "two"), (EventType::Modified, 4, "one"), (EventType::Deleted, 5, "two")]
    );
    assert!(events[0].previous.is_none());
    assert_eq!(events[1].previous.as_ref().unwrap().revision, 2);
    let last: Value = serde_json::from_slice(&events[2].object.body).unwrap();
    assert_eq!(last["metadata"]["resourceVersion"], "5");
}

#[tokio::test]
async fn progress_returns_the_stores_revision_once_all_events_are_read() {
    let fixture = Fixture::new(Backing::Memory);
    let mut watch = fixture.store.watch(PODS, 1).unwrap();
    fixture.put(NODES, node("n"));
    assert_eq!(watch.progress(), 2);
    fixture.put(PODS, pod("d", "p", 1));
    fixture.put(NODES, node("m"));
    assert_eq!(watch.progress(), 2);
    assert_eq!(watch.next_batch().await.unwrap()[0].revision, 3);
    assert_eq!(watch.progress(), 4);
}

#[tokio::test]
async fn next_batch_is_cancel_safe_and_ignores_other_resources() {
    let fixture = Fixture::new(Backing::Memory);
    let mut watch = fixture.store.watch(PODS, 1).unwrap();
    {
        let mut waiting = Box::pin(watch.next_batch());
        assert!(poll!(&mut waiting).is_pending());
        fixture.put(NODES, node("n"));
        assert!(poll!(&mut waiting).is_pending());
        fixture.put(PODS, pod("d", "p", 1));
    }
    let Poll::Ready(Ok(events)) = poll!(Box::pin(watch.next_batch())) else {
        panic!("the event should be available without waiting")
    };
    assert_eq!(events[0].revision, 3);
}

#[tokio::test]
async fn list_watch_relists_after_falling_behind() {
    let history = History { max_events: 4, max_bytes: usize::MAX, min_events: 0 };
    let fixture = Fixture::with_history(Backing::Memory, history);
    let revision =
        |view: &View<'_, RevisionIndex>| view.list(PODS, None, None).next().map(|stored| stored.revision);
    let mut list_watch = ListWatch::new(&fixture.store, PODS, revision);
    std::assert_matches!(list_watch.next().await, Update::Listed(None));
    fixture.put(PODS, pod("d", "p", 0));
    std::assert_matches!(list_watch.next().await, Update::Events(events) if events[0].revision == 2);
    for n in 1..9 {
        fixture.put(PODS, pod("d", "p", n));
    }
    std::assert_matches!(list_watch.next().await, Update::Listed(Some(10)));
    assert!(poll!(Box::pin(list_watch.next())).is_pending(), "listed objects must not produce events");
    fixture.put(PODS, pod("d", "p", 9));
    std::assert_matches!(list_watch.next().await, Update::Events(events) if events.len() == 1);
}

#[rstest]
#[tokio::test]
async fn a_watch_from_an_evicted_revision_fails_with_gone(
    #[values(Backing::Memory, Backing::Disk)] backing: Backing,
) {
    let history = History { max_events: 4, max_bytes: usize::MAX, min_events: 0 };
    let mut fixture = Fixture::with_history(backing, history);
    let mut slow_watch = fixture.store.watch(PODS, 1).unwrap();
    fixture.put(NODES, node("n"));
    for n in 0..6 {
        fixture.put(PODS, pod("d", "p", n));
    }
    let gone = Gone { requested: 1, oldest: 4 };
    assert_eq!(slow_watch.next_batch().await.unwrap_err(), gone);
    assert_eq!(gone.to_string(), "too old resource version: 1 (4)");
    assert_eq!(fixture.store.watch(PODS, 3).err(), Some(Gone { requested: 3, oldest: 4 }));
    assert_eq!(fixture.store.watch(PODS, 4).unwrap().poll().unwrap().len(), 4);
    // Events of another resource do not evict the history of the watched resource.
    assert_eq!(fixture.store.watch(NODES, 1).unwrap().poll().unwrap().len(), 1);
    fixture.restart();
    if backing == Backing::Disk {
        assert_eq!(fixture.store.watch(NODES, 7).err(), Some(Gone { requested: 7, oldest: 8 }));
        assert!(fixture.store.watch(NODES, 8).unwrap().poll().unwrap().is_empty());
    }
}

#[test]
fn the_log_is_bounded_in_bytes() {
    let history = History { max_events: usize::MAX, max_bytes: 20_000, min_events: 2 };
    let fixture = Fixture::with_history(Backing::Memory, history);
    let large_object = |n: u64| json!({"metadata": {"name": "p"}, "pad": "x".repeat(5000), "n": n});
    for n in 0..50 {
        fixture.put(PODS, large_object(n));
        let stats = fixture.store.read(|view| view.stats(PODS));
        assert!(stats.event_bytes <= 20_000 || stats.events <= 2, "{stats:?}");
    }
    let stats = fixture.store.read(|view| view.stats(PODS));
    assert_eq!((stats.events, stats.objects), (3, 1));
    assert_eq!(oldest_revision(&fixture.store, PODS), 48);
}

/// Writers create, update and delete concurrently. Every watcher ends up with exactly the stored state, whichever revision it starts at.
#[rstest]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_miss_no_event_with_concurrent_writers(
    #[values(Backing::Memory, Backing::Disk)] backing: Backing,
) {
    const WRITERS: u64 = 4;
    const ROUNDS: u64 = 400;
    let history = History { max_events: usize::MAX, max_bytes: usize::MAX, min_events: 0 };
    let fixture = Fixture::with_history(backing, history);
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let store = fixture.store.clone();
            thread::spawn(move || {
                for round in 0..ROUNDS {
                    let name = format!("p{}", round % 17);
                    let namespace = format!("n{}", (writer + round) % 3);
                    store
                        .write(|tx| {
                            if round % 5 == 4 && tx.get(PODS, &namespace, &name).is_some() {
                                tx.delete(PODS, &namespace, &name, pod(&namespace, &name, round))?;
                            } else {
                                tx.put(PODS, pod(&namespace, &name, round))?;
                            }
                            tx.put(NODES, node("busy"))
                        })
                        .unwrap();
                }
            })
        })
        .collect();
    let watchers: Vec<_> = (0..5)
        .map(|_| {
            let (objects, from, mut watch) = fixture.store.list_and_watch(PODS, None);
            let mut cache: BTreeMap<_, _> =
                objects.iter().map(|stored| (names(&[Arc::clone(stored)]), stored.revision)).collect();
            tokio::spawn(async move {
                let (mut last, mut event_count) = (from, 0);
                // Each transaction writes a pod and then a node, so the last pod event is one revision before the final revision.
                while last < 1 + 2 * WRITERS * ROUNDS - 1 {
                    for event in watch.next_batch().await.unwrap() {
                        assert!(event.revision > last);
                        last = event.revision;
                        event_count += 1;
                        let key = names(&[Arc::clone(&event.object)]);
                        let before = match event.ty {
                            EventType::Deleted => cache.remove(&key),
                            EventType::Added | EventType::Modified => cache.insert(key, event.revision),
                        };
                        assert_eq!(before, event.previous.as_ref().map(|previous| previous.revision));
                    }
                }
                (from, event_count, cache)
            })
        })
        .collect();
    for writer in writers {
        writer.join().unwrap();
    }
    let (objects, revision, _) = fixture.store.list_and_watch(PODS, None);
    assert_eq!(revision, 1 + 2 * WRITERS * ROUNDS);
    let actual: BTreeMap<_, _> =
        objects.iter().map(|stored| (names(&[Arc::clone(stored)]), stored.revision)).collect();
    for watcher in watchers {
        let (from, event_count, cache) = watcher.await.unwrap();
        assert_eq!(cache, actual);
        assert_eq!(event_count, (revision - from) / 2);
    }
}
