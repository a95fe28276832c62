//! Compares controller managers in turn on one kube-apiserver: `hack/bench/controllers.sh`.
//!
//! Each line of standard input is `NAME: COMMAND`, and runs one turn. After the last, a table shows the medians for each
//! name, and their ratios to those of the first name. Filling the server takes minutes, so keep the input open while tuning.
//! With the argument `backlog`, it measures instead how long an unready pod waits behind other Services.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::cast_precision_loss)]

mod backlog;
mod relay;
mod scenario;

use std::{error::Error, process::ExitCode};

use scenario::{CROWD, Cost, MEASURES, PER_SECOND, PHASES, Scenario, UPDATES};
use service_tests::api_server::ASSETS;

type Outcome<T> = Result<T, Box<dyn Error>>;
type Turns = Vec<[Cost; PHASES.len()]>;

/// The name of `bench_wire`, which cannot make a cold start and needs a turn before its own.
const FLOOR: &str = "floor";

/// The name and the command of a turn.
fn parse(line: &str) -> Outcome<(&str, &str)> {
    Ok(line.split_once(": ").ok_or("expected a line of the form NAME: COMMAND")?)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn run() -> Outcome<()> {
    let assets = std::env::var_os(ASSETS)
        .ok_or(format!("set {ASSETS} to a directory with etcd and kube-apiserver"))?;
    if std::env::args().nth(1).is_some_and(|mode| mode == "backlog") {
        return backlog::compare(assets.as_ref()).await;
    }
    let mut scenario = Scenario::start(assets.as_ref()).await?;
    eprintln!("kube-apiserver is ready at {}", scenario.server.target.url());
    let mut results: Vec<(String, Turns)> = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse(&line)?;
        let turn = if name == FLOOR {
            let [restart, readiness, irrelevant] =
                scenario.warm_turn(&format!("{command} {UPDATES}")).await?;
            [[f64::NAN; MEASURES.len()], restart, readiness, irrelevant]
        } else {
            scenario.turn(command).await?
        };
        eprintln!("{name}: {turn:.0?}");
        match results.iter_mut().find(|(known, _)| known == name) {
            Some((_, turns)) => turns.push(turn),
            None => results.push((name.to_owned(), vec![turn])),
        }
    }
    print_table(&results);
    Ok(scenario.server.stop().await?)
}

fn print_table(results: &[(String, Turns)]) {
    let Some(((_, reference), others)) = results.split_first() else { return };
    println!(
        "{} Services, {} pods; {UPDATES} pod updates a phase, {PER_SECOND} a second\n",
        CROWD.services,
        CROWD.all_pods()
    );
    let names: Vec<&str> = results.iter().map(|(name, _)| name.as_str()).collect();
    println!("| Phase | Measure | {} |\n|{}", names.join(" | "), " --- |".repeat(names.len() + 2));
    for (row, phase) in PHASES.iter().enumerate() {
        for (column, measure) in MEASURES.iter().enumerate() {
            let median = |turns: &Turns| median(turns.iter().map(|turn| turn[row][column]));
            let base = median(reference);
            print!("| {phase} | {measure} | {base:.1} |");
            for value in others.iter().map(|(_, turns)| median(turns)) {
                let ratio = if base > 0.0 { format!(" ({:.3})", value / base) } else { String::new() };
                print!(" {} |", if value.is_nan() { String::new() } else { format!("{value:.1}{ratio}") });
            }
            println!();
        }
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    run().await.map_or_else(
        |error| {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
