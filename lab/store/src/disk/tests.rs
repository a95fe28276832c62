//! Tests of data directories that are locked, damaged, outdated, in another format or used by another program. Opening such a directory
//! must fail with the reason, and must leave the directory unchanged.
//!
//! In `StoreError::LostWrites`, `found` is the last revision in the database, and `answered` is the last acknowledged revision.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use proptest::prelude::*;
use rstest::rstest;
use serde_json::json;
use tempfile::TempDir;

use super::backup::length_without_trailing_zeros;
use super::head::{FORMAT, Head, HeadFile, Phase, boot_id};
use crate::{Index, ObjectChange, ObjectError, ResourceId, Store, StoreError, StoreOptions};

const PODS: ResourceId = ResourceId(0);

struct NoIndex;

impl Index for NoIndex {
    fn apply(&mut self, _change: &ObjectChange<'_>) {}
}

fn on_disk(resources: &[&str], path: &Path) -> StoreOptions {
    StoreOptions { data_dir: Some(path.to_owned()), ..StoreOptions::in_memory(resources.iter().copied()) }
}

fn open(path: &Path) -> Result<Store<NoIndex>, StoreError> {
    Store::open(&on_disk(&["pods"], path), NoIndex)
}

fn open_error(path: &Path) -> StoreError {
    open(path).err().unwrap()
}

fn put(store: &Store<NoIndex>, name: &str, pad: usize) {
    let object = json!({"metadata": {"name": name}, "pad": "x".repeat(pad)});
    store.write(|tx| tx.put(PODS, object)).unwrap();
}

fn contents(store: &Store<NoIndex>) -> BTreeMap<String, Vec<u8>> {
    store.read(|view| {
        let objects = view.list(PODS, None, None);
        objects.map(|stored| (stored.name.to_string(), stored.body.to_vec())).collect()
    })
}

/// Every file below `root`.
fn files(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// Returns the contents of the head file and of every file of the database.
fn file_contents(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = files(root);
    files.retain(|path| !path.ends_with("lock"));
    files.into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn copy(from: &Path, to: &Path) {
    for path in files(from) {
        let target = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        // Omit the zeros with which a journal is preallocated, because they are never read.
        let mut bytes = fs::read(&path).unwrap();
        if path.extension().is_some_and(|extension| extension == "jnl") {
            bytes.truncate(length_without_trailing_zeros(&bytes));
        }
        fs::write(target, bytes).unwrap();
    }
}

fn journal(path: &Path) -> PathBuf {
    files(path)
        .into_iter()
        .rfind(|path| path.extension().is_some_and(|extension| extension == "jnl"))
        .unwrap()
}

/// Returns a directory as `kill -9` leaves it: with everything that was passed to the operating system, but never closed.
fn directory_after_kill(objects: usize) -> TempDir {
    let (running, killed) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let store = open(running.path()).unwrap();
    for n in 0..objects {
        put(&store, &format!("p{n}"), 100);
    }
    copy(running.path(), killed.path());
    killed
}

fn edit_head(path: &Path, edit: impl FnOnce(&mut Head)) {
    let mut file = HeadFile::open(&path.join("head")).unwrap().unwrap();
    edit(&mut file.head);
    file.write().unwrap();
}

#[test]
fn a_killed_store_keeps_every_acknowledged_write() {
    let directory = directory_after_kill(50);
    let store = open(directory.path()).unwrap();
    assert_eq!((contents(&store).len(), store.revision()), (50, 51));
}

#[test]
fn dropping_the_last_handle_closes_the_store() {
    let directory = TempDir::new().unwrap();
    drop(open(directory.path()).unwrap());
    assert_eq!(HeadFile::open(&directory.path().join("head")).unwrap().unwrap().head.phase, Phase::Closed);
    drop(open(directory.path()).unwrap());
}

#[test]
fn opening_a_locked_directory_reports_the_owning_process() {
    let directory = TempDir::new().unwrap();
    let _first = open(directory.path()).unwrap();
    let error = open_error(directory.path());
    std::assert_matches!(error, StoreError::Locked { owner: Some(pid), .. } if pid == std::process::id());
    assert!(error.to_string().contains("is in use by process"), "{error}");
}

#[test]
fn a_path_that_is_not_a_data_directory_is_rejected_unchanged() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("notes.txt");
    fs::write(&file, "text").unwrap();
    std::assert_matches!(open_error(&file), StoreError::NotADirectory { .. });
    std::assert_matches!(open_error(&file.join("below")), StoreError::NotADirectory { .. });
    std::assert_matches!(open_error(directory.path()), StoreError::NotAStore { found, .. } if found == "notes.txt");
    assert_eq!(files(directory.path()), [file]);
    let fresh = directory.path().join("a/b/c");
    put(&open(&fresh).unwrap(), "p", 1);
}

#[rstest]
#[case(std::io::ErrorKind::PermissionDenied, "must be writable")]
#[case(std::io::ErrorKind::ReadOnlyFilesystem, "must be writable")]
#[case(std::io::ErrorKind::StorageFull, "no space left")]
#[case(std::io::ErrorKind::Other, "cannot open")]
fn io_errors_have_actionable_messages(#[case] kind: std::io::ErrorKind, #[case] expected_text: &str) {
    let direct = StoreError::io(Path::new("/d"), "open", kind.into());
    let nested = fjall::Error::Storage(fjall::LsmError::Io(kind.into()));
    for error in [direct, StoreError::database(Path::new("/d"), "open", nested)] {
        assert!(error.to_string().contains(expected_text), "{error}");
    }
}

#[test]
fn an_interrupted_creation_is_restarted() {
    let directory = TempDir::new().unwrap();
    drop(open(directory.path()).unwrap());
    edit_head(directory.path(), |head| head.phase = Phase::Creating);
    fs::remove_file(directory.path().join("objects/version")).unwrap();
    put(&open(directory.path()).unwrap(), "p", 1);
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 1);
}

#[test]
fn a_newer_format_is_rejected_and_left_unchanged() {
    let directory = directory_after_kill(1);
    let path = directory.path().join("head");
    let mut bytes = fs::read(&path).unwrap();
    bytes[8..12].copy_from_slice(&(FORMAT + 1).to_le_bytes());
    bytes.extend_from_slice(b"more than we know");
    fs::write(&path, &bytes).unwrap();
    std::assert_matches!(open_error(directory.path()), StoreError::NewerFormat { found: 2, known: 1, .. });
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

#[rstest]
#[case(b"FJL\x02", "unsupported database format 2")]
#[case(b"FJL\x04", "unsupported database format 4")]
#[case(b"junk", "is corrupted")]
fn an_unsupported_database_format_is_distinguished_from_corruption(
    #[case] marker: &[u8],
    #[case] message: &str,
) {
    let directory = directory_after_kill(1);
    fs::write(directory.path().join("objects/version"), marker).unwrap();
    let before = file_contents(directory.path());
    let error = open_error(directory.path()).to_string();
    assert!(error.contains(message), "{error}");
    assert_eq!(file_contents(directory.path()), before);
}

#[tokio::test]
async fn a_sync_covers_every_committed_write() {
    let directory = TempDir::new().unwrap();
    let store = open(directory.path()).unwrap();
    for round in 0..3 {
        let write = async |n: u32| {
            put(&store, &format!("p{round}-{n}"), 100);
            store.sync().await.unwrap();
        };
        futures::future::join_all((0..8).map(write)).await;
        let head = HeadFile::open(&directory.path().join("head")).unwrap().unwrap().head;
        assert_eq!(head.synced, store.revision());
    }
    store.close().unwrap();
    std::assert_matches!(store.sync().await, Err(StoreError::Closed));
}

#[test]
fn finding_no_journal_to_sync_is_an_error() {
    let directory = directory_after_kill(1);
    let (objects, journal) = (directory.path().join("objects"), journal(directory.path()));
    assert!(super::backup::journals(&objects).unwrap().contains(&journal));
    fs::rename(&journal, journal.with_extension("wal")).unwrap();
    assert!(super::backup::journals(&objects).is_err());
}

#[rstest]
fn a_crash_between_two_renames_loses_nothing(#[values("found", "objects.failed")] moved_to: &str) {
    let directory = directory_after_kill(3);
    fs::rename(directory.path().join("objects"), directory.path().join(moved_to)).unwrap();
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 3);
}

#[test]
fn objects_of_a_resource_that_is_not_served_are_kept() {
    let directory = directory_after_kill(3);
    let without_pods = on_disk(&["services"], directory.path());
    let error = Store::open(&without_pods, NoIndex).err().unwrap();
    std::assert_matches!(error, StoreError::UnknownResource { resource, .. } if resource == "pods");
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 3);
    let with_pods = on_disk(&["services", "pods"], directory.path());
    assert_eq!(Store::open(&with_pods, NoIndex).unwrap().read(|view| view.stats(ResourceId(1)).objects), 3);
}

