//! The store and its commit steps. The store has one writer at a time and any number of readers.
//!
//! A transaction holds the writer's mutex, which does not block readers. Its changes are written to disk with no other lock held. Then,
//! under the state's write lock, the changes become visible and are appended to the event log, and the watches are woken.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::{runtime::RuntimeFlavor, sync::watch};

use super::{
    backend::Backend,
    disk::Disk,
    error::{Gone, StoreError, WriteError},
    failure::FailureState,
    inner::{StoreInner, Writer},
    options::StoreOptions,
    pending::Pending,
    state::{State, View},
    tx::{Tx, Workspace},
    types::{Index, ResourceId, Stored},
    watch::Watch,
};

/// The revision of a store in which nothing was ever written. It is not 0, because in the API the resource version 0 means "any version".
const FIRST_REVISION: u64 = 1;

/// The delay between attempts to recover from a disk failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a transaction may block a Tokio worker while it waits for the writer's lock. After that, the worker's other tasks move to
/// another thread.
const MAX_BLOCKING_TIME: Duration = Duration::from_millis(1);

/// How long a transaction waits for earlier transactions. A transaction takes only milliseconds, unless the disk hangs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Holds objects, their history, and the state derived from the objects. A clone is another handle to the same store.
pub struct Store<I> {
    inner: Arc<StoreInner<I>>,
}

impl<I> Clone for Store<I> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<I: Index> Store<I> {
    /// Opens the store. `index` must be empty, and this function adds every stored object to it. If there is a problem with the data
    /// directory, the function returns an error and leaves the directory unchanged.
    pub fn open(options: &StoreOptions, index: I) -> Result<Self, StoreError> {
        let resources = options.resource_names.len();
        if resources > usize::from(u16::MAX) {
            return Err(StoreError::Options(format!("too many resources: {resources}")));
        }
        let mut workspace = Workspace::default();
        let mut state = State::new(resources, FIRST_REVISION, options.history, index);
        let mut backend: Option<Box<dyn Backend>> = None;
        let failure_state = Arc::new(FailureState::default());
        if let Some(path) = &options.data_dir {
            let mut accept_object = |loaded| state.load(loaded, &mut workspace.interner);
            let opened = Disk::open(
                path,
                &options.resource_names,
                FIRST_REVISION,
                &failure_state,
                &mut accept_object,
            )?;
            state.index.finish_loading();
            state.start_at(opened.revision, options.history);
            backend = Some(Box::new(opened.disk));
        }
        Self::with_backend(state, workspace, backend, failure_state)
    }

    pub(super) fn with_backend(
        state: State<I>,
        workspace: Workspace,
        backend: Option<Box<dyn Backend>>,
        failure_state: Arc<FailureState>,
    ) -> Result<Self, StoreError> {
        let wake_senders = state.logs.iter().map(|_| watch::Sender::new(state.revision)).collect();
        let durable = backend.is_some();
        let writer = Writer { workspace, backend, recovering: false, closed: false };
        let has_timed_out = AtomicBool::new(false);
        let (state, writer) = (RwLock::new(state), Mutex::new(writer));
        let inner =
            Arc::new(StoreInner { state, writer, wake_senders, failure_state, has_timed_out, durable });
        if durable {
            let (weak, failure_state) = (Arc::downgrade(&inner), Arc::clone(&inner.failure_state));
            thread::Builder::new()
                .name("store-recovery".to_owned())
                .spawn(move || recover(&weak, &failure_state))
                .map_err(|error| StoreError::Options(format!("cannot start a thread: {error}")))?;
        }
        Ok(Self { inner })
    }

    /// Returns why the store is not writable, or `None` if it is writable. During a failure, reads and watches continue, and the store
    /// tries to recover by itself.
    pub fn failure(&self) -> Option<String> {
        let timeout_message = || "timed out waiting for a disk write".to_owned();
        self.inner
            .failure_state
            .cause()
            .or_else(|| self.inner.has_timed_out.load(Ordering::Relaxed).then(timeout_message))
    }

