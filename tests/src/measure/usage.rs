//! Reads the CPU and memory usage of a process from `/proc` (Linux only).

use std::{fs, io, time::Duration};

/// Clock ticks per second in `/proc/PID/stat`; the kernel reports 100 on every architecture.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the CPU time that a process has used, in user and kernel mode.
pub fn cpu(pid: u32) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let coarse = parse_cpu_time(&stat)
        .ok_or_else(|| io::Error::other(format!("unexpected /proc/{pid}/stat: {stat}")))?;
    // The times in `schedstat` are exact, unlike the clock ticks in `stat`, but they omit the threads that have exited. Neither
    // source overestimates, so use the larger total.
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(|thread| {
        let stat = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        stat.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    });
    Ok(coarse.max(threads.sum()))
}

fn parse_cpu_time(stat: &str) -> Option<Duration> {
    // The second field is a name in parentheses, and may contain spaces. After the name, `utime` and `stime` are at indices 11 and 12.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// Memory of a process in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The current resident size.
    pub resident: u64,
    /// The peak resident size.
    pub peak: u64,
}

/// Resident memory of a process, now and at its peak.
pub fn memory(pid: u32) -> io::Result<Memory> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |name: &str| {
        parse_kib(&status, name).ok_or_else(|| io::Error::other(format!("no {name} in /proc/{pid}/status")))
    };
    Ok(Memory { resident: field("VmRSS:")? * 1024, peak: field("VmHWM:")? * 1024 })
}

fn parse_kib(status: &str, name: &str) -> Option<u64> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_memory_are_parsed_from_proc_files() {
        let stat = "77 (a b) c) S 1 77 77 0 -1 4194560 2593 0 1 0 12 30 0 0 20 0 9 0 100 1 2";
        assert_eq!(parse_cpu_time(stat), Some(Duration::from_millis(420)));
        let status = "Name:\tx\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        assert_eq!((parse_kib(status, "VmRSS:"), parse_kib(status, "VmHWM:")), (Some(1024), Some(2048)));
    }
}
