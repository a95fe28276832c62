//! Tests the `logs` command on several files, on a stream and on other programs' logs. Also tests that it can parse the fatal error that
//! a controller logs when it loses its leader election Lease.

use std::{fs, process::Stdio};

use serde_json::json;
use service_controller_manager::logs::parse;
use service_tests::{
    cli::{guide::TIMEOUT, user::has},
    servers::{
        account::Account, api_server::ApiServer, external_controllers::ExternalControllers,
        process::clear_settings,
    },
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::Command,
    time::timeout,
};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");

fn command() -> Command {
    let mut command = Command::new(BINARY);
    // On an inherited terminal, `logs` would read the developer's cluster.
    clear_settings(&mut command).arg("logs").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs `logs` on files named `0.log`, `1.log` and so on. Returns its standard output and standard error.
async fn logs(flags: &[&str], files: &[&str]) -> (String, String) {
    logs_with_status(0, flags, files).await
}

async fn logs_with_status(status: i32, flags: &[&str], files: &[&str]) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = command();
    for (number, content) in files.iter().enumerate() {
        let name = format!("{number}.log");
        fs::write(directory.path().join(&name), content).unwrap();
        command.arg(name);
    }
    let output = command.args(flags).current_dir(&directory).output().await.unwrap();
    assert_eq!(output.status.code(), Some(status), "{flags:?}: {output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// The log of an incident in which the only pod of `shop/cart` fails while no controller is the leader.
const INCIDENT: &str = r#"2026-01-01T14:00:00Z  INFO leading lease="scm" identity="a"
2026-01-01T14:00:01Z  INFO allocated clusterIP 10.96.0.5 namespace="shop" service="cart" objects="ipaddresses/10.96.0.5"
2026-01-01T14:00:02Z  INFO wrote slices controller="endpointslice-controller" namespace="shop" service="cart" endpoints="1 of 1 ready" joined="cart-1 at 10.1.0.1 on a" transitions="cart-1 (absent -> ready) at 10.1.0.1" versions="new->2" id=1
2026-01-01T14:00:03Z  INFO wrote slices controller="endpointslice-controller" namespace="test" service="cart" endpoints="0 of 0 ready" versions="new->3" id=2
2026-01-01T14:00:04Z ERROR skipping an object kind="pods" object="other/pod"
2026-01-01T14:01:00Z ERROR the lease kube-system/scm was lost
2026-01-01T14:02:00Z  INFO leading lease="scm" identity="b"
2026-01-01T14:02:01Z  INFO wrote slices controller="endpointslice-controller" namespace="shop" service="cart" endpoints="0 of 1 ready" left="cart-1 (not ready: OOMKilled) at 10.1.0.1 on a" transitions="cart-1 (ready -> not ready) at 10.1.0.1" versions="2->4" id=3
2026-01-01T14:02:22Z  INFO wrote slices controller="endpointslice-controller" namespace="shop" service="cart" endpoints="1 of 1 ready" joined="cart-1 at 10.1.0.1 on a" transitions="cart-1 (not ready -> ready) at 10.1.0.1" versions="4->5" id=4
"#;

#[tokio::test]
async fn filtering_by_object_keeps_the_lines_about_leader_changes() {
    for object in ["shop/cart", "cart.shop", "cart.shop.svc.cluster.local.:80", "10.96.0.5:80", "cart-1"] {
        let (output, _) = logs(&["--object", object], &[INCIDENT]).await;
        has(&output, &["was lost", "identity=b", "OOMKilled"]);
        assert!(!output.contains("skipping") && !output.contains("test/cart"), "{object}: {output}");
    }
    assert_eq!(logs(&["--object", "cart-1", "-o", "json"], &[INCIDENT]).await.0.lines().count(), 3);
    let (output, _) = logs(&["--object", "cart-1", "--until", "2026-01-01T14:01"], &[INCIDENT]).await;
    assert!(output.ends_with("was lost\n"), "{output}");
    let (output, notes) = logs(&["--object", "absent"], &[INCIDENT]).await;
    assert_eq!((output.as_str(), notes.as_str()), ("", "note: no lines matched (9 read)\n"));
}

#[tokio::test]
async fn a_timeline_shows_the_outage_and_the_time_that_the_log_does_not_cover() {
    let (output, _) = logs(&["--timeline", "--object", "shop/cart"], &[INCIDENT]).await;
    has(
        &output,
        &["14:02:01 to 14:02:22  no ready endpoint for 21 s", "OOMKilled", "1??", "A allocated clusterIP"],
    );
    for object in
        [&["cart.shop.svc"][..], &["10.96.0.5"], &["svc/cart", "-n", "shop"], &["cart", "-n", "shop"]]
    {
        assert_eq!(
            logs(&[&["--timeline", "--object"], object].concat(), &[INCIDENT]).await.0,
            output,
            "{object:?}"
        );
    }
    // No log line falls into this time window, so the state in the window comes from earlier lines.
    let window =
        ["--timeline", "--object=shop/cart", "--since=2026-01-01T14:00:10Z", "--until=2026-01-01 14:00:50"];
    let (output, _) = logs(&window, &[INCIDENT]).await;
    has(&output, &["40 s from 2026-01-01 14:00:10", &"1".repeat(50), &"█".repeat(50)]);
    assert!(!output.contains("OOMKilled"), "{output}");
}

/// The log of 0.6.0 was recorded. That of 0.5.0 is the same, without the lines and fields that this release did not have.
#[tokio::test]
async fn the_logs_of_earlier_releases_draw_whole_split_cut_and_filtered() {
    let flags = ["--timeline", "--object=default/web"];
    let last_outage = ["since 07:27:34  no ready endpoint for at least 31 s", "selector app=web -> app=wbe"];
    for log in [include_str!("released-logs/0.5.0.txt"), include_str!("released-logs/0.6.0.txt")] {
        let from_line = |text| log[..log.rfind(text).unwrap()].rfind('\n').unwrap() + 1;
        let (earlier, later) = log.split_at(from_line("dual"));
        for files in [&[log][..], &[later, earlier]] {
            let (output, _) = logs(&flags, files).await;
            has(&output, &["the Service was created", "07:27:29 to 07:27:32  no ready endpoint for 2.1 s"]);
            has(&output, &last_outage);
            assert!(!output.contains("not covered"), "{output}");
        }
        let (output, _) = logs(&flags, &[&log[from_line("now ready")..]]).await;
        has(&output, &["until 07:27:32  no ready endpoint for an unknown time"]);
        let (output, _) = logs(&[flags[0], flags[1], "--since=2027-01-02T07:28:06Z"], &[log]).await;
        has(&output, &last_outage);
        has(&output, &["The log ends at 2027-01-02 07:28:05 UTC"]);
    }
}

#[tokio::test]
async fn a_timeline_that_cannot_be_drawn_says_why() {
    for (flags, status, expected) in [
        ("--object=cart", 1, "pass one of them to --object: shop/cart, test/cart"),
        ("--object=cart-1", 1, "the closest are: shop/cart, test/cart"),
        ("--object=shop/cart --until=2025-12-31", 1, "only from 2026-01-01 14:00:01 to 2026-01-01 14:02:22"),
        ("--since=1h", 2, "needs a Service"),
        ("--object=cart -o json", 2, "cannot be used with -o json"),
        ("--object=cart --level=warn", 2, "cannot be used with --level"),
        ("--object=cart --since=1m --until=1h", 2, "--since is later than --until"),
    ] {
        let flags: Vec<&str> = flags.split(' ').chain(["--timeline"]).collect();
        has(&logs_with_status(status, &flags, &[INCIDENT]).await.1, &[expected]);
    }
}

#[tokio::test]
async fn files_are_merged_by_time_and_a_stack_trace_stays_with_its_line() {
    let first = "2026-01-01T13:58:00Z  INFO b\nstack\ntrace\n2026-01-01T14:04:00Z  INFO d\n";
    let second =
        "scm-0 manager ts=2026-01-01T13:57:00Z level=info msg=a\nts=2026-01-01T13:59:00Z level=info msg=c\n";
    for files in [[first, "", second], [second, first, ""]] {
        let (output, notes) = logs(&[], &files).await;
        let messages: Vec<&str> = output.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(messages, ["a", "b", "stack", "trace", "c", "d"]);
        assert_eq!(notes, "note: passed through 2 unrecognized lines of 6\n");
    }
    has(&logs(&[], &[&[first, second].concat()]).await.1, &["not in time order"]);
}

#[tokio::test]
async fn an_unreadable_file_is_an_error_but_the_other_files_are_printed() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("0.log"), "2026-01-01T13:58:00Z  INFO newest\n").unwrap();
    // This file has only the start of a gzip header, as if the kubelet had just begun to compress a log.
    fs::write(directory.path().join("0.log.tmp"), b"\x1f\x8b\x08").unwrap();
    let files = ["removed.log", "0.log.tmp", "0.log"];
    let output = command().args(files).current_dir(&directory).output().await.unwrap();
    assert_eq!(output.status.code(), Some(1));
    has(&String::from_utf8_lossy(&output.stdout), &["INFO newest"]);
    has(&String::from_utf8_lossy(&output.stderr), &["cannot read removed.log", "cannot read 0.log.tmp"]);
}

