//! Tests the check `ipvs-firewall` with real rules. The test kernel may have no IPVS, so a server and an interface stand in for
//! kube-proxy's mode `ipvs`. The module `guest` uses real IPVS.

use std::time::Duration;

use rstest::rstest;
use service_tests::cli::user::has;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};

use super::{
    PROBES,
    checks::{HOLDING_BACK, until_the_hold_ends_early},
};
use crate::node::{BINARY, NODE_PORT, Node, SERVING, from_client, sh, until_logged, until_status};

/// Rules for `iptables -A INPUT` that match no Service. The Services have TCP 80 and 443, UDP 53, and node ports such as TCP 30077.
const HARMLESS: &[&str] = &[
    "-p 4 -j DROP",
    "-p icmp -j DROP",
    "-p sctp -j DROP",
    "-p tcp --dport 22 -j DROP",
    "-p tcp --dport 53 -j DROP",
    "-p tcp ! --dport 80:32767 -j DROP",
    "-p tcp --dport 22 -m recent --name ban --rcheck -j REJECT",
    "-p tcp -m multiport --dports 22,444:30076 -j zone",
    "-p udp -m multiport --dports 4789 -m addrtype --dst-type LOCAL -j DROP",
    "-p tcp -j udp-only",
    "-i cali+ -g zone",
    "-i cali1234 -j DROP",
    "-d 127.0.0.0/8 ! -i lo -j REJECT",
    "-d 192.0.2.128/25 -j DROP",
    "-d 10.96.0.77 -p tcp --dport 30077 -j DROP",
    "-m comment --comment 'x\" -j DROP' -j ACCEPT",
];
/// Rules that can match it.
const MATCHING: &[&str] = &[
    "-p tcp --dport 30077 -j DROP",
    "-p udp --dport 53 -j DROP",
    "-p tcp --dport 30000:32767 -j REJECT",
    "-p tcp ! --dport 80:443 -j DROP",
    "-p tcp --sport 22 -j DROP",
    "! -p icmp -j DROP",
    "-p tcp -m multiport --dports 22,30000:30077 -j DROP",
    "-p tcp -m multiport ! --dports 22,443 -j DROP",
    "-p tcp -m multiport --ports 22 -j DROP",
    "-i to-client -j DROP",
    "-i c+ -j DROP",
    "! -i cali+ -j DROP",
    "-s 192.0.2.2 -j DROP",
    "-d 192.0.2.8/29 -j DROP",
    "! -d 127.0.0.0/8 -j DROP",
    "-m recent --name ban --rcheck -j DROP",
    "-m comment --comment 'not -p icmp --dport 22 -i cali+' -j DROP",
    "-m comment --comment 'x\" -p icmp -j ACCEPT' -j DROP",
    "-m comment --comment 'a line break at the end\n' -j DROP",
    "-p tcp --dport 30077 -j NFQUEUE",
];

/// Reports the mode `ipvs` on kube-proxy's metrics port until the task is aborted.
async fn start_stand_in() -> JoinHandle<()> {
    sh("ip link add kube-ipvs0 type bridge; ip addr add 10.96.0.77/32 dev kube-ipvs0");
    let listener = TcpListener::bind("127.0.0.1:10249").await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nipvs").await;
        }
    })
}

/// Returns the finding of the check, if it fails.
async fn finding(node: &Node) -> Option<String> {
    let (status, log) = node.spawn(BINARY, "proxy --proxy-mode=ipvs --preflight").ended().await.unwrap();
    let finding = log.split_once("the takeover check ipvs-firewall failed").map(|(_, rest)| rest.to_owned());
    assert_eq!(status.success(), finding.is_none(), "{log}");
    finding
}

#[rstest]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn only_an_iptables_rule_that_can_match_a_service_fails(#[values("nft", "legacy")] variant: &str) {
    let node = Node::start().await;
    let _upstream = start_stand_in().await;
    let iptables = |arguments: &str| sh(&format!("iptables-{variant} {arguments}"));
    for arguments in [
        // The proxy reaches the API server through this rule.
        "-A INPUT -i lo -j ACCEPT",
        "-N zone",
        "-A zone -j DROP",
        "-N udp-only",
        "-A udp-only -p udp -j DROP",
        "-N KUBE-FIREWALL",
        "-A KUBE-FIREWALL -m mark --mark 0x8000 -j DROP",
        "-A INPUT -j KUBE-FIREWALL",
        "-N site",
        "-A INPUT -j site",
        "-A site -c 0 0",
        "-P FORWARD DROP",
    ] {
        iptables(arguments);
    }
    // The cluster has no Service of this family.
    sh(&format!("ip6tables-{variant} -A INPUT -p tcp --dport 30077 -j DROP"));
    for rule in HARMLESS {
        iptables(&format!("-A INPUT {rule}"));
    }
    assert_eq!(finding(&node).await, None);
    for rule in MATCHING {
        iptables(&format!("-A site {rule}"));
        let finding = finding(&node).await.expect(rule);
        has(&finding, &["rule 2 of", "site", "default/web"]);
        assert_eq!(finding.matches("can drop").count(), 1, "{finding}");
        iptables("-D site 2");
    }
    iptables("-P INPUT DROP");
    has(&finding(&node).await.unwrap(), &["the policy of", "INPUT"]);
    iptables("-P INPUT ACCEPT");
    for table in ["mangle", "security"] {
        iptables(&format!("-t {table} -A INPUT -p tcp --dport 30077 -j DROP"));
        has(&finding(&node).await.expect(table), &["rule 1 of", table]);
        iptables(&format!("-t {table} -F"));
    }

    node.lab.ok("create service clusterip git --tcp=22").await;
    has(&finding(&node).await.unwrap(), &["default/git", ":22/tcp"]);
}

