//! Tests the store on a disk that is slow or rejects a transaction. The tests call `Store::failure`, which returns the reason why the
//! store is not writable.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::poll;
use tokio::sync::oneshot;

use super::*;
use crate::{backend::Backend, pending::Pending, state::State, tx::Workspace};

/// The state that a test shares with its fake disk.
#[derive(Default)]
struct FakeDiskState {
    full: AtomicBool,
    /// Commits block while this lock is held.
    commit_gate: parking_lot::Mutex<()>,
    /// The number of commits that were attempted.
    commit_attempts: AtomicUsize,
    /// The objects that the last recovery wrote to the disk.
    recovered: parking_lot::Mutex<Vec<String>>,
}

struct FakeDisk(Arc<FakeDiskState>);

impl Backend for FakeDisk {
    fn commit(&mut self, changes: &[Pending], _revision: u64) -> Result<(), StoreError> {
        assert!(!changes.is_empty());
        self.0.commit_attempts.fetch_add(1, Ordering::SeqCst);
        drop(self.0.commit_gate.lock());
        self.check_space()
    }

    fn sync(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if self.check_space().is_ok() {
            sender.send(()).unwrap();
        }
        receiver
    }

    fn recover(&mut self, objects: &[Arc<Stored>], revision: u64) -> Result<(), StoreError> {
        self.check_space()?;
        *self.0.recovered.lock() = names(objects);
        assert!(objects.iter().all(|object| object.revision <= revision));
        Ok(())
    }

    fn close(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl FakeDisk {
    fn check_space(&self) -> Result<(), StoreError> {
        if self.0.full.load(Ordering::SeqCst) {
            return Err(StoreError::Full {
                path: "d".into(),
                source: std::io::ErrorKind::StorageFull.into(),
            });
        }
        Ok(())
    }
}

fn store_on(disk_state: &Arc<FakeDiskState>) -> Store<RevisionIndex> {
    let state = State::new(2, 1, History::default(), RevisionIndex::default());
    let backend = Box::new(FakeDisk(Arc::clone(disk_state)));
    Store::with_backend(state, Workspace::default(), Some(backend), Arc::default()).unwrap()
}

/// Writes and dry runs wait for a slow disk, up to a timeout. Reads do not wait, and the store reports the problem.
#[test]
fn a_slow_disk_does_not_block_readers() {
    let disk_state = Arc::new(FakeDiskState::default());
    let store = store_on(&disk_state);
    store.write(|tx| tx.put(PODS, pod("d", "p", 1))).unwrap();
    let before = snapshot(&store);
    let gate_guard = disk_state.commit_gate.lock();
    let blocked_write = std::thread::spawn({
        let store = store.clone();
        move || store.write(|tx| tx.put(PODS, pod("d", "q", 1))).is_ok()
    });
    while disk_state.commit_attempts.load(Ordering::SeqCst) < 2 {
        std::thread::yield_now();
    }
    let dry_run = std::thread::spawn({
        let store = store.clone();
        move || store.dry_run(|tx| tx.put(PODS, pod("d", "r", 1)).map(drop))
    });
    let second_write = store.write(|tx| tx.put(PODS, pod("d", "r", 1)));
    std::assert_matches!(dry_run.join().unwrap(), Err(WriteError::Storage(StoreError::Slow)));
    std::assert_matches!(second_write, Err(WriteError::Storage(StoreError::Slow)));
    assert_eq!(snapshot(&store), before, "reads must not see the uncommitted write");
    assert!(store.failure().unwrap().contains("waiting for a disk write"), "{:?}", store.failure());
    drop(gate_guard);
    assert!(blocked_write.join().unwrap());
    assert_eq!(store.failure(), None);
}

#[tokio::test]
async fn a_write_that_the_disk_rejects_has_no_effect() {
    let disk_state = Arc::new(FakeDiskState::default());
    let store = store_on(&disk_state);
    store.write(|tx| tx.put(PODS, pod("d", "p", 1))).unwrap();
    let before = snapshot(&store);
    let mut watch = store.watch(PODS, 2).unwrap();
    let mut next_batch = Box::pin(watch.next_batch());
    assert!(poll!(&mut next_batch).is_pending());

    disk_state.full.store(true, Ordering::SeqCst);
    let rejected = store.write(|tx| {
        tx.put(PODS, pod("d", "q", 1))?;
        tx.delete(PODS, "d", "p", pod("d", "p", 1))
    });
    std::assert_matches!(rejected, Err(WriteError::Storage(StoreError::Full { .. })));
    assert_eq!(snapshot(&store), before);
    assert!(poll!(&mut next_batch).is_pending());

    // While the disk is full, the store reports the problem and rejects writes immediately. Reads continue.
    assert!(store.failure().unwrap().contains("no space left"), "{:?}", store.failure());
    let retried = store.write(|tx| tx.put(PODS, pod("d", "q", 1)));
    std::assert_matches!(store.sync().await, Err(StoreError::Failed { .. }));
    std::assert_matches!(retried, Err(WriteError::Storage(_)));
    assert_eq!(snapshot(&store), before);

    // Once the disk has space again, the store recovers by itself. The disk then holds exactly the acknowledged writes.
    disk_state.full.store(false, Ordering::SeqCst);
    while store.failure().is_some() {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    assert_eq!(*disk_state.recovered.lock(), ["d/p"]);
    store.write(|tx| tx.put(PODS, pod("d", "q", 1))).unwrap();
    assert_eq!(next_batch.await.unwrap()[0].revision, 3);
}
