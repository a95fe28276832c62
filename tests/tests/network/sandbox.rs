//! Tests that commands in the pods of `lab --network` (the local cluster) cannot affect the host, and never make the user's terminal hang.
//!
//! Every command targets only scratch files and processes that the test created, so a regression harms nothing else.

use std::{fs, os::unix::net::UnixListener, process::Stdio, time::Duration};

use serde_json::{Value, json};
use service_tests::{
    cli::user::{LabUser, has},
    eventually::eventually,
    require,
};
use tokio::process::Command;

use crate::networked::{isolate_and_find_kubectl, until_prints};

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const FLAGS: [&str; 3] = ["--nodes", "1", "--network"];
const TIMEOUT: Duration = Duration::from_mins(1);

/// Runs a script outside the pods, in the test's private mount namespace.
async fn on_host(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().await.unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn create_pod(lab: &LabUser, name: &str, mut container: Value) {
    container["name"] = json!("c");
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}});
    lab.ok_with("create -f -", &pod.to_string()).await;
    until_status(lab, name, "ready", "true").await;
}

async fn until_status(lab: &LabUser, pod: &str, field: &str, value: &str) {
    let line = format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].{field}}}");
    until_prints(lab, &line, value).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn no_command_reaches_the_files_processes_or_environment_of_the_host() {
    let kubectl = isolate_and_find_kubectl().await;
    // The lab inherits this variable, and the script below checks that pods do not inherit it from the lab.
    require::variable("CARGO_MANIFEST_DIR");
    let scratch =
        ["/var/tmp", "/tmp", "/run", "/dev/shm"].map(|parent| tempfile::tempdir_in(parent).unwrap());
    let [disk, tmp, run, shm] = scratch.each_ref().map(|directory| directory.path().to_str().unwrap());
    let nested = format!("{disk}/a mount");
    on_host(&format!(
        "mkdir -p '{nested}/hidden'; mount -t tmpfs tmpfs '{nested}/hidden'; mount --make-shared -t tmpfs tmpfs '{nested}'"
    ))
    .await;
    let files = [disk, tmp, run, shm, &nested].map(|directory| format!("{directory}/notes"));
    for file in &files {
        fs::write(file, "original").unwrap();
    }
    let _daemon = UnixListener::bind(format!("{run}/socket")).unwrap();
    let mut bystander = Command::new("sleep").arg("600").kill_on_drop(true).spawn().unwrap();
    let pid = bystander.id().unwrap();
    let script = format!(
        r#"(for file in "{}"; do
            echo changed > "$file" && echo "wrote $file"
            echo changed > "/proc/{pid}/root$file" && echo "wrote $file through /proc"
            rm "$file" && echo "removed $file"
        done
        mount -o remount,bind,rw "{nested}" && echo remounted
        kill {pid} && echo signalled
        test "$(cut -d' ' -f5 /proc/self/stat)" = 0 && echo "in a process group of the host"
        test -S {run}/socket && echo "sees a socket"
        test -w /proc/sys/vm/swappiness && echo "may change the kernel"
        test -n "$CARGO_MANIFEST_DIR" && echo "has the environment of the lab"
        find /dev -type b
        echo "finished $OWN") 2>/dev/null"#,
        files.join("\" \"")
    );
    let expected_output = "finished value\n";
    let env = json!([{"name": "OWN", "value": "value"}]);
    let lab = LabUser::start(BINARY, kubectl, &FLAGS).await;

    for image in ["nginx", "busybox", "agnhost"] {
        let args = (image == "agnhost").then_some(["netexec"]);
        create_pod(&lab, image, json!({"image": image, "env": env, "args": args})).await;
        assert_eq!(lab.ok_with(&format!("exec -i {image} -- sh"), &script).await, expected_output, "{image}");
    }
    fs::write(format!("{tmp}/other"), "copied").unwrap();
    has(&lab.refused(&format!("cp {tmp}/other nginx:{disk}/notes"), "").await, &["tar:", "notes"]);

    let command = format!("{script} > /command; exec sleep 600");
    let probe = format!("test -e /probe || {script} > /probe; grep finished /command");
    let container = json!({"image": "busybox", "env": env, "command": ["sh", "-c", command],
        "readinessProbe": {"periodSeconds": 1, "timeoutSeconds": 60, "exec": {"command": ["sh", "-c", probe]}}});
    create_pod(&lab, "probed", container).await;
    assert_eq!(lab.ok("exec probed -- cat /command /probe").await, expected_output.repeat(2));

    let request = "exec -i agnhost -- curl -sG --data-urlencode cmd@- http://127.0.0.1:8080/shell";
    assert_eq!(lab.ok_with(request, &script).await, json!({"output": expected_output}).to_string());

    on_host(&format!("mkdir '{nested}/late'; mount -t tmpfs tmpfs '{nested}/late'")).await;
    has(&lab.refused(&format!("exec nginx -- touch '{nested}/late/file'"), "").await, &["Read-only"]);

    for file in &files {
        assert_eq!(fs::read_to_string(file).unwrap(), "original", "{file}");
    }
    assert_eq!(bystander.try_wait().unwrap(), None);
    lab.server.stop().await.unwrap();
    on_host(&format!("umount '{nested}/late' '{nested}' '{nested}/hidden'")).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn a_container_keeps_its_files_and_processes_until_it_terminates() {
    let lab = LabUser::start(BINARY, isolate_and_find_kubectl().await, &FLAGS).await;
    let scratch = tempfile::tempdir_in("/tmp").unwrap();
    let dir = scratch.path().display();
    let command =
        format!("mkdir -p {dir}; cd {dir}; touch ready; sleep 600 & until test -e stop; do sleep 0.2; done");
    let container = json!({"image": "busybox", "command": ["sh", "-c", command], "readinessProbe":
        {"periodSeconds": 1, "failureThreshold": 1, "timeoutSeconds": 60, "exec": {"command": ["cat", format!("{dir}/ready")]}}});
    create_pod(&lab, "web", container).await;
    create_pod(&lab, "other", json!({"image": "nginx"})).await;
    has(&lab.refused(&format!("exec other -- ls {dir}"), "").await, &["No such file"]);

    has(&lab.refused("exec other -- absent-program", "").await, &["absent-program: No such file"]);

    lab.ok(&format!("exec web -- rm {dir}/ready")).await;
    until_status(&lab, "web", "ready", "false").await;
    fs::write(scratch.path().join("source"), "copied").unwrap();
    lab.ok(&format!("cp {dir}/source web:{dir}/ready")).await;
    until_status(&lab, "web", "ready", "true").await;
    lab.ok(&format!("cp web:{dir}/ready {dir}/returned")).await;
    assert_eq!(on_host(&format!("cd {dir}; ls; cat returned")).await, "returned\nsource\ncopied");

    has(
        &lab.refused(&format!("exec web -- sh -c 'touch {dir}/stop; sleep 600'"), "").await,
        &["exit code 137"],
    );
    until_status(&lab, "web", "restartCount", "1").await;
    until_status(&lab, "web", "ready", "true").await;
    assert_eq!(lab.ok(&format!("exec web -- ls {dir}")).await, "ready\n");

    let sleep = format!("sleep 600.{}", std::process::id());
    let until_running = async |count: &str| {
        let script = format!("pgrep -cxf '{sleep}' || true");
        let matches = async || (on_host(&script).await.trim() == count).then_some(());
        eventually(&format!("{count} background processes"), matches).await;
    };
    for pod in ["web", "other"] {
        lab.ok(&format!("exec {pod} -- sh -c '{sleep} >/dev/null 2>&1 &'")).await;
    }
    until_running("2").await;
    lab.ok("delete pod other").await;
    until_running("1").await;
    lab.server.process.kill().await.unwrap();
    until_running("0").await;
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl and setpriv"]
async fn pods_get_their_resolv_conf_when_the_host_file_is_a_symlink_into_run() {
    let kubectl = isolate_and_find_kubectl().await;
    on_host("mount -t tmpfs tmpfs /etc; ln -s ../run/absent/stub-resolv.conf /etc/resolv.conf").await;
    let lab = LabUser::start(BINARY, kubectl, &FLAGS).await;
    create_pod(&lab, "client", json!({"image": "nginx"})).await;
    has(&lab.ok("exec client -- cat /etc/resolv.conf").await, &["default.svc.cluster.local"]);
    lab.server.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root, kubectl, curl, setpriv and script"]
async fn interactive_sessions_fail_and_suggest_an_alternative() {
    require::programs(&["script"]);
    let lab = LabUser::start(BINARY, isolate_and_find_kubectl().await, &FLAGS).await;
    create_pod(&lab, "client", json!({"image": "nginx"})).await;
    for line in [
        "exec -it client -- sh",
        "attach client",
        "debug -it client --image=busybox",
        "exec client -c absent -- true",
        "run -i --rm --restart=Never server --image=nginx --port=80 -- bash",
        "run -it --rm --restart=Never command --image=busybox -- sleep 600",
        "run -it --rm --restart=Never shell --image=busybox",
        "run -it --rm --restart=Never named --image=busybox sh",
        "run -i --rm --restart=Never curl --image=curlimages/curl -- curl http://web/",
    ] {
        // kubectl requests a terminal in the pod only if it runs in a terminal itself.
        let mut terminal = Command::new("script");
        terminal.args(["-qec", &format!("'{}' {line}", lab.kubectl.program.display()), "/dev/null"]);
        terminal.env("KUBECONFIG", &lab.kubectl.kubeconfig).env("KUBECACHEDIR", &lab.kubectl.cache);
        let mut child =
            terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let _keyboard = child.stdin.take();
        let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await.expect(line).unwrap();
        has(&String::from_utf8_lossy(&output.stdout), &["kubectl exec POD -- curl"]);
        assert!(!output.status.success(), "{line}: {output:?}");
    }
    until_prints(&lab, "get pods -o name", "pod/client").await;
    until_status(&lab, "client", "restartCount", "0").await;
    lab.server.stop().await.unwrap();
}
