//! The background thread that syncs writes about once a second without blocking writers. This module also records disk failures.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use super::{backup::journals, head::HeadFile};
use crate::{error::StoreError, failure::FailureState};

const INTERVAL: Duration = Duration::from_secs(1);

/// The sync thread, and the state that it shares with the writer.
pub(super) struct Syncer {
    shared: Arc<SyncState>,
    thread: Option<JoinHandle<()>>,
}

struct SyncState {
    objects: PathBuf,
    state: Mutex<State>,
    wake: Condvar,
    failure_state: Arc<FailureState>,
}

#[derive(Default)]
struct State {
    stopping: bool,
    /// The first disk failure. After it, durability cannot be guaranteed, so all writes are rejected.
    failure: Option<String>,
}

impl Syncer {
    /// Starts the thread for the database in `objects`.
    pub(super) fn start(
        objects: PathBuf,
        head: Arc<Mutex<HeadFile>>,
        failure_state: Arc<FailureState>,
    ) -> Result<Self, StoreError> {
        let shared =
            Arc::new(SyncState { objects, state: Mutex::default(), wake: Condvar::new(), failure_state });
        let thread = thread::Builder::new()
            .name("store-sync".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || run(&shared, &head)
            })
            .map_err(|error| StoreError::io(&shared.objects, "sync", error))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Remembers a failure of the disk and returns it.
    pub(super) fn fail(&self, what: &'static str, error: fjall::Error) -> StoreError {
        let error = StoreError::database(&self.shared.objects, what, error);
        self.shared.record_failure(&error);
        error
    }

    /// Returns the failure that causes writes to be rejected, if there was one.
    pub(super) fn failure(&self) -> Option<StoreError> {
        let state = self.shared.state.lock();
        let cause = state.failure.clone()?;
        Some(StoreError::Failed { cause })
    }

    /// Stops the thread and waits for it to exit.
    pub(super) fn stop(&mut self) {
        self.shared.state.lock().stopping = true;
        self.shared.wake.notify_all();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the store's sync thread panicked");
        }
    }
}

impl SyncState {
    fn record_failure(&self, error: &StoreError) {
        self.state.lock().failure.get_or_insert_with(|| error.to_string());
        self.failure_state.begin(&error.to_string());
    }
}

fn run(shared: &SyncState, head: &Mutex<HeadFile>) {
    loop {
        {
            let mut state = shared.state.lock();
            if !state.stopping && state.failure.is_none() {
                shared.wake.wait_for(&mut state, INTERVAL);
            }
            if state.stopping || state.failure.is_some() {
                return;
            }
        }
        if let Err(error) = sync_once(&shared.objects, head) {
            shared.record_failure(&error);
        }
    }
}

/// Syncs everything that was committed so far, and records that in the head file.
fn sync_once(objects: &Path, head: &Mutex<HeadFile>) -> Result<(), StoreError> {
    let (target, handle) = {
        let head = head.lock();
        if head.head.committed == head.head.synced {
            return Ok(());
        }
        (head.head.committed, head.handle()?)
    };
    sync_journals(objects).map_err(|error| StoreError::io(objects, "sync", error))?;
    {
        let mut head = head.lock();
        head.head.synced = head.head.synced.max(target);
        head.write()?;
    }
    handle.sync_data().map_err(|error| StoreError::io(objects, "sync", error))
}

/// Syncs the journal files through our own handles, because syncing through the database would block every writer. A journal that has
/// disappeared needs no sync: the database has flushed it to table files, and it syncs those before it removes a journal.
fn sync_journals(objects: &Path) -> io::Result<()> {
    for path in journals(objects)? {
        match File::open(&path) {
            Ok(file) => file.sync_data()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
