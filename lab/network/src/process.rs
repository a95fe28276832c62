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
    program::{Limit, Program},
    sandbox::{self, Sandbox},
    server::{Ended, Served},
};

const CHUNK: usize = 16 * 1024;
/// The exit code that the kubelet reports for a command that cannot be started.
pub(crate) const NOT_STARTED: i64 = 128;
/// How often storage usage is checked.
const STORAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command and reports how it terminated.
pub(crate) async fn run(served: Served, program: Program) {
    let mut command = Command::new(&program.command);
    command.args(&program.arguments).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let ended = match sandbox::spawn(served.place.clone(), command).await {
        Ok(child) => {
            tokio::select! {
                code = log_until_exit(child, &served.place.sandbox, &served.log) => served.ended(code),
                message = wait_for_storage_limit(&served.place.sandbox, program.limit) => Ended::Evicted(message),
            }
        }
        Err(error) => {
            served.log.write(format!("exec: {:?}: {error}", program.command));
            served.ended(NOT_STARTED)
        }
    };
    served.place.sandbox.stop();
    served.report_termination(ended);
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
    status.map_or(NOT_STARTED, |status| exec::code(status).into())
}

async fn log_output(from: Option<impl AsyncRead + Unpin>, log: &Log) {
    let Some(mut from) = from else { return };
    let (mut lines, mut buffer) = (Lines::default(), vec![0; CHUNK]);
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        lines.push(&buffer[..length]).into_iter().for_each(|line| log.write(line));
    }
    lines.end().into_iter().for_each(|line| log.write(line));
}

/// Splits a byte stream into lines. A very long line is split into several lines.
#[derive(Debug, Default)]
struct Lines(Vec<u8>);

impl Lines {
    fn push(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.0.extend_from_slice(part);
            if part.ends_with(b"\n") || self.0.len() >= CHUNK {
                lines.extend(self.end());
            }
        }
        lines
    }

    fn end(&mut self) -> Option<String> {
        let line = std::mem::take(&mut self.0);
        let text = line.strip_suffix(b"\n").unwrap_or(&line);
        (!line.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
    }
}

/// Waits until storage usage exceeds the limit, and returns the kubelet's eviction message.
async fn wait_for_storage_limit(sandbox: &Sandbox, limit: Option<Limit>) -> String {
    let Some(limit) = limit else { return std::future::pending().await };
    let mut checks = interval(STORAGE_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        if sandbox.used_bytes().is_some_and(|used| used > u128::from(limit.bytes)) {
            return limit.exceeded();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_split_into_lines() {
        let mut lines = Lines::default();
        assert_eq!(lines.push(b"one\ntw"), ["one"]);
        assert_eq!(lines.push(b"o\n\nthree"), ["two", ""]);
        assert_eq!(lines.end().as_deref(), Some("three"));
        assert_eq!(lines.end(), None);
        let long = vec![b'x'; 2 * CHUNK];
        assert_eq!(lines.push(&long).len(), 1);
    }
}
