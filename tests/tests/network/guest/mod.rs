//! Tests that need a distribution's kernel, with IPVS and loadable modules. `hack/guest.sh` runs them one at a time.

mod boot;
mod flows;
mod ipvs;

/// These tests load and unload modules, so they must not run on a developer's own kernel.
fn require_guest() {
    service_tests::require::variable("DISPOSABLE_KERNEL");
}

/// Waits until `holds` returns true. It polls slowly, because the guest's CPU is emulated: each check is expensive, but idle time is
/// skipped.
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
