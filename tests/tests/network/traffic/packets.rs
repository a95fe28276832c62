//! Replays steps from the terminal session of a training course about Services. These steps check which packets reach which pods, and
//! which packets are rejected or dropped. The "laptop" is the host on which the test runs.

use service_tests::{cli::transcript::Mismatch, eventually::eventually};

use super::{
    manifests::{EXTERNAL_NAME, MANUAL_SLICE, SELECTORLESS_SERVICE, service},
    rules::{pods_on, until_balanced},
    terminal::{At, Terminal},
};

use At::{Laptop, Node};

const HELLO: &str = "hello from hello-{id}-{id}\n";
const FAILED: &str = "command terminated with exit code 1\n";

async fn cluster_ip(terminal: &Terminal, name: &str) -> String {
    terminal.stdout_of(&format!("kubectl -n demo get svc {name} -o jsonpath='{{.spec.clusterIP}}'")).await
}

/// Repeats a command until it prints `requested` responses that all come from the same pod, and returns that pod's name.
async fn until_same_pod_responds(terminal: &Terminal, line: &str, requested: usize) -> String {
    let output = terminal
        .until(Laptop, line, |text| {
            let first = text.lines().next().unwrap_or_default().to_owned();
            let is_complete = text.lines().count() == requested && first.starts_with("hello from hello-");
            if is_complete && text.lines().all(|line| line == first) {
                Ok(())
            } else {
                Err(Mismatch::Missing(first))
            }
        })
        .await;
    output.lines().next().unwrap_or_default().trim_start_matches("hello from ").to_owned()
}

pub(crate) async fn check_load_balancing(terminal: &Terminal) {
    terminal
        .shows(
            Laptop,
            "kubectl -n demo run client --image=busybox:1.37 --overrides='{\"spec\":{\"nodeName\":\"k8s-node-1\"}}' \
             -- sleep 3600",
            "pod/client created",
        )
        .await;
    terminal
        .eventually_shows(
            Laptop,
            "kubectl -n demo get pod client -o wide",
            "
NAME     READY   STATUS    RESTARTS   AGE     IP     NODE         NOMINATED NODE   READINESS GATES
client   1/1     Running   0          {age}   {ip}   k8s-node-1   <none>           <none>
",
        )
        .await;
    let eight_requests =
        "kubectl -n demo exec client -- sh -c 'for i in 1 2 3 4 5 6 7 8; do wget -qO- http://hello/; done'";
    terminal.eventually_shows(Laptop, eight_requests, &HELLO.repeat(8)).await;
    // The choice of pod is random, so each of the three pods responds eventually.
    let mut seen = std::collections::BTreeSet::new();
    eventually("a response from each pod", async || {
        seen.extend(terminal.stdout_of(eight_requests).await.lines().map(str::to_owned));
        (seen.len() >= 3).then_some(())
    })
    .await;
    assert_eq!(seen.len(), 3, "{seen:?}");
}

pub(crate) async fn check_conntrack_entries(terminal: &Terminal) {
    let debugger = terminal
        .stdout_of(
            "kubectl debug node/k8s-node-1 -n demo --profile=sysadmin --image=nicolaka/netshoot:v0.16 -- sleep 3600 | \
             sed -n 's/^Creating debugging pod \\(.*\\) with container debugger on node k8s-node-1.$/\\1/p'",
        )
        .await;
    assert!(debugger.starts_with("node-debugger-k8s-node-1-"), "{debugger}");
    let (hello, client) = (
        cluster_ip(terminal, "hello").await,
        terminal.stdout_of("kubectl -n demo get pod client -o jsonpath='{.status.podIP}'").await,
    );
    terminal.shows(Node(1), &format!("curl -s http://{hello}/"), HELLO).await;
    terminal.shows(Laptop, "kubectl -n demo exec client -- wget -qO- http://hello/", HELLO).await;
    let entries = format!("kubectl -n demo exec {debugger} -- conntrack -L -d {hello}");
    // The client pod's source address is preserved all the way to the backend. The node's connection is masqueraded, so its source port
    // changes.
    terminal
        .eventually_contains(
            Laptop,
            &entries,
            &[&format!("src={client} dst={hello} sport="), &format!("src=192.168.10.20 dst={hello} sport=")],
        )
        .await;
    let shown = terminal.stdout_of(&entries).await;
    // Returns the source addresses, destination addresses, source ports and destination ports of a conntrack entry. In each list, index 0
    // is the original direction and index 1 is the reply direction.
    let entry = |from: &str| {
        let line = shown.lines().find(|line| line.contains(&format!(" src={from} dst={hello} ")));
        let line = line.unwrap_or_else(|| panic!("no {from} in\n{shown}"));
        let all = |key: &str| -> Vec<String> {
            line.split_whitespace().filter_map(|word| word.strip_prefix(key)).map(str::to_owned).collect()
        };
        (all("src="), all("dst="), all("sport="), all("dport="))
    };
    let (_, destinations, source_ports, destination_ports) = entry(&client);
    assert_eq!(
        (&destinations[1], &destination_ports[1], &source_ports[1]),
        (&client, &source_ports[0], &"8080".to_owned())
    );
    let (_, destinations, source_ports, destination_ports) = entry("192.168.10.20");
    assert_eq!(destinations[1], "192.168.10.20");
    assert_ne!(destination_ports[1], source_ports[0], "masquerading should change the source port");
    terminal.stdout_of(&format!("kubectl -n demo delete pod {debugger} --wait=false")).await;
}

