//! Black-box tests of the binary's command line: help, one-line errors, and the reference page.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod reference;

use std::{
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, ExitStatus, Stdio},
    thread::sleep,
    time::Duration,
};

use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process};

use crate::reference::reference;

fn run_binary(arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_service-controller-manager"));
    let output = command.args(arguments).env_clear().output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[rstest]
#[case(&["lab", "--service-cluster-ip-range", "10.96.0.0/33"], "10.96.0.0/33")]
#[case(&["lab", "--service-cluster-ip-range", "10.97.0.0/12"], "host bits")]
#[case(&["lab", "--service-cluster-ip-range", "fd00::/48"], "too large")]
#[case(&["lab", "--service-node-port-range", "30000-20000"], "ends before it starts")]
#[case(&["lab", "--secure-port", "70000"], "70000")]
#[case(&["lab", "--bind-address", "localhost"], "localhost")]
#[case(&["lab", "--controllers", "endpoints-controler"], "endpoints-controler")]
#[case(&["lab", "--token", "a", "--token-file", "b"], "cannot be used with")]
#[case(&["lab", "--colour"], "--colour")]
#[case(&["run", "--max-endpoints-per-slice", "1001"], "1 to 1000")]
#[case(&["run", "--max-endpoints-per-slice=0"], "0")]
#[case(&["run", "--endpointslice-updates-batch-period", "4"], "500ms")]
#[case(&["run", "--kube-api-qps", "NaN"], "number")]
#[case(&["run", "--leader-elect=maybe"], "maybe")]
#[case(&["run", "--cluster-cidr=10.244.0.0/16"], "'--cluster-cidr' is a flag of kube-controller-manager")]
#[case(&["run", "--tls-curve-preferences=29"], "is a flag of kube-controller-manager")]
#[case(&["run", "--use-service-account-credentials"], "does not apply")]
#[case(&["run", "--concurrent-endpoint-sync=2"], "'--concurrent-endpoint-syncs'")]
#[case(&["walk"], "'walk'; see 'service-controller-manager --help'")]
#[case(&["explain"], "see 'service-controller-manager explain --help'")]
#[case(&["version"], "did you mean '--version'?")]
#[case(&["lab", "demo"], "did you mean '--demo'?")]
#[case(&["run", "-kubeconfig=x"], "did you mean '--kubeconfig'?")]
#[case(&["-n", "demo", "explain", "svc/web"], "put flags after 'explain'")]
#[case(&["check", "-f", "k8s/a.yaml", "k8s/b.yaml"], "pass the folder")]
#[case(&["check", "web.yaml"], "pass it with -f")]
#[case(&["probe", "web;id"], "RFC 1123")]
#[case(&["probe", "svc/a/web", "-n", "b"], "conflicts with --namespace")]
#[case(&["probe", "web", "--timeout", "0s"], "from 1s to 1h")]
#[case(&["lab", "--nodes", "x"], "expected a non-negative integer")]
#[case(&["run", "--secure-port", "70000"], "from 0 to 65535")]
#[case(&["run", "--concurrent-endpoint-syncs=0"], "must be at least 1")]
#[case(&["check", "svc/web"], "use 'explain service NAME'")]
#[case(&["check", "--ignore", "NoPod"], "the closest is NoPods")]
#[case(&["check", "--exclude", "[a"], "invalid range pattern")]
#[case(&["check", "-k", "src"], "src: no kustomization found")]
#[case(&["check", "--kubeconfig", "missing"], "kubeconfig missing: No such file")]
fn invalid_flags_are_rejected_in_one_line(#[case] arguments: &[&str], #[case] part: &str) {
    let (code, out, err) = run_binary(arguments);
    assert_eq!(code, Some(2), "{err}");
    assert_eq!(out, "");
    assert_eq!(err.lines().count(), 1, "{err}");
    assert!(err.starts_with("error: ") && err.contains(part), "{err}");
}

#[rstest]
#[case(&["lab", "--token", "abc"], "the token must be 4 or more")]
#[case(&["lab", "--zones", "a,b"], "--zones requires --nodes or --demo")]
#[case(&["run", "--leader-elect-lease-duration", "1s"], "--leader-elect-lease-duration must be longer")]
fn inconsistent_flags_are_rejected_in_one_line(#[case] arguments: &[&str], #[case] part: &str) {
    let (code, out, err) = run_binary(arguments);
    assert_eq!((code, out.as_str()), (Some(1), ""), "{err}");
    assert_eq!(err.lines().count(), 1, "{err}");
    assert!(err.starts_with("error: ") && err.contains(part), "{err}");
}

/// Polls `attempt` for up to a minute, and returns the first value that it produces.
fn poll_until_some<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    (0..3000).find_map(|_| {
        let found = attempt();
        if found.is_none() {
            sleep(Duration::from_millis(20));
        }
        found
    })
}

