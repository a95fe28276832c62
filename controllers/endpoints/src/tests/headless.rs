//! The label `service.kubernetes.io/headless`, which makes proxies ignore a slice.

use rstest::rstest;
use service_api::keys;
use service_client::objects::{MetaWire, Pair};

use super::objects::{only_slice, touch};
use super::server::{Sim, pod, service};

fn sim_with_service(cluster_ip: &str, has_pod: bool) -> Sim {
    let mut sim = Sim::new(100);
    if has_pod {
        sim.pod(pod("p1", "web", "10.1.0.1"));
    }
    let mut web = service("web", "web");
    web.spec.cluster_ip = cluster_ip.into();
    sim.service(web);
    sim.settle();
    sim
}

/// Whether the slice and the Endpoints object have the label.
fn labelled(sim: &Sim) -> [bool; 2] {
    [&only_slice(sim, "web").metadata, &sim.endpoints["web"].metadata]
        .map(|metadata| metadata.labels.0.iter().any(|Pair(key, _)| key == keys::HEADLESS))
}

fn set_label(metadata: &mut MetaWire, is_labelled: bool) {
    metadata.labels.0.retain(|Pair(key, _)| key != keys::HEADLESS);
    metadata.labels.0.extend(is_labelled.then(|| Pair(keys::HEADLESS.into(), String::new())));
}

#[rstest]
fn a_service_that_waits_for_its_cluster_ip_is_not_labelled(#[values(true, false)] has_pod: bool) {
    let mut sim = sim_with_service("", has_pod);
    assert_eq!(labelled(&sim), [false, false]);

    sim.change_service("web", |service| service.spec.cluster_ip = "10.96.0.7".into());
    assert_eq!(sim.settle(), 0, "assigning the cluster IP causes no write");
}

#[rstest]
fn a_wrong_label_is_repaired(
    #[values("10.96.0.7", "None")] cluster_ip: &str,
    #[values(true, false)] has_pod: bool,
    #[values(true, false)] is_found_at_start: bool,
) {
    let is_headless = cluster_ip == "None";
    let mut sim = sim_with_service(cluster_ip, has_pod);
    let (mut slice, mut endpoints) = (only_slice(&sim, "web").clone(), sim.endpoints["web"].clone());
    let name = slice.metadata.name.clone();
    set_label(&mut slice.metadata, !is_headless);
    set_label(&mut endpoints.metadata, !is_headless);
    sim.put_slice_as_other_client(slice);
    sim.put_endpoints_as_other_client(endpoints);
    if is_found_at_start {
        sim.restart();
    } else {
        touch(&mut sim, "web");
    }

    assert_eq!(sim.settle(), 2, "the slice and the Endpoints are written");
    assert_eq!(labelled(&sim), [is_headless, is_headless]);
    assert_eq!(only_slice(&sim, "web").metadata.name, name, "the slice is updated in place");
}