#[tokio::test]
async fn a_log_that_cannot_be_found_gives_one_error_with_the_next_step() {
    let server = ApiServer::lab(BINARY, &["--controllers=none"]).await.unwrap();
    let home = tempfile::tempdir().unwrap();
    let kubeconfig = home.path().join("lab").display().to_string();
    fs::write(&kubeconfig, server.kubeconfig()).unwrap();
    for (flags, status, expected) in [
        (&["--from-cluster"][..], 1, "use --kubeconfig, or pass the log"),
        (
            &["--from-cluster", "--kubeconfig", &kubeconfig],
            1,
            "for the lab or the systemd unit, pass the log",
        ),
        (&["shop/cart"], 1, "use --object shop/cart"),
        (&["--from-cluster", "run.log"], 2, "cannot be used with files"),
        (&["--follow", "--timeline", "--object=cart"], 2, "cannot be used with --timeline"),
    ] {
        let output = command().args(flags).env_clear().env("HOME", home.path()).output().await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), errors.matches("error:").count()), (Some(status), 1), "{errors}");
        has(&errors, &[expected]);
    }
    // A kubeconfig alone does not select the cluster.
    has(&logs(&["--kubeconfig", &kubeconfig], &[]).await.1, &["the input is empty"]);
    server.stop().await.unwrap();
}

