//! Checks that each command overwrites only its own files, and that the lab leaves no files behind.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Output,
    time::Duration,
};

use serde_json::{Value, json};
use service_tests::servers::{lab::Lab, process::clear_settings};
use tokio::{process::Command, time::timeout};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const LAB: &str = "lab --secure-port=0 --controllers=none";

/// Runs a command that is expected to exit.
async fn run(dir: &Path, arguments: &str) -> Output {
    let mut command = Command::new(BINARY);
    clear_settings(&mut command).args(arguments.split(' ')).current_dir(dir).kill_on_drop(true);
    let output = timeout(Duration::from_mins(1), command.output()).await;
    output.unwrap_or_else(|_| panic!("`{arguments}` keeps running")).unwrap()
}

/// Writes `file`, and checks that the command fails with `message` and leaves the file alone.
async fn assert_kept(dir: &Path, arguments: &str, file: &str, content: &str, message: &str) {
    fs::write(dir.join(file), content).unwrap();
    let output = run(dir, arguments).await;
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(message), "{arguments}: {error}");
    assert_eq!(fs::read_to_string(dir.join(file)).unwrap(), content, "{arguments}");
}

async fn write_kubeconfig(path: &Path) -> Value {
    let flags = ["--controllers=none", "--kubeconfig-out", path.to_str().unwrap()];
    let lab = Lab::start_with(BINARY, &["10.96.0.0/16"], "30000-32767", &flags).await.unwrap();
    let config: Value = serde_saphyr::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(config["clusters"][0]["cluster"]["server"], lab.server.target.url());
    lab.stop().await.unwrap();
    config
}

#[tokio::test]
async fn the_lab_replaces_only_an_empty_file_or_its_own_kubeconfig() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("config");
    fs::write(&config, "").unwrap();
    fs::write(dir.path().join("config.new"), "a draft").unwrap();
    let mut lab_config = write_kubeconfig(&config).await;
    assert_eq!(fs::read_to_string(dir.path().join("config.new")).unwrap(), "a draft");

    // Rewrite the file as `kubectl config set-context --current --namespace` would.
    lab_config["contexts"][0]["context"]["namespace"] = json!("demo");
    fs::write(&config, lab_config.to_string()).unwrap();
    let link = dir.path().join("link");
    symlink(&config, &link).unwrap();
    write_kubeconfig(&link).await;
    assert!(link.is_symlink());

    let mut merged = lab_config.clone();
    merged["users"].as_array_mut().unwrap().push(json!({"name": "prod", "user": {"token": "secret"}}));
    let mut foreign_config = lab_config;
    foreign_config["clusters"][0]["cluster"] = json!({"server": "https://lab.example"});
    for content in [merged.to_string(), foreign_config.to_string(), "notes: [".to_owned()] {
        for name in ["config", "link"] {
            let arguments = format!("{LAB} --data-dir=data --kubeconfig-out={name}");
            assert_kept(
                dir.path(),
                &arguments,
                "config",
                &content,
                "choose another file with --kubeconfig-out",
            )
            .await;
        }
    }
    assert!(!dir.path().join("data").exists());
}

#[tokio::test]
async fn the_lab_rejects_a_data_directory_that_has_unrelated_files() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
    let arguments = format!("{LAB} --data-dir=data");
    assert_kept(dir.path(), &arguments, "data/lock", "held by a backup", "lock").await;
    fs::write(data.join("notes.txt"), "mine").unwrap();
    for lock in ["", "4711\n"] {
        assert_kept(dir.path(), &arguments, "data/lock", lock, "notes.txt").await;
    }
    assert_eq!(data.metadata().unwrap().permissions().mode() & 0o777, 0o755);
}

#[tokio::test]
async fn generated_files_replace_only_their_earlier_versions() {
    let dir = tempfile::tempdir().unwrap();
    let proxy = "proxy --hostname-override=node-1 --write-config-to=proxy.yaml";
    for arguments in ["man", "man", proxy, &format!("{proxy} --masquerade-all")] {
        let output = run(dir.path(), arguments).await;
        assert!(output.status.success(), "{arguments}: {output:?}");
    }
    assert!(fs::read_to_string(dir.path().join("proxy.yaml")).unwrap().contains("masqueradeAll: true"));
    for (arguments, file) in [("man", "service-controller-manager-lab.1"), (proxy, "proxy.yaml")] {
        assert_kept(dir.path(), arguments, file, "mode: nftables # mine\n", "did not write it").await;
    }
}

/// Starts a lab, with `wrapper` before its command line, and sends SIGHUP to it.
#[cfg(target_os = "linux")]
async fn start_and_send_sighup(wrapper: &str) -> service_tests::servers::launch::Server {
    use service_tests::{case::ServerOptions, servers::launch::Launcher};

    let lab = format!("{wrapper} '{BINARY}' lab --secure-port={{port}} --token={{token}} --controllers=none");
    let unused = ServerOptions { service_cidrs: Vec::new(), node_port_range: String::new() };
    let server = Launcher::Shell(lab).start(&unused, &[]).await.unwrap();
    server.process.signal("HUP").await.unwrap();
    server
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn closing_the_terminal_stops_the_lab_cleanly_unless_it_runs_under_nohup() {
    // The tests themselves may run under nohup. A child inherits an ignored signal, but a handled one is reset to its default.
    let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).unwrap();
    let lab = start_and_send_sighup("").await;
    let (status, output) = lab.process.ended().await.unwrap();
    assert!(status.success(), "{status}: {output}");
    let remaining_files: Vec<_> =
        fs::read_dir(lab.dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(remaining_files, ["server.log"]);

    let lab = start_and_send_sighup("nohup").await;
    lab.process.signal("INT").await.unwrap();
    let (_, output) = lab.process.ended().await.unwrap();
    assert!(output.contains("SIGINT") && !output.contains("SIGHUP"), "{output}");
}
