//! The sandbox of a container. Every process in a pod is started through this module.
//!
//! A container's command, its probes and `kubectl exec` share one root directory ([`root`]) and one set of mount, PID, IPC and UTS
//! namespaces. The directory and the namespaces are created when the container's first command starts. They protect the host from
//! accidents, but are not a security boundary.

pub mod init;
mod mounts;
mod root;

use std::{fs::File, io, sync::Arc};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::statvfs::fstatvfs,
    unistd::sethostname,
};
use rustix::{
    io::Errno,
    thread::{CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities},
};
use tokio::{
    process::{Child, Command},
    sync::OnceCell,
};
use tokio_util::sync::CancellationToken;

use crate::{namespace::Namespace, upload::Uploads};

const MAX_HOSTNAME_LENGTH: usize = 63;
/// The entries of `/proc/thread-self/ns` that a command joins, in addition to its pod's network.
const NAMESPACES: [&str; 4] = ["mnt", "pid_for_children", "ipc", "uts"];
/// The capabilities that commands keep. They affect only the sandbox and the pod's network. Tools such as `conntrack` need `NET_ADMIN`.
const CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::NET_ADMIN)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::NET_RAW);

/// The environment in which a container's commands run.
#[derive(Debug, Clone)]
pub(crate) struct CommandContext {
    /// The pod's network namespace.
    pub(crate) namespace: Namespace,
    /// The pod's host name.
    pub(crate) host: String,
    /// The content of `/etc/resolv.conf`, or `None` to use the host's file.
    pub(crate) resolver: Option<String>,
    /// The image of the container.
    pub(crate) image: String,
    /// The container's environment variables.
    pub(crate) environment: Vec<(String, String)>,
    /// The container's files and processes.
    pub(crate) sandbox: Arc<Sandbox>,
    /// The files that were uploaded to the pod.
    pub(crate) uploads: Uploads,
}

/// The files and processes of one run of a container.
#[derive(Debug, Default)]
pub(crate) struct Sandbox {
    handles: OnceCell<Arc<SandboxHandles>>,
    stopped: CancellationToken,
}

/// The open namespaces and root directory of a sandbox.
#[derive(Debug)]
struct SandboxHandles {
    namespaces: Vec<File>,
    root: File,
}

impl Sandbox {
    /// Kills all processes in the sandbox, and prevents new processes from starting.
    pub(crate) fn stop(&self) {
        self.stopped.cancel();
    }

    /// The size of the files that the container has written.
    pub(crate) fn used_bytes(&self) -> Option<u128> {
        let usage = fstatvfs(&self.handles.get()?.root).ok()?;
        let blocks = usage.blocks().saturating_sub(usage.blocks_free());
        Some(u128::from(blocks) * u128::from(usage.fragment_size()))
    }
}

/// Starts a command in a container's sandbox, with the container's environment.
pub(crate) async fn spawn(command_context: CommandContext, mut command: Command) -> io::Result<Child> {
    if command_context.sandbox.stopped.is_cancelled() {
        return Err(io::Error::other("the container has terminated"));
    }
    let handles = command_context
        .sandbox
        .handles
        .get_or_try_init(|| on_own_thread(command_context.clone(), create))
        .await;
    let handles = handles.map(Arc::clone).map_err(|error| {
        io::Error::new(error.kind(), format!("failed to isolate the container from the host: {error}"))
    })?;
    command.env_clear().env("HOME", "/").env("HOSTNAME", &command_context.host);
    command.envs(command_context.environment.clone()).env("PATH", root::search_path(&command_context.image)?);
    // A process group spans PID namespaces, so without its own process group, a command that runs `kill 0` would signal the lab.
    command.current_dir("/").process_group(0);
    on_own_thread(command_context, move |command_context| {
        // A thread cannot change its mount namespace while it shares its root directory with other threads.
        unshare(CloneFlags::CLONE_FS)?;
        for namespace in &handles.namespaces {
            setns(namespace, CloneFlags::empty())?;
        }
        root::add_uploads(&command_context.uploads)?;
        limit_capabilities()?;
        command.spawn()
    })
    .await
}

/// Runs `work` in the pod's network, on a thread that exits afterwards and may therefore change its namespaces.
async fn on_own_thread<T: Send + 'static>(
    command_context: CommandContext,
    work: impl FnOnce(&CommandContext) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::current();
    let task = tokio::task::spawn_blocking(move || {
        command_context.namespace.within(|| {
            let _runtime = runtime.enter();
            work(&command_context)
        })
    });
    task.await.map_err(io::Error::other)?
}

/// Creates the namespaces and the root directory, and leaves the calling thread in them.
fn create(command_context: &CommandContext) -> io::Result<Arc<SandboxHandles>> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
    sethostname(&command_context.host[..command_context.host.len().min(MAX_HOSTNAME_LENGTH)])?;
    let directory = root::assemble(&command_context.image)?;
    // The first child that starts after this call becomes PID 1. `root::assemble` may start busybox, so it must run first.
    unshare(CloneFlags::CLONE_NEWPID)?;
    let init = init::start(&directory.join("proc"))?;
    let namespaces = NAMESPACES.iter().map(|name| File::open(format!("/proc/thread-self/ns/{name}")));
    let namespaces = namespaces.collect::<io::Result<_>>()?;
    root::enter(&directory, command_context.resolver.clone())?;
    let root = File::open("/")?;
    let stopped = command_context.sandbox.stopped.clone();
    tokio::spawn(async move {
        stopped.cancelled().await;
        drop(init);
    });
    Ok(Arc::new(SandboxHandles { namespaces, root }))
}

/// Ensures that programs started by the calling thread get only the capabilities in [`CAPABILITIES`].
fn limit_capabilities() -> io::Result<()> {
    let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
    for capability in all.filter(|capability| !CAPABILITIES.contains(*capability)) {
        match remove_capability_from_bounding_set(capability) {
            // `INVAL` is harmless: it means that the kernel has no capability with this number.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let mut sets = capabilities(None)?;
    sets.inheritable = CapabilitySet::empty();
    Ok(set_capabilities(None, sets)?)
}
