//! Tests that announcing load balancer addresses does not make other hosts on the network lose their own addresses. Those hosts detect
//! address conflicts with dhcpcd for IPv4, and with the kernel's duplicate address detection for IPv6.

use std::time::Duration;

use rstest::rstest;
use serde_json::json;
use service_tests::{require, servers::process::Process};
use tokio::process::Command;

use super::lan::{V4, V6, build, until_only_responder, until_reached};
use super::site::{Server, Site, until_metric};
use crate::node::{sh, until};

fn remove_addresses(host: &str) {
    sh(&format!("ip -n {host} addr flush dev eth0 scope global"));
}

/// Restarts a host's network, and returns its dhcpcd process once both addresses have passed conflict detection.
async fn restart(host: &str, ipv4: &str, ipv6: &str) -> Process {
    remove_addresses(host);
    // dhcpcd runs no hooks, writes only to private mounts, and is killed with its PID namespace.
    let script = format!(
        "mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib
        echo 1 >/proc/sys/net/ipv6/conf/eth0/accept_dad; echo 3 >/proc/sys/net/ipv6/conf/eth0/dad_transmits
        echo 0 >/proc/sys/net/ipv6/conf/eth0/router_solicitation_delay
        ip addr add {ipv6}/64 dev eth0
        dhcpcd --config /dev/null --script /bin/true --nobackground --ipv4only --noipv4ll --nodev --static ip_address={ipv4}/24 eth0"
    );
    let mut command = Command::new("ip");
    command.args([
        "netns",
        "exec",
        host,
        "unshare",
        "--mount",
        "--pid",
        "--kill-child",
        "sh",
        "-ec",
        &script,
    ]);
    let dir = tempfile::tempdir().unwrap();
    let dhcpcd = Process::start(command, &dir.path().join("log")).unwrap();
    until(&format!("both addresses on {host}"), || {
        let addresses = sh(&format!("ip -n {host} addr show dev eth0"));
        let log = dhcpcd.output();
        assert!(!log.contains("claims") && !addresses.contains("dadfailed"), "{host}: {log}\n{addresses}");
        addresses.contains(&format!("{ipv4}/24")) && !addresses.contains("tentative")
    })
    .await;
    dhcpcd
}

async fn restart_router_and_server() -> (Process, Process) {
    tokio::join!(restart("router", "192.0.2.1", "fd00:1::1"), restart("server", V4, V6))
}

async fn until_conflicts() {
    until_metric("n1", "addresses{state=\"conflict\"} 2").await;
}

/// Starts a test network in which the Service `web` is assigned the IPv4 and IPv6 addresses that the host `server` already uses. If
/// `nodes_have_addresses` is false, the nodes' own addresses are removed.
async fn start_with_conflicts(nodes: usize, nodes_have_addresses: bool) -> Site {
    let mut site = Site::without_announcers(Server::Lab, nodes).await;
    build(&format!("host server; plug server eth0 lan server {V4}/24 {V6}/64"));
    site.nodes.iter().filter(|_| !nodes_have_addresses).for_each(|node| remove_addresses(node));
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")], "interfaces": ["eth0"]}))
        .await;
    site.create_service("web", json!({"spec": {"ipFamilyPolicy": "RequireDualStack"}})).await;
    until_conflicts().await;
    site
}

#[rstest]
#[case::three_nodes(3, true)]
#[case::one_node(1, true)]
#[case::nodes_without_an_address(3, false)]
#[tokio::test]
#[ignore = "needs root, dhcpcd and network tools"]
async fn restarting_hosts_keep_their_addresses(#[case] nodes: usize, #[case] nodes_have_addresses: bool) {
    require::programs(&["dhcpcd", "unshare"]);
    let mut site = start_with_conflicts(nodes, nodes_have_addresses).await;
    let (router, server) = restart_router_and_server().await;
    router.kill().await.unwrap();
    server.kill().await.unwrap();

    // The server stays offline until its addresses are announced. The announcer that holds them is then replaced, so the new process has
    // never seen the server.
    remove_addresses("server");
    let holder = site.until_holder("web", V4).await;
    site.until_holder("web", V6).await;
    site.replace_announcer(&holder).await;
    // The ARP announcements after a move continue for 5 s, and an announcement could coincide with the server's first ARP probe.
    tokio::time::sleep(Duration::from_secs(8)).await;
    let _running = restart_router_and_server().await;
    until_conflicts().await;
    site.until_condition("web", "False AddressConflict").await;
    for address in [V4, V6] {
        until_only_responder(address, "server").await;
    }
}

#[tokio::test]
#[ignore = "needs root and network tools"]
async fn announcements_reach_clients_but_not_a_host_with_a_tentative_address() {
    let site = start_with_conflicts(2, true).await;
    // A host with a new, tentative address waits up to a second before it sends its first duplicate address probe. Drop the server's
    // probes to make that interval last for the whole test.
    sh(
        "nft 'table bridge delay { chain forward { type filter hook forward priority 0; iifname server ip6 saddr :: drop; }; }'",
    );
    remove_addresses("server");
    sh(&format!(
        "ip netns exec server sh -ec 'cd /proc/sys/net/ipv6/conf/eth0; echo 1 >accept_dad; echo 255 >dad_transmits'
        ip -n server addr add {V6}/64 dev eth0"
    ));
    for (cordoned, holder) in [("n2", "n1"), ("n1", "n2")] {
        site.patch_node(holder, json!({"spec": {"unschedulable": false}})).await;
        site.patch_node(cordoned, json!({"spec": {"unschedulable": true}})).await;
        until_metric(cordoned, "addresses{state=\"standby\"} 2").await;
        for (host, address) in [("client", V4), ("client", V6), ("far", V4), ("far", V6)] {
            until_reached(host, address, |node| node == holder).await;
        }
    }
    let addresses = sh("ip -n server addr show dev eth0");
    assert!(addresses.contains("tentative") && !addresses.contains("dadfailed"), "{addresses}");
}