#[rstest]
#[case(&["pods", "pods"])]
#[case(&[""])]
#[case(&["a\0b"])]
fn invalid_resource_names_are_rejected(#[case] names: &[&str]) {
    let directory = TempDir::new().unwrap();
    let options = on_disk(names, directory.path());
    std::assert_matches!(Store::open(&options, NoIndex).err(), Some(StoreError::Options(_)));
}

#[test]
fn a_missing_or_damaged_head_file_is_rejected() {
    let directory = directory_after_kill(1);
    let path = directory.path().join("head");
    let original = fs::read(&path).unwrap();
    for (length, flipped_index) in
        [(original.len(), 5), (original.len(), 14), (original.len(), 40), (63, 0), (10, 0), (0, 0)]
    {
        let mut bytes = original[..length].to_vec();
        if let Some(byte) = bytes.get_mut(flipped_index) {
            *byte ^= 4;
        }
        fs::write(&path, bytes).unwrap();
        let error = open_error(directory.path());
        std::assert_matches!(&error, StoreError::Corrupted { path: reported, .. } if *reported == path);
    }
    fs::remove_file(&path).unwrap();
    std::assert_matches!(open_error(directory.path()), StoreError::Corrupted { .. });
    fs::write(&path, original).unwrap();
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 1);
}

