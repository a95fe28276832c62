//! The programs behind the scripts in `hack`. They share one executable, because every separate executable would have to link the whole
//! product. The *lab* is this project's embedded API server.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::cast_precision_loss)]

mod bench_allocation;
mod bench_controllers;
mod bench_faults;
mod bench_lab;
mod bench_page;
mod bench_upstream;
mod bench_wire;
mod crash_loop;
mod replay;

use std::process::ExitCode;

/// The entry point of a tool. It is not async, because each tool starts the Tokio runtime that suits its measurement.
type Main = fn() -> ExitCode;

const TOOLS: &[(&str, Main)] = &[
    ("bench_allocation", bench_allocation::main),
    ("bench_controllers", bench_controllers::main),
    ("bench_faults", bench_faults::main),
    ("bench_lab", bench_lab::main),
    ("bench_page", bench_page::main),
    ("bench_upstream", bench_upstream::main),
    ("bench_wire", bench_wire::main),
    ("crash_loop", crash_loop::main),
    ("replay", replay::main),
];

/// The tool's name, followed by its arguments.
fn command_line() -> impl Iterator<Item = String> {
    std::env::args().skip(1)
}

fn main() -> ExitCode {
    let wanted = command_line().next().unwrap_or_default();
    if let Some((_, run)) = TOOLS.iter().find(|(name, _)| *name == wanted) {
        return run();
    }
    let names: Vec<&str> = TOOLS.iter().map(|(name, _)| *name).collect();
    eprintln!("usage: tools TOOL [ARGUMENT...], where TOOL is one of: {}", names.join(", "));
    ExitCode::from(2)
}
