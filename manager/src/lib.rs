//! The `service-controller-manager` program: command line, output, start-up and shutdown.
//!
//! This crate wires the controllers, the node proxy, the lab and the web UI together. It makes no decisions about Services. A *value* is a
//! cluster IP or a node port, and the *lab* is this project's embedded API server.
//!
//! This library is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod args;
pub mod cluster;
pub mod cmd;
mod generated;
mod objects;
mod open_files;
mod output;
mod page;
mod paint;
mod plugin;
mod progress;
pub mod shutdown;
mod wrap;

use std::{
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use clap::FromArgMatches as _;
#[cfg(target_os = "linux")]
use service_lab_network::{agnhost, init, nslookup, wget};

use plugin::CalledAs;
use service_controllers::shadow;
pub use service_history::logs;
use service_telemetry::process_metrics;
pub use service_telemetry::{admin, levels, logfmt, otlp, trace};

/// The conventional exit status for a usage error.
const BAD_USAGE: u8 = 2;
/// The exit status for any other failure.
const FAILED: u8 = 1;
/// How long the process waits at exit for blocked threads, such as one that waits for a credential plugin.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command in the process's arguments.
pub fn main() -> ExitCode {
    main_with(std::env::args_os())
}

/// Like [`main`], but `--version` also prints `commit`. An empty `commit` is ignored.
pub fn main_built_from(commit: Option<&str>) -> ExitCode {
    dispatch(std::env::args_os().collect(), commit)
}

/// Runs the command in these arguments. The first argument is the program's name.
pub fn main_with(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    dispatch(arguments.into_iter().collect(), None)
}

fn dispatch(arguments: Vec<OsString>, commit: Option<&str>) -> ExitCode {
    #[cfg(target_os = "linux")]
    match arguments.first().and_then(|program| std::path::Path::new(program).file_name()?.to_str()) {
        Some(agnhost::NAME) => return run_pod_tool(agnhost::run, &arguments[1..]),
        Some(init::NAME) => return run_pod_tool(init::run, &arguments[1..]),
        Some(nslookup::NAME) => return run_pod_tool(nslookup::run, &arguments[1..]),
        Some(wget::NAME) => return run_pod_tool(wget::run, &arguments[1..]),
        _ => {}
    }
    open_files::raise_limit();
    let called_as = CalledAs::of(arguments.first().map(OsString::as_os_str));
    if called_as == CalledAs::Completion {
        let words = arguments.into_iter().skip(1).collect();
        // A closed pipe is not an error.
        let _ = io::stdout().lock().write_all(plugin::complete(words).as_bytes());
        return ExitCode::SUCCESS;
    }
    let mut command = args::help::arrange(called_as.command(), &arguments);
    if let Some(commit) = commit.map(str::trim).filter(|commit| !commit.is_empty()) {
        // The commit comes first, because scripts expect the version to be the last word.
        command = command.long_version(&*format!("(commit {commit}) {}", env!("CARGO_PKG_VERSION")).leak());
    }
    let parsed = command.try_get_matches_from_mut(&arguments);
    let parsed = parsed.and_then(|matches| {
        Ok((args::Action::from_arg_matches(&matches)?, args::AddedFlags::read(&matches)?))
    });
    match parsed.map_err(|error| error.format(&mut command)) {
        Ok((args::Action::Library(command), flags)) => run(args::Cli { command: *command }, flags),
        Ok((args::Action::Announce(args), flags)) => run_and_report(
            async { Box::pin(cmd::announce::run(*args, &flags.levels)).await.map(|()| true) },
            |error| log_fatal(error, FAILED),
        ),
        Ok((args::Action::Check(args), _)) => run_to_completion(cmd::check::run(&args), BAD_USAGE),
        Ok((args::Action::Probe(args), _)) => run_to_completion(cmd::probe::run(&args), BAD_USAGE),
        Ok((args::Action::Verify(args), _)) => run_to_completion(cmd::verify::run(&args), BAD_USAGE),
        Ok((args::Action::InstallCrds(args), _)) => {
            run_to_completion(async { cmd::install_crds::run(&args).await.map(|()| true) }, FAILED)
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

/// Runs a command. The exit status is 0 if the command returns `true`, 1 if it returns `false`, and `on_error` if it returns an error.
fn run_to_completion<E: std::fmt::Display>(
    command: impl Future<Output = Result<bool, E>>,
    on_error: u8,
) -> ExitCode {
    run_and_report(command, |error| print_error(error, on_error))
}

/// Like [`run_to_completion`], but passes an error's message to `report`.
fn run_and_report<E: std::fmt::Display>(
    command: impl Future<Output = Result<bool, E>>,
    report: impl FnOnce(&str) -> ExitCode,
) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&format!("cannot start threads: {error}")),
    };
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    result.map_or_else(|error| report(&error.to_string()), |passed| ExitCode::from(u8::from(!passed)))
}

fn run(cli: args::Cli, flags: args::AddedFlags) -> ExitCode {
    let runtime = match runtime(&cli.command) {
        Ok(runtime) => runtime,
        Err(error) => return print_error(&format!("cannot start threads: {error}"), FAILED),
    };
    let is_diff = matches!(cli.command, args::Command::Diff(_));
    let has_structured_log =
        cli.command.logging().is_some_and(|logging| logging.log_format != args::LogFormat::Text);
    let outcome = runtime.block_on(cmd::run_with(cli.command, flags));
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    // As with diff(1), status 1 means that there are differences, and status 2 means an error.
    let failure_status = match &outcome {
        Err(cmd::CommandError::Differences(_)) => FAILED,
        _ if is_diff => BAD_USAGE,
        _ => FAILED,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if has_structured_log || (!is_diff && error.stops_a_component()) => {
            log_fatal(&error.to_string(), failure_status)
        }
        Err(error) => print_error(&error.to_string(), failure_status),
    }
}

/// Builds the runtime for a command. The lab and the webhook serve many clients concurrently, so they use several threads.
///
/// The other commands use a single thread. The controllers mostly wait for one server and share one index. On a single thread, each
/// event costs them a third less, because no other thread has to be woken.
fn runtime(command: &args::Command) -> std::io::Result<tokio::runtime::Runtime> {
    match command {
        args::Command::Lab(_) | args::Command::Webhook(_) => tokio::runtime::Runtime::new(),
        args::Command::Run(_)
        | args::Command::Diff(_)
        | args::Command::Explain(_)
        | args::Command::Simulate(_)
        | args::Command::Ranges(_)
        | args::Command::Proxy(_)
        | args::Command::Completion(_)
        | args::Command::Man(_)
        | args::Command::Logs(_) => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    }
}

/// Prints a fatal error in one line. Some libraries add more lines, such as an excerpt of a file. Those are omitted.
#[allow(clippy::print_stderr)]
fn print_error(text: &str, code: u8) -> ExitCode {
    eprintln!("error: {}", first_line(text));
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
