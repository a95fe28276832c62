//! Tests planned moves of a load balancer address to another node. In these cases, an established TCP connection must survive or be
//! reset, and must not hang.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rstest::rstest;
use serde_json::{Value, json};
use service_tests::{eventually::eventually, require};

use super::lan::{V4, V6, sole_responder};
use super::site::{SLICES, Server, Site, until_metric};
use crate::node::{BINARY, in_namespace, sh, until};

const CONNECTIONS_PER_ADDRESS: usize = 50;
pub(super) const PORT: u16 = 81;
pub(super) const LARGE_REPLY: usize = 200_000;
/// The addresses of the Service with `externalTrafficPolicy: Local`.
const LOCAL: [&str; 2] = [V4, V6];
/// The addresses of the Service with `externalTrafficPolicy: Cluster`.
const CLUSTER: [&str; 2] = ["192.0.2.101", "fd00:1::101"];

/// Starts a server that responds to each line with the first two letters of the host's name, and to `!` with a large reply.
pub(super) fn serve_lines(host: &'static str) {
    let listener = in_namespace(host, || TcpListener::bind("[::]:8080").unwrap()).join().unwrap();
    let respond = move |mut stream: TcpStream| {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            if buffer[..length].contains(&b'\n') {
                let _ = stream.write_all(&host.as_bytes()[..2]);
            } else if buffer[0] == b'!' {
                let _ = stream.write_all(&vec![0; LARGE_REPLY]);
            }
        }
    };
    thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            thread::spawn(move || respond(stream));
        }
    });
}

/// Sends a line of this length, and returns the first two letters of the name of the host that responds.
pub(super) fn round_trip(mut stream: &TcpStream, length: usize) -> std::io::Result<String> {
    stream.write_all(&[vec![b'x'; length], vec![b'\n']].concat())?;
    let mut name = [0; 2];
    stream.read_exact(&mut name)?;
    Ok(String::from_utf8_lossy(&name).into_owned())
}

/// Connects from `from` to `address` repeatedly until a connection reaches `host`, and returns that connection.
pub(super) async fn connect(from: &'static str, address: &str, host: &str) -> TcpStream {
    let target = SocketAddr::new(address.parse().unwrap(), PORT);
    let attempt = move || {
        let stream = TcpStream::connect_timeout(&target, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(20))).unwrap();
        Some((round_trip(&stream, 1).ok()?, stream))
    };
    eventually(&format!("a connection to {host} through {address}"), async || {
        let (name, stream) = tokio::task::spawn_blocking(move || in_namespace(from, attempt).join().unwrap())
            .await
            .unwrap()?;
        host.starts_with(&name).then_some(stream)
    })
    .await
}

pub(super) fn start_proxies(site: &mut Site, is_kube_proxy: bool) {
    for node in site.nodes.clone() {
        let (program, mode) = if is_kube_proxy {
            (require::variable("KUBE_PROXY_BINARY"), "--proxy-mode=nftables")
        } else {
            (BINARY.to_owned(), "proxy")
        };
        let flags = format!("{mode} --hostname-override={node} --conntrack-max-per-core=0");
        let proxy = site.spawn_program(&node, &program, &flags);
        site.control_plane.push(Box::new(proxy));
    }
}

#[rstest]
#[case::our_proxy(Server::Lab, false)]
#[case::kube_proxy(Server::KubeApiserver, true)]
#[tokio::test]
#[ignore = "needs root, kube-apiserver, kube-proxy and network tools"]
async fn connections_survive_a_rollout_and_a_cordon(#[case] server: Server, #[case] is_kube_proxy: bool) {
    let mut site = Site::without_announcers(server, 2).await;
    site.has_net_admin = true;
    start_proxies(&mut site, is_kube_proxy);
    site.start_announcers("--proxy-healthz-address=127.0.0.1:10256").await;
    site.create_pool(json!({"addresses": ["192.0.2.100/31", "fd00:1::100/127"]})).await;
    ["n1", "n2", "router"].into_iter().for_each(serve_lines);
    site.set_endpoints("local", &[("n1", "ready")]).await;
    site.set_endpoints("cluster", &[("router", "ready")]).await;
    for (name, policy, addresses) in [("local", "Local", LOCAL), ("cluster", "Cluster", CLUSTER)] {
        let metadata = json!({"annotations": {"metallb.io/loadBalancerIPs": addresses.join(",")}});
        let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": policy, "ports": [{"port": PORT}]});
        site.create_service(name, json!({"metadata": metadata, "spec": spec})).await;
    }
    let mut streams = Vec::new();
    for (addresses, host) in [(LOCAL, "n1"), (CLUSTER, "router")] {
        for address in addresses.repeat(CONNECTIONS_PER_ADDRESS) {
            streams.push((address, host, connect("client", address, host).await));
        }
    }

    site.set_endpoints("local", &[("n1", "terminating"), ("n2", "ready")]).await;
    for address in LOCAL {
        connect("client", address, "n2").await;
    }
    let first = site.until_holder("cluster", CLUSTER[0]).await;
    site.patch_node(&first, json!({"spec": {"unschedulable": true}})).await;
    for address in CLUSTER {
        let is_moved = async || (sole_responder(address).await? != first).then_some(());
        eventually("the move after the cordon", is_moved).await;
        connect("client", address, "router").await;
    }
    let check = move || {
        for (index, (address, host, stream)) in streams.iter().enumerate() {
            let length = if index % CONNECTIONS_PER_ADDRESS < 2 { 2 << 20 } else { 1 };
            let name = round_trip(stream, length)
                .unwrap_or_else(|error| panic!("connection {index} to {address}: {error}"));
            assert!(host.starts_with(&name), "{name}");
        }
    };
    tokio::task::spawn_blocking(check).await.unwrap();

    let tables = || sh("ip netns exec n2 nft list tables").matches("service-announcer").count();
    assert_eq!(tables(), 2);
    site.announcers.remove("n2").unwrap().kill().await.unwrap();
    until("the removal of the rules after a crash", || tables() == 0).await;
}

