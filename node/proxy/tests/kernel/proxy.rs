//! Helpers that run the proxy's nftables syncer in a network namespace, for a test cluster (a `Fixture`).

use std::time::{Duration, Instant};

use service_api::address::Family;
use service_proxy::{
    endpoint::ServiceKey,
    nft::{
        inspect::{Frontend, service_endpoints},
        netlink::Netlink,
    },
    plan::RuleLayout,
    sync::{Report, Syncer},
    track::Touched,
};

use crate::{namespace::Namespace, scene::Fixture};

pub(crate) const BOTH_FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// A syncer that has not written anything yet.
pub(crate) fn open_syncer(namespace: &Namespace, layout: RuleLayout) -> Syncer<Netlink> {
    Syncer::new(namespace.enter(|| Netlink::open().unwrap()), &BOTH_FAMILIES).with_layout(layout)
}

/// Returns a syncer that has written the rules for the fixture's objects.
pub(crate) fn start_syncer(namespace: &Namespace, layout: RuleLayout, fixture: &Fixture) -> Syncer<Netlink> {
    let mut syncer = open_syncer(namespace, layout);
    sync_until_idle(&mut syncer, fixture, Instant::now());
    syncer
}

/// Does all work that is due, and returns the report without checking it for errors.
pub(crate) fn run_due_work(syncer: &mut Syncer<Netlink>, fixture: &Fixture, now: Instant) -> Report {
    let mut report = Report::default();
    for _ in 0..1000 {
        if !syncer.has_work(now) {
            return report;
        }
        report.merge(syncer.step(fixture.inputs(), now));
    }
    panic!("the syncer does not settle: {report:?}");
}

/// Does all work that is due, and asserts that it succeeds.
pub(crate) fn sync_until_idle(syncer: &mut Syncer<Netlink>, fixture: &Fixture, now: Instant) -> Report {
    let report = run_due_work(syncer, fixture, now);
    assert!(report.stopped.is_none() && report.rejected.is_empty(), "{report:?}");
    report
}

/// Changes the fixture and writes the resulting rules to the kernel.
pub(crate) fn change_and_sync(
    syncer: &mut Syncer<Netlink>,
    fixture: &mut Fixture,
    change: impl FnOnce(&mut Fixture) -> Touched,
) -> Report {
    syncer.touch(&change(fixture), fixture.inputs());
    sync_until_idle(syncer, fixture, Instant::now())
}

/// Deletes the unused chains without waiting for their grace period.
pub(crate) fn delete_unused_chains(syncer: &mut Syncer<Netlink>) {
    syncer.run_overdue_work(Instant::now() + Duration::from_secs(2));
}

/// Asserts that a restarted proxy finds nothing to correct.
pub(crate) fn assert_programmed(namespace: &Namespace, layout: RuleLayout, fixture: &Fixture) {
    let report = sync_until_idle(&mut open_syncer(namespace, layout), fixture, Instant::now());
    assert_eq!(report.steps, 0, "the kernel's table differs from the plan");
}

/// Reads the frontends of the Service `demo/NAME` from the kernel.
pub(crate) fn frontends(namespace: &Namespace, name: &str) -> Vec<Frontend> {
    namespace.enter(|| service_endpoints(None, &ServiceKey::new("demo", name), &BOTH_FAMILIES).unwrap())
}