#[test]
fn a_truncated_journal_is_rejected_and_left_unchanged() {
    let directory = directory_after_kill(20);
    let path = journal(directory.path());
    let original = fs::read(&path).unwrap();
    for length in [original.len() - 1, original.len() * 2 / 3, 1, 0] {
        fs::write(&path, &original[..length]).unwrap();
        let error = open_error(directory.path());
        std::assert_matches!(error, StoreError::LostWrites { answered: 21, .. });
        assert_eq!(fs::read(&path).unwrap(), original[..length]);
    }
    fs::write(&path, original).unwrap();
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 20);
}

#[test]
fn an_older_copy_of_the_objects_is_rejected() {
    let (directory, older) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    put(&open(directory.path()).unwrap(), "p", 1);
    copy(directory.path(), older.path());
    put(&open(directory.path()).unwrap(), "q", 1);
    fs::remove_dir_all(directory.path().join("objects")).unwrap();
    copy(&older.path().join("objects"), &directory.path().join("objects"));
    std::assert_matches!(open_error(directory.path()), StoreError::LostWrites { found: 2, answered: 3, .. });
}

/// After a power loss, unsynced writes may be missing, but synced writes must be present. No revision is reused.
#[test]
fn after_a_power_cut_only_unsynced_writes_may_be_missing() {
    let directory = directory_after_kill(5);
    edit_head(directory.path(), |head| {
        head.boot = Some([7; 16]);
        head.committed = 9;
        head.synced = 7;
    });
    std::assert_matches!(open_error(directory.path()), StoreError::LostWrites { found: 6, answered: 9, .. });
    edit_head(directory.path(), |head| head.synced = 4);
    let store = open(directory.path()).unwrap();
    assert_eq!((contents(&store).len(), store.revision()), (5, 1_000_009));
    put(&store, "q", 1);
    drop(store);
    assert_eq!(open(directory.path()).unwrap().revision(), 1_000_010);
}

#[test]
fn opening_fails_if_writes_are_missing_and_the_machine_did_not_reboot() {
    let directory = directory_after_kill(5);
    edit_head(directory.path(), |head| {
        assert_eq!(head.boot, boot_id());
        head.committed = 7;
    });
    std::assert_matches!(open_error(directory.path()), StoreError::LostWrites { found: 6, answered: 7, .. });
}

