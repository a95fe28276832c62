//! The text of a replica's annotation in the Lease, and the choice of which claims to omit if they do not all fit.
//!
//! A *claim* lists the values that the webhook has admitted for one request. It reserves those values until the API server has stored the
//! Service. The replicas share their claims through one Lease.

use std::cmp::Reverse;

use foldhash::HashMap;
use service_allocators::ServiceKey;

use super::claim::{Claim, Millis};
use crate::ledger::LedgerCache;

/// Once the annotation reaches this size, further claims are omitted. All annotations of an object together are limited to 256 KiB.
const MAX_BYTES: usize = 16 * 1024;
/// The first line of an annotation that omits the claim of a request in flight.
pub(super) const INCOMPLETE: &str = "incomplete\n";

/// Lists claims, one on each line.
///
/// If an update of a Service claims an address, that claim is exempt from the size limit. If it were omitted, two Services could be
/// stored with the same address. Omitting any other claim can at worst make a request fail.
pub(super) fn text<'a>(claims: impl Iterator<Item = &'a Claim>, cache: &LedgerCache, now: Millis) -> String {
    let mut claims: Vec<&Claim> = claims.collect();
    claims.sort_by_key(|claim| (Reverse(claim.at), &claim.values));
    let (essential, others): (Vec<_>, Vec<_>) =
        claims.into_iter().partition(|claim| claim.may_hold_address_of_update(now));
    let (current, expired): (Vec<_>, Vec<_>) = others.into_iter().partition(|claim| claim.is_current(now));

    let mut text = String::new();
    for claim in current.into_iter().chain(round_robin_by_service(expired)) {
        if text.len() < MAX_BYTES {
            text.push_str(&line(claim));
        } else if claim.is_in_flight(cache, now) {
            text.insert_str(0, INCOMPLETE);
            break;
        }
    }
    text.extend(essential.into_iter().map(line));
    text
}

fn line(claim: &Claim) -> String {
    format!("{claim}\n")
}

/// Takes the first claim of each Service, then the second, and so on. A Service with many claims then displaces only its own claims.
fn round_robin_by_service(claims: Vec<&Claim>) -> impl Iterator<Item = &Claim> {
    let mut counts: HashMap<&ServiceKey, usize> = HashMap::default();
    let mut turns = Vec::new();
    for claim in claims {
        let count = counts.entry(&claim.service).or_default();
        turns.push((*count, claim));
        *count += 1;
    }
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, claim)| claim)
}
