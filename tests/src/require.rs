//! Checks the prerequisites of `#[ignore]` tests. If a prerequisite is missing, the test fails instead of being skipped.

use std::process::Command;

/// Requires these programs on `PATH`.
///
/// # Panics
/// If a program is missing.
pub fn programs(names: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for name in names {
        let found = std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
        assert!(found, "this test needs {name} on PATH; run it with hack/test-real.sh");
    }
}

/// The value of a required environment variable.
///
/// # Panics
/// If it is unset or empty.
pub fn variable(name: &str) -> String {
    let value = std::env::var(name).unwrap_or_default();
    assert!(!value.is_empty(), "this test needs ${name}; run it with hack/test-real.sh");
    value
}

/// Moves the calling thread, and every thread and process that it starts later, into new network and mount namespaces.
/// The links, routes, mounts and `ip netns` namespaces that the test creates then disappear when it ends, even if it is killed.
///
/// Call this function at the start of a test, and give the test a single-threaded runtime.
///
/// # Panics
/// If the test does not run as root on Linux.
pub fn private_namespaces() {
    programs(&["ip", "mount"]);
    let entered = unshare();
    assert!(entered.is_ok(), "this test needs root on Linux: {entered:?}");
    let script = "set -e; mount --make-rprivate /; ip link set lo up
        for dir in /run/netns /run/service-controller-manager-lab; do mkdir -p $dir; mount -t tmpfs tmpfs $dir; done";
    let output = Command::new("sh").args(["-c", script]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{script}: {output:?}");
}

#[cfg(target_os = "linux")]
#[allow(deprecated, reason = "unsound only with UnshareFlags::FILES")]
fn unshare() -> std::io::Result<()> {
    use rustix::thread::UnshareFlags;
    Ok(rustix::thread::unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS)?)
}

#[cfg(not(target_os = "linux"))]
fn unshare() -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
