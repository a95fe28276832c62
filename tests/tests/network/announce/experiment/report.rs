//! Reports the faults that the scripts found, and counts the outcomes of all connections.
//!
//! A script is a sequence of events. It runs in two trials: with and without the forwarding of established connections between nodes.

use std::collections::BTreeMap;

use super::script::{Event, Script, Timers};
use super::traffic::Outcome;
use super::trial::{Observation, Trial};

/// How often the nodes may pass a packet on: twice for each of two previous holders, and twice for a stale neighbour entry.
const MAX_HOPS: u64 = 6;

#[derive(Default)]
pub(super) struct Report {
    /// How often each result occurred: first with forwarding, then without forwarding.
    totals: BTreeMap<String, [usize; 2]>,
}

impl Report {
    /// Returns the faults of a script, each with the outcome of the same connection in the other trial.
    pub(super) fn add(
        &mut self,
        script: &Script,
        with_forwarding: &Trial,
        without_forwarding: &Trial,
    ) -> Vec<String> {
        println!("{script:?}");
        let mut faults = Vec::new();
        for (has_forwarding, trial, other) in
            [(true, with_forwarding, without_forwarding), (false, without_forwarding, with_forwarding)]
        {
            let name =
                format!("{} {} forwarding", script.name, if has_forwarding { "with" } else { "without" });
            for observation in &trial.observations {
                let Observation { step, label, holders, .. } = observation;
                let event = &script.events[*step];
                self.count(event, observation, has_forwarding);
                if let Some(fault) = fault(script, observation, has_forwarding) {
                    let counterpart = other
                        .observations
                        .iter()
                        .rfind(|counterpart| counterpart.label == *label && counterpart.step <= *step);
                    let counterpart = counterpart.unwrap().outcome;
                    faults.push(format!(
                        "{name}: {fault} after event {step}, {event:?}; holders {holders:?}; other trial: {counterpart:?}; {label:?}"
                    ));
                }
            }
            for (step, [sent, passed_on]) in trial.packets.iter().enumerate() {
                if has_forwarding && *passed_on > MAX_HOPS * sent {
                    faults.push(format!(
                        "{name}: the nodes passed on {passed_on} packets for {sent} after event {step}"
                    ));
                }
            }
        }
        faults
    }

    fn count(&mut self, event: &Event, observation: &Observation, has_forwarding: bool) {
        let kind: String = format!("{event:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        let row = match (observation.outcome, observation.cause) {
            (Outcome::Reset, Some(cause)) => format!("{kind}: Reset, {cause:?}"),
            (outcome, _) => format!("{kind}: {outcome:?}"),
        };
        self.totals.entry(row).or_default()[usize::from(!has_forwarding)] += 1;
    }

    pub(super) fn print_totals(&self) {
        println!("{:<50} {:>10} {:>10}", "Connections after each event", "Forwarding", "Control");
        for (row, [with, without]) in &self.totals {
            println!("{row:<50} {with:>10} {without:>10}");
        }
    }
}

fn fault(script: &Script, observation: &Observation, has_forwarding: bool) -> Option<&'static str> {
    let is_switch_restart = matches!(script.events[observation.step], Event::SwitchRestart { .. });
    // A switch restart must not move an address. This is checked only if nothing else can cause a move. With forwarding, each address is
    // already on its preferred node. With the slow timers, load on the test machine cannot cause a failover.
    let must_stay = is_switch_restart && has_forwarding && script.timers == Timers::Slow;
    match observation.outcome {
        Outcome::Hangs => Some("a connection hangs"),
        Outcome::Reset if observation.cause.is_none() => Some("a connection was reset"),
        _ => (must_stay && observation.has_moved).then_some("an address has moved"),
    }
}
