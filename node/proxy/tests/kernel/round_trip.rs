//! Tests the netlink encoder against the kernel, with Services as large as the API allows. The table that is read back must equal the plan.

use std::{collections::BTreeSet, net::IpAddr, ops::Range, time::Instant};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use rstest::rstest;
use serde_json::{Value, json};
use service_api::address::Family;
use service_proxy::{
    endpoint::{EndpointAddress, ServiceKey},
    nft::{inspect::service_endpoints, model::Key},
    plan::RuleLayout::{self, KubeProxy, Shared},
    track::{Touched, WatchEvent},
};

use crate::{
    namespace::Namespace,
    proxy::{
        BOTH_FAMILIES, assert_programmed, change_and_sync, delete_unused_chains, open_syncer, start_syncer,
        sync_until_idle,
    },
    scene::Fixture,
};

/// A dual-stack Service in which every third endpoint is local.
#[derive(Debug, Clone)]
struct TestService {
    number: u16,
    /// The length of each name: the namespace, the Service name and the port names.
    name_length: usize,
    ports: u16,
    endpoints: Range<u16>,
    /// More fields of the spec.
    spec: Value,
}

fn address(family: Family, network: u8, host: u16) -> IpAddr {
    let [high, low] = host.to_be_bytes();
    match family {
        Family::V4 => [10, network, high, low].into(),
        Family::V6 => {
            [0xfd00, 0x1111, 0x2222, 0x3333, 0x4444, 0x5555, 0x6600 + u16::from(network), 0x1000 + host]
                .into()
        }
    }
}

impl TestService {
    fn random(number: u16, rng: &mut StdRng) -> Self {
        // Each pair is a number of ports and a number of endpoints.
        let (ports, count) = *[(1, 0), (1, 1), (3, 2), (3, 3), (2, 17), (1, 33), (30, 0), (30, 1), (1, 70)]
            .choose(rng)
            .unwrap();
        let (first, timeout) = (rng.random_range(0..3), *[1, 86_400].choose(rng).unwrap());
        let mut pick = |choices: [&'static str; 2]| choices[rng.random_range(0..2)];
        let spec = json!({
            "internalTrafficPolicy": pick(["Cluster", "Local"]), "externalTrafficPolicy": pick(["Cluster", "Local"]),
            "sessionAffinity": pick(["None", "ClientIP"]), "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": timeout}},
            // Several Services compete for these addresses, and one of the addresses is the cluster IP of another Service.
            "externalIPs": [pick(["192.0.2.1", "10.96.0.1"]), pick(["2001:db8::1", "2001:db8::2"])],
            "loadBalancerSourceRanges": [pick(["0.0.0.0/0", "10.0.0.0/9"]), "255.255.255.255/32", pick(["fd00::/7", "1.0.0.0/8"])],
        });
        Self {
            number,
            name_length: [1, 45, 50, 63][usize::from(number % 4)],
            ports,
            endpoints: first..first + count,
            spec,
        }
    }

    fn name(&self, number: u16) -> String {
        format!("{number:x>width$}", width = self.name_length)
    }

    fn set_service(&self, fixture: &mut Fixture) -> Touched {
        let name = self.name(self.number);
        let protocols = ["TCP", "UDP", "SCTP"].into_iter().cycle();
        let ports: Vec<Value> = (0..self.ports).zip(protocols).map(|(port, protocol)| {
            json!({"name": self.name(port), "protocol": protocol, "port": u16::MAX - port, "nodePort": 30_000 + self.number * 100 + port})
        }).collect();
        let mut spec = self.spec.clone();
        (spec["type"], spec["ports"]) = (json!("LoadBalancer"), json!(ports));
        spec["clusterIPs"] = json!(BOTH_FAMILIES.map(|family| address(family, 96, self.number)));
        let service = json!({"metadata": {"namespace": name, "name": name}, "spec": spec,
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}]}}});
        let mut touched =
            fixture.cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
        for (family, kind) in BOTH_FAMILIES.into_iter().zip(["IPv4", "IPv6"]) {
            let endpoint = |n| json!({"addresses": [address(family, 244, n)], "nodeName": if n % 3 == 0 { "one" } else { "two" }});
            let slice = json!({"metadata": {"namespace": name, "name": kind, "labels": {"kubernetes.io/service-name": name}},
                "addressType": kind, "ports": ports, "endpoints": self.endpoints.clone().map(endpoint).collect::<Vec<_>>()});
            touched.services.extend(
                fixture.cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap())).services,
            );
        }
        touched
    }

    fn delete(&self, fixture: &mut Fixture) -> Touched {
        let service =
            json!({"metadata": {"namespace": self.name(self.number), "name": self.name(self.number)}});
        fixture
            .cluster
            .on_service(WatchEvent::Deleted(serde_json::from_value(service["metadata"].clone()).unwrap()))
    }

    /// Checks the cluster IPs and node ports element by element, without using the planner or the rules' digests.
    fn assert_in_kernel(&self, namespace: &Namespace) {
        let key = ServiceKey::new(&self.name(self.number), &self.name(self.number));
        let mut checked = 0;
        for frontend in namespace.enter(|| service_endpoints(None, &key, &BOTH_FAMILIES).unwrap()) {
            let expected_endpoints = |port, local: bool| -> BTreeSet<EndpointAddress> {
                let chosen = self.endpoints.clone().filter(|n| !local || n % 3 == 0);
                chosen.map(|n| EndpointAddress { ip: address(frontend.family, 244, n), port }).collect()
            };
            let wanted = match frontend.key {
                Key::AddressAndPort(ip, _, port) if ip == address(frontend.family, 96, self.number) => {
                    (expected_endpoints(port, self.spec["internalTrafficPolicy"] == "Local"), None)
                }
                Key::Port(_, node_port) => {
                    let port = u16::MAX - node_port % 100;
                    let local = self.spec["externalTrafficPolicy"] == "Local" && !self.endpoints.is_empty();
                    (expected_endpoints(port, false), local.then(|| expected_endpoints(port, true)))
                }
                _ => continue,
            };
            assert!((frontend.endpoints, frontend.external) == wanted, "{:?} of {self:?}", frontend.key);
            checked += 1;
        }
        assert_eq!(checked, 4 * self.ports, "{self:?}");
    }
}

