//! The product's binary, duplicated as a target of this package. Cargo builds it for this package's tests, so they never run against a
//! binary that is older than the code.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    service_controller_manager::main(None)
}
