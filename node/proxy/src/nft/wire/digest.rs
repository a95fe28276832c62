//! A digest of the contents of a rule's anonymous sets, which is stored in the rule's user data.
//!
//! Reading anonymous sets is slow, because the kernel searches all sets by name for each requested set. The digest avoids these reads.
//! An anonymous set cannot change while its rule exists, so a rule with the expected digest still has the elements that were written.

use ring::digest::{Context, SHA256};
use service_netlink::expressions::RawVerdict;

use super::{
    elements::RawElement,
    expr::{AnonymousKey, LoweredRule},
};

/// The length of a digest in bytes. It is long enough that two rules of a table never collide by chance.
pub(crate) const LENGTH: usize = 16;

/// Returns the digest of a rule's anonymous sets, or `None` if the rule has no anonymous set.
pub(super) fn digest(rule: &LoweredRule) -> Option<[u8; LENGTH]> {
    if rule.sets.is_empty() {
        return None;
    }
    let mut context = Context::new(&SHA256);
    for set in &rule.sets {
        let kind = match set.key {
            AnonymousKey::Destinations => 0,
            AnonymousKey::Chains => 1,
            AnonymousKey::Addresses => 2,
        };
        context.update(&[kind]);
        hash_with_length(&mut context, &set.elements.len().to_be_bytes());
        for element in &set.elements {
            hash_element(&mut context, element);
        }
    }
    context.finish().as_ref().get(..LENGTH)?.try_into().ok()
}

fn hash_element(context: &mut Context, element: &RawElement) {
    hash_with_length(context, &element.key);
    hash_with_length(context, &[u8::from(element.is_range_end)]);
    hash_with_length(context, element.data.as_deref().unwrap_or_default());
    let (kind, chain) = match &element.map_verdict {
        None => (0, None),
        Some(RawVerdict::Drop) => (1, None),
        Some(RawVerdict::Jump(chain)) => (2, Some(chain)),
        Some(RawVerdict::Goto(chain)) => (3, Some(chain)),
        Some(RawVerdict::Accept | RawVerdict::Other(_)) => (4, None),
    };
    context.update(&[kind]);
    hash_with_length(context, chain.map_or(&[], |chain| chain.as_bytes()));
}

/// Hashes the length and then the bytes, so that the boundaries between parts are unambiguous.
fn hash_with_length(context: &mut Context, bytes: &[u8]) {
    context.update(&bytes.len().to_be_bytes());
    context.update(bytes);
}

#[cfg(test)]
mod tests {
    use ipnet::IpNet;
    use service_api::address::Family;

    use super::*;
    use crate::{
        nft::{
            model::{Rule, Side, Statement},
            wire::expr::lower,
        },
        scheduler::Scheduler,
    };

    fn digest_of_networks(nets: &[&str]) -> Option<[u8; LENGTH]> {
        let nets: Vec<IpNet> = nets.iter().map(|net| net.parse().unwrap()).collect();
        let statement = Statement::AddressIn { side: Side::Source, negated: false, nets };
        digest(&lower(&Rule::new([statement]), Family::V4, Scheduler::Random))
    }

    #[test]
    fn different_set_contents_have_different_digests() {
        assert_eq!(digest_of_networks(&["10.0.0.0/8"]), None, "one network needs no set");
        let two = digest_of_networks(&["10.0.0.0/8", "192.168.0.0/16"]);
        assert!(two.is_some());
        assert_eq!(two, digest_of_networks(&["10.0.0.0/8", "192.168.0.0/16"]));
        assert_ne!(two, digest_of_networks(&["10.0.0.0/8", "192.168.0.0/17"]));
        assert_ne!(two, digest_of_networks(&["10.0.0.0/8", "192.168.0.0/16", "172.16.0.0/12"]));
    }
}
