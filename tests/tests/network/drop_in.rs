//! Tests `proxy` as a drop-in replacement for kube-proxy.

use std::{
    net::{TcpListener, UdpSocket},
    sync::mpsc,
    thread,
    time::Duration,
};

use rstest::rstest;
use service_tests::{cli::user::has, eventually::eventually, measure::series, require};

use crate::node::{
    BINARY, CLUSTER_IP, METRICS, NODE_PORT, Node, OBJECTS, connect, exchange, from_client, get, in_namespace,
    sh, until, until_logged, until_status,
};

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn the_health_ports_accept_the_methods_and_paths_that_kube_proxy_accepts() {
    const PATHS: &str = "* / /healthz /livez /healthz?verbose /healthz/ping /metrics /proxyMode /configz /other \
        //healthz /other/.././livez /%68ealthz http://n1/healthz";
    let node = Node::start().await;
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30100}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
    node.configure("mode: nftables", "");
    let ports = ["127.0.0.1:10256", "127.0.0.1:10249", "192.0.2.1:30100"];
    let until_healthy = async || {
        for port in ports {
            until_status(&format!("{port}/healthz"), "200").await;
        }
    };
    // Load balancers count a redirect as a success by default.
    let is_accepted = |(port, line): &(&str, String)| {
        let response = exchange(port, &format!("{line} HTTP/1.0\r\n\r\n"), 2).unwrap();
        response.split(' ').nth(1).unwrap().starts_with(['2', '3'])
    };
    let lines = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "TRACE", "CHECK"]
        .map(|method| PATHS.split(' ').map(move |path| format!("{method} {path}")));
    let mut requests: Vec<_> =
        lines.into_iter().flatten().flat_map(|line| ports.map(|port| (port, line.clone()))).collect();

    let upstream = node.start_kube_proxy().await;
    until_healthy().await;
    requests.retain(is_accepted);
    assert!(requests.contains(&(ports[0], "OPTIONS /healthz".to_owned())));
    upstream.terminate().await.unwrap();
    let _ours = node.start_our_proxy("").await;
    until_healthy().await;
    requests.retain(|request| !is_accepted(request));
    assert_eq!(requests, []);
    assert!(get("127.0.0.1:10256/other").ends_with("404"));
}

#[rstest]
#[case::kubeadm("mode: ''", "")]
#[case::masquerade(
    "iptables: {masqueradeAll: true, masqueradeBit: 10, localhostNodePorts: false}",
    "tcpBeLiberal: true, udpTimeout: 45s"
)]
#[case::ranges("mode: iptables\nnodePortAddresses: [127.0.0.0/8, 192.0.2.9/32]", "tcpCloseWaitTimeout: 0s")]
#[case::other_family("mode: nftables\nnodePortAddresses: ['2001:db8::/64']", "")]
#[case::bind_address("mode: nftables\nbindAddress: 192.0.2.9", "")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_configuration_has_the_same_effect_as_with_kube_proxy(
    #[case] fields: &str,
    #[case] conntrack: &str,
) {
    let node = Node::start().await;
    node.configure(&format!("clusterCIDR: 10.244.0.0/16,fd00:244::/56\n{fields}"), conntrack);
    let sysctls = || {
        sh(
            "cd /proc/sys/net; grep . netfilter/nf_conntrack_tcp_* netfilter/nf_conntrack_udp_* ipv4/conf/all/route_localnet",
        )
    };
    let observe = || {
        let sources = [CLUSTER_IP, NODE_PORT, "192.0.2.9:30077"].map(from_client);
        (sources, connect("127.0.0.1:30077").ok(), get("[::1]:10256/healthz").ends_with("200"), sysctls())
    };
    let initial = sysctls();
    let upstream = node.start_kube_proxy().await;
    let (expected, metrics) = (observe(), series::families(&get(METRICS)));
    assert!(expected.0[0].is_some(), "{}", upstream.output());
    upstream.terminate().await.unwrap();
    for flags in ["", "--rule-layout=shared", "--backend=iptables"] {
        sh("nft flush ruleset");
        for (name, value) in initial.lines().filter_map(|line| line.split_once(':')) {
            std::fs::write(format!("/proc/sys/net/{name}"), value).unwrap();
        }
        let ours = node.start_our_proxy(flags).await;
        assert_eq!(observe(), expected, "{flags}");
        assert!(!ours.output().contains("WARN"), "{}", ours.output());
        let found = series::families(&get(METRICS));
        for (name, family) in &metrics {
            let common = ["rest_client_requests_total", "process_cpu_seconds_total"].contains(&name.as_str());
            if common || (name.starts_with("kubeproxy_") && !name.contains("tables")) {
                assert_eq!(
                    found.get(name).map(|ours| (&ours.kind, &ours.labels)),
                    Some((&family.kind, &family.labels)),
                    "{name}"
                );
            }
        }
        ours.terminate().await.unwrap();
    }
}

