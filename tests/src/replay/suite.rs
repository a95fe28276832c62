//! Runs many recorded conformance cases with bounded concurrency, and summarises the results.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};

use crate::{
    case::{Case, ServerOptions},
    replay::{
        cleanup::clean,
        runner::{self, Failure, Options, Report, Servers},
    },
    servers::{http::Client, launch::LaunchError, real_server::RealServer},
};

/// Starting a kube-apiserver is slow, so each server should get about this many cases or more.
const CASES_PER_SERVER: usize = 4;

/// Runs all cases, at most `concurrency` at a time. Returns the reports in the order of the cases.
pub async fn run(cases: Vec<Case>, options: &Options, concurrency: usize) -> Vec<Report> {
    let slots = Arc::new(Semaphore::new(concurrency.max(1)));
    let mut running = JoinSet::new();
    for (index, case) in cases.into_iter().enumerate() {
        let (slots, options) = (Arc::clone(&slots), options.clone());
        running.spawn(async move {
            // The semaphore is never closed.
            let _slot = slots.acquire_owned().await;
            (index, runner::run(&case, &options).await)
        });
    }
    let mut reports: Vec<(usize, Report)> = Vec::new();
    while let Some(done) = running.join_next().await {
        match done {
            Ok(report) => reports.push(report),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
    reports.sort_by_key(|(index, _)| *index);
    reports.into_iter().map(|(_, report)| report).collect()
}

/// Runs all cases against real kube-apiservers, started from the binaries in `assets`. Returns the reports sorted by name.
///
/// `servers` limits how many servers run at a time. Cases that need the same Service CIDRs and node port range reuse a server, and the
/// objects of the previous case are deleted first.
pub async fn run_on_real(
    cases: Vec<Case>,
    options: &Options,
    assets: &Path,
    servers: usize,
) -> Result<Vec<Report>, LaunchError> {
    let mut by_ranges: BTreeMap<ServerOptions, Vec<Case>> = BTreeMap::new();
    for case in cases {
        by_ranges.entry(case.server.clone()).or_default().push(case);
    }
    let mut reports = Vec::new();
    for (ranges, cases) in by_ranges {
        let servers = servers.clamp(1, cases.len().div_ceil(CASES_PER_SERVER));
        let waiting = Arc::new(Mutex::new(cases));
        let mut running = JoinSet::new();
        for _ in 0..servers {
            let server = RealServer::start(assets, &ranges).await?;
            running.spawn(run_sequentially(server, Arc::clone(&waiting), options.clone()));
        }
        while let Some(done) = running.join_next().await {
            match done {
                Ok(done) => reports.extend(done?),
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            }
        }
    }
    reports.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(reports)
}

/// Runs cases on a server, one after another, until no case is waiting.
async fn run_sequentially(
    server: RealServer,
    waiting: Arc<Mutex<Vec<Case>>>,
    options: Options,
) -> Result<Vec<Report>, LaunchError> {
    let options = Options { servers: Servers::Running(server.target.clone()), ..options };
    let client = Client::new(server.target.clone());
    let mut reports = Vec::new();
    loop {
        let next = waiting.lock().pop();
        let Some(case) = next else { break };
        reports.push(match clean(&client).await {
            Ok(()) => runner::run(&case, &options).await,
            Err(error) => {
                let failure = Failure {
                    step: 0,
                    what: "cleaning the server".to_owned(),
                    difference: format!("    {error}\n"),
                };
                Report { name: case.name, failures: vec![failure], elapsed: Duration::ZERO }
            }
        });
    }
    server.stop().await?;
    Ok(reports)
}

/// Formats the failures of all reports, followed by a line with the number of passed cases.
pub fn summary(reports: &[Report], started: Instant) -> String {
    let mut out = String::new();
    for report in reports.iter().filter(|report| !report.passed()) {
        // Writing to a string does not fail.
        let _ = writeln!(out, "FAIL {}", report.name);
        for failure in &report.failures {
            let _ = writeln!(out, "  step {} {}", failure.step, failure.what);
            out.push_str(&failure.difference);
        }
    }
    let passed = reports.iter().filter(|report| report.passed()).count();
    let _ = writeln!(
        out,
        "{passed} of {} cases passed in {:.1} s",
        reports.len(),
        started.elapsed().as_secs_f64()
    );
    out
}
