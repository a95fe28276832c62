//! Defines how a new connection is assigned to one of a Service's endpoints, without I/O.

use std::{
    fmt,
    hash::{DefaultHasher, Hash, Hasher as _},
    ops::RangeInclusive,
};

use ring::digest::{SHA256, digest};

use crate::{
    endpoint::EndpointAddress,
    names::{self, Name},
};

/// The number of possible hash values for a client address. Like [`POINTS_PER_ENDPOINT`] and the seed, it must be the same
/// in every release, or nodes would disagree during an upgrade.
const HASH_VALUES: u32 = 1 << 20;
/// How many points each endpoint has in the range of hash values. A client goes to the endpoint with the nearest point.
///
/// More points spread clients more evenly, and cost more kernel memory.
const POINTS_PER_ENDPOINT: u64 = 16;
/// The seed of the kernel's hash. Without a fixed seed, the kernel would choose a random seed on each node.
pub(crate) const SEED: u32 = 0x5ca1_ab1e;

/// How a new connection is assigned to an endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scheduler {
    /// Uniformly at random.
    #[default]
    Random,
    /// In turn. Each node has its own counter for each Service port.
    RoundRobin,
    /// By the client's address, with the same result on every node.
    SourceHash,
}

impl Scheduler {
    /// Reads a value of the annotation [`service_api::keys::SCHEDULER`].
    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::Random, Self::RoundRobin, Self::SourceHash]
            .into_iter()
            .find(|candidate| candidate.to_string() == text)
    }

    fn slots<T>(self, targets: &[T], identity: impl Fn(&T) -> String) -> Slots<'_, T> {
        if self == Self::SourceHash && targets.len() > 1 {
            return Slots::hashed(targets, identity);
        }
        Slots((0..).zip(targets).map(|(number, target)| (number..=number, target)).collect())
    }

    /// Assigns the slots of a map to endpoints. Only the endpoints' IP addresses are hashed, not their ports, so a client reaches the same
    /// pod on all ports.
    pub(crate) fn endpoint_slots(self, endpoints: &[EndpointAddress]) -> Slots<'_, EndpointAddress> {
        self.slots(endpoints, |endpoint| endpoint.ip.to_string())
    }

    /// Like [`Self::endpoint_slots`], for the endpoint chains that a Service with session affinity has.
    pub(crate) fn chain_slots(self, chains: &[Name]) -> Slots<'_, Name> {
        self.slots(chains, |chain| {
            names::endpoint_address(chain).map_or_else(|| chain.to_string(), |ip| ip.to_string())
        })
    }

    /// Chooses the target at which round robin starts. The kernel's counter starts at zero whenever its rule is written, so a fixed
    /// order would send the first connection of every node to the same endpoint. `salt` differs between nodes and between changes.
    pub(crate) fn rotate<T: Hash>(self, targets: &mut [T], salt: u64) {
        if self != Self::RoundRobin || targets.is_empty() {
            return;
        }
        let mut hasher = DefaultHasher::new();
        (salt, &*targets).hash(&mut hasher);
        let start = hasher.finish() % targets.len() as u64;
        targets.rotate_left(usize::try_from(start).unwrap_or(0));
    }
}

/// A map from numbers to targets (endpoints or their chains). The kernel generates a number for each connection and looks it up here. Each
/// slot is a range of numbers. The ranges are in ascending order, start at zero and have no gaps.
#[derive(Debug)]
pub(crate) struct Slots<'a, T>(pub Vec<(RangeInclusive<u32>, &'a T)>);

