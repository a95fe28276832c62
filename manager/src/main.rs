//! The `service-controller-manager` binary. All behaviour is in the library, so that tests can run it too.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Builds without a Git checkout, such as the build of the container image, set SCM_COMMIT.
    service_controller_manager::main(option_env!("SCM_COMMIT").or(service_commit::checked_out!()))
}
