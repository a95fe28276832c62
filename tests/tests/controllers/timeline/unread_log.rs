//! Runs daemons whose standard output and standard error are a pipe that nobody reads.

use std::io::{BufRead as _, BufReader, PipeReader};
use std::sync::mpsc;

use rustix::process::{Pid, Signal, kill_process};
use service_controller::report::format::LINES_DROPPED;
use service_history::timeline::Ending;
use service_tests::servers::http::Target;
use service_tests::servers::process::clean_command;
use service_tests::servers::tls;
use tokio::process::Child;
use tokio::time::timeout;

use super::*;

/// Only a process that hangs takes this long.
const HANG: Duration = Duration::from_mins(1);

struct Daemon {
    child: Child,
    pipe: BufReader<PipeReader>,
    /// What has been read from the pipe.
    log: String,
    _kubeconfig: tempfile::NamedTempFile,
}

impl Daemon {
    fn start(server: &ApiServer, arguments: &[&str]) -> Self {
        let (kubeconfig, (reader, writer)) =
            (tempfile::NamedTempFile::new().unwrap(), std::io::pipe().unwrap());
        std::fs::write(&kubeconfig, server.kubeconfig()).unwrap();
        let mut command = clean_command(BINARY);
        command.args(arguments).args(["--secure-port=0", "--kubeconfig"]).arg(kubeconfig.path());
        let child =
            command.stdout(writer.try_clone().unwrap()).stderr(writer).kill_on_drop(true).spawn().unwrap();
        Self { child, pipe: BufReader::new(reader), log: String::new(), _kubeconfig: kubeconfig }
    }

    /// Reads up to the next line that contains `text`, and returns the rest of that line. If none comes, the process is killed.
    fn read_until(&mut self, text: &str) -> String {
        let ((_until_return, has_returned), pid) = (mpsc::channel::<()>(), self.pid());
        std::thread::spawn(move || {
            if has_returned.recv_timeout(HANG) == Err(mpsc::RecvTimeoutError::Timeout) {
                kill_process(pid, Signal::KILL).unwrap();
            }
        });
        loop {
            let start = self.log.len();
            assert!(
                self.pipe.read_line(&mut self.log).unwrap() > 0,
                "no line with {text:?} in\n{}",
                self.log
            );
            if let Some((_, rest)) = self.log[start..].split_once(text) {
                return rest.to_owned();
            }
        }
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().unwrap().cast_signed()).unwrap()
    }

    fn terminate(&self) {
        kill_process(self.pid(), Signal::TERM).unwrap();
    }

    async fn exit_status(&mut self) -> Option<i32> {
        timeout(HANG, self.child.wait()).await.unwrap().unwrap().code()
    }
}

async fn set_readiness(server: &ApiServer, is_ready: bool) {
    set_status(server, "web", 1, running(1, is_ready)).await;
    let path = format!("{SLICES}?labelSelector=kubernetes.io/service-name%3Dweb");
    let follows = |slices: &Value| slices["items"][0]["endpoints"][0]["conditions"]["ready"] == is_ready;
    server.until("the slice to follow the pod", &path, follows).await.unwrap();
}

/// Causes more lines than the pipe and the queue can hold. At level 4, each endpoint of each Service gets one.
async fn flood(server: &ApiServer) {
    let spec = json!({"selector": {"app": "crowd"}, "ports": [{"port": 80}]});
    for number in 0..120 {
        server.send("POST", SERVICES, &service(&format!("crowd-{number}"), &spec)).await.unwrap();
        let path = format!("{SLICES}?labelSelector=kubernetes.io/service-name%3Dcrowd-{number}");
        server.until("a slice", &path, |slices| !items(&slices["items"]).is_empty()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_controllers_keep_working_and_the_history_shows_the_gap() {
    let server = server_with_service().await;
    for (service, number) in (2..102).map(|number| ("crowd", number)).chain([("web", 1)]) {
        create_pod(&server, service, number).await;
        set_status(&server, service, number, running(number, true)).await;
    }
    let flags = ["--v=4", "--kube-api-qps=1000", "--kube-api-burst=1000"];
    let mut run = Daemon::start(&server, &[&["run"], &ARGUMENTS[..], &flags].concat());
    run.read_until("wrote slices");
    flood(&server).await;
    let start_of_lost_outage = rig::now().await;
    set_readiness(&server, false).await;
    set_readiness(&server, true).await;
    run.read_until(LINES_DROPPED);
    set_readiness(&server, false).await;
    run.read_until(r#"state="down""#);
    run.terminate();
    run.read_until("stopping");
    assert_eq!(run.exit_status().await, Some(0));

    assert_eq!(run.log.matches(LINES_DROPPED).count(), 1);
    let log = rig::Log::read(run.log, &server.namespace, None);
    let timeline = log.timeline("web");
    let [gap] = timeline.unknown[..] else { panic!("{:?}", timeline.unknown) };
    assert!((gap.start..=gap.end).contains(&start_of_lost_outage), "{gap:?}");
    let [outage] = &log.outages()["web"][..] else { panic!("{timeline:?}") };
    assert!(outage.start >= gap.end && outage.ending == Ending::Ongoing, "{outage:?}");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_webhook_keeps_responding_and_exits() {
    let server = ApiServer::lab(BINARY, &[]).await.unwrap();
    let pool = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": "ServicePool",
        "metadata": {"name": "all"}, "spec": {"addresses": ["10.96.0.128/28"]}});
    server.apply(&pool).await.unwrap();
    let arguments =
        ["webhook", "--webhook-port=0", "--bind-address=127.0.0.1", "--shutdown-delay-duration=0s"];
    let mut webhook = Daemon::start(&server, &arguments);
    let address = webhook.read_until("the webhook is listening address=");
    let url = format!("https://{}", address.split_whitespace().next().unwrap());
    let client = Client::new(Target::new(&url, tls::trusting_any_server().unwrap(), None).unwrap());
    let object = service("web", &json!({"type": "ClusterIP", "ports": [{"port": 80, "protocol": "TCP"}]}));
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": "1", "resource": {"group": "", "version": "v1", "resource": "services"}, "name": "web",
        "namespace": "default", "operation": "CREATE", "object": object, "dryRun": true}});
    // Each allocation is logged, so these fill the pipe several times.
    for _ in 0..1000 {
        let (code, response) = timeout(HANG, client.call("POST", "/mutate", &review)).await.unwrap().unwrap();
        assert!(code == 200 && response["response"]["patch"].is_string(), "{response}");
    }
    webhook.terminate();
    assert_eq!(webhook.exit_status().await, Some(0));
    let rest = std::io::read_to_string(webhook.pipe).unwrap();
    assert!(rest.contains("allocated") && !rest.contains("stopping"), "the pipe was not full:\n{rest}");
    server.stop().await.unwrap();
}