#[rstest]
#[case("iptables", "nft")]
#[case("iptables", "legacy")]
#[case("nftables", "nft")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn migration_loses_no_connection_and_leaves_no_rule(#[case] mode: &str, #[case] variant: &str) {
    let node = Node::start().await;
    node.configure(&format!("mode: {mode}"), "");
    node.use_iptables(variant);
    sh(&format!("iptables-{variant} -t nat -N KUBE-KUBELET-CANARY"));
    let assert_no_iptables_rules_except = |kept: &[&str]| {
        let saved = sh(&format!("iptables-{variant}-save; ip6tables-{variant}-save"));
        let leftovers: Vec<_> = saved
            .lines()
            .filter(|line| line.contains("KUBE-") && !kept.iter().any(|chain| line.contains(chain)))
            .collect();
        assert_eq!(leftovers, [":KUBE-KUBELET-CANARY - [0:0]"]);
    };
    let upstream = node.start_kube_proxy().await;
    let (stop, stopped) = mpsc::channel::<()>();
    let traffic = in_namespace("client", move || {
        let mut results = Vec::new();
        while stopped.recv_timeout(Duration::from_millis(2)) == Err(mpsc::RecvTimeoutError::Timeout) {
            results.extend([CLUSTER_IP, NODE_PORT].map(connect));
        }
        results
    });
    upstream.terminate().await.unwrap();
    for flags in ["--rule-layout=shared", ""] {
        node.start_our_proxy(flags).await.terminate().await.unwrap();
        assert_no_iptables_rules_except(&["KUBE-FIREWALL", "KUBE-FORWARD", "KUBE-NODEPORTS"]);
        assert!(!sh(&format!("iptables-{variant}-save -t nat")).contains("KUBE-NODEPORTS"));
        has(&sh(&format!("{BINARY} proxy --show-endpoints default/web")), &["10.244.1.2:8080"]);
    }
    if mode == "iptables" {
        node.start_our_proxy("--backend=iptables").await.terminate().await.unwrap();
        assert!(!sh("nft list tables").contains("kube-proxy"));
    }
    let upstream = node.start_kube_proxy().await;
    drop(stop);
    let (passed, failed): (Vec<_>, Vec<_>) = traffic.join().unwrap().into_iter().partition(Result::is_ok);
    assert!(failed.is_empty() && !passed.is_empty(), "{failed:?}");
    node.lab.ok("delete service web").await;
    until("kube-proxy applies changes", || from_client(NODE_PORT).is_none()).await;
    upstream.terminate().await.unwrap();
    assert!(node.spawn(BINARY, "proxy --cleanup").ended().await.unwrap().0.success());
    assert_no_iptables_rules_except(&["KUBE-FIREWALL"]);
    assert!(!sh("nft list tables").contains("kube-proxy"));
}