#[rstest]
#[case::longest_names_with_affinity(1, 63, 1, 256, "ClientIP")]
#[case::long_names_with_affinity(1, 58, 1, 300, "ClientIP")]
#[case::most_ports(6, 63, 100, 1, "None")]
#[case::longest_comments(6, 63, 100, 0, "None")]
#[case::many_endpoints(1, 63, 1, 2500, "None")]
#[ignore = "needs root, ip and nft"]
fn services_at_the_limits_of_the_api_are_programmed(
    #[case] services: u16,
    #[case] name_length: usize,
    #[case] ports: u16,
    #[case] endpoints: u16,
    #[case] affinity: &str,
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    let (namespace, mut fixture) = (Namespace::new(), Fixture::new());
    let test_service = |number| TestService {
        number,
        name_length,
        ports,
        endpoints: 0..endpoints,
        spec: json!({"sessionAffinity": affinity}),
    };
    for number in 0..services {
        test_service(number).set_service(&mut fixture);
    }
    start_syncer(&namespace, layout, &fixture);
    assert_programmed(&namespace, layout, &fixture);
    test_service(services - 1).assert_in_kernel(&namespace);
    // Services without endpoints have the longest element comments, so check that `nft` can load the listing again.
    if endpoints == 0 {
        Namespace::new().load(&namespace.run("nft", &["list", "ruleset"]));
    }
}

/// Set `ROUND_TRIP_SEEDS` for a longer run.
#[rstest]
#[ignore = "needs root, ip and nft"]
fn the_kernel_matches_the_plan_after_random_changes_and_restarts(
    #[values(KubeProxy, Shared)] layout: RuleLayout,
) {
    for seed in 0..std::env::var("ROUND_TRIP_SEEDS").map_or(1, |text| text.parse().unwrap()) {
        let mut rng = StdRng::seed_from_u64(seed);
        let (namespace, mut fixture) = (Namespace::new(), Fixture::new());
        let mut syncer = start_syncer(&namespace, layout, &fixture);
        for round in 0..30 {
            let [test_service, other] =
                [(); 2].map(|()| TestService::random(rng.random_range(0..4), &mut rng));
            println!("seed {seed}, round {round}");
            match rng.random_range(0..8) {
                0 => drop(change_and_sync(&mut syncer, &mut fixture, |fixture| other.delete(fixture))),
                1 => delete_unused_chains(&mut syncer),
                // The next change happens while no proxy runs.
                2 | 3 => syncer = open_syncer(&namespace, layout),
                4 => {
                    start_syncer(&namespace, if layout == Shared { KubeProxy } else { Shared }, &fixture);
                    syncer = open_syncer(&namespace, layout);
                }
                _ => syncer.touch(&other.set_service(&mut fixture), fixture.inputs()),
            }
            syncer.touch(&test_service.set_service(&mut fixture), fixture.inputs());
            sync_until_idle(&mut syncer, &fixture, Instant::now());
            test_service.assert_in_kernel(&namespace);
            assert_programmed(&namespace, layout, &fixture);
        }
    }
}
