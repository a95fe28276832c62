//! A background thread syncs the committed data on request, and otherwise once a second. It does not block writers, and all requests that
//! arrive during one sync share the next. This module also records disk failures.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::{backup::journals, head::HeadFile};
use crate::{error::StoreError, failure::FailureState};

const INTERVAL: Duration = Duration::from_secs(1);

/// The sync thread, and the state that it shares with the writer.
pub(super) struct Syncer {
    shared: Arc<SyncState>,
    thread: Option<JoinHandle<()>>,
}

struct SyncState {
    database_path: PathBuf,
    state: Mutex<State>,
    wake: Condvar,
    failure_state: Arc<FailureState>,
}

#[derive(Default)]
struct State {
    stopping: bool,
    /// The requests that the next sync answers.
    requests: Vec<oneshot::Sender<()>>,
    /// The first disk failure. After it, durability cannot be guaranteed, so all writes are rejected.
    failure: Option<String>,
}

impl Syncer {
    /// Starts the thread for the database in `database_path`.
    pub(super) fn start(
        database_path: PathBuf,
        head_file: Arc<Mutex<HeadFile>>,
        failure_state: Arc<FailureState>,
    ) -> Result<Self, StoreError> {
        let shared = Arc::new(SyncState {
            database_path,
            state: Mutex::default(),
            wake: Condvar::new(),
            failure_state,
        });
        let thread = thread::Builder::new()
            .name("store-sync".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || run(&shared, &head_file)
            })
            .map_err(|error| StoreError::io(&shared.database_path, "sync", error))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Requests a sync of everything that was committed so far. See [`crate::backend::Backend::sync`].
    pub(super) fn request(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.shared.state.lock();
        if !state.stopping && state.failure.is_none() {
            state.requests.push(sender);
            self.shared.wake.notify_all();
        }
        receiver
    }

    /// Records that `action` (such as "write") failed, so that later writes are rejected. Returns the failure as a `StoreError`.
    pub(super) fn fail(&self, action: &'static str, error: fjall::Error) -> StoreError {
        let error = StoreError::database(&self.shared.database_path, action, error);
        self.shared.record_failure(&error);
        error
    }

    /// Returns the first disk failure, if there was one. After a failure, all writes are rejected.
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
        self.failure_state.record_failure(&error.to_string());
    }
}

fn run(shared: &SyncState, head_file: &Mutex<HeadFile>) {
    let (mut head_synced_at, mut is_head_dirty) = (Instant::now(), false);
    loop {
        let requests = {
            let mut state = shared.state.lock();
            if !state.stopping && state.failure.is_none() && state.requests.is_empty() {
                shared.wake.wait_for(&mut state, INTERVAL);
            }
            let requests = std::mem::take(&mut state.requests);
            if state.stopping || state.failure.is_some() {
                return;
            }
            requests
        };
        match sync_committed(&shared.database_path, head_file) {
            Ok(has_synced) => is_head_dirty |= has_synced,
            Err(error) => {
                shared.record_failure(&error);
                continue;
            }
        }
        for request in requests {
            // The client may have disconnected.
            let _ = request.send(());
        }
        // The head only serves to detect damage, and may lag behind the database. So no request waits for its sync.
        if is_head_dirty && head_synced_at.elapsed() >= INTERVAL {
            (head_synced_at, is_head_dirty) = (Instant::now(), false);
            if let Err(error) = sync_head(&shared.database_path, head_file) {
                shared.record_failure(&error);
            }
        }
    }
}

/// Syncs everything that was committed so far, and records that in the head file. Returns `false` if nothing had to be synced.
fn sync_committed(database_path: &Path, head_file: &Mutex<HeadFile>) -> Result<bool, StoreError> {
    let head = head_file.lock().head;
    if head.committed == head.synced {
        return Ok(false);
    }
    sync_journals(database_path).map_err(|error| StoreError::io(database_path, "sync", error))?;
    let mut head_file = head_file.lock();
    head_file.head.synced = head.committed;
    head_file.write().map(|()| true)
}

fn sync_head(database_path: &Path, head_file: &Mutex<HeadFile>) -> Result<(), StoreError> {
    let handle = head_file.lock().handle()?;
    handle.sync_data().map_err(|error| StoreError::io(database_path, "sync", error))
}

/// Opens and syncs the journal files directly, because syncing through the database would block every writer.
///
/// A journal that has disappeared needs no sync. The database removes a journal only after writing its contents to table files and syncing
/// those files.
fn sync_journals(database_path: &Path) -> io::Result<()> {
    for path in journals(database_path)? {
        match File::open(&path) {
            Ok(file) => file.sync_data()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