pub(crate) async fn check_rejected_connections(terminal: &Terminal) {
    terminal
        .shows_with(Laptop, "kubectl apply -f -", SELECTORLESS_SERVICE, "service/legacy-api created")
        .await;
    let (legacy, hello) = (cluster_ip(terminal, "legacy-api").await, cluster_ip(terminal, "hello").await);
    let map = format!("{legacy} . tcp . 80 comment \"demo/legacy-api:http\" : goto reject-chain");
    let rejected = ["comment \"vmap to drop or reject packets to services with no endpoints\"", &map];
    terminal.eventually_contains(Node(1), "nft list map ip kube-proxy no-endpoint-services", &rejected).await;
    let denied =
        |ip: &str| format!("wget: can't connect to remote host ({ip}): Connection refused\n{FAILED}");
    let wget = "kubectl -n demo exec client -- wget -qO- -T 3";
    terminal.fails(Laptop, &format!("{wget} http://legacy-api/"), &denied(&legacy)).await;
    terminal.fails(Laptop, &format!("{wget} http://{hello}:8080/"), &denied(&hello)).await;
    let timed_out = format!("wget: download timed out\n{FAILED}");
    terminal.fails(Laptop, &format!("{wget} http://10.100.0.99/"), &timed_out).await;
    let bad = MANUAL_SLICE.replace("legacy-api-1", "legacy-bad").replace("192.168.10.40", "0.0.0.0");
    let output = terminal.execute(Laptop, "kubectl apply -f -", &bad).await;
    let expected_error = "The EndpointSlice \"legacy-bad\" is invalid: endpoints[0].addresses[0]: Invalid value: \"0.0.0.0\": may not be unspecified (0.0.0.0)";
    assert_eq!(output.err.trim(), expected_error);
}

