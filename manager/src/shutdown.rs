//! Handles the signals that ask the process to shut down.

use std::{fs, io};

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that is cancelled by SIGTERM or Ctrl-C. A second signal exits the process immediately, in case the shutdown hangs.
pub fn on_signal() -> io::Result<CancellationToken> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let token = CancellationToken::new();
    let cancelled = token.clone();
    tokio::spawn(async move {
        let mut next = async || {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            }
        };
        let first = next().await;
        tracing::info!(signal = first, "stopping");
        cancelled.cancel();
        let second = next().await;
        tracing::warn!(signal = second, "exiting immediately");
        std::process::exit(130);
    });
    Ok(token)
}

/// Like [`on_signal`], and also cancelled when the terminal is closed, for a command that has something to clean up.
///
/// A closing terminal may send SIGHUP twice, so that signal never causes an immediate exit.
pub(crate) fn on_signal_or_hangup() -> io::Result<CancellationToken> {
    let token = on_signal()?;
    if is_ended_by_hangup() {
        let (mut hangup, cancelled) = (signal(SignalKind::hangup())?, token.clone());
        tokio::spawn(async move {
            hangup.recv().await;
            tracing::info!(signal = "SIGHUP", "stopping");
            cancelled.cancel();
        });
    }
    Ok(token)
}

/// Whether SIGHUP would end this process, which means that the signal is not ignored. Returns false if that is unknown.
///
/// Installing a handler for an ignored SIGHUP would defeat `nohup`. Only Linux shows which signals are ignored without unsafe code.
fn is_ended_by_hangup() -> bool {
    const HANGUP_BIT: u128 = 1;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & HANGUP_BIT == 0)
}
