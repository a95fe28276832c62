//! Fuzzes every request decoder. No decoder may panic, or use more memory than a fixed multiple of its input size.
//!
//! A few cases of each target run with the other tests. `hack/fuzz.sh MINUTES` runs the targets for longer, with other seeds and larger
//! inputs, and also reports slow inputs.

#![allow(clippy::unwrap_used, clippy::panic)]

mod bodies;
mod queries;
mod requests;
mod targets;

use std::time::{Duration, Instant};

use peak_alloc::PeakAlloc;
use rand::{SeedableRng as _, rngs::StdRng};
use rustix::time::{ClockId, clock_gettime};

use crate::targets::{Target, targets};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// A request may use this many bytes of memory for each byte of input. The existing object that the request changes counts as input too.
const MEMORY_PER_BYTE: usize = 256;
/// The additional memory allowed for each object or list. A `{}` takes three bytes in a list, but becomes a whole defaulted object.
const MEMORY_PER_CONTAINER: usize = 2048;
/// The number of cases that each target runs in an ordinary test run.
const QUICK_CASES: u64 = 8;
/// The number of cases if `FULL_TESTS` is set, as in CI.
const FULL_CASES: u64 = 60;
/// In long runs, an input that takes more CPU time than this is a failure.
const MAX_CPU_TIME: Duration = Duration::from_secs(2);

/// Runs one case, and returns an error if it exceeds a limit.
fn run(target: &Target, seed: u64) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let body = (target.input)(&mut rng);
    // In YAML, a hyphen can start a list item.
    let containers = body.iter().filter(|byte| matches!(byte, b'{' | b'[' | b'-')).count();
    let allowed = target.base_memory
        + MEMORY_PER_BYTE * (body.len() + target.existing_object_bytes)
        + MEMORY_PER_CONTAINER * containers.min(service_lab_machinery::decode::scan::MAX_CONTAINERS);
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let started = processor_time();
    (target.run)(&body);
    let peak_bytes = MEMORY.peak_usage().saturating_sub(before);
    let time = processor_time().saturating_sub(started);
    if peak_bytes > allowed {
        return Err(format!(
            "an input of {} bytes used {peak_bytes} bytes of memory, but the limit is {allowed}",
            body.len()
        ));
    }
    if long_run_duration().is_some() && time > MAX_CPU_TIME {
        return Err(format!("an input of {} bytes used {time:?} of CPU time", body.len()));
    }
    Ok(())
}

/// Returns the CPU time of this process, which does not depend on the other load on the machine.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// In a long run (started by `hack/fuzz.sh`), returns how long to fuzz each target. Returns `None` in an ordinary test run.
fn long_run_duration() -> Option<Duration> {
    let minutes = std::env::var("FUZZ_MINUTES").ok()?.parse::<f64>().ok()?;
    Some(Duration::from_secs_f64(minutes * 60.0))
}

/// Runs all cases of a target, and appends the failed cases to `failures`.
fn run_all(target: &Target, failures: &mut Vec<String>) {
    let started = Instant::now();
    let first_seed = long_run_duration().map_or(0, |_| rand::random::<u64>() >> 1);
    let case_count = if std::env::var_os("FULL_TESTS").is_some() { FULL_CASES } else { QUICK_CASES };
    let mut cases = 0;
    while long_run_duration().map_or(cases < case_count, |time| started.elapsed() < time) {
        let seed = first_seed + cases;
        cases += 1;
        // If the process aborts, this line is the only record of the input.
        if std::env::var_os("FUZZ_TRACE").is_some() {
            eprintln!("{} seed {seed}", target.name);
        }
        // The input of a failed case can be regenerated from its seed.
        let outcome =
            std::panic::catch_unwind(|| run(target, seed)).unwrap_or_else(|_| Err("panic".to_owned()));
        if let Err(error) = outcome {
            failures.push(format!("{} seed {seed}: {error}", target.name));
            eprintln!("{}", failures[failures.len() - 1]);
        }
    }
    if long_run_duration().is_some() {
        eprintln!("{}: {cases} cases in {:?} of CPU time", target.name, processor_time());
    }
}

/// All targets run sequentially in one test, because memory is measured for the whole process.
#[test]
fn no_request_panics_or_exceeds_its_memory_limit() {
    let only = std::env::var("FUZZ_TARGET").ok();
    let seed = std::env::var("FUZZ_SEED").ok().and_then(|seed| seed.parse().ok());
    let mut failures = Vec::new();
    for target in targets().iter().filter(|target| only.as_ref().is_none_or(|only| only == target.name)) {
        match seed {
            Some(seed) => {
                if let Ok(file) = std::env::var("FUZZ_INPUT") {
                    std::fs::write(file, (target.input)(&mut StdRng::seed_from_u64(seed))).unwrap();
                }
                failures.extend(run(target, seed).err());
            }
            None => run_all(target, &mut failures),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
