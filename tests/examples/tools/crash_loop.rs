//! Kills the embedded API server with SIGKILL under write load, again and again: `hack/crash-loop.sh [ROUNDS] [SEED]`.

use std::{path::PathBuf, process::ExitCode, time::Instant};

use service_tests::{faults::crash, servers::launch::Launcher};

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let mut arguments = crate::command_line().skip(1);
    let (Some(binary), rounds, seed) = (arguments.next(), arguments.next(), arguments.next()) else {
        eprintln!("usage: tools crash_loop BINARY [ROUNDS] [SEED]");
        return ExitCode::from(2);
    };
    let number = |text: Option<String>, default: u64| text.map_or(Ok(default), |text| text.parse());
    let (Ok(rounds), Ok(seed)) = (number(rounds, 200), number(seed, u64::from(std::process::id()))) else {
        eprintln!("ROUNDS and SEED must be numbers");
        return ExitCode::from(2);
    };
    let dir = match tempfile::tempdir() {
        Ok(dir) => dir,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    println!("{rounds} rounds, seed {seed}");
    let started = Instant::now();
    let launcher = Launcher::Binary(PathBuf::from(binary));
    match crash::run(&launcher, dir.path(), usize::try_from(rounds).unwrap_or(usize::MAX), seed).await {
        Ok(tally) => {
            println!(
                "{} kills, {} writes acknowledged and all persisted; {} writes in flight at a kill, {} of them persisted; {:.0} s",
                tally.kills,
                tally.acknowledged,
                tally.in_flight,
                tally.persisted,
                started.elapsed().as_secs_f64()
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}\nthe data directory is kept: {}", dir.keep().display());
            ExitCode::FAILURE
        }
    }
}