/// Returns a directory whose database has grown enough to have table files, sealed journals and an active journal.
fn large_directory() -> TempDir {
    let (running, killed) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let store = open(running.path()).unwrap();
    for n in 0..1200_u32 {
        put(&store, &format!("p{}", n % 300), 16_000);
    }
    let removed = store.write(|tx| tx.delete(PODS, "", "p7", json!({"metadata": {"name": "p7"}})));
    removed.map_err(|error: crate::WriteError<ObjectError>| error).unwrap();
    store.close().unwrap();
    copy(running.path(), killed.path());
    assert!(files(killed.path()).iter().any(|path| path.parent().unwrap().ends_with("tables")));
    killed
}

/// The store must verify the manifests of the database (fjall), because fjall does not. Without that check, some of these bit flips would
/// make fjall panic while it holds a lock. Its destructor needs the same lock, so the process would abort.
#[test]
fn a_damaged_manifest_is_rejected() {
    let directory = directory_after_kill(3);
    let path = directory.path().join("objects/keyspaces/1/v0");
    let original = fs::read(&path).unwrap();
    for at in 0..original.len() {
        let mut bytes = original.clone();
        bytes[at] ^= 1;
        fs::write(&path, bytes).unwrap();
        let error = open_error(directory.path());
        std::assert_matches!(&error, StoreError::Corrupted { path: reported, .. } if *reported == path,
            "{at}: {error}"
        );
    }
    fs::write(&path, original).unwrap();
    assert_eq!(contents(&open(directory.path()).unwrap()).len(), 3);
    // Check that no thread is parked in a panic hook. If one is, this call blocks forever.
    std::panic::set_hook(std::panic::take_hook());
}

#[test]
fn a_foreign_directory_among_the_keyspaces_is_rejected() {
    let directory = directory_after_kill(3);
    let path = directory.path().join("objects/keyspaces/1.bak");
    fs::create_dir(&path).unwrap();
    let error = open_error(directory.path());
    std::assert_matches!(&error, StoreError::Corrupted { path: reported, .. } if *reported == path);
}

/// A way to damage a file.
#[derive(Clone, Copy, Debug)]
enum Damage {
    /// The given bits of one byte are flipped.
    Flipped(u8),
    /// The file is truncated.
    Truncated,
    /// This many bytes are zeroed. The number is at most the size of a disk block.
    Zeroed(usize),
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        (1..=255_u8).prop_map(Damage::Flipped),
        Just(Damage::Truncated),
        prop_oneof![Just(64), Just(512), Just(4096)].prop_map(Damage::Zeroed),
    ]
}

/// After damage anywhere in any file, opening the store must either report the damage or load all objects intact. It must never panic.
#[test]
fn random_file_damage_is_reported_or_loses_no_data() {
    let pristine = large_directory();
    let before = contents(&open(pristine.path()).unwrap());
    assert_eq!(before.len(), 299);
    let detected_count = Cell::new(0);
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(24)
    });
    let damage_cases = (any::<prop::sample::Index>(), any::<prop::sample::Index>(), damage());
    let outcome = runner.run(&damage_cases, |(file, at, damage)| {
        let directory = TempDir::new().unwrap();
        copy(pristine.path(), directory.path());
        let all = files(directory.path());
        let path = file.get(&all);
        let mut bytes = fs::read(path).unwrap();
        if bytes.is_empty() || path.ends_with("lock") {
            return Ok(());
        }
        let at = at.index(bytes.len());
        match damage {
            Damage::Flipped(bits) => bytes[at] ^= bits,
            Damage::Truncated => bytes.truncate(at),
            Damage::Zeroed(length) => {
                let end = (at + length).min(bytes.len());
                bytes[at..end].fill(0);
            }
        }
        fs::write(path, bytes).unwrap();
        let damaged = file_contents(directory.path());
        match open(directory.path()) {
            Err(
                StoreError::Corrupted { .. } | StoreError::LostWrites { .. } | StoreError::NewerFormat { .. },
            ) => {
                detected_count.set(detected_count.get() + 1);
                prop_assert!(file_contents(directory.path()) == damaged, "{path:?} at {at} was modified");
            }
            Err(StoreError::Io { source, .. }) if source.kind() == std::io::ErrorKind::Unsupported => {
                prop_assert!(path.ends_with("version"));
            }
            Err(other) => prop_assert!(false, "{path:?} at {at}: {other}"),
            Ok(store) => prop_assert_eq!(&contents(&store), &before, "{:?} at {}", path, at),
        }
        Ok(())
    });
    outcome.unwrap();
    assert!(detected_count.get() > 0);
}