#[rstest]
#[case("")]
#[case("--backend=iptables")]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn localhost_node_ports_do_not_expose_loopback(#[case] flags: &str) {
    let node = Node::start().await;
    node.start_our_proxy(flags).await.terminate().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:9999").unwrap();
    thread::spawn(move || listener.incoming().for_each(drop));
    sh("ip netns exec client sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet'");
    assert!(from_client("127.0.0.1:9999").is_none());
    sh("nft flush ruleset");
    assert!(
        from_client("127.0.0.1:9999").is_some(),
        "without the rules, the client should reach the loopback port"
    );
}

/// kube-proxy replaces or deletes our table, and leaves `route_localnet` on.
#[rstest]
#[case::nftables("mode: nftables", false)]
#[case::nftables_after_a_firewall_reload("mode: nftables", true)]
#[case::iptables("mode: iptables\niptables: {localhostNodePorts: false}", false)]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn loopback_stays_closed_after_kube_proxy_takes_over(#[case] fields: &str, #[case] is_reloaded: bool) {
    let node = Node::start().await;
    let listener = TcpListener::bind("127.0.0.1:9999").unwrap();
    thread::spawn(move || listener.incoming().for_each(drop));
    sh("ip netns exec client sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet'");
    let ours = node.start_our_proxy("").await;
    if is_reloaded {
        sh("nft flush ruleset");
        until("the rules are repaired", || from_client(NODE_PORT).is_some()).await;
    }
    ours.terminate().await.unwrap();
    node.configure(fields, "");
    let _upstream = node.start_kube_proxy().await;
    assert!(from_client("127.0.0.1:9999").is_none() && connect("127.0.0.1:9999").is_ok());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_rule_that_iptables_rejects_affects_only_its_service() {
    let node = Node::start().await;
    let (objects, _) = OBJECTS.rsplit_once("---").unwrap();
    let sticky = objects
        .replace("web", "sticky")
        .replace("77", "78")
        .replace("type:", "sessionAffinity: ClientIP, type:");
    node.lab.ok_with("create -f -", &sticky).await;
    // Simulate a node without the iptables extension `recent`.
    sh(&format!(
        r#"cd {}; printf '#!/bin/sh\nsed "s/-m recent/-m absent/" | iptables-nft-restore "$@"' >iptables-restore; chmod +x iptables-restore"#,
        node.dir.path().display()
    ));
    let ours = node.start_our_proxy("--backend=iptables").await;
    has(&ours.output(), &["failed to program a Service", "default/sticky"]);
    assert!(from_client(NODE_PORT).is_some());
    node.lab.ok(r#"patch service sticky -p {"spec":{"sessionAffinity":"None"}}"#).await;
    until("the corrected Service works", || from_client("192.0.2.1:30078").is_some()).await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn rules_that_cannot_be_removed_are_reported() {
    let node = Node::start().await;
    node.start_our_proxy("--backend=iptables").await.terminate().await.unwrap();
    sh("iptables -P FORWARD DROP; iptables-legacy -t nat -N KUBE-SERVICES");
    // This proxy has no iptables programs.
    let mut ours = node.spawn("env", &format!("PATH=/nonexistent {BINARY} proxy"));
    until_logged(&mut ours, "the rules are in the kernel").await;
    has(&ours.output(), &["`iptables-legacy-save` shows"]);
    assert!(from_client(NODE_PORT).is_some() && !sh("iptables-save").contains("KUBE-SVC"));
}

/// The test kernel may have no IPVS, so this test creates the interface and the chains that kube-proxy would create in `ipvs` mode. The
/// tests in the module `guest` use real IPVS.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn mode_ipvs_replaces_the_leftovers_of_kube_proxy() {
    let node = Node::start().await;
    sh("echo 0 >/proc/sys/net/ipv4/ip_forward
        ip link add kube-ipvs0 type bridge; ip addr add 10.96.0.77/32 dev kube-ipvs0; ip addr add fd00:96::77/128 dev kube-ipvs0
        iptables -N KUBE-IPVS-FILTER; iptables -A INPUT -j KUBE-IPVS-FILTER
        for chain in SERVICES NODE-PORT MARK-MASQ; do iptables -t nat -N KUBE-$chain; done
        iptables -t nat -A KUBE-SERVICES -j KUBE-NODE-PORT; iptables -t nat -A KUBE-NODE-PORT -j KUBE-MARK-MASQ");
    node.configure("mode: ipvs\nipvs: {scheduler: lc, strictARP: true}", "");
    let ours = node.start_our_proxy("").await;
    has(&ours.output(), &["removed kube-ipvs0", "answering ARP"]);
    assert_eq!(sh("cd /proc/sys/net/ipv4/conf/all; cat arp_ignore arp_announce"), "1\n2\n");
    assert_eq!(ours.output().matches("using round robin").count(), 1);
    let state = sh("ip addr; iptables-save | grep -v -e KUBE-FORWARD -e KUBE-NODEPORTS");
    assert!(!state.contains("kube-ipvs0") && !state.contains("KUBE-"), "{state}");
    has(&sh("nft list table ip kube-proxy"), &["numgen inc mod 1"]);
    assert!([CLUSTER_IP, NODE_PORT, "192.0.2.9:30077"].into_iter().all(|to| from_client(to).is_some()));
    assert!(connect("127.0.0.1:30077").is_err());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn node_ports_are_closed_on_service_addresses_while_ipvs_drains() {
    let node = Node::start().await;
    sh("ip link add kube-ipvs0 type bridge; ip addr add 10.96.0.77/32 dev kube-ipvs0");
    // While this socket is open, the proxy keeps the address on kube-ipvs0.
    let client = UdpSocket::bind("0.0.0.0:0").unwrap();
    client.connect("10.96.0.77:53").unwrap();
    node.configure("mode: ipvs", "");
    node.lab.ok(r#"patch service web -p {"spec":{"internalTrafficPolicy":"Local"}}"#).await;
    let warning = "default/web have internalTrafficPolicy: Local";
    let (_, in_other_mode) =
        node.spawn(BINARY, "proxy --preflight --proxy-mode=nftables").ended().await.unwrap();
    has(&in_other_mode, &[warning]);
    let ours = node.start_our_proxy("").await;
    assert_eq!(from_client("10.96.0.77:30077"), None);
    assert!(from_client(CLUSTER_IP).is_some() && from_client(NODE_PORT).is_some());
    has(&ours.output(), &["draining IPVS"]);
    assert!(!ours.output().contains(warning), "{}", ours.output());

    node.lab.ok(r#"patch service web --type=json -p [{"op":"replace","path":"/spec/ports/0/port","value":30077}]"#).await;
    until("the cluster IP accepts connections on its Service port 30077", || {
        from_client("10.96.0.77:30077").is_some()
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_scheduler_that_cannot_be_used_gets_one_event() {
    let node = Node::start().await;
    let annotate = async |value: &str| {
        node.lab
            .ok(&format!("annotate --overwrite service web service-control-plane.io/scheduler={value}"))
            .await;
    };
    let events = async |reason: &str| {
        node.lab.ok("get events -o yaml").await.matches(&format!("reason: {reason}")).count()
    };
    annotate("fastest").await;
    let first = node.start_our_proxy("").await;
    eventually("the Event", async || (events("InvalidScheduler").await > 0).then_some(())).await;
    assert!(from_client(NODE_PORT).is_some());
    node.lab.ok(r#"patch service web -p {"spec":{"externalIPs":["198.51.100.77"]}}"#).await;
    until("the change is programmed", || from_client("198.51.100.77:80").is_some()).await;
    annotate("source-hash").await;
    until("the Service is hashed", || sh("nft list table ip kube-proxy").contains("jhash")).await;
    assert_eq!(first.output().matches("invalid value \"fastest\"").count(), 1);
    first.terminate().await.unwrap();
    // The second proxy simulates another node that finds the same problem.
    annotate("fastest").await;
    let second = node.start_our_proxy("--backend=iptables").await;
    has(&second.output(), &["invalid value \"fastest\""]);
    annotate("source-hash").await;
    eventually("the Event", async || (events("UnsupportedScheduler").await > 0).then_some(())).await;
    assert_eq!(events("InvalidScheduler").await, 1);
    assert!(from_client(NODE_PORT).is_some());
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn an_announced_address_refuses_unused_ports() {
    let node = Node::start().await;
    let _ours = node.start_our_proxy("").await;
    node.lab.ok(r#"patch service web -p {"spec":{"type":"LoadBalancer"}}"#).await;
    let status = serde_json::json!({"status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}, "conditions": [{
        "type": service_allocators::load_balancer::ASSIGNED_CONDITION, "status": "True", "reason": "Assigned", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"}, {
        "type": "service-control-plane.io/Announced", "status": "True", "reason": "Announced", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
    node.lab.ok(&format!("patch service web --subresource=status --type=merge -p {status}")).await;
    until("the address works", || from_client("198.51.100.7:80").is_some()).await;
    // The node must reject a port that the Service does not have. Otherwise its default route would send the packet back to the client.
    let unused = in_namespace("client", || connect("198.51.100.7:81")).join().unwrap();
    assert_eq!(unused.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn health_checks_reflect_node_changes_and_ports_in_use_are_retried() {
    let node = Node::start().await;
    let occupied_ports =
        ["127.0.0.1:10249", "0.0.0.0:30078"].map(|address| TcpListener::bind(address).unwrap());
    let mut ours = node.start_our_proxy("--sync-period=1h").await;
    for (suffix, status) in [("", "503"), ("-", "200")] {
        node.lab.ok(&format!("taint node n1 ToBeDeletedByClusterAutoscaler:NoSchedule{suffix}")).await;
        until_status("127.0.0.1:10256/healthz", status).await;
        until_status("127.0.0.1:10256/livez", "200").await;
    }
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30078}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
    eventually("the Event", async || {
        node.lab.ok("describe service web").await.find("FailedToStartServiceHealthcheck")
    })
    .await;
    drop(occupied_ports);
    until_status("192.0.2.1:30078", "200").await;
    until_status(METRICS, "200").await;
    node.lab
        .ok(r#"patch endpointslice web -p {"endpoints":[{"addresses":["10.244.1.2"],"nodeName":"n2"}]}"#)
        .await;
    until_status("192.0.2.1:30078", "503").await;
    let time = |metrics: &str, name: &str| -> f64 {
        let (_, rest) =
            metrics.split_once(&format!("{name}_timestamp_seconds{{ip_family=\"IPv4\"}} ")).unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    };
    // The health check's response changes during the sync, but the timestamp changes only at the end of the sync.
    let metrics = eventually("the end of the sync", async || {
        Some(get(METRICS)).filter(|metrics| time(metrics, "last") >= time(metrics, "last_queued"))
    })
    .await;
    has(&metrics, &["no_local_endpoints_total{ip_family=\"IPv4\",traffic_policy=\"external\"} 2"]);

    // When its configuration file is edited, the proxy exits only if it could start again with the new configuration.
    let file = node.configuration.borrow().clone();
    let original = std::fs::read_to_string(&file).unwrap();
    for (edited, cause) in [
        (format!("{original}iptables: {{minSyncPeriod: 30}}"), "for iptables.minSyncPeriod"),
        (original.replace("N1", "absent"), "was not found; check --hostname-override"),
    ] {
        std::fs::write(&file, edited).unwrap();
        until_logged(&mut ours, cause).await;
    }
    node.lab
        .ok(r#"patch endpointslice web -p {"endpoints":[{"addresses":["10.244.1.2"],"nodeName":"n1"}]}"#)
        .await;
    until_status("192.0.2.1:30078", "200").await;
    std::fs::write(&file, format!("{original}mode: nftables")).unwrap();
    let (status, output) = ours.ended().await.unwrap();
    assert!(status.code() == Some(1) && output.contains("has changed"), "{output}");
}

#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy and network tools"]
async fn a_health_check_node_port_responds_in_both_families() {
    const OVER_IPV4: &str = "192.0.2.1:30078/healthz";
    const OVER_IPV6: &str = "[2001:db8::1]:30078/healthz";
    let node = Node::start().await;
    sh("ip addr add 2001:db8::1/128 dev lo nodad");
    let spec =
        r#"{"spec":{"type":"LoadBalancer","externalTrafficPolicy":"Local","healthCheckNodePort":30078}}"#;
    node.lab.ok(&format!("patch service web -p {spec}")).await;
    let upstream = node.start_kube_proxy().await;
    until_status(OVER_IPV4, "200").await;
    let expected = get(OVER_IPV4);
    upstream.terminate().await.unwrap();
    let _ours = node.start_our_proxy("").await;
    assert_eq!([OVER_IPV4, OVER_IPV6].map(get), [expected.as_str(); 2]);

    // The health check of a dual-stack Service reports the endpoints of each IP family separately, and this Service has no IPv6 endpoints.
    node.lab.ok(r#"patch service web -p {"spec":{"ipFamilyPolicy":"RequireDualStack"}}"#).await;
    until_status(OVER_IPV6, "503").await;
    until_status(OVER_IPV4, "200").await;
}

#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_first_sync_that_keeps_failing_is_unhealthy() {
    let node = Node::start().await;
    sh("nft 'add table ip kube-proxy { comment \"foreign\"; chain other {}; }'");
    let ours = node.spawn(BINARY, "proxy --sync-period=1s");
    for status in ["503", "200"] {
        for path in ["readyz", "livez", "healthz"] {
            until_status(&format!("127.0.0.1:10256/{path}"), status).await;
        }
        sh("nft flush ruleset");
    }
    has(&ours.output(), &["failed to sync"]);
}

#[rstest]
#[case::by_notification("--sync-period=1h")]
#[case::by_polling("--backend=iptables --sync-period=1s")]
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn a_udp_client_recovers_after_a_firewall_reload(#[case] flags: &str) {
    let node = Node::start().await;
    let ours = node.start_our_proxy(flags).await;
    let [server, client] = ["pod", "client"]
        .map(|name| in_namespace(name, || UdpSocket::bind("0.0.0.0:8080").unwrap()).join().unwrap());
    server.set_nonblocking(true).unwrap();
    let arrives = || client.send_to(b"x", "10.96.0.77:53").is_ok() && server.recv(&mut [0]).is_ok();
    ours.signal("STOP").await.unwrap();
    sh(
        "nft 'flush ruleset; add table ip fw; add chain ip fw out { type nat hook postrouting priority 100; }; add rule ip fw out oifname to-client masquerade'",
    );
    until("an untranslated flow", || !arrives() && sh("conntrack -L -p udp").contains("src=10.96.0.77"))
        .await;
    ours.signal("CONT").await.unwrap();
    until("the flow reaches the pod", arrives).await;
    node.lab.ok("delete endpointslice web").await;
    until("the endpoint is removed", || from_client(NODE_PORT).is_none()).await;
}

#[test]
#[ignore = "needs root and kube-proxy"]
fn every_flag_and_field_of_kube_proxy_is_known() {
    require::private_namespaces();
    let (upstream, dir) = (require::variable("KUBE_PROXY_BINARY"), tempfile::tempdir().unwrap());
    let flags = sh(&format!("{upstream} --help | grep -oE '^ +(-., )?--[a-z-]+' | grep -o -e '--.*'"));
    assert!(flags.lines().count() > 50, "{flags}");
    has(&sh(&format!("{BINARY} proxy --help")), &flags.lines().collect::<Vec<_>>());
    let log = sh(&format!(
        "cd {}; {upstream} --write-config-to a; {BINARY} proxy --config a --write-config-to b 2>&1
         {upstream} --config b --write-config-to c 2>&1; diff a c >&2",
        dir.path().display()
    ));
    assert!(log.contains("configSyncPeriod") && !log.contains("unknown"), "{log}");
}
