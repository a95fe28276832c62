//! Tests that need a distribution's kernel, with IPVS and loadable modules. `hack/guest.sh` runs them one at a time in a virtual
//! machine, the guest.

mod boot;
mod flows;
mod ipvs;

/// These tests load and unload modules, so they must not run on a developer's own kernel.
fn require_guest() {
    service_tests::require::variable("DISPOSABLE_KERNEL");
}

/// Waits until `holds` returns true. It polls slowly, because each check is expensive on the guest's emulated CPU. Sleeping is cheap,
/// because the virtual machine skips idle time.
async fn until(what: &str, holds: impl Fn() -> bool) {
    service_tests::eventually::eventually(what, async || {
        if holds() {
            return Some(());
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        None
    })
    .await;
}
