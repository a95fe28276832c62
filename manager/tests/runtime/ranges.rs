//! Tests which IPAddresses block the deletion of a ServiceCIDR.

use std::net::IpAddr;

use service_allocation::servicecidr::addresses::service_address;
use service_allocation::servicecidr::plan::{GRACE, Hold, Range, hold};
use service_api::keys;
use service_client::objects::{IpAddressWire, MetaWire, Pair, Pairs};

#[test]
fn only_managed_addresses_block_the_deletion_of_a_range() {
    // An IPAddress counts as managed only if its IP family label matches its address.
    for (family, is_blocked) in [(Some("IPv4"), true), (Some("IPv6"), false), (None, false)] {
        let range = Range {
            name: "extra".into(),
            prefixes: vec!["10.97.0.0/24".parse().unwrap()],
            deleted: Some(1_893_456_000),
        };
        let ip: IpAddr = "10.97.0.7".parse().unwrap();
        let mut labels =
            vec![Pair(keys::IPADDRESS_MANAGED_BY.to_owned(), keys::IPADDRESS_MANAGER.to_owned())];
        labels.extend(family.map(|family| Pair(keys::IP_FAMILY.to_owned(), family.to_owned())));
        let metadata = MetaWire { name: ip.to_string(), labels: Pairs(labels), ..MetaWire::default() };
        let addresses =
            service_address(&IpAddressWire { metadata, ..IpAddressWire::default() }).into_iter().collect();
        // `hold` returns the reason to keep the deleted range, or `Hold::Free`. The last argument is the current time, an hour after the
        // deletion.
        let found = hold(&range, std::slice::from_ref(&range), &addresses, GRACE, 1_893_459_600.0);
        assert_eq!(found != Hold::Free, is_blocked, "{family:?}: {found:?}");
    }
}
