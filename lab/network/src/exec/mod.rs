//! The sessions of `kubectl exec` and `kubectl attach`: their input, output and exit status.
//!
//! [`websocket`] and [`spdy`] implement the wire protocols.

mod spdy;
mod websocket;

use std::{
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    sync::Arc,
};

use axum::{extract::Request, response::Response};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStdin, Command},
    sync::mpsc,
};

use crate::{
    log::Log,
    parameters::Parameters,
    sandbox::{self, CommandContext},
};

const CHUNK_BYTES: usize = 16 * 1024;
/// The capacity of the input and output channels, in chunks.
const CHANNEL_CAPACITY: usize = 4;

/// An output stream of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Output {
    Stdout,
    Stderr,
}

/// The sender for chunks of output.
type OutputSender = mpsc::Sender<(Output, Vec<u8>)>;
/// The receiver for chunks of input. The channel closes when the client closes its standard input.
type InputReceiver = mpsc::Receiver<Vec<u8>>;

/// The command that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExecRequest {
    program: String,
    arguments: Vec<String>,
    stdin: bool,
    /// Text that is appended to standard error if the command fails.
    pub(crate) hint: Option<String>,
}

impl ExecRequest {
    /// Parses the query parameters of a request.
    pub(crate) fn of(query: &Parameters) -> Result<Self, String> {
        let mut words = query.all("command").map(str::to_owned);
        let program = words.next().filter(|word| !word.is_empty());
        let program = program.ok_or("you must specify at least 1 command for the container")?;
        Ok(Self { program, arguments: words.collect(), stdin: query.flag("stdin"), hint: None })
    }
}

/// The work that a session does for its client.
#[derive(Debug)]
pub(crate) enum Job {
    /// Runs a command in a pod (`kubectl exec`).
    Command(Box<CommandContext>, ExecRequest),
    /// Streams a pod's new log lines (`kubectl attach`).
    Follow(Arc<Log>),
}

impl Job {
    /// Whether the client sends input.
    const fn takes_input(&self) -> bool {
        matches!(self, Self::Command(_, ExecRequest { stdin: true, .. }))
    }
}

/// Upgrades the connection and runs the job.
pub(crate) async fn upgrade(request: Request, job: Job) -> Response {
    if spdy::is_requested(request.headers()) {
        return spdy::upgrade(request, job);
    }
    websocket::upgrade(request, job).await
}

/// Runs the job and returns the final `Status` for the client. Dropping the future kills the command.
async fn run_job(job: Job, input: InputReceiver, outputs: OutputSender) -> Value {
    match job {
        Job::Follow(log) => stream_log(&log, &outputs).await,
        Job::Command(command_context, exec_request) => {
            let status = match sandbox::spawn(*command_context, command(&exec_request)).await {
                Ok(child) => relay_until_exit(child, input, outputs.clone()).await,
                Err(error) => {
                    failure_status(&format!("command not started: {}: {error}", exec_request.program), None)
                }
            };
            if let Some(hint) = exec_request.hint.filter(|_| status != success_status()) {
                let _ = outputs.send((Output::Stderr, hint.into_bytes())).await;
            }
            status
        }
    }
}

/// Sends each new line of a log until the log closes or the client disconnects.
async fn stream_log(log: &Log, outputs: &OutputSender) -> Value {
    let mut log_changes = log.watch();
    let mut last = log.after(0).1.last;
    loop {
        let (new, written) = log.after(last);
        last = written.last;
        for (_, line) in new {
            if outputs.send((Output::Stdout, format!("{line}\n").into_bytes())).await.is_err() {
                return success_status();
            }
        }
        if written.closed || log_changes.changed().await.is_err() {
            return success_status();
        }
    }
}

