//! The init process (PID 1) of a container's sandbox. The lab starts its own binary under another program name to act as this process.
//! When PID 1 exits, the kernel kills the sandbox's other processes.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    path::Path,
    process::Stdio,
    thread,
    time::Duration,
};

use nix::{
    mount::{MsFlags, mount},
    sys::wait::wait,
};
use tokio::process::{Child, Command};

/// The program name that selects [`run`].
pub const NAME: &str = "lab-container-init";
/// While PID 1 has no children, it checks for newly orphaned processes at this interval.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// Starts PID 1 and waits until it has mounted procfs at the path `proc`. Dropping the returned `Child` kills the process.
pub(super) fn start(proc: &Path) -> io::Result<Child> {
    let (reader, writer) = io::pipe()?;
    let child = Command::new("/proc/self/exe")
        .arg0(NAME)
        .arg(proc)
        .env_clear()
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .kill_on_drop(true)
        .spawn()?;
    let mut line = String::new();
    BufReader::new(reader).read_line(&mut line)?;
    if line == "\n" { Ok(child) } else { Err(io::Error::other(format!("{NAME} exited: {}", line.trim()))) }
}

/// Runs as PID 1. Mounts the PID namespace's `/proc`, because only a process in that namespace can mount it, and prints an empty line to
/// report success. Then reaps orphans until standard input closes. Standard input also closes if the lab is killed.
///
/// # Errors
/// If the lab did not start this process, or the mount fails.
pub fn run(arguments: &[String]) -> Result<String, String> {
    let ([proc], 1) = (arguments, std::process::id()) else {
        return Err(format!("{NAME} is internal to lab --network\n"));
    };
    // The mount is read-only, because most of /proc/sys is shared with the host.
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), proc.as_str(), Some("proc"), flags, None::<&str>)
        .map_err(|error| format!("failed to mount /proc: {error}\n"))?;
    thread::spawn(|| {
        loop {
            if wait().is_err() {
                thread::sleep(REAP_INTERVAL);
            }
        }
    });
    writeln!(io::stdout())
        .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()))
        .map_err(|error| format!("lost the connection to the lab: {error}\n"))?;
    Ok(String::new())
}
