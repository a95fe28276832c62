//! Tests the built-in API server on a full disk, and on a disk that the kernel has remounted read-only.
//!
//! Reads continue, writes get a 503 with `Retry-After`, and `/readyz` reports that the store has failed. The server recovers by itself
//! when the disk has space again.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use http::header;
use rand::distr::Alphanumeric;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_tests::case::ServerOptions;
use service_tests::servers::http::{Client, HttpResponse, request};
use service_tests::servers::launch::{Launcher, Server};
use tempfile::TempDir;
use tokio::time::sleep;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// How long the server may take to notice that the disk has space again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A file system that is unmounted on drop.
struct Mount {
    dir: TempDir,
    /// The directory with the backing file of the loop device.
    _image: Option<TempDir>,
}

impl Mount {
    /// Mounts a tmpfs.
    ///
    /// # Errors
    /// A message that explains why this machine cannot mount the file system.
    fn in_memory(options: &str) -> Result<Self, String> {
        let mount = Self { dir: TempDir::new().map_err(|error| error.to_string())?, _image: None };
        run("mount", &["-t", "tmpfs", "-o", options, "tmpfs", &mount.path()])?;
        Ok(mount)
    }

    /// Mounts an ext4 image that the kernel remounts read-only on its first error, like most server disks.
    ///
    /// # Errors
    /// A message that explains why this machine cannot mount the file system.
    fn from_image() -> Result<Self, String> {
        let image = TempDir::new().map_err(|error| error.to_string())?;
        let file = image.path().join("image");
        let created = std::fs::File::create(&file).and_then(|file| file.set_len(64 << 20));
        created.map_err(|error| error.to_string())?;
        run("mkfs.ext4", &["-q", &file.to_string_lossy()])?;
        let dir = TempDir::new().map_err(|error| error.to_string())?;
        let mount = Self { dir, _image: Some(image) };
        run("mount", &["-o", "loop,errors=remount-ro", &file.to_string_lossy(), &mount.path()])?;
        Ok(mount)
    }

    fn path(&self) -> String {
        self.dir.path().to_string_lossy().into_owned()
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the sysfs file that injects an error into the file system.
    fn error_trigger(&self) -> Result<PathBuf, String> {
        let source = run("findmnt", &["-n", "-o", "SOURCE", &self.path()])?;
        let device = Path::new(source.trim()).file_name().unwrap_or_default().to_owned();
        let error_trigger = Path::new("/sys/fs/ext4").join(device).join("trigger_fs_error");
        if error_trigger.exists() {
            Ok(error_trigger)
        } else {
            Err(format!("there is no {}", error_trigger.display()))
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", &self.path()]);
    }
}

/// Runs a program. Returns standard output on success, and standard error on failure.
fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

async fn start(data: &Path) -> Server {
    let options =
        ServerOptions { service_cidrs: vec!["10.96.0.0/16".into()], node_port_range: "30000-32767".into() };
    let extra_flags = ["--controllers", "none", "--data-dir", &data.to_string_lossy()];
    Launcher::Binary(BINARY.into()).start(&options, &extra_flags).await.unwrap()
}

async fn write(client: &Client, name: &str, size: usize) -> HttpResponse {
    // The text is random, so that compression does not shrink it much on disk.
    let text: String =
        StdRng::from_rng(&mut rand::rng()).sample_iter(Alphanumeric).take(size).map(char::from).collect();
    let body = json!({"metadata": {"name": name}, "data": {"a": text}}).to_string();
    let mut post = request("POST", CONFIG_MAPS, Bytes::from(body)).unwrap();
    post.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    client.send(post).await.unwrap()
}

async fn names(client: &Client) -> Vec<String> {
    let (code, list) = client.get(CONFIG_MAPS).await.unwrap();
    assert_eq!(code, 200, "{list}");
    let items = list["items"].as_array().unwrap();
    items.iter().map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

/// Asserts that the write got a 503, and that the server is live but not ready.
async fn assert_only_writes_fail(client: &Client, rejected: &HttpResponse) {
    assert_eq!(rejected.code, 503, "{}", rejected.json());
    assert_eq!(rejected.headers.get(header::RETRY_AFTER).unwrap(), "1");
    let (code, text) = client.get("/readyz").await.unwrap();
    assert_eq!(code, 500, "{text}");
    assert!(text.as_str().is_some_and(|text| text.contains("[-]store failed: ")), "{text}");
    assert_eq!(client.get("/livez").await.unwrap(), (200, Value::String("ok".to_owned())));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_disk_rejects_only_writes_until_it_has_space_again() {
    service_tests::require::private_namespaces();
    let mount = Mount::in_memory("size=24m").unwrap();
    let server = start(&mount.data()).await;
    let client = Client::new(server.target.clone());
    assert_eq!(write(&client, "before", 10).await.code, 201);
    let mut acknowledged = vec!["before".to_owned()];
    let rejected = loop {
        let name = format!("fill-{:03}", acknowledged.len());
        let response = write(&client, &name, 700_000).await;
        if response.code != 201 {
            break response;
        }
        acknowledged.push(name);
        assert!(acknowledged.len() < 1000, "the disk never fills up");
    };
    assert_only_writes_fail(&client, &rejected).await;
    assert_eq!(names(&client).await, acknowledged);

    run("mount", &["-o", "remount,size=512m", &mount.path()]).unwrap();
    let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
    while write(&client, "after", 10).await.code != 201 {
        assert!(tokio::time::Instant::now() < deadline, "writes still fail after space was freed");
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(client.get("/readyz").await.unwrap().0, 200);
    acknowledged.insert(0, "after".to_owned());
    assert_eq!(names(&client).await, acknowledged);

    server.process.kill().await.unwrap();
    let server = start(&mount.data()).await;
    assert_eq!(names(&Client::new(server.target.clone())).await, acknowledged);
    server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, mkfs.ext4 and a loop device"]
async fn a_disk_that_becomes_read_only_rejects_only_writes() {
    service_tests::require::private_namespaces();
    let mount = Mount::from_image().unwrap();
    let error_trigger = mount.error_trigger().unwrap();
    let server = start(&mount.data()).await;
    let client = Client::new(server.target.clone());
    assert_eq!(write(&client, "before", 10).await.code, 201);
    std::fs::write(&error_trigger, "1").unwrap();
    let rejected = write(&client, "refused", 10).await;
    assert_only_writes_fail(&client, &rejected).await;
    let message = rejected.json()["message"].as_str().unwrap().to_owned();
    assert!(message.contains("Read-only file system"), "{message}");
    assert_eq!(names(&client).await, ["before"]);
    assert_eq!(write(&client, "again", 10).await.code, 503);
    // Recovery is not tested. The file system stays read-only until it is unmounted and mounted again, which requires the server to exit.
    server.process.kill().await.unwrap();
}