    /// Acquires the writer's lock, or returns `None` after [`LOCK_TIMEOUT`]. On a multi-threaded runtime, the thread's other tasks move to
    /// another thread during the wait, so that a hanging disk does not block reads.
    fn lock_writer(&self) -> Option<MutexGuard<'_, Writer>> {
        let writer = &self.inner.writer;
        if let Some(guard) = writer.try_lock_for(MAX_BLOCKING_TIME) {
            return Some(guard);
        }
        let wait = || writer.try_lock_for(LOCK_TIMEOUT);
        let flavor = tokio::runtime::Handle::try_current().map(|handle| handle.runtime_flavor());
        if matches!(flavor, Ok(RuntimeFlavor::MultiThread)) {
            tokio::task::block_in_place(wait)
        } else {
            wait()
        }
    }

    /// Closes the store. When this returns, the data on disk is durable against a power loss, and every later transaction is rejected.
    /// Reads still work.
    pub fn close(&self) -> Result<(), StoreError> {
        let mut writer = self.inner.writer.lock();
        writer.closed = true;
        self.inner.failure_state.close();
        writer.backend.take().map_or(Ok(()), |mut backend| backend.close())
    }

    /// Calls `reader` with a consistent view of the store. Keep the closure short: clone what you need and format it afterwards. The
    /// closure must not call the store again, because that could deadlock.
    pub fn read<T>(&self, reader: impl FnOnce(&View<'_, I>) -> T) -> T {
        reader(&View { state: &self.inner.state.read() })
    }

    /// The revision of the last committed change, of any resource.
    pub fn revision(&self) -> u64 {
        self.inner.state.read().revision
    }

    /// Runs a transaction atomically. Its changes are passed to the operating system before they become visible, but survive a power loss
    /// only after [`Self::sync`]. After an error from `work` or from the disk, the store is completely unchanged, including its revision.
    /// `work` must not call the store again.
    pub fn write<T, E>(&self, work: impl FnOnce(&mut Tx<'_, I>) -> Result<T, E>) -> Result<T, WriteError<E>> {
        let Some(mut writer) = self.lock_writer() else {
            self.inner.has_timed_out.store(true, Ordering::Relaxed);
            return Err(WriteError::Storage(StoreError::Slow));
        };
        let (output, pending, revision) = {
            let state = self.inner.state.read();
            let mut tx = Tx::new(&state, &mut writer.workspace);
            let output = work(&mut tx).map_err(WriteError::Aborted)?;
            let revision = tx.revision();
            (output, tx.into_pending(), revision)
        };
        if pending.is_empty() {
            return Ok(output);
        }
        if writer.closed {
            return Err(WriteError::Storage(StoreError::Closed));
        }
        if writer.recovering {
            return Err(WriteError::Storage(StoreError::Failed {
                cause: self.inner.failure_state.cause().unwrap_or_default(),
            }));
        }
        if let Some(backend) = &mut writer.backend {
            let committed = backend.commit(&pending, revision);
            self.inner.has_timed_out.store(false, Ordering::Relaxed);
            committed.map_err(|error| {
                self.inner.failure_state.record_failure(&error.to_string());
                WriteError::Storage(error)
            })?;
        }
        self.publish(pending);
        Ok(output)
    }

    /// Waits until every committed transaction is durable against a power loss. Concurrent callers share a sync, and writers do not wait
    /// for it. After an error, the transactions remain visible, and recovery writes them again.
    pub async fn sync(&self) -> Result<(), StoreError> {
        if !self.inner.durable {
            return Ok(());
        }
        let request =
            self.lock_writer().ok_or(StoreError::Slow)?.backend.as_ref().map(|backend| backend.sync());
        if let Some(request) = request
            && request.await.is_ok()
        {
            return Ok(());
        }
        Err(self.inner.failure_state.cause().map_or(StoreError::Closed, |cause| StoreError::Failed { cause }))
    }

    /// Changes settings of the index that depend on the loaded objects.
    pub fn configure_index(&self, configure: impl FnOnce(&mut I)) {
        configure(&mut self.inner.state.write().index);
    }

    /// Runs a transaction only for its result, and discards its changes. Like [`Self::write`], it gives up waiting for a disk that hangs.
    pub fn dry_run<T, E>(
        &self,
        work: impl FnOnce(&mut Tx<'_, I>) -> Result<T, E>,
    ) -> Result<T, WriteError<E>> {
        let mut writer = self.lock_writer().ok_or(WriteError::Storage(StoreError::Slow))?;
        let state = self.inner.state.read();
        work(&mut Tx::new(&state, &mut writer.workspace)).map_err(WriteError::Aborted)
    }

    /// Watches all changes to the resource after `revision`. The caller must first check that `revision` is at most
    /// [`View::revision`].
    pub fn watch(&self, resource: ResourceId, revision: u64) -> Result<Watch<I>, Gone> {
        let watch = Watch::new(Arc::clone(&self.inner), resource, revision);
        self.inner.events_after(resource, revision, 0)?;
        Ok(watch)
    }

    /// Reads the store, and starts a watch of the resource at exactly the revision that was read.
    pub fn read_and_watch<T>(
        &self,
        resource: ResourceId,
        reader: impl FnOnce(&View<'_, I>) -> T,
    ) -> (T, Watch<I>) {
        let state = self.inner.state.read();
        let output = reader(&View { state: &state });
        let watch = Watch::new(Arc::clone(&self.inner), resource, state.revision);
        (output, watch)
    }

    /// Returns the objects of one namespace (or of all), the revision of that list, and a watch that starts at that revision.
    pub fn list_and_watch(
        &self,
        resource: ResourceId,
        namespace: Option<&str>,
    ) -> (Vec<Arc<Stored>>, u64, Watch<I>) {
        let ((objects, revision), watch) = self.read_and_watch(resource, |view| {
            (view.list(resource, namespace, None).cloned().collect::<Vec<_>>(), view.revision())
        });
        (objects, revision, watch)
    }

    /// Makes a transaction visible and wakes the watches, in one critical section.
    fn publish(&self, pending: Vec<Pending>) {
        let mut last_revisions = vec![0_u64; self.inner.wake_senders.len()];
        let mut state = self.inner.state.write();
        let mut parsed_objects = Vec::with_capacity(pending.len());
        for change in pending {
            last_revisions[usize::from(change.event.object.resource.0)] = change.event.revision;
            parsed_objects.push(state.apply(change));
        }
        for (sender, revision) in self.inner.wake_senders.iter().zip(last_revisions) {
            if revision > 0 {
                sender.send_replace(revision);
            }
        }
        drop(state);
        // Drop the parsed objects after the lock is released, so that readers do not wait while they are freed.
        drop(parsed_objects);
    }
}

/// Repairs the store after each disk failure. Writes are rejected in the meantime, so memory holds exactly the committed writes.
fn recover<I: Index>(inner: &Weak<StoreInner<I>>, failure_state: &FailureState) {
    while failure_state.wait_for_failure() {
        let Some(inner) = inner.upgrade() else { return };
        let taken = {
            let mut writer = inner.writer.lock();
            writer.recovering = writer.backend.is_some();
            writer.backend.take()
        };
        let Some(mut backend) = taken else { return };
        let (objects, revision) = {
            let state = inner.state.read();
            let objects = state.tables.iter().flat_map(|table| table.list(None, None)).cloned();
            (objects.collect::<Vec<_>>(), state.revision)
        };
        let recovered = backend.recover(&objects, revision);
        {
            let mut writer = inner.writer.lock();
            writer.recovering = false;
            if !writer.closed {
                writer.backend = Some(backend);
            }
            if recovered.is_ok() {
                failure_state.record_recovery();
            }
        }
        drop(inner);
        if let Err(error) = recovered {
            tracing::debug!(%error, "the store is still not writable");
            if !failure_state.sleep_unless_closed(RETRY_DELAY) {
                return;
            }
        }
    }
}