pub(crate) async fn check_node_ports_and_traffic_policies(terminal: &Terminal) {
    let six_requests = "for i in 1 2 3 4 5 6; do curl -s -m 5 http://192.168.10.21:30080/; done";
    terminal.eventually_shows(Laptop, six_requests, &HELLO.repeat(6)).await;
    // The node port also works on a node without pods, but not on the loopback address.
    terminal.shows(Laptop, "curl -s -m 5 http://192.168.10.22:30080/", HELLO).await;
    terminal.shows(Node(1), "curl -s -m 3 http://127.0.0.1:30080/; echo \"rc=$?\"", "rc=7").await;
    let logs = "kubectl -n demo logs -l app.kubernetes.io/name=hello --since=1m";
    terminal.eventually_contains(Laptop, logs, &[" 192.168.10.21:", " GET /"]).await;
    let seen = terminal.stdout_of(logs).await;
    assert!(
        !seen.contains(" 192.168.10.50:"),
        "with the policy Cluster, pods should not see the laptop's address:\n{seen}"
    );

    let local = "kubectl -n demo patch svc hello-np -p '{\"spec\":{\"externalTrafficPolicy\":\"Local\"}}'";
    terminal.shows(Laptop, local, "service/hello-np patched").await;
    let chain = "local-BJ5L76QF-demo/hello-np/tcp/http";
    let local_pods = pods_on(terminal, 1).await;
    until_balanced(terminal, 1, chain, local_pods).await;
    if terminal.uses_our_proxy {
        terminal
            .eventually_shows(
                Node(1),
                "nft list chain ip kube-proxy 'external-BJ5L76QF-demo/hello-np/tcp/http'",
                "
table ip kube-proxy {
	chain external-BJ5L76QF-demo/hello-np/tcp/http {
		ip saddr 10.244.0.0/16 goto service-BJ5L76QF-demo/hello-np/tcp/http comment \"short-circuit pod traffic\"
		fib saddr type local meta mark set meta mark | 0x00004000 comment \"masquerade local traffic\"
		fib saddr type local goto service-BJ5L76QF-demo/hello-np/tcp/http comment \"short-circuit local traffic\"
		goto local-BJ5L76QF-demo/hello-np/tcp/http
	}
}
",
            )
            .await;
    }
    let dropped = "tcp . 30080 comment \"demo/hello-np:http\" : drop";
    terminal
        .eventually_contains(Node(3), "nft list map ip kube-proxy no-endpoint-nodeports", &[dropped])
        .await;
    let three_requests = "for i in 1 2 3; do curl -s -m 5 http://192.168.10.20:30080/; done";
    terminal.shows(Laptop, three_requests, &HELLO.repeat(3)).await;
    terminal.shows(Laptop, "curl -s -m 3 http://192.168.10.22:30080/; echo \"rc=$?\"", "rc=28").await;
    let pods = "kubectl -n demo get pods -l app.kubernetes.io/name=hello --field-selector spec.nodeName=k8s-node-1 -o name";
    let mut seen = String::new();
    for pod in terminal.stdout_of(pods).await.lines() {
        seen += &terminal.stdout_of(&format!("kubectl -n demo logs {pod} --since=20s")).await;
    }
    assert!(
        seen.contains(" 192.168.10.50:"),
        "with the policy Local, pods should see the laptop's address:\n{seen}"
    );
}

pub(crate) async fn check_session_affinity_and_local_policy(terminal: &Terminal) {
    for (name, extra_spec) in
        [("hello-sticky", "sessionAffinity: ClientIP"), ("hello-local", "internalTrafficPolicy: Local")]
    {
        let created = format!("service/{name} created");
        terminal.shows_with(Laptop, "kubectl apply -f -", &service(name, extra_spec), &created).await;
    }
    let timeout = "kubectl -n demo get svc hello-sticky -o jsonpath='{.spec.sessionAffinityConfig}{\"\\n\"}'";
    terminal.shows(Laptop, timeout, "{\"clientIP\":{\"timeoutSeconds\":10800}}").await;
    let six_requests = |name: &str| {
        format!(
            "kubectl -n demo exec client -- sh -c 'for i in 1 2 3 4 5 6; do wget -qO- http://{name}/; done'"
        )
    };
    let (sticky, local) =
        (cluster_ip(terminal, "hello-sticky").await, cluster_ip(terminal, "hello-local").await);
    let local_entry = format!("{local} . tcp . 80 : goto local-4H2GLPZP-demo/hello-local/tcp/http");
    let sticky_entry = format!("{sticky} . tcp . 80 : goto service-4MXLGZVK-demo/hello-sticky/tcp/http");
    terminal
        .eventually_contains(
            Node(1),
            "nft list map ip kube-proxy service-ips",
            &[&local_entry, &sticky_entry],
        )
        .await;
    let pod = until_same_pod_responds(terminal, &six_requests("hello-sticky"), 6).await;
    assert_eq!(until_same_pod_responds(terminal, &six_requests("hello-sticky"), 6).await, pod);
    // The node remembers the client for three hours.
    let client = terminal.stdout_of("kubectl -n demo get pod client -o jsonpath='{.status.podIP}'").await;
    let address =
        terminal.stdout_of(&format!("kubectl -n demo get pod {pod} -o jsonpath='{{.status.podIP}}'")).await;
    let table = terminal
        .eventually_contains(
            Node(1),
            "nft list table ip kube-proxy",
            &[&format!("elements = {{ {client} expires 2h59m")],
        )
        .await;
    let set = format!("demo/hello-sticky/tcp/http__{address}/8080 {{");
    let affinity_set =
        table.split("\tset ").find(|listing| listing.lines().next().is_some_and(|line| line.ends_with(&set)));
    let affinity_set = affinity_set.unwrap_or_else(|| panic!("no set of {address} in\n{table}"));
    assert!(affinity_set.contains("timeout 3h") && affinity_set.contains(&client), "{affinity_set}");

    let local_pods = "kubectl -n demo get pods -l app.kubernetes.io/name=hello --field-selector spec.nodeName=k8s-node-1 -o \
        jsonpath='{.items[*].metadata.name}'";
    let local_pods = terminal.stdout_of(local_pods).await;
    let responses = terminal.stdout_of(&six_requests("hello-local")).await;
    for line in responses.lines() {
        let pod = line.trim_start_matches("hello from ");
        assert!(
            local_pods.split(' ').any(|name| name == pod),
            "{pod} is not among the pods on the client's node: {local_pods}"
        );
    }
    assert_eq!(responses.lines().count(), 6);
    let dropped = format!("{local} . tcp . 80 comment \"demo/hello-local:http\" : drop");
    terminal
        .eventually_contains(Node(3), "nft list map ip kube-proxy no-endpoint-services", &[&dropped])
        .await;
    terminal.shows(Node(3), &format!("curl -s -m 3 http://{local}/; echo \"rc=$?\""), "rc=28").await;
}

