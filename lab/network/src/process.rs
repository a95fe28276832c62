//! Runs a container's own command. The command's output is the pod's log, and the container terminates when the command exits.

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    process::{Child, Command},
    time::{MissedTickBehavior, interval},
};

use crate::{
    exec,
    log::Log,
    program::{Program, StorageLimit},
    sandbox::{self, Sandbox},
    server::{ContainerContext, Termination},
};

const CHUNK_BYTES: usize = 16 * 1024;
/// The exit code that the kubelet reports for a command that cannot be started.
pub(crate) const NOT_STARTED: i64 = 128;
/// How often storage usage is checked.
const STORAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command and reports how it terminated. If it fails, `hint` is added to the log.
pub(crate) async fn run(context: ContainerContext, program: Program, hint: Option<String>) {
    let mut command = Command::new(&program.command);
    command.args(&program.arguments).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let ended = match sandbox::spawn(context.command_context.clone(), command).await {
        Ok(child) => {
            tokio::select! {
                code = log_until_exit(child, &context.command_context.sandbox, &context.log) => context.container_exit(code),
                message = wait_for_storage_limit(&context.command_context.sandbox, program.limit) => Termination::Evicted(message),
            }
        }
        Err(error) => {
            context.log.write(format!("exec: {:?}: {error}", program.command));
            context.container_exit(NOT_STARTED)
        }
    };
    if let Some(hint) = hint.filter(|_| ended != context.container_exit(0)) {
        context.log.write(hint.trim_end().to_owned());
    }
    context.command_context.sandbox.stop();
    context.report_termination(ended);
}

/// Writes the command's output to the log until the command exits, and returns the exit code.
async fn log_until_exit(mut child: Child, sandbox: &Sandbox, log: &Log) -> i64 {
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let exited = async {
        let status = child.wait().await;
        // Kill the command's background processes, which would otherwise keep the output pipes open.
        sandbox.stop();
        status
    };
    let (status, (), ()) = tokio::join!(exited, log_output(stdout, log), log_output(stderr, log));
    status.map_or(NOT_STARTED, |status| exec::exit_code(status).into())
}

async fn log_output(from: Option<impl AsyncRead + Unpin>, log: &Log) {
    let Some(mut from) = from else { return };
    let (mut lines, mut buffer) = (LineSplitter::default(), vec![0; CHUNK_BYTES]);
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        lines.push(&buffer[..length]).into_iter().for_each(|line| log.write(line));
    }
    lines.flush().into_iter().for_each(|line| log.write(line));
}

/// Splits a byte stream into lines. A very long line is split into several lines.
#[derive(Debug, Default)]
struct LineSplitter(Vec<u8>);

impl LineSplitter {
    fn push(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.0.extend_from_slice(part);
            if part.ends_with(b"\n") || self.0.len() >= CHUNK_BYTES {
                lines.extend(self.flush());
            }
        }
        lines
    }

    fn flush(&mut self) -> Option<String> {
        let line = std::mem::take(&mut self.0);
        let text = line.trim_suffix(b"\n");
        (!line.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
    }
}

/// Waits until storage usage exceeds the limit, and returns the kubelet's eviction message.
async fn wait_for_storage_limit(sandbox: &Sandbox, limit: Option<StorageLimit>) -> String {
    let Some(limit) = limit else { return std::future::pending().await };
    let mut checks = interval(STORAGE_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        if sandbox.used_bytes().is_some_and(|used| used > u128::from(limit.bytes)) {
            return limit.eviction_message();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_split_into_lines() {
        let mut lines = LineSplitter::default();
        assert_eq!(lines.push(b"one\ntw"), ["one"]);
        assert_eq!(lines.push(b"o\n\nthree"), ["two", ""]);
        assert_eq!(lines.flush().as_deref(), Some("three"));
        assert_eq!(lines.flush(), None);
        let long = vec![b'x'; 2 * CHUNK_BYTES];
        assert_eq!(lines.push(&long).len(), 1);
    }
}
