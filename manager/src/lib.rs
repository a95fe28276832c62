//! The `service-controller-manager` program: command line, output, start-up and shutdown.
//!
//! This crate wires the controllers, the node proxy, the lab and the web UI together. It makes no decisions about Services. A *value* is a
//! cluster IP or a node port, and the *lab* is this project's embedded API server.

#![cfg_attr(doc, doc(hidden))]

pub mod args;
mod cmd;
pub mod controllers;
mod generated;
mod open_files;
mod plugin;
mod web_ui;

use std::{
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

#[cfg(target_os = "linux")]
use service_lab_network::{agnhost, init, nslookup, wget};
use service_telemetry::stderr;

use args::{Command, LogFormat};
use plugin::InvokedAs;

/// The conventional exit status for a usage error.
const BAD_USAGE: u8 = 2;
/// The exit status for any other failure.
const FAILED: u8 = 1;
/// How long the process waits at exit for blocked threads, such as one that waits for a credential plugin.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command in the process's arguments. `--version` also prints `commit`, unless it is empty.
pub fn main(commit: Option<&str>) -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    #[cfg(target_os = "linux")]
    match arguments.first().and_then(|program| std::path::Path::new(program).file_name()?.to_str()) {
        Some(agnhost::NAME) => return run_pod_tool(agnhost::run, &arguments[1..]),
        Some(init::NAME) => return run_pod_tool(init::run, &arguments[1..]),
        Some(nslookup::NAME) => return run_pod_tool(nslookup::run, &arguments[1..]),
        Some(wget::NAME) => return run_pod_tool(wget::run, &arguments[1..]),
        _ => {}
    }
    open_files::raise_limit();
    let invoked_as = InvokedAs::of(arguments.first().map(OsString::as_os_str));
    if invoked_as == InvokedAs::Completion {
        let words = arguments.into_iter().skip(1).collect();
        // A closed pipe is not an error.
        let _ = io::stdout().lock().write_all(plugin::complete(words).as_bytes());
        return ExitCode::SUCCESS;
    }
    let mut command = args::help::arrange(invoked_as.command(), &arguments);
    if let Some(commit) = commit.map(str::trim).filter(|commit| !commit.is_empty()) {
        // The commit comes first, because scripts expect the version to be the last word.
        command = command.long_version(&*format!("(commit {commit}) {}", env!("CARGO_PKG_VERSION")).leak());
    }
    let parsed = command.try_get_matches_from_mut(&arguments).and_then(|matches| Command::read(&matches));
    match parsed.map_err(|error| error.format(&mut command)) {
        Ok(command) => {
            let status = run(command);
            stderr::flush();
            status
        }
        Err(error) if !error.use_stderr() => {
            // This prints the help or the version. A closed pipe is not an error.
            let _ = error.print();
            ExitCode::SUCCESS
        }
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            ExitCode::from(BAD_USAGE)
        }
        Err(error) => print_error(&args::usage_error(&error, &command, &arguments), BAD_USAGE),
    }
}

/// Runs a tool such as `wget`. In the lab's pods, this binary acts as such a tool when it is invoked under the tool's name.
#[allow(clippy::print_stdout, clippy::print_stderr)]
#[cfg(target_os = "linux")]
fn run_pod_tool(run: fn(&[String]) -> Result<String, String>, words: &[OsString]) -> ExitCode {
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    match run(&words) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            eprint!("{text}");
            ExitCode::from(FAILED)
        }
    }
}

/// Runs a command, and reports its error.
fn run(command: Command) -> ExitCode {
    let is_diff = matches!(command, Command::Diff(_));
    // As with diff(1), these commands exit with status 1 if they find something, and with status 2 on an error.
    let is_check = is_diff || matches!(command, Command::Check(_) | Command::Probe(_) | Command::Verify(_));
    let error_status = if is_check { BAD_USAGE } else { FAILED };
    let logs_errors = logs_errors(&command);
    // The demo's story must stay in order with its log. `proxy` starts the queue itself, unless it only prints something.
    if matches!(&command, Command::Run(_) | Command::Webhook(_) | Command::Announce(_))
        || matches!(&command, Command::Lab(args) if !args.demo)
    {
        stderr::start_queue();
    }
    let runtime = match runtime(&command) {
        Ok(runtime) => runtime,
        Err(error) => return print_error(&format!("cannot start threads: {error}"), error_status),
    };
    let outcome = runtime.block_on(Box::pin(cmd::run(command)));
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    let error = match outcome {
        Ok(passed) => return ExitCode::from(u8::from(!passed)),
        Err(error) => error,
    };
    // A full queue would drop the error.
    stderr::flush();
    let status = if matches!(error, cmd::CommandError::Differences(_)) { FAILED } else { error_status };
    if logs_errors || (!is_diff && error.stops_a_component()) {
        log_fatal(&error.to_string(), status)
    } else {
        print_error(&error.to_string(), status)
    }
}

/// Whether the command logs every fatal error instead of printing it, as a structured log requires.
fn logs_errors(command: &Command) -> bool {
    let logging = match command {
        Command::Announce(_) => return true,
        Command::Lab(args) => &args.logging,
        Command::Run(args) => &args.logging,
        Command::Diff(args) => &args.logging,
        Command::Explain(args) => &args.logging,
        Command::Simulate(args) => &args.logging,
        Command::Proxy(args) => &args.logging,
        Command::Ranges(args) => &args.logging,
        Command::Webhook(args) => &args.logging,
        _ => return false,
    };
    logging.log_format != LogFormat::Text
}

/// Builds the runtime for a command. The lab and the webhook serve many clients concurrently, so they use several threads.
///
/// The other commands use a single thread. The controllers mostly wait for one server and share one index. On a single thread, each
/// event costs them a third less, because no other thread has to be woken.
fn runtime(command: &Command) -> io::Result<tokio::runtime::Runtime> {
    match command {
        Command::Lab(_) | Command::Webhook(_) => tokio::runtime::Runtime::new(),
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    }
}

/// Prints a fatal error in one line. Some libraries add more lines, such as an excerpt of a file. Those are omitted.
fn print_error(text: &str, code: u8) -> ExitCode {
    stderr::print(&format!("error: {}\n", first_line(text)));
    ExitCode::from(code)
}

/// Logs a fatal error, so that the error has a timestamp and the same format as the other log lines. If logging is off, prints the error.
fn log_fatal(text: &str, code: u8) -> ExitCode {
    if !tracing::event_enabled!(tracing::Level::ERROR) {
        return print_error(text, code);
    }
    tracing::error!("{}", first_line(text));
    ExitCode::from(code)
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}