fn command(exec_request: &ExecRequest) -> Command {
    let mut command = Command::new(&exec_request.program);
    command
        .args(&exec_request.arguments)
        .stdin(if exec_request.stdin { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Relays input and output until the command exits, and returns its `Status`.
async fn relay_until_exit(mut child: Child, input: InputReceiver, outputs: OutputSender) -> Value {
    let (stdout, stderr, stdin) = (child.stdout.take(), child.stderr.take(), child.stdin.take());
    let out = async { relay_output(Output::Stdout, stdout, &outputs).await };
    let err = async { relay_output(Output::Stderr, stderr, &outputs).await };
    // If the command exits before its input ends, the remaining input is discarded.
    tokio::select! {
        _ = async { tokio::join!(out, err) } => {}
        () = async { write_stdin(stdin, input).await; std::future::pending().await } => {}
    }
    match child.wait().await.map(exit_code) {
        Ok(0) => success_status(),
        Ok(code) => failure_status(
            &format!("command terminated with non-zero exit code: exit status {code}"),
            Some(code),
        ),
        Err(error) => failure_status(&error.to_string(), None),
    }
}

/// Writes the input to the command's standard input, and then closes standard input.
async fn write_stdin(stdin: Option<ChildStdin>, mut input: InputReceiver) {
    let Some(mut stdin) = stdin else { return };
    while let Some(bytes) = input.recv().await {
        if stdin.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn relay_output(output: Output, reader: Option<impl AsyncRead + Unpin>, output_sender: &OutputSender) {
    let Some(mut reader) = reader else { return };
    loop {
        let mut buffer = vec![0; CHUNK_BYTES];
        match reader.read(&mut buffer).await {
            Ok(length) if length > 0 => {
                buffer.truncate(length);
                if output_sender.send((output, buffer)).await.is_err() {
                    return;
                }
            }
            _ => return,
        }
    }
}

/// Returns the exit code as shells report it. For a process that a signal killed, it is 128 plus the signal number.
pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(-1)
}

fn success_status() -> Value {
    json!({"metadata": {}, "status": "Success"})
}

/// Returns the failure `Status` in the format that kubectl expects.
fn failure_status(message: &str, code: Option<i32>) -> Value {
    match code {
        Some(code) => {
            json!({"metadata": {}, "status": "Failure", "message": message, "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}})
        }
        None => {
            json!({"metadata": {}, "status": "Failure", "message": message, "reason": "InternalError", "code": 500})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_from_the_query() {
        let exec_request =
            ExecRequest::of(&Parameters::of("command=sh&command=-c&command=echo%20a&stdin=true")).unwrap();
        assert_eq!((exec_request.program.as_str(), exec_request.stdin), ("sh", true));
        assert_eq!(exec_request.arguments, ["-c", "echo a"]);
        assert!(ExecRequest::of(&Parameters::of("stdout=true")).is_err());
    }

    #[test]
    fn a_signal_is_converted_to_an_exit_code() {
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), 3);
        assert_eq!(exit_code(ExitStatus::from_raw(15)), 143);
    }

    #[test]
    fn an_exit_code_is_reported_in_the_format_of_kubectl() {
        let status_body = failure_status("x", Some(3));
        assert_eq!(status_body["details"]["causes"][0]["message"], "3");
        assert_eq!(status_body["reason"], "NonZeroExitCode");
    }

    /// Runs a shell command. Returns its `Status`, and its standard output and standard error joined with `|`.
    async fn run(line: &str, input: &[&str]) -> (Value, String) {
        let arguments = vec!["-c".to_owned(), line.to_owned()];
        let child = command(&ExecRequest { program: "sh".to_owned(), arguments, stdin: true, hint: None })
            .spawn()
            .unwrap();
        let (outputs, mut outgoing): (OutputSender, _) = mpsc::channel(CHANNEL_CAPACITY);
        let (sender, incoming) = mpsc::channel(input.len() + 1);
        for text in input {
            sender.send(text.as_bytes().to_vec()).await.unwrap();
        }
        drop(sender);
        let collect_output = async {
            let mut all = [String::new(), String::new()];
            while let Some((output, bytes)) = outgoing.recv().await {
                all[output as usize] += &String::from_utf8_lossy(&bytes);
            }
            all.join("|")
        };
        tokio::join!(relay_until_exit(child, incoming, outputs), collect_output)
    }

    #[tokio::test]
    async fn stdin_stdout_and_stderr_are_relayed() {
        let (status, printed) = run("cat; echo no >&2; exit 3", &["two", " chunks"]).await;
        assert_eq!(status["details"]["causes"][0]["message"], "3");
        assert_eq!(printed, "two chunks|no\n");
        // A command that does not read its input still exits.
        assert_eq!(run("exit 0", &["x"]).await, (success_status(), "|".to_owned()));
    }
}