/// The programs cannot list a table if they lack one of its extensions, as the image's do with those of xtables-addons.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_legacy_table_that_cannot_be_read_fails() {
    let node = Node::start().await;
    let _upstream = start_stand_in().await;
    sh("iptables-legacy -A INPUT -p tcp --dport 30077 -m length --length 1:999 -j DROP");
    let arguments = format!("XTABLES_LIBDIR=/nonexistent {BINARY} proxy --proxy-mode=ipvs --preflight");
    let (status, log) = node.spawn("env", &arguments).ended().await.unwrap();
    assert!(!status.success(), "{log}");
    has(&log, &["ipvs-firewall failed: rules that cannot be read", "Can't find library"]);
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn only_an_nftables_rule_that_can_match_a_service_fails() {
    let node = Node::start().await;
    let _upstream = start_stand_in().await;
    let nft = |command: &str| sh(&format!("echo '{command}' | nft -f -"));
    nft(r#"table inet own {
        set banned { type ipv4_addr; }
        chain site {}
        chain input {
            type filter hook input priority 0
            iif lo accept
            ip protocol icmp drop
            meta l4proto ipv6-icmp drop
            ip6 saddr 2001:db8::2 drop
            tcp dport 22 ip saddr @banned reject
            tcp dport 81-442 drop
            tcp dport < 80 drop
            tcp dport > 30077 drop
            tcp dport != 80-30077 drop
            iifname "cali*" drop
            iifname "lo" drop
            iif != lo ip daddr 127.0.0.0/8 drop
            tcp dport 22 ct state vmap { new : drop }
            ip saddr @banned
            ip saddr @banned counter
            jump site
        }
    }"#);
    assert_eq!(finding(&node).await, None);
    for rule in [
        "tcp dport 30077 reject",
        "th dport >= 30077 drop",
        "tcp dport <= 80 drop",
        "tcp dport != 80 drop",
        "tcp dport { 22, 30077 } drop",
        "tcp dport vmap { 30077 : drop }",
        "tcp dport vmap { 30077 : drop } counter",
        "ip saddr @banned drop",
        "ip daddr 192.0.2.9 drop",
        "ip frag-off & 0x1fff != 0 drop",
        "meta mark 22 drop",
        "iifname \"load\" drop",
        "drop comment \"tcp dport 22\"",
    ] {
        nft(&format!("flush chain inet own site; add rule inet own site {rule}"));
        has(&finding(&node).await.expect(rule), &["rule 1 of the chain inet own site (handle "]);
    }
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn after_a_failed_check_the_proxy_takes_over_once_the_rules_of_ipvs_are_gone() {
    let node = Node::start().await;
    let upstream = start_stand_in().await;
    sh("iptables -A INPUT -p tcp --dport 30077 -j REJECT");
    let mut ours = node.spawn(BINARY, &format!("proxy --proxy-mode=ipvs --probe-bind-address={PROBES}"));
    until_logged(&mut ours, "ipvs-firewall failed").await;
    upstream.abort();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(from_client(NODE_PORT), None);
    until_logged(&mut ours, HOLDING_BACK).await;
    sh("ip link delete kube-ipvs0");
    until_the_hold_ends_early(&mut ours).await;
    assert!(from_client(NODE_PORT).is_some());
    has(&ours.output(), &["kube-proxy's rules are gone"]);
}

#[rstest]
#[case::added(true)]
#[case::removed(false)]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_change_of_the_firewall_since_the_last_resync_counts_when_kube_proxy_stops(#[case] is_added: bool) {
    let node = Node::start().await;
    let upstream = start_stand_in().await;
    let change = |verb: &str| sh(&format!("iptables {verb} INPUT -p tcp --dport 30077 -j REJECT"));
    if !is_added {
        change("-A");
    }
    let flags = format!("--proxy-mode=ipvs --sync-period=1h --probe-bind-address={PROBES}");
    let mut ours = node.spawn(BINARY, &format!("proxy {flags}"));
    if is_added {
        until_status(&format!("{PROBES}/startupz"), "200").await;
    } else {
        until_logged(&mut ours, "ipvs-firewall failed").await;
    }
    change(if is_added { "-A" } else { "-D" });
    upstream.abort();
    until_logged(&mut ours, if is_added { HOLDING_BACK } else { SERVING }).await;
    assert_eq!(ours.output().contains(HOLDING_BACK), is_added, "{}", ours.output());
    assert_eq!(from_client(NODE_PORT).is_none(), is_added);
    has(&ours.output(), &["ipvs-firewall failed"]);
}
