//! Runs the fault matrix and prints a Markdown table. `hack/bench/faults.sh` runs this tool.
//!
//! Each *cell* of the matrix is a combination of a resource, a verb and a fault. The fault is injected into the matching API requests.

use std::error::Error;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;

use clap::Parser;
use futures::TryStreamExt as _;
use service_tests::faults::matrix::{Cell, HEADER, Matrix, Outcome};
use service_tests::servers::api_server::{ASSETS, ranges};
use service_tests::servers::real_server::RealServer;

/// Compares our controllers with kube-controller-manager under each fault of the API server.
#[derive(Parser)]
struct Arguments {
    /// Our binary
    #[arg(long)]
    binary: PathBuf,
    /// The directory with etcd, kube-apiserver and kube-controller-manager
    #[arg(long, env = ASSETS)]
    assets: PathBuf,
    /// The directory for the logs of each cell
    #[arg(long)]
    logs: PathBuf,
    /// How many cells run at a time
    #[arg(long, default_value = "16")]
    concurrency: NonZeroUsize,
    /// Print the names of the selected cells instead of running them
    #[arg(long)]
    list: bool,
    /// The cells to run, as RESOURCE:VERB:FAULT. An empty or missing part selects all
    #[arg(default_value = "")]
    patterns: Vec<String>,
}

fn select(patterns: &[String]) -> Result<Vec<Cell>, Box<dyn Error>> {
    let mut cells = Cell::all()?;
    if let Some(pattern) = patterns.iter().find(|pattern| !cells.iter().any(|cell| cell.matches(pattern))) {
        return Err(format!("no cell matches {pattern:?}; --list prints their names").into());
    }
    cells.retain(|cell| patterns.iter().any(|pattern| cell.matches(pattern)));
    Ok(cells)
}

async fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let cells = select(&arguments.patterns)?;
    if arguments.list {
        for cell in cells {
            println!("{cell}");
        }
        return Ok(());
    }
    let server = RealServer::start(&arguments.assets, &ranges()).await?;
    let upstream = arguments.assets.join("kube-controller-manager");
    let matrix = Matrix::new(&server.target, &arguments.binary, &upstream, &arguments.logs).await?;
    println!("{HEADER}");
    let mut outcomes = Vec::new();
    let mut running = pin!(matrix.run(cells, arguments.concurrency.get()));
    while let Some(outcome) = running.try_next().await? {
        println!("{outcome}");
        outcomes.push(outcome);
    }
    print_summary(outcomes);
    eprintln!("The logs are in {}.", arguments.logs.display());
    Ok(server.stop().await?)
}

fn print_summary(outcomes: Vec<Outcome>) {
    let (exercised, unexercised): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(Outcome::is_exercised);
    let missed: Vec<_> = exercised.iter().filter(|outcome| !outcome.misses().is_empty()).cloned().collect();
    let names = |outcomes: &[Outcome]| {
        let mut names: Vec<String> = outcomes.iter().map(|outcome| outcome.cell.to_string()).collect();
        names.sort();
        names.join(" ")
    };
    println!("\n{} of {} cells miss the goal. {}", missed.len(), exercised.len(), names(&missed));
    if !unexercised.is_empty() {
        println!("Not counted, because neither controller manager sent the request: {}", names(&unexercised));
    }
}

#[tokio::main(worker_threads = 1)]
pub(crate) async fn main() -> ExitCode {
    match run(Arguments::parse_from(crate::command_line())).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