/// The line of a successful write of `slices` or `endpoints`.
fn write_line(second: u8, objects: &str, service: &str) -> String {
    let controller = if objects == "slices" { "endpointslice" } else { objects };
    format!(
        "ts=2026-01-01T14:00:{second:02}Z level=info msg=\"wrote {objects}\" controller={controller}-controller \
         namespace=shop service={service} trigger=\"pod a ready\" event=pod writes=1\n"
    )
}

#[tokio::test]
async fn only_the_default_output_hides_a_write_of_endpoints_that_repeats_a_write_of_slices() {
    let writes = [
        (0, "endpoints", "a"),
        (0, "endpoints", "b"),
        (0, "slices", "a"),
        (10, "slices", "a"),
        (10, "endpoints", "a"),
        (20, "endpoints", "a"),
    ];
    let log = writes.map(|(second, objects, service)| write_line(second, objects, service)).concat();
    let (output, _) = logs(&[], &[&log]).await;
    let shown: Vec<&str> = output.lines().filter_map(|line| Some(line.split_once("shop/")?.1)).collect();
    assert_eq!(shown, ["b wrote endpoints", "a wrote slices", "a wrote slices", "a wrote endpoints"]);
    for flag in ["-owide", "-ojson", "--controller=endpoints"] {
        assert_eq!(logs(&[flag], &[&log]).await.0.matches("wrote endpoints").count(), 4, "{flag}");
    }
}