impl<'a, T> Slots<'a, T> {
    /// Consistent hashing: each target has points that depend only on its `identity`, and a hash value belongs to the nearest point. Adding
    /// or removing a target therefore moves no client between the other targets.
    fn hashed(targets: &'a [T], identity: impl Fn(&T) -> String) -> Self {
        let mut points = Vec::new();
        for (index, target) in targets.iter().enumerate() {
            let hash = digest(&SHA256, identity(target).as_bytes());
            let seed = hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes);
            points.extend((0..POINTS_PER_ENDPOINT).map(|number| (position(seed, number), seed, index)));
        }
        points.sort_unstable();
        points.dedup_by_key(|(position, ..)| *position);
        let mut slots = Vec::new();
        let mut first = 0;
        for (point_index, &(position, _, index)) in points.iter().enumerate() {
            let last = match points.get(point_index + 1) {
                Some(&(_, _, next)) if next == index => continue,
                Some(&(next, ..)) => position.midpoint(next),
                None => HASH_VALUES - 1,
            };
            slots.push((first..=last, &targets[index]));
            first = last + 1;
        }
        Self(slots)
    }

    /// The exclusive upper bound of the number that the kernel generates.
    pub(crate) fn modulus(&self) -> u32 {
        self.0.last().map_or(0, |(range, _)| range.end() + 1)
    }

    /// Whether any slot covers more than one number.
    pub(crate) fn has_ranges(&self) -> bool {
        self.modulus() as usize != self.0.len()
    }
}

/// Returns the `number`-th output of a `SplitMix64` generator that starts at `seed`. The output is reduced to the range of hash values.
const fn position(seed: u64, number: u64) -> u32 {
    let mut bits = seed.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits >> 32) as u32 % HASH_VALUES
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

    fn endpoints(network: u8, count: u8) -> Vec<EndpointAddress> {
        (1..=count).map(|host| EndpointAddress { ip: [10, network, 0, host].into(), port: 80 }).collect()
    }

    /// The targets of 1,024 evenly spaced hash values.
    fn sample<T: Clone>(slots: &Slots<'_, T>) -> Vec<T> {
        let target = |value| slots.0.iter().find(|(range, _)| range.contains(&value)).unwrap().1.clone();
        (0..HASH_VALUES).step_by(1024).map(target).collect()
    }

    #[rstest::rstest]
    fn hashing_is_roughly_even_and_a_removal_moves_only_the_clients_of_that_endpoint(
        #[values(2, 4, 10)] count: u8,
    ) {
        let mut squared_deviations = Vec::new();
        for network in 0..10 {
            let all = endpoints(network, count);
            let slots = Scheduler::SourceHash.endpoint_slots(&all);
            assert!(slots.0.len() <= 16 * all.len());
            let before = sample(&slots);
            for removed in &all {
                let share =
                    before.iter().filter(|endpoint| *endpoint == removed).map(|_| 1.0 / 1024.0).sum::<f64>();
                squared_deviations.push((share * f64::from(count) - 1.0).powi(2));
                let rest: Vec<_> = all.iter().copied().filter(|endpoint| endpoint != removed).collect();
                if rest.len() > 1 {
                    let after = sample(&Scheduler::SourceHash.endpoint_slots(&rest));
                    assert!(before.iter().zip(after).all(|(old, new)| old == removed || *old == new));
                }
            }
        }
        let deviation = (squared_deviations.iter().sum::<f64>() / (10.0 * f64::from(count))).sqrt();
        assert!(deviation < 0.2, "shares deviate by {deviation}");
    }

    #[rstest::rstest]
    #[case("10.0.0.")]
    #[case("fd00::")]
    fn with_affinity_a_client_reaches_the_same_pod_on_every_port(#[case] network: &str) {
        let service = crate::endpoint::ServiceKey::new("demo", "web");
        let endpoints = |port| -> Vec<EndpointAddress> {
            (1..=5)
                .map(|host| EndpointAddress { ip: format!("{network}{host}").parse().unwrap(), port })
                .collect()
        };
        let plain_endpoints = endpoints(80);
        let expected: Vec<_> = sample(&Scheduler::SourceHash.endpoint_slots(&plain_endpoints))
            .iter()
            .map(|endpoint| endpoint.ip)
            .collect();
        for (name, port) in [("http", 80), ("https", 443)] {
            let chain = |endpoint| {
                names::endpoint_base(&service, crate::endpoint::Protocol::Tcp, name, endpoint).into()
            };
            let chains: Vec<Name> = endpoints(port).into_iter().map(chain).collect();
            let reached = sample(&Scheduler::SourceHash.chain_slots(&chains));
            let index = |name| chains.iter().position(|chain| chain == name).unwrap();
            assert_eq!(
                reached.iter().map(|name| plain_endpoints[index(name)].ip).collect::<Vec<_>>(),
                expected
            );
        }
    }
}
