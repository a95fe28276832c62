//! Counts the *exemptions*: accepted differences between a kube-apiserver with our webhook and a *bare* kube-apiserver without it. The
//! number of exemptions is limited, so that a regression cannot hide among them.
//!
//! A value has *leaked* if it is allocated but no Service has it.

/// A reason to accept one of two outcomes:
///
/// - A request fails although the bare server accepts it.
/// - A member of a pool gets a value outside the pool, or another Service gets a value inside the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exemption {
    /// The pool may have been full, and it forbids fallback.
    RejectedByFullPool,
    /// The pool may have been full, and it allows fallback.
    FallbackFromFullPool,
    /// kube-apiserver had leaked the Service's reserved value.
    LeakedReservation,
    /// A webhook replica was killed, so kube-apiserver chose the value itself, and our validating webhook rejected that value.
    RejectedInOutage,
    /// A replica was killed, so kube-apiserver chose the value itself, and that value was stored.
    MisplacedInOutage,
    /// kube-apiserver took over a second to free one of the pool's last ports.
    SlowRelease,
    /// An update leaked a value while a replica was killed. The webhook did not learn of the leak, and later chose that value.
    LeakedInOutage,
    /// A replica died before it responded, so the other replicas treated the values that it had chosen as leaked.
    InterruptedChoice,
    /// A member was created while its namesake still existed. The bare server stored it, because the namesake was deleted in time.
    Duplicate,
}

/// How many requests may need each exemption in 100 seeds.
///
/// The counts vary with the timing, so the first five ceilings are about twice the measured counts. The next three ceilings are low,
/// because their exemptions cover rare failures of the webhook. A fixed script needs the last one twice on each server.
const CEILINGS: [(Exemption, usize); 9] = [
    (Exemption::RejectedByFullPool, 30),
    (Exemption::FallbackFromFullPool, 100),
    (Exemption::LeakedReservation, 45),
    (Exemption::RejectedInOutage, 40),
    (Exemption::MisplacedInOutage, 60),
    (Exemption::SlowRelease, 2),
    (Exemption::LeakedInOutage, 2),
    (Exemption::InterruptedChoice, 2),
    (Exemption::Duplicate, 4),
];

/// Prints how often each exemption was used, and returns a fault for each exemption that exceeds its ceiling.
pub(super) fn report(used: &[Exemption], seeds: usize) -> Vec<String> {
    let mut faults = Vec::new();
    for (exemption, per_hundred) in CEILINGS {
        let count = used.iter().filter(|other| **other == exemption).count();
        let ceiling = per_hundred * seeds.div_ceil(100);
        let line = format!("exemption {exemption:?}: {count} requests, at most {ceiling} allowed");
        println!("{line}");
        if count > ceiling {
            faults.push(line);
        }
    }
    faults
}
