//! Tests our proxy on a node that also runs another program, such as a firewall or a network plugin. Our proxy must pass and block the same
//! traffic as kube-proxy in the same mode, or else warn about the difference. A probe is one test connection.
//!
//! The module `guest` tests mode `ipvs`.

mod health_ports;
mod site;
mod warnings;

use std::thread;

use rstest::rstest;

use site::{BLOCKED, Mode, Order, Outcomes, Probe, Site};

/// A program in `programs.sh`.
#[derive(Debug, Clone, Copy)]
struct Program {
    start: &'static str,
    reload: &'static str,
    /// A probe and its expected outcome, which proves that the program is active. It is checked only if the program starts after
    /// kube-proxy.
    effect: (Probe, &'static str),
    /// A known difference from kube-proxy: the affected probes, and the warning that our proxy must log before it takes over.
    difference: Option<(&'static [Probe], &'static str)>,
    /// Whether our proxy, in mode `nftables`, must warn that the `FORWARD` chain drops packets.
    drops_forwarded: bool,
}

const fn program(start: &'static str, effect: (Probe, &'static str)) -> Program {
    Program { start, reload: "save_and_restore", effect, difference: None, drops_forwarded: false }
}

const UFW: Program = Program {
    reload: "ufw reload",
    drops_forwarded: true,
    ..program("start_ufw", (Probe::HostPort, BLOCKED))
};
const FIREWALLD: Program =
    Program { reload: "firewall-cmd --reload", ..program("start_firewalld", (Probe::HostPort, BLOCKED)) };
const PORTMAP: Program = program("start_portmap", (Probe::HostPort, "container sees 192.0.2.2"));
const BAN: Program = program("start_ban", (Probe::NodePort, BLOCKED));
const NAT_BAN: Program = Program {
    difference: Some((
        &[Probe::ClusterIp, Probe::NodePort, Probe::LocalNodePort, Probe::LoadBalancer],
        "the target RETURN before KUBE-SERVICES",
    )),
    ..program("start_nat_ban", (Probe::HostPort, "node sees 192.0.2.2"))
};
const CALICO: Program = program("start_calico", (Probe::NodePort, BLOCKED));
const CALICO_WARNING: &str = "Calico's data plane Auto";
const DOCKER: Program =
    Program { drops_forwarded: true, ..program("start_docker", (Probe::LoadBalancer, BLOCKED)) };
const TAILSCALE: Program = program("start_tailscale", (Probe::NodePort, "endpoint sees 10.244.1.1"));
const NODE_LOCAL_DNS: Program = program("start_node_local_dns", (Probe::ClusterIp, "node sees 192.0.2.2"));

#[rstest]
#[case::ban(BAN, Order::ProxyFirst)]
#[case::portmap(PORTMAP, Order::ProxyFirst)]
#[case::ufw(UFW, Order::ProgramFirst)]
#[ignore = "needs root and the tools of hack/install-tools.sh"]
fn common_programs_have_the_same_effect(#[case] program: Program, #[case] order: Order) {
    compare(program, Mode::Iptables, order);
}

#[rstest]
#[ignore = "needs root and the tools of hack/install-tools.sh"]
fn every_program_has_the_same_effect(
    #[values(UFW, FIREWALLD, PORTMAP, BAN, NAT_BAN, CALICO, DOCKER, TAILSCALE, NODE_LOCAL_DNS)]
    program: Program,
    #[values(Mode::Iptables, Mode::LegacyIptables, Mode::Nftables)] mode: Mode,
    #[values(Order::ProgramFirst, Order::ProxyFirst)] order: Order,
) {
    compare(program, mode, order);
}

/// Boots one node with kube-proxy and another node with our proxy, and reloads the program on both nodes. Our proxy then takes over
/// kube-proxy's node.
fn compare(program: Program, mode: Mode, order: Order) {
    let upstream = in_thread(async move || {
        let site = Site::new(mode).await;
        let (proxy, _daemons) = site.boot(program.start, order, Site::start_kube_proxy).await;
        let outcomes = site.observe_around(program.reload, &proxy).await;
        let (ours, log) = site.take_over(proxy).await;
        (outcomes, site.observe(&ours).await, log)
    });
    let ours = in_thread(async move || {
        let site = Site::new(mode).await;
        let (proxy, _daemons) = site.boot(program.start, order, Site::start_our_proxy).await;
        (site.observe_around(program.reload, &proxy).await, proxy.log())
    });
    let (upstream, ours) = (upstream.join(), ours.join());
    let ([expected, expected_after_reload], taken_over, log_before_takeover) = upstream.unwrap();
    let ([booted, reloaded], log_after_boot) = ours.unwrap();

    if order == Order::ProxyFirst {
        assert_eq!(expected[&program.effect.0], program.effect.1, "{expected:#?}");
    }
    let reported = program.difference.filter(|(_, warning)| log_before_takeover.contains(warning));
    let without_reported = |outcomes: &Outcomes| {
        let mut outcomes = outcomes.clone();
        outcomes.retain(|probe, _| !reported.is_some_and(|(probes, _)| probes.contains(probe)));
        outcomes
    };
    assert_eq!(without_reported(&booted), without_reported(&expected), "after a boot");
    assert_eq!(without_reported(&reloaded), without_reported(&expected_after_reload), "after a reload");
    assert_eq!(without_reported(&taken_over), without_reported(&expected_after_reload), "after a takeover");

    for log in [log_before_takeover, log_after_boot] {
        assert_no_needless_warning(&log, program, mode);
    }
}

fn assert_no_needless_warning(log: &str, program: Program, mode: Mode) {
    const FORWARD: &str = "the FORWARD chain drops packets";
    assert_eq!(log.contains(FORWARD), program.drops_forwarded && mode == Mode::Nftables, "{log}");
    let mut expected = vec![crate::node::WAITING, FORWARD];
    expected.extend((mode == Mode::Nftables && program.start == UFW.start).then_some(health_ports::CLOSED));
    expected.extend((program.start == CALICO.start).then_some(CALICO_WARNING));
    expected.extend(program.difference.map(|(_, warning)| warning));
    for line in log.lines().filter(|line| line.contains("WARN")) {
        assert!(expected.iter().any(|warning| line.contains(warning)), "{line}");
    }
}

/// Runs `run` in a new thread. Each node needs its own thread, because a thread can be in only one network namespace.
fn in_thread<T: Send + 'static>(run: impl AsyncFnOnce() -> T + Send + 'static) -> thread::JoinHandle<T> {
    thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run())
    })
}
