//! Runs the real kubectl against a server.

use std::{path::PathBuf, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::Command,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A kubectl and the server that it talks to.
#[derive(Debug, Clone)]
pub struct Kubectl {
    /// The program.
    pub program: PathBuf,
    /// The path of the server's kubeconfig.
    pub kubeconfig: PathBuf,
    /// The directory of kubectl's discovery cache.
    pub cache: PathBuf,
}

/// The result of running kubectl.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// Whether kubectl exited with status 0.
    pub success: bool,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

/// Checks that `kubectl` is on `PATH`, and returns that program name.
///
/// # Panics
/// If it cannot be run.
pub async fn program() -> PathBuf {
    let version = Command::new("kubectl").args(["version", "--client"]).stdin(Stdio::null()).output().await;
    let runs = version.is_ok_and(|output| output.status.success());
    assert!(runs, "this test needs kubectl on PATH; run it with hack/test-real.sh");
    PathBuf::from("kubectl")
}

impl Kubectl {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--kubeconfig").arg(&self.kubeconfig).arg("--cache-dir").arg(&self.cache).args(arguments);
        command.env_remove("KUBECONFIG").stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Runs kubectl with `input` as its standard input.
    pub async fn run(&self, arguments: &[&str], input: &str) -> std::io::Result<Output> {
        self.run_with(arguments, input, &[]).await
    }

    /// Like `run`, but with additional environment variables.
    pub async fn run_with(
        &self,
        arguments: &[&str],
        input: &str,
        env: &[(&str, &str)],
    ) -> std::io::Result<Output> {
        let mut command = self.command(arguments);
        let mut child = command.envs(env.iter().copied()).stdin(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // kubectl may exit without reading its input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        let output = timeout(TIMEOUT, child.wait_with_output()).await??;
        let text = |bytes: Vec<u8>| String::from_utf8_lossy_owned(bytes);
        Ok(Output { success: output.status.success(), out: text(output.stdout), err: text(output.stderr) })
    }

    /// Starts a kubectl watch, and returns a handle for reading its output. Dropping the handle kills kubectl.
    pub fn watch(&self, arguments: &[&str]) -> std::io::Result<RunningWatch> {
        let mut child = self.command(arguments).stdin(Stdio::null()).spawn()?;
        let stdout =
            child.stdout.take().ok_or_else(|| std::io::Error::other("cannot read kubectl's output"))?;
        Ok(RunningWatch { lines: BufReader::new(stdout).lines(), _child: child })
    }
}

/// A running kubectl watch, whose output is read line by line.
#[derive(Debug)]
pub struct RunningWatch {
    lines: tokio::io::Lines<BufReader<tokio::process::ChildStdout>>,
    _child: tokio::process::Child,
}

impl RunningWatch {
    /// Returns the next line, or fails after a timeout.
    pub async fn line(&mut self) -> std::io::Result<String> {
        let line = timeout(TIMEOUT, self.lines.next_line()).await??;
        line.ok_or_else(|| std::io::Error::other("the watch ended"))
    }
}