#[tokio::test]
async fn a_streamed_write_of_endpoints_is_printed_although_no_line_follows() {
    let mut process = command().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    process.stdin.as_mut().unwrap().write_all(write_line(0, "endpoints", "a").as_bytes()).await.unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    has(&timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap().unwrap(), &["wrote endpoints"]);
}

#[tokio::test]
async fn an_object_can_be_named_as_kubectl_prints_it() {
    let line = r#"2026-01-01T13:58:00Z  INFO wrote slices namespace="default" service="web" slices="web-x""#;
    for object in ["Service/web", "endpointslice.discovery.k8s.io/web-x"] {
        has(&logs(&["--object", object], &[line]).await.0, &["wrote slices"]);
    }
}

#[tokio::test]
async fn resolving_a_selector_warns_about_credentials_without_tls() {
    // A socket that is bound but does not listen reserves its port, and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let kubeconfig = json!({
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": format!("http://{}", socket.local_addr().unwrap())}}],
        "users": [{"name": "a", "user": {"token": "secret"}}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, kubeconfig.to_string()).unwrap();
    let output = command().args(["-l", "app=web", "--kubeconfig"]).arg(file.path()).output().await.unwrap();
    has(&String::from_utf8_lossy(&output.stderr), &["sending credentials over plain HTTP"]);
}

#[tokio::test]
async fn a_streamed_line_is_printed_without_waiting_for_the_next_line() {
    let mut process = command().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let input = b"2026-01-01T13:58:00Z  INFO first\n2026-01-01T13:58:01Z stderr P 2026\n2026";
    process.stdin.as_mut().unwrap().write_all(input).await.unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let line = timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap().unwrap();
    has(&line, &["INFO first"]);
}

#[tokio::test]
async fn unrecognized_input_is_reported_with_the_expected_formats() {
    let klog = "I0101 13:58:00.000000       1 controller.go:1] syncing default/web\n";
    let ours = "2026-01-01T13:58:00Z  INFO wrote slices namespace=\"default\" service=\"web\"\n";
    for (files, expected) in [
        (&[klog][..], "recognized no line of 0.log"),
        (&[ours, klog], "recognized no line of 1.log"),
        (&[""], "the input is empty"),
        (&[r#"{"MESSAGE":null}"#], "run it with --all"),
    ] {
        for flags in [&["--object", "default/web"][..], &[]] {
            let (_, notes) = logs(flags, files).await;
            has(&notes, &[expected, "text, json or logfmt", "journalctl"]);
            assert!(!notes.contains("matched"), "{notes}");
        }
    }
}

#[tokio::test]
async fn the_fatal_error_of_a_leader_parses_as_a_log_line() {
    let server = ApiServer::lab(BINARY, &["--controllers=none"]).await.unwrap();
    let flags = ["--leader-elect-resource-name=test"];
    let replica = ExternalControllers::on(server, BINARY, Account::Admin, &flags).await.unwrap();
    replica.until_logged(&["leading"]).await.unwrap();
    let takeover = json!({"spec": {"holderIdentity": "successor", "leaseDurationSeconds": 3600}});
    replica
        .send("PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/test", &takeover)
        .await
        .unwrap();
    replica.until_logged(&["ERROR"]).await.unwrap();
    let log = replica.output();
    let fatal = log.lines().filter_map(parse).find(|line| line.level.as_str() == "ERROR").unwrap();
    has(&fatal.message.to_lowercase(), &["lease"]);
    replica.server.stop().await.unwrap();
}
