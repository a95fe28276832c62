//! Runs shell commands and compares their output with a transcript. A command runs on the "laptop", which is the test's host, or on a node
//! of the lab.

use std::{
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use service_tests::cli::transcript::{Mismatch, compare, compare_unordered};
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt as _, process::Command};

use service_tests::cli::user::LabUser;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long pods, controllers and proxies may take to react to a command.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The output and the exit status of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) code: Option<i32>,
}

impl CommandOutput {
    fn combined(&self) -> String {
        format!("{}{}", self.err, self.out)
    }
}

/// Runs a command line in a shell.
pub(crate) async fn sh(line: &str, environment: &[(&str, String)]) -> CommandOutput {
    sh_with(line, environment, "").await
}

async fn sh_with(line: &str, environment: &[(&str, String)], input: &str) -> CommandOutput {
    let mut command = Command::new("sh");
    command.args(["-c", line]).envs(environment.iter().map(|(name, value)| (*name, value)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    tokio::spawn(async move { stdin.write_all(input.as_bytes()).await });
    let output = child.wait_with_output().await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    CommandOutput { out: text(output.stdout), err: text(output.stderr), code: output.status.code() }
}

/// Where a command runs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum At {
    Laptop,
    Node(u8),
}

pub(crate) struct Laptop {
    /// The running lab, and a kubectl that is configured for it.
    pub(crate) person: LabUser,
    environment: Vec<(&'static str, String)>,
    _dir: TempDir,
}

/// The laptop, and the lab's nodes.
pub(crate) struct Terminal {
    pub(crate) laptop: Laptop,
    /// Whether our proxy writes the rules. Its rules have exactly the same text as the rules of kube-proxy 1.36. Other versions of
    /// kube-proxy write different text.
    pub(crate) uses_our_proxy: bool,
    lab_pid: u32,
}

impl Terminal {
    /// Starts a lab with three nodes and a network, and with the additional arguments in `extra_args`.
    pub(crate) async fn start(program: PathBuf, extra_args: &[&str]) -> Self {
        let arguments = [&["--nodes", "3", "--network"], extra_args].concat();
        let person = LabUser::start_in(BINARY, program.clone(), &["10.96.0.0/12"], &arguments).await;
        let lab_pid = person.server.process.id().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let program = sh(&format!("command -v {}", program.display()), &[]).await.out;
        std::os::unix::fs::symlink(program.trim(), dir.path().join("kubectl")).unwrap();
        let path = std::env::var("PATH").unwrap_or_default();
        let environment = vec![
            ("PATH", format!("{}:{path}", dir.path().display())),
            ("KUBECONFIG", person.kubectl.kubeconfig.display().to_string()),
            ("KUBECACHEDIR", person.kubectl.cache.display().to_string()),
        ];
        Self {
            laptop: Laptop { person, environment, _dir: dir },
            uses_our_proxy: !extra_args.contains(&"--proxy-command"),
            lab_pid,
        }
    }

    pub(crate) async fn execute(&self, at: At, line: &str, input: &str) -> CommandOutput {
        let line = match at {
            At::Laptop => line.to_owned(),
            At::Node(number) => {
                let quoted = line.replace('\'', r"'\''");
                format!("ip netns exec scm-lab-{}-k8s-node-{number} sh -c '{quoted}'", self.lab_pid)
            }
        };
        sh_with(&line, &self.laptop.environment, input).await
    }

    /// Runs a command on the laptop, asserts that it succeeds, and returns its standard output without trailing whitespace.
    pub(crate) async fn stdout_of(&self, line: &str) -> String {
        let output = self.execute(At::Laptop, line, "").await;
        assert_eq!(output.code, Some(0), "$ {line}\n{}", output.combined());
        output.out.trim_end().to_owned()
    }

    /// Asserts that a command exits with status 0 and prints the transcript, with standard error before standard output.
    pub(crate) async fn shows(&self, at: At, line: &str, transcript: &str) {
        self.shows_with(at, line, "", transcript).await;
    }

    /// Like `shows`, but with `input` as standard input.
    pub(crate) async fn shows_with(&self, at: At, line: &str, input: &str, transcript: &str) {
        let output = self.execute(at, line, input).await;
        let text = output.combined();
        assert_eq!(output.code, Some(0), "$ {line}\n{text}");
        compare(transcript, &text).unwrap_or_else(|mismatch| panic!("{mismatch} in\n$ {line}\n{text}"));
    }

    /// Asserts that a command fails and prints the transcript.
    pub(crate) async fn fails(&self, at: At, line: &str, transcript: &str) {
        let output = self.execute(at, line, "").await;
        let text = output.combined();
        assert_ne!(output.code, Some(0), "$ {line}\n{text}");
        compare(transcript, &text).unwrap_or_else(|mismatch| panic!("{mismatch} in\n$ {line}\n{text}"));
    }

    /// Repeats a command until it prints the transcript.
    pub(crate) async fn eventually_shows(&self, at: At, line: &str, transcript: &str) {
        self.until(at, line, |text| compare(transcript, text)).await;
    }

    /// Repeats a command until it prints the lines of the transcript in any order.
    pub(crate) async fn eventually_shows_unordered(&self, at: At, line: &str, transcript: &str) {
        self.until(at, line, |text| compare_unordered(transcript, text)).await;
    }

    /// Repeats a command until its output contains all of `parts`, and returns that output.
    pub(crate) async fn eventually_contains(&self, at: At, line: &str, parts: &[&str]) -> String {
        let missing = |text: &str| match parts.iter().find(|part| !text.contains(**part)) {
            Some(part) => Err(Mismatch::Missing((*part).to_owned())),
            None => Ok(()),
        };
        self.until(at, line, missing).await
    }

    /// Repeats a command until `check` accepts its output, and returns that output.
    pub(crate) async fn until(
        &self,
        at: At,
        line: &str,
        check: impl Fn(&str) -> Result<(), Mismatch>,
    ) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = self.execute(at, line, "").await.combined();
            let Err(mismatch) = check(&text) else { return text };
            assert!(Instant::now() < deadline, "still {mismatch} in\n$ {line}\n{text}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
