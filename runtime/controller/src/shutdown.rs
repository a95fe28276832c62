//! Handles the signals that ask the process to shut down.

use std::{fs, io, sync::OnceLock};

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Called before a second signal exits the process.
pub static BEFORE_EXIT: OnceLock<fn()> = OnceLock::new();

/// Returns a token that is cancelled by SIGTERM or Ctrl-C. A second signal exits the process immediately, in case the shutdown hangs.
pub fn on_signal() -> io::Result<CancellationToken> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let token = CancellationToken::new();
    let task_token = token.clone();
    tokio::spawn(async move {
        let mut next = async || {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            }
        };
        let first = next().await;
        tracing::info!(signal = first, "stopping");
        task_token.cancel();
        let second = next().await;
        tracing::warn!(signal = second, "exiting immediately");
        BEFORE_EXIT.get().inspect(|hook| hook());
        std::process::exit(130);
    });
    Ok(token)
}

/// Like [`on_signal`], but the token is also cancelled when the terminal is closed. Use this for a command that has something to clean up.
///
/// A closing terminal may send SIGHUP twice, so that signal never causes an immediate exit.
pub fn on_signal_or_hangup() -> io::Result<CancellationToken> {
    let token = on_signal()?;
    if is_ended_by_hangup() {
        let (mut hangup, task_token) = (signal(SignalKind::hangup())?, token.clone());
        tokio::spawn(async move {
            hangup.recv().await;
            tracing::info!(signal = "SIGHUP", "stopping");
            task_token.cancel();
        });
    }
    Ok(token)
}

/// Whether SIGHUP would end this process, which means that the signal is not ignored. Returns false if that is unknown.
///
/// `nohup` makes a process ignore SIGHUP, and installing a handler would undo that. The set of ignored signals is read from `/proc`, which
/// works only on Linux. Other systems would need unsafe code.
fn is_ended_by_hangup() -> bool {
    const HANGUP_BIT: u128 = 1;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & HANGUP_BIT == 0)
}