pub(crate) async fn check_dns_names(terminal: &Terminal) {
    let headless = service("hello-headless", "clusterIP: None");
    terminal.shows_with(Laptop, "kubectl apply -f -", &headless, "service/hello-headless created").await;
    terminal.shows_with(Laptop, "kubectl apply -f -", EXTERNAL_NAME, "service/registry created").await;
    terminal
        .shows(
            Laptop,
            "kubectl -n demo get svc hello-headless registry",
            "
NAME             TYPE           CLUSTER-IP   EXTERNAL-IP   PORT(S)   AGE
hello-headless   ClusterIP      None         <none>        80/TCP    {age}
registry         ExternalName   <none>       ghcr.io       <none>    {age}
",
        )
        .await;
    let nslookup =
        |name: &str| format!("kubectl -n demo exec client -- nslookup {name}.demo.svc.cluster.local");
    let found = terminal
        .until(Laptop, &nslookup("hello-headless"), |text| match text.matches("Address: 10.244.").count() {
            3 => Ok(()),
            _ => Err(Mismatch::Missing("three addresses".to_owned())),
        })
        .await;
    assert!(found.contains("10.96.0.10"), "{found}");
    let alias = "registry.demo.svc.cluster.local\tcanonical name = ghcr.io";
    terminal.eventually_contains(Laptop, &nslookup("registry"), &[alias]).await;
    let table = terminal.execute(Node(1), "nft list table ip kube-proxy", "").await.out;
    assert!(!table.contains("hello-headless"), "{table}");
}

/// Covers two features outside the course: port forwarding to the laptop, and requests through the API server's proxy.
pub(crate) async fn check_port_forward_and_api_proxy(terminal: &Terminal) {
    let pod =
        "kubectl -n demo get pods -l app.kubernetes.io/name=hello -o jsonpath='{.items[0].metadata.name}'";
    let pod = terminal.stdout_of(pod).await;
    let forward = |target: &str, port: u16| {
        format!(
            ": > $TMPDIR/forward; kubectl -n demo port-forward {target} :{port} > $TMPDIR/forward & \
             until grep -q Forwarding $TMPDIR/forward; do kill -0 $! || exit 1; done; \
             local=$(sed -n 's/^Forwarding from 127.0.0.1:\\([0-9]*\\) .*/\\1/p' $TMPDIR/forward); \
             for i in 1 2 3; do curl -s -m 5 http://127.0.0.1:$local/; done; kill $!; wait $! 2>/dev/null; true"
        )
    };
    for (target, port) in [(format!("pod/{pod}"), 8080), ("service/hello".to_owned(), 80)] {
        let line = format!("TMPDIR=$(mktemp -d); {}; rm -r $TMPDIR", forward(&target, port));
        terminal.shows(Laptop, &line, &HELLO.repeat(3)).await;
    }
    let raw = |target: &str| format!("kubectl get --raw /api/v1/namespaces/demo/{target}/proxy/");
    terminal.shows(Laptop, &raw(&format!("pods/{pod}:8080")), &format!("hello from {pod}")).await;
    terminal.shows(Laptop, &raw("services/hello:http"), HELLO).await;
    terminal.shows(Laptop, &raw("services/hello:80"), HELLO).await;
    let no_endpoints_error =
        "Error from server (ServiceUnavailable): no endpoints available for service \"legacy-api\"";
    terminal.fails(Laptop, &raw("services/legacy-api:http"), no_endpoints_error).await;
}