#[test]
fn sigterm_stops_a_process_whose_credential_plugin_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (login, fifo, file) =
        (dir.path().join("login"), dir.path().join("go"), dir.path().join("kubeconfig"));
    // The credential plugin blocks until something is written to the FIFO.
    std::fs::write(&login, format!("#!/bin/sh\nmkfifo '{0}'\nexec cat '{0}'\n", fifo.display())).unwrap();
    std::fs::set_permissions(&login, std::fs::Permissions::from_mode(0o700)).unwrap();
    let text = r#"{"current-context": "c", "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:1"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "users": [{"name": "u", "user": {"exec":
        {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "interactiveMode": "Never"}}}]}"#;
    std::fs::write(&file, text).unwrap();
    let mut run = Command::new(env!("CARGO_BIN_EXE_service-controller-manager"))
        .args(["run", "--secure-port=0", "--kubeconfig"])
        .arg(&file)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let plugin_started = poll_until_some(|| fifo.exists().then_some(()));
    kill_process(Pid::from_child(&run), Signal::TERM).unwrap();
    let exit_status: Option<ExitStatus> = poll_until_some(|| run.try_wait().unwrap());
    if exit_status.is_none() {
        run.kill().unwrap();
        run.wait().unwrap();
    }
    if plugin_started.is_some() {
        std::fs::write(&fifo, "").unwrap();
    }
    assert!(
        plugin_started.is_some() && exit_status.is_some_and(|status| status.success()),
        "{plugin_started:?} {exit_status:?}"
    );
}

#[test]
fn help_and_version_go_to_standard_output() {
    for arguments in [&["--help"][..], &["lab", "--help"], &["run", "--help"], &["--version"]] {
        let (code, out, err) = run_binary(arguments);
        assert_eq!((code, err.as_str()), (Some(0), ""));
        assert!(out.contains("service-controller-manager"));
    }
}

#[test]
fn version_flag_prints_the_commit_before_the_version_number() {
    let version = env!("CARGO_PKG_VERSION");
    let commit = option_env!("SCM_COMMIT").or(service_commit::checked_out!()).map(str::trim);
    let commit = commit.filter(|commit| !commit.is_empty()).map(|commit| format!("(commit {commit}) "));
    let expected = format!("service-controller-manager {}{version}\n", commit.unwrap_or_default());
    assert_eq!(run_binary(&["--version"]).1, expected);
    assert_eq!(run_binary(&["-V"]).1, format!("service-controller-manager {version}\n"));
}

#[test]
fn running_without_arguments_lists_the_commands() {
    let (code, _, err) = run_binary(&[]);
    assert!(code == Some(2) && err.contains("Commands:"), "{err}");
}

#[test]
fn the_reference_page_is_current() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/cli.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&page, reference()).unwrap();
    }
    let committed = std::fs::read_to_string(&page).unwrap();
    assert!(
        committed == reference(),
        "docs/reference/cli.md is not current: UPDATE_DOCS=1 cargo test -p service-controller-manager --test cli"
    );
}

#[rstest]
#[case("bash", "complete -F")]
#[case("zsh", "#compdef service-controller-manager")]
#[case("zsh", ":(service pod endpointslice ip ")]
#[case("fish", "complete -c service-controller-manager")]
fn completion_scripts_are_generated_for_each_shell(#[case] shell: &str, #[case] part: &str) {
    let (code, out, err) = run_binary(&["completion", shell]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.contains(part) && out.contains("service-cluster-ip-range"), "{out}");
}

#[test]
fn every_command_has_a_manual_page() {
    let dir = tempfile::tempdir().unwrap();
    let pages = dir.path().join("new");
    let (code, _, err) = run_binary(&["man", "--dir", pages.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{err}");
    for command in ["-lab", "-run", "-diff", "-proxy", "-ranges", "-webhook", "-completion", "-man", ""] {
        let page =
            std::fs::read_to_string(pages.join(format!("service-controller-manager{command}.1"))).unwrap();
        assert!(page.contains(".SH NAME") && page.contains(".SH SYNOPSIS"), "{command}: {page}");
    }
    std::fs::write(dir.path().join("file"), "").unwrap();
    let (code, _, err) = run_binary(&["man", "--dir", dir.path().join("file").to_str().unwrap()]);
    assert!(code == Some(1) && err.starts_with("error: cannot write manual pages to"), "{err}");
}

/// Calls the binary by another name.
fn run_binary_as(name: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join(name);
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_service-controller-manager"), &link).unwrap();
    let output = Command::new(link).args(arguments).env_clear().output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn the_binary_acts_as_a_kubectl_plugin_under_the_plugin_name() {
    let (code, out, _) = run_binary_as("kubectl-svcplane", &["ranges", "--help"]);
    assert!(code == Some(0) && out.contains("Usage: kubectl svcplane ranges"), "{out}");
    let (code, out, _) = run_binary_as("kubectl_complete-svcplane", &["ranges", "--output", "j"]);
    assert_eq!((code, out.lines().collect::<Vec<_>>()), (Some(0), vec!["json\tOne JSON object", ":4"]));
}