/// After a target port was renamed, the old pod is in a slice without that port.
#[rstest]
#[case::our_proxy(false, json!([]))]
#[case::kube_proxy(true, json!([{"name": "other", "port": 8080}]))]
#[tokio::test]
#[ignore = "needs root, kube-proxy and network tools"]
async fn connections_survive_a_renamed_target_port(#[case] is_kube_proxy: bool, #[case] ports: Value) {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    site.has_net_admin = true;
    start_proxies(&mut site, is_kube_proxy);
    site.start_announcers("").await;
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    ["n1", "n2"].into_iter().for_each(serve_lines);
    site.set_endpoints("web", &[("n1", "ready")]).await;
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local", "ports": [{"port": PORT}]});
    site.create_service("web", json!({"spec": spec})).await;
    let streams = Arc::new([connect("client", V4, "n1").await, connect("client", V6, "n1").await]);
    let assert_connected = async || {
        sh("ip -n client neighbour flush all");
        let streams = Arc::clone(&streams);
        let check =
            move || streams.iter().for_each(|stream| assert_eq!(round_trip(stream, 1).unwrap(), "n1"));
        tokio::task::spawn_blocking(check).await.unwrap();
    };

    for (family, address) in [("IPv4", "192.0.2.11"), ("IPv6", "fd00:1::11")] {
        let slice = json!({"metadata": {"generateName": "old-", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": family, "ports": ports, "endpoints": [{"addresses": [address], "nodeName": "n1"}]});
        site.send("POST", SLICES, slice).await;
    }
    site.set_endpoints("web", &[]).await;
    eventually("no endpoint in either family", async || {
        (site.condition("web").await.matches("externalTrafficPolicy is Local").count() == 2).then_some(())
    })
    .await;
    assert_connected().await;

    site.set_endpoints("web", &[("n2", "ready")]).await;
    for address in LOCAL {
        connect("client", address, "n2").await;
    }
    assert_connected().await;
}

/// A wrapper for `iptables-restore` that pauses for a second between kube-proxy's `filter` table and its `nat` table.
const SLOW_RESTORE: &str = r#"#!/bin/sh -e
PATH=${PATH#*:}
rules=$(cat)
echo "$rules" | sed '/^COMMIT/q' | "${0##*/}" "$@"
sleep 1
echo "$rules" | sed '1,/^COMMIT/d' | "${0##*/}" "$@"
"#;

#[tokio::test]
#[ignore = "needs root, kube-proxy and network tools"]
async fn an_unannounced_address_is_taken_over_only_when_the_proxy_has_rules_for_the_new_pod() {
    let mut site = Site::without_announcers(Server::Lab, 2).await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("script"), SLOW_RESTORE).unwrap();
    let path = dir.path().display();
    sh(&format!("cd {path}; install script iptables-restore; install script ip6tables-restore"));
    site.create_pool(json!({"addresses": [format!("{V4}/32"), format!("{V6}/128")]})).await;
    site.set_endpoints("web", &[("n1", "ready")]).await;
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local", "ports": [{"port": PORT}]});
    site.create_service("web", json!({"spec": spec})).await;
    let program = format!("env PATH={path}:/usr/sbin:/usr/bin {}", require::variable("KUBE_PROXY_BINARY"));
    let _proxies = ["n1", "n2"].map(|node| {
        serve_lines(node);
        let flags = format!("--proxy-mode=iptables --nodeport-addresses=primary --hostname-override={node} --conntrack-max-per-core=0");
        site.spawn_program(node, &program, &flags)
    });
    site.start_announcers("").await;
    let streams = [connect("far", V4, "n1").await, connect("far", V6, "n1").await];
    site.set_endpoints("web", &[("n1", "stopping")]).await;
    until_metric("n2", "addresses{state=\"unannounced\"} 2").await;
    until("the end of kube-proxy's syncs on n2", || {
        let health_checks = sh("ip netns exec n2 ss -Hltn 'sport >= 30000 and sport <= 32767'");
        let rules = sh("ip netns exec n2 sh -c 'iptables-save -t nat; ip6tables-save -t nat' || true");
        health_checks.lines().count() == 2 && !rules.contains(V4) && !rules.contains(V6)
    })
    .await;

    let clients = streams.map(|stream| {
        thread::spawn(move || {
            loop {
                if let Err(error) = round_trip(&stream, 1) {
                    return error.kind();
                }
                thread::sleep(Duration::from_millis(20));
            }
        })
    });
    site.set_endpoints("web", &[("n1", "stopping"), ("n2", "ready")]).await;
    for client in clients {
        until("the end of a connection", || client.is_finished()).await;
        assert_eq!(client.join().unwrap(), ErrorKind::ConnectionReset);
    }
}
