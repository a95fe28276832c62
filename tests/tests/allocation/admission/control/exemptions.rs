//! Counts the *exemptions*: differences from a bare kube-apiserver that the module `oracle` accepts. Their number is limited, so that a
//! regression cannot hide among them.

/// Why a request may fail although the bare server accepts it, or get a value on the wrong side of a pool's boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exemption {
    /// The pool may have been full, and it forbids fallback.
    RejectedByFullPool,
    /// The pool may have been full, and it allows fallback.
    FallbackFromFullPool,
    /// kube-apiserver had leaked the Service's reserved value.
    LostReservation,
    /// A replica was killed, so kube-apiserver chose the value itself, and our validating webhook rejected that value.
    RejectedInOutage,
    /// A replica was killed, so kube-apiserver chose the value itself, and that value was stored.
    MisplacedInOutage,
    /// kube-apiserver took over a second to free one of the pool's last ports.
    SlowRelease,
    /// A replica died while it rejected an update, and the leaked value was chosen again.
    LostRejection,
    /// A replica died before it responded, and the values that it had claimed looked leaked.
    LostChoice,
}

/// How many requests may need each exemption in 100 seeds.
///
/// The counts vary with the timing, so the first five ceilings are about twice the measured counts. The last three exemptions are faults of
/// the webhook that rarely occur in a run.
const CEILINGS: [(Exemption, usize); 8] = [
    (Exemption::RejectedByFullPool, 30),
    (Exemption::FallbackFromFullPool, 100),
    (Exemption::LostReservation, 45),
    (Exemption::RejectedInOutage, 40),
    (Exemption::MisplacedInOutage, 60),
    (Exemption::SlowRelease, 2),
    (Exemption::LostRejection, 2),
    (Exemption::LostChoice, 2),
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
