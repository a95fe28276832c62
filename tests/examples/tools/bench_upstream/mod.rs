//! Compares controller managers by running them in turn against the same kube-apiserver. `hack/bench/controllers.sh` runs this tool.
//!
//! Each line of standard input has the form `NAME: COMMAND`, and starts a *turn*: one measured run of that command. After the last turn, a
//! table shows the medians for each name, and their ratios to the medians of the first name. Filling the server with objects takes minutes,
//! so if you want to try several builds or flags, keep standard input open and send more lines instead of restarting the tool.
//!
//! By default, a turn measures the cost of starting and of handling pod updates. An argument selects another measurement:
//!
//! - `backlog`: the time to publish that a pod is unready, while many other Services are queued for a reconcile.
//! - `takeover` and `large-takeover`: the cost of a change of leader.
//! - `rollout`: how much data the rollout of a large Service sends to each node.
//! - `total`: the memory and the CPU of several processes that run at the same time.

mod backlog;
mod large_takeover;
mod relay;
mod rollout;
mod scenario;
mod takeover;
mod total;

use std::{error::Error, process::ExitCode, time::Duration};

use scenario::{Cost, MEASURES, PER_SECOND, PHASES, Scenario, UPDATES, WORKLOAD};
use service_tests::servers::api_server::ASSETS;

type BenchResult<T> = Result<T, Box<dyn Error>>;
type Turns = Vec<[Cost; PHASES.len()]>;

/// The name for turns that run `bench_wire`, a tool that causes the controllers' traffic without doing their work. It cannot do a cold
/// start, so an earlier turn must have created the slices and the Endpoints objects.
const LOWER_BOUND: &str = "floor";

/// Splits a line of input into the name and the command of a turn.
fn parse_turn(line: &str) -> BenchResult<(&str, &str)> {
    Ok(line.split_once(": ").ok_or("expected a line of the form NAME: COMMAND")?)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints a table with the median of each name's turns, and the ratio of each median to the first name's median.
fn print_medians(title: &str, measure: &str, turns: &[(String, Duration)]) {
    println!("\n| {title} | {measure}, ms |\n| --- | --- |");
    let median_of = |name: &str| {
        median(turns.iter().filter(|turn| turn.0 == name).map(|turn| turn.1.as_secs_f64() * 1e3))
    };
    for (index, (name, _)) in turns.iter().enumerate() {
        if turns[..index].iter().all(|turn| turn.0 != *name) {
            println!("| {name} | {:.1} ({:.3}) |", median_of(name), median_of(name) / median_of(&turns[0].0));
        }
    }
}

async fn run() -> BenchResult<()> {
    let assets = std::env::var_os(ASSETS)
        .ok_or(format!("set {ASSETS} to a directory with etcd and kube-apiserver"))?;
    match crate::command_line().nth(1).as_deref() {
        Some("large-takeover") => return large_takeover::compare(assets.as_ref()).await,
        Some("backlog") => return backlog::compare(assets.as_ref()).await,
        Some("takeover") => return takeover::compare(assets.as_ref()).await,
        Some("rollout") => return rollout::compare(assets.as_ref()).await,
        Some("total") => return total::compare(assets.as_ref()).await,
        _ => {}
    }
    let mut scenario = Scenario::start(assets.as_ref()).await?;
    eprintln!("kube-apiserver is ready at {}", scenario.server.target.url());
    let mut results: Vec<(String, Turns)> = Vec::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, command) = parse_turn(&line)?;
        let turn = if name == LOWER_BOUND {
            let [restart, readiness, irrelevant] =
                scenario.measure_warm_turn(&format!("{command} {UPDATES}")).await?;
            [[f64::NAN; MEASURES.len()], restart, readiness, irrelevant]
        } else {
            scenario.measure_turn(command).await?
        };
        eprintln!("{name}: {turn:.0?}");
        match results.iter_mut().find(|(existing, _)| existing == name) {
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
        WORKLOAD.services,
        WORKLOAD.total_pods()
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
pub(crate) async fn main() -> ExitCode {
    run().await.map_or_else(
        |error| {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
