//! Runs child processes. The output of each process goes to a file, and the process is killed when its handle is dropped.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

/// How long a process may take to exit after SIGTERM.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// A failure of a child process.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The process cannot be started or waited for.
    #[error("{program}: {source}")]
    Io {
        /// The command line.
        program: String,
        /// The cause.
        source: io::Error,
    },
    /// The process exited before it was ready.
    #[error("{program} exited with {status}:\n{output}")]
    Ended {
        /// The command line.
        program: String,
        /// Its exit status.
        status: ExitStatus,
        /// The output of the process.
        output: String,
    },
    /// The process does not become ready.
    #[error("{program} is not ready: {reason}\n{output}")]
    NotReady {
        /// The command line.
        program: String,
        /// Why the last readiness check failed.
        reason: String,
        /// The output of the process.
        output: String,
    },
    /// The process keeps running although it should have exited.
    #[error("{program} did not exit within {} s:\n{output}", GRACE_PERIOD.as_secs())]
    Stuck {
        /// The command line.
        program: String,
        /// The output of the process.
        output: String,
    },
}

/// Removes the inherited `SCM_*` variables, such as `SCM_DATA_DIR`, from a command's environment. Variables that were set explicitly on the
/// command stay.
pub fn clear_settings(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let explicit =
            command.as_std().get_envs().any(|(explicit_name, _)| explicit_name == name.as_os_str());
        if name.to_string_lossy().starts_with("SCM_") && !explicit {
            command.env_remove(name);
        }
    }
    command
}

/// Returns a command that does not inherit the `SCM_*` variables.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    clear_settings(&mut command);
    command
}

/// Whether a thread of the process is running, is paused, or waits for a CPU or a disk. This is always false without Linux's `/proc`.
pub(crate) fn is_busy(process_id: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{process_id}/task")) else { return false };
    threads.flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the thread's name, which is in parentheses.
        stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(['R', 'T', 'D']))
    })
}

/// Concurrent tests have more connections to their servers than the usual soft limit of 1,024 allows.
fn raise_limit_on_open_files() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but rejects a soft limit above 10,240.
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum.or(Some(10_240)), ..limit })?)
}

/// A running process; killed when dropped.
#[derive(Debug)]
pub struct Process {
    program: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts a command whose output goes to a file.
    pub fn start(mut command: Command, log: &Path) -> Result<Self, ProcessError> {
        let program = format!("{:?}", command.as_std());
        let failed = |source| ProcessError::Io { program: program.clone(), source };
        raise_limit_on_open_files().map_err(failed)?;
        let file = File::create(log).map_err(failed)?;
        let stderr_file = file.try_clone().map_err(failed)?;
        clear_settings(&mut command).stdin(Stdio::null()).stdout(file).stderr(stderr_file).kill_on_drop(true);
        let child = command.spawn().map_err(failed)?;
        Ok(Self { program, child, log: log.to_owned() })
    }

    /// Returns the process ID, or `None` once the process has exited.
    pub fn id(&self) -> Option<u32> {
        self.child.id()
    }

    /// Returns the output that the process has written so far. A daemon writes its log on another thread, so this first waits until that
    /// thread is idle.
    pub fn output(&self) -> String {
        let is_logging = || {
            let threads = self.child.id().and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
            let mut states = threads
                .into_iter()
                .flatten()
                .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
            states.any(|state| state.contains("(log) R") || state.contains("(log) D"))
        };
        for _ in (0..1000).take_while(|_| is_logging()) {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        std::fs::read_to_string(&self.log).unwrap_or_else(|error| format!("(no output: {error})"))
    }

    /// Fails if the process has exited.
    pub fn check_running(&mut self) -> Result<(), ProcessError> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                Err(ProcessError::Ended { program: self.program.clone(), status, output: self.output() })
            }
            Err(source) => Err(ProcessError::Io { program: self.program.clone(), source }),
        }
    }

    /// Builds the error for a process that does not become ready.
    pub fn not_ready(&self, reason: impl Into<String>) -> ProcessError {
        ProcessError::NotReady { program: self.program.clone(), reason: reason.into(), output: self.output() }
    }

    /// Sends the process a signal, given by name (`STOP`, `CONT`). This uses the shell's built-in `kill`, so procps is not needed.
    pub async fn signal(&self, name: &str) -> Result<(), ProcessError> {
        let failed = |source| ProcessError::Io { program: self.program.clone(), source };
        if let Some(id) = self.child.id() {
            let script = format!("kill -s {name} {id}");
            Command::new("sh").args(["-c", &script]).status().await.map_err(failed)?;
        }
        Ok(())
    }

    /// Waits for the process to exit, and returns its status and output.
    pub async fn ended(mut self) -> Result<(ExitStatus, String), ProcessError> {
        match timeout(GRACE_PERIOD, self.child.wait()).await {
            Ok(Ok(status)) => Ok((status, self.output())),
            Ok(Err(source)) => Err(ProcessError::Io { program: self.program.clone(), source }),
            Err(_) => Err(ProcessError::Stuck { program: self.program.clone(), output: self.output() }),
        }
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub async fn kill(mut self) -> Result<(), ProcessError> {
        self.child.kill().await.map_err(|source| ProcessError::Io { program: self.program.clone(), source })
    }

    /// Sends the process SIGTERM and waits for it to exit.
    pub async fn terminate(mut self) -> Result<ExitStatus, ProcessError> {
        self.signal("TERM").await?;
        let failed = |source| ProcessError::Io { program: self.program.clone(), source };
        match timeout(GRACE_PERIOD, self.child.wait()).await {
            Ok(status) => status.map_err(failed),
            Err(_) => Err(ProcessError::Stuck { program: self.program.clone(), output: self.output() }),
        }
    }
}
