//! Measures the cost of all controllers together. Ours replace only three of kube-controller-manager's, so that program keeps running. A
//! line of input therefore has one or more commands, which are separated by ` & ` and run at the same time.

use std::{collections::BTreeMap, path::Path};

use super::{
    BenchResult, median, parse_turn,
    scenario::{Cost, MEASURES, Scenario},
};

pub(super) async fn compare(assets: &Path) -> BenchResult<()> {
    let scenario = Scenario::start(assets).await?;
    let mut results: BTreeMap<String, Vec<Vec<[Cost; 2]>>> = BTreeMap::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (name, commands) = parse_turn(&line)?;
        let commands: Vec<&str> = commands.split(" & ").collect();
        if results.is_empty() {
            // This run creates the slices, so that every turn is a restart.
            scenario.measure_together(&commands).await?;
        }
        let turn = scenario.measure_together(&commands).await?;
        eprintln!("{name}: {turn:.0?}");
        results.entry(name.to_owned()).or_default().push(turn);
    }
    println!("\n| Phase | Measure | Programs | Each process | Total |\n|{}", " --- |".repeat(5));
    for (row, phase) in ["Restart", "Readiness changes"].iter().enumerate() {
        for (column, measure) in MEASURES.iter().enumerate() {
            for (name, turns) in &results {
                let median_of = |process: usize| median(turns.iter().map(|turn| turn[process][row][column]));
                let mut each: Vec<f64> = (0..turns[0].len()).map(median_of).collect();
                // Only the first and the last measure belong to a process. The others are the server's, so they count once.
                if column != 0 && column != MEASURES.len() - 1 {
                    each.drain(..each.len() - 1);
                }
                println!("| {phase} | {measure} | {name} | {each:.0?} | {:.0} |", each.iter().sum::<f64>());
            }
        }
    }
    Ok(scenario.server.stop().await?)
}
