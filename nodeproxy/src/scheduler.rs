//! How a new connection is assigned to one of a Service's endpoints. Pure.

use std::fmt;

use ring::digest::{SHA256, digest};

use crate::{endpoint::Place, names::Name};

/// The Service annotation that selects a [`Scheduler`].
pub const SCHEDULER_ANNOTATION: &str = "service-control-plane.io/scheduler";
/// The number of buckets into which client addresses are hashed. Like the seed and the weights, it must be the same in every
/// release, or nodes would disagree during an upgrade.
const BUCKETS: u64 = 1024;
/// The seed of the kernel's hash. Without one, the kernel would choose a random seed on each node.
pub(crate) const SEED: u32 = 0x5ca1_ab1e;

/// How a new connection is assigned to an endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scheduler {
    /// Uniformly at random.
    #[default]
    Random,
    /// In turn. Each node counts for each Service port.
    RoundRobin,
    /// By the client's address, with the same result on every node.
    SourceHash,
}

impl Scheduler {
    /// Reads a value of [`SCHEDULER_ANNOTATION`].
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Random, Self::RoundRobin, Self::SourceHash].into_iter().find(|of| of.to_string() == text)
    }

    /// The values of the map from the number that the kernel draws to an endpoint.
    ///
    /// Hashing gives each bucket to the target with the highest weight for it (rendezvous hashing). A weight depends only on the
    /// bucket and the target's `identity`, so adding or removing a target moves no bucket between the others.
    fn slots<T>(self, targets: &[T], identity: impl Fn(&T) -> String) -> Vec<&T> {
        if self != Self::SourceHash || targets.len() < 2 {
            return targets.iter().collect();
        }
        let seed = |target| {
            let hash = digest(&SHA256, identity(target).as_bytes());
            hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
        };
        let seeded: Vec<(u64, &T)> = targets.iter().map(|target| (seed(target), target)).collect();
        let winner = |bucket| seeded.iter().max_by_key(|(seed, _)| weight(*seed, bucket));
        (0..BUCKETS).filter_map(winner).map(|(_, target)| *target).collect()
    }

    /// The slots of a map of endpoints. Only their addresses are hashed, so a client reaches the same pod on all ports.
    pub(crate) fn endpoint_slots(self, endpoints: &[Place]) -> Vec<&Place> {
        self.slots(endpoints, |endpoint| endpoint.ip.to_string())
    }

    /// The slots of a map of endpoint chains, which a Service with session affinity has.
    pub(crate) fn chain_slots(self, chains: &[Name]) -> Vec<&Name> {
        self.slots(chains, ToString::to_string)
    }
}

/// Output number `bucket` of the generator `SplitMix64`.
const fn weight(seed: u64, bucket: u64) -> u64 {
    let mut bits = seed.wrapping_add(bucket.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

impl fmt::Display for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Random => "random",
            Self::RoundRobin => "round-robin",
            Self::SourceHash => "source-hash",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashing_is_roughly_even_and_a_removal_moves_only_the_buckets_of_that_endpoint() {
        for network in 0..10 {
            let all: Vec<_> = (1..=10).map(|n| Place { ip: [10, network, 0, n].into(), port: 80 }).collect();
            let before = Scheduler::SourceHash.endpoint_slots(&all);
            for removed in &all {
                let buckets = before.iter().filter(|endpoint| **endpoint == removed).count();
                assert!((65..145).contains(&buckets), "{removed} has {buckets} buckets");
                let rest: Vec<_> = all.iter().copied().filter(|endpoint| endpoint != removed).collect();
                let after = Scheduler::SourceHash.endpoint_slots(&rest);
                assert!(before.iter().zip(after).all(|(old, new)| *old == removed || *old == new));
            }
        }
    }
}
