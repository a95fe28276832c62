//! Runs a *settle* step of a recorded conformance case. The step waits until the controllers stop writing, and then checks the server's
//! objects and the number of writes against the expectations.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::sleep;

use crate::{
    case::{ExpectObjects, SettleStep, Writes},
    replay::{
        bindings::Bindings,
        listing,
        matcher::{Matcher, Mismatch},
        normalise,
        placeholder::PortRange,
    },
    servers::{http::Client, process::is_busy, proxy::Proxy},
};

/// The step fails if the controllers are still writing or busy after this long.
const MAX_SETTLE_TIME: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the processes must be found idle during a quiet period.
const IDLE_CHECKS: u32 = 5;

/// Runs a settle step. Placeholders in the expected objects can give names to the values that they match, and those names are added to
/// `bindings`. `processes` has the IDs of the server and the controllers.
pub async fn settle(
    step: &SettleStep,
    client: &Client,
    proxy: Option<&Proxy>,
    processes: &[u32],
    bindings: &mut Bindings,
    ports: PortRange,
) -> Result<(), Vec<Mismatch>> {
    let started = Instant::now();
    let mut mismatches = wait_until_quiet(step, proxy, processes).await;
    let deadline = started + Duration::from_secs_f64(step.within.unwrap_or_default());
    let mut has_waited = false;
    loop {
        let (new_bindings, found) = compare(step, client, bindings.clone(), ports).await;
        if found.is_empty() || Instant::now() >= deadline {
            *bindings = new_bindings;
            mismatches.extend(found);
            break;
        }
        has_waited = true;
        sleep(POLL_INTERVAL).await;
    }
    // The proxy counts a write only when it sees the response, but a list can show the write earlier. Wait again, so that none is missed.
    if has_waited {
        mismatches.extend(wait_until_quiet(step, proxy, processes).await);
    }
    if let Some(proxy) = proxy {
        mismatches.extend(excess_writes(step.writes.as_ref(), &proxy.take()));
    }
    if mismatches.is_empty() { Ok(()) } else { Err(mismatches) }
}

/// Waits until the controllers have written nothing for the step's `quiet` period.
///
/// A process that waits for a CPU writes nothing either, although it has work left. The period is therefore split into parts, and a part
/// ends only when the processes are idle.
async fn wait_until_quiet(step: &SettleStep, proxy: Option<&Proxy>, processes: &[u32]) -> Vec<Mismatch> {
    let part = Duration::from_secs_f64(step.quiet) / IDLE_CHECKS;
    let started = Instant::now();
    let mut part_started = started;
    let mut idle_parts = 0;
    while idle_parts < IDLE_CHECKS {
        if started.elapsed() > MAX_SETTLE_TIME {
            return vec![mismatch("writes", None, None, "the controllers never stop writing or working")];
        }
        sleep(part.saturating_sub(part_started.elapsed())).await;
        if let Some(write) = proxy.map(Proxy::last_write).filter(|write| *write > part_started) {
            part_started = write;
            idle_parts = 0;
        } else if processes.iter().copied().any(is_busy) {
            sleep(POLL_INTERVAL).await;
        } else {
            part_started = Instant::now();
            idle_parts += 1;
        }
    }
    Vec::new()
}

async fn compare(
    step: &SettleStep,
    client: &Client,
    bindings: Bindings,
    ports: PortRange,
) -> (Bindings, Vec<Mismatch>) {
    let mut bindings = bindings;
    let mut mismatches = Vec::new();
    for expected in &step.expect_objects {
        let path = match expected {
            ExpectObjects::Items(expected) => &expected.path,
            ExpectObjects::Groups(expected) => &expected.path,
        };
        match list(client, path, &bindings).await {
            Ok(listed) => {
                let mut matcher = Matcher::new(bindings.clone(), ports);
                match expected {
                    ExpectObjects::Items(expected) => {
                        listing::compare_items(&mut matcher, &expected.items, &listed);
                    }
                    ExpectObjects::Groups(expected) => {
                        listing::compare_groups(&mut matcher, &expected.groups, &listed);
                    }
                }
                let (new_bindings, found) = matcher.finish();
                bindings = new_bindings;
                mismatches.extend(
                    found
                        .into_iter()
                        .map(|found| Mismatch { path: format!("{path} {}", found.path), ..found }),
                );
            }
            Err(found) => mismatches.push(found),
        }
    }
    (bindings, mismatches)
}

async fn list(client: &Client, path: &str, bindings: &Bindings) -> Result<Vec<Value>, Mismatch> {
    let failed = |note: String| mismatch(path, None, None, note);
    let expanded_path = bindings.substitute_as_text(path).map_err(|unbound| failed(unbound.to_string()))?;
    match client.get(&expanded_path).await {
        Ok((200, list)) => normalise::listed(&list)
            .ok_or_else(|| mismatch(path, None, Some(list), "the response is not a list")),
        Ok((code, body)) => Err(mismatch(path, Some(200.into()), Some(code.into()), body.to_string())),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Returns a mismatch for each resource and verb with more writes than expected.
fn excess_writes(expected: Option<&Writes>, got: &Writes) -> Vec<Mismatch> {
    let Some(expected) = expected else { return Vec::new() };
    let mut found = Vec::new();
    for (resource, verbs) in got {
        for (verb, count) in verbs {
            let limit = expected.get(resource).and_then(|verbs| verbs.get(verb)).copied().unwrap_or_default();
            if *count > limit {
                let path = format!("writes.{resource}.{verb}");
                found.push(mismatch(&path, Some(limit.into()), Some((*count).into()), "too many writes"));
            }
        }
    }
    found
}

fn mismatch(path: &str, expected: Option<Value>, got: Option<Value>, note: impl Into<String>) -> Mismatch {
    Mismatch { path: path.to_owned(), expected, got, note: note.into() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn writes(value: Value) -> Writes {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn only_writes_above_the_expected_count_are_mismatches() {
        let expected = writes(json!({"endpointslices": {"create": 2, "update": 1}}));
        assert_eq!(excess_writes(Some(&expected), &writes(json!({"endpointslices": {"create": 1}}))), []);
        assert_eq!(excess_writes(Some(&expected), &expected), []);
        for more in [
            json!({"endpointslices": {"create": 3}}),
            json!({"endpointslices": {"delete": 1}}),
            json!({"endpoints": {"create": 1}}),
        ] {
            assert_eq!(excess_writes(Some(&expected), &writes(more)).len(), 1);
        }
    }
}
