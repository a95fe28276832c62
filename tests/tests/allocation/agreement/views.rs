//! Compares the values that `explain`, the web UI, `ranges`, the metrics and the pools' status call free with those that a request gets.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value as Json, json};
use service_allocators::NodePortRange;
use service_allocators::pools::{Kind, Pools, Value};
use service_allocators::ranges::ReportOptions;
use service_findings::explain::{self, Snapshot};
use service_findings::overview::Overview;
use service_findings::ranges::{self, report::FullReport};
use service_lab_apiserver::registry::Allocation;
use service_tests::faults::seeds::{quick_or_full, seeds_in};

use super::lab::Lab;
use super::outcome::{NO_ADDRESS, rule_behind};
use super::script::{self, Request, Script, own_object, service};

/// What the views show of a cluster.
struct Views {
    objects: Vec<Json>,
    snapshot: Snapshot,
    report: Json,
    overview: Json,
    metrics: String,
    disagreements: Vec<String>,
}

fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

fn text(text: &Json) -> &str {
    text.as_str().unwrap()
}

fn value(value: &Json) -> Value {
    Value::parse(text(value)).unwrap()
}

/// The sum of the free values of two bands.
fn free_in(bands: &Json) -> u64 {
    bands["lower"]["free"].as_u64().unwrap() + bands["upper"]["free"].as_u64().unwrap()
}

/// Every value of a CIDR or a range of ports.
fn values_in(span: &str) -> Vec<Value> {
    if let Ok(net) = span.parse::<IpNet>() {
        return net.subnets(net.max_prefix_len()).unwrap().map(|net| Value::Address(net.addr())).collect();
    }
    let ports: NodePortRange = span.parse().unwrap();
    (ports.first()..=ports.last()).map(Value::Port).collect()
}

fn range_input(objects: &[Json]) -> ranges::Input {
    fn all<T: serde::de::DeserializeOwned>(objects: &[Json], kind: &str) -> Vec<T> {
        let of_kind = objects.iter().filter(|object| object["kind"] == kind);
        of_kind.map(|object| serde_json::from_value(object.clone()).unwrap()).collect()
    }
    let mut input = ranges::Input::default();
    (input.objects.services, input.objects.cidrs) = (all(objects, "Service"), all(objects, "ServiceCIDR"));
    (input.objects.port_ranges, input.objects.pools) =
        (all(objects, "NodePortRange"), all(objects, "ServicePool"));
    (input.node_ports, input.namespaces) = (all(objects, "NodePort"), all(objects, "Namespace"));
    input.objects.addresses = Some(all(objects, "IPAddress"));
    for pool in all::<Json>(objects, "LoadBalancerPool") {
        input.pools.add("LoadBalancerPool", pool.to_string().as_bytes()).unwrap();
    }
    input.finish(|_, _| true)
}

impl Views {
    async fn of(lab: &Lab) -> Self {
        let (objects, now, node_ports) =
            (lab.objects().await, Timestamp::now().as_second(), lab.ports.parse().unwrap());
        let options = ReportOptions { node_ports, now, ..ReportOptions::default() };
        Self {
            snapshot: super::check::input(&objects, lab.ports).finish(now),
            report: json!(FullReport::of(&range_input(&objects), &options)),
            overview: json!(Overview::of(range_input(&objects), node_ports, now)),
            metrics: lab.metrics(),
            objects,
            disagreements: Vec::new(),
        }
    }

    fn object(&self, kind: &str, name: &str) -> &Json {
        self.objects
            .iter()
            .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
            .unwrap()
    }

    fn metric(&self, series: &str) -> Option<u64> {
        self.metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    }

    /// How the web UI's zone of a value is allocated, such as `upper` or `never`.
    fn choice_of(&self, wanted: Value) -> &str {
        let mut zones = items(&self.overview["ranges"]).flat_map(|range| items(&range["zones"]));
        text(
            &zones.find(|zone| (value(&zone["first"])..=value(&zone["last"])).contains(&wanted)).unwrap()["choice"],
        )
    }

    /// Whether `explain` and the web UI call a value free.
    fn call_free(&self, wanted: Value) -> [(&'static str, bool); 2] {
        let explained = match wanted {
            Value::Address(address) => json!(explain::address(&self.snapshot, address)),
            Value::Port(port) => json!(explain::node_port(&self.snapshot, port)),
        };
        let is_listed = items(&self.overview["values"]).any(|entry| value(&entry["value"]) == wanted);
        let is_allocatable = ["upper", "lower", "request"].contains(&self.choice_of(wanted));
        [("explain", explained["holding"] == "Free"), ("the web UI", is_allocatable && !is_listed)]
    }

    fn expect_state(&mut self, value: Value, is_granted: bool) {
        for (view, is_free) in self.call_free(value).into_iter().filter(|(_, is_free)| *is_free != is_granted)
        {
            self.disagreements
                .push(format!("{value} is free in {view}: {is_free}; a request gets it: {is_granted}"));
        }
    }

    fn expect_count(&mut self, what: &str, expected: usize, counts: &[(&str, Option<u64>)]) {
        for (view, count) in counts.iter().filter(|(_, count)| count.unwrap_or(0) != expected as u64) {
            self.disagreements.push(format!("{what} has {expected} free values, but {count:?} in {view}"));
        }
    }

    /// The free values of a pool according to each view.
    fn counts_of_pool(&self, name: &str, kind: Kind) -> [(&'static str, Option<u64>); 4] {
        let row =
            items(&self.report["poolValues"]).find(|row| row["pool"] == name && row["kind"] == kind.name());
        let status = self.object("ServicePool", name)["status"].get(kind.name());
        let series =
            format!("service_pool_values{{pool=\"{name}\",kind=\"{}\",state=\"free\"}}", kind.name());
        [
            ("ranges", row.and_then(|row| row["free"].as_u64())),
            ("the web UI", self.count_on_card(name, kind)),
            ("the status", status.map(free_in)),
            ("the metrics", self.metric(&series)),
        ]
    }

    fn count_on_card(&self, pool: &str, kind: Kind) -> Option<u64> {
        let card = items(&self.overview["pools"]).find(|card| card["name"] == pool)?;
        text(&items(&card["usage"]).find(|usage| usage["values"] == kind.name())?["free"]).parse().ok()
    }
}

/// Whether one of these new Services gets the value if it requests it.
async fn is_granted(lab: &Lab, value: Value, services: &[Json]) -> bool {
    let specs = match value {
        Value::Address(address) => vec![json!({"clusterIP": address, "ports": [{"port": 80}]})],
        // The Service also needs a cluster IP, and its pool may have none left of one family.
        Value::Port(port) => ["IPv6", "IPv4"]
            .map(|family| json!({"type": "NodePort", "ipFamilies": [family], "ports": [{"port": 80, "nodePort": port}]}))
            .into(),
    };
    'services: for service in services {
        for spec in &specs {
            let mut new = service.clone();
            new["spec"] = spec.clone();
            let Err(message) = lab.dry_run(&Request { new, old: None }).await.result else { return true };
            match rule_behind(&message) {
                Some(NO_ADDRESS) => {}
                Some(
                    "taken" | "reserved" | "cooling down" | "exclusive" | "outside the pool" | "excluded"
                    | "out of range",
                ) => continue 'services,
                _ => panic!("a request for {value} is rejected for an unrelated reason: {message}"),
            }
        }
        panic!("{service} can get no cluster IP");
    }
    false
}

/// Checks every value of every range. The first of the `strangers` must be in no pool, unless a pool selects every Service.
pub(super) async fn of_cluster_ips_and_node_ports(lab: &Lab, strangers: &[Json]) -> Vec<String> {
    let mut views = Views::of(lab).await;
    let cidrs = items(&views.report["serviceCIDRs"])
        .map(|range| (range, &range["cidr"], "addresses", &range["cidr"]));
    let ports = items(&views.report["nodePortRanges"])
        .map(|range| (range, &range["ports"], "node_ports", &range["name"]));
    let ranges: Vec<_> = (cidrs.chain(ports))
        .map(|(range, span, metric, label)| {
            let series = format!("service_ledger_{metric}{{range={label},state=\"free\"}}");
            (
                text(span).to_owned(),
                [("ranges", Some(free_in(range))), ("the metrics", views.metric(&series))],
            )
        })
        .collect();
    let (mut granted, mut shared) = (BTreeSet::new(), BTreeMap::<Kind, usize>::new());
    for value in ranges.iter().flat_map(|(span, _)| values_in(span)).collect::<BTreeSet<_>>() {
        let is_shared = is_granted(lab, value, &strangers[..1]).await;
        let is_free = is_shared || is_granted(lab, value, &strangers[1..]).await;
        views.expect_state(value, is_free);
        granted.extend(is_free.then_some(value));
        *shared.entry(value.kind()).or_default() +=
            usize::from(is_shared && views.choice_of(value) != "request");
    }
    for object in views.objects.clone().iter().filter(|object| object["kind"] == "NodePortRange") {
        let span = format!("{}-{}", object["spec"]["firstPort"], object["spec"]["lastPort"]);
        let expected = values_in(&span).iter().filter(|value| granted.contains(value)).count();
        views.expect_count(&span, expected, &[("the status", object["status"].get("ports").map(free_in))]);
    }
    for (span, counts) in &ranges {
        views.expect_count(
            span,
            values_in(span).iter().filter(|value| granted.contains(value)).count(),
            counts,
        );
    }
    let objects = range_input(&views.objects).objects.pools;
    let pools = Pools::new(&objects);
    for ((_, name), kind) in pools.names().flat_map(|pool| Kind::ALL.map(|kind| (pool, kind))) {
        let is_counted = |value: &&Value| {
            value.kind() == kind
                && pools.pool_of(**value) == Some(name)
                && views.choice_of(**value) != "request"
        };
        let expected = granted.iter().filter(is_counted).count();
        views.expect_count(&format!("ServicePool {name}"), expected, &views.counts_of_pool(name, kind));
    }
    for (kind, count) in shared {
        let has_pool = pools.membership(&BTreeMap::new(), &BTreeMap::new()).pool(kind).is_some();
        let series = format!("service_ledger_shared_values{{kind=\"{}\",state=\"free\"}}", kind.name());
        let expected = if has_pool { 0 } else { count };
        views.expect_count("a Service without a pool", expected, &[("the metrics", views.metric(&series))]);
    }
    views.disagreements
}

async fn create(lab: &Lab, new: Json) -> Json {
    lab.send(&Request { new, old: None }).await.result.unwrap()
}

#[tokio::test(start_paused = true)]
async fn cool_downs_that_the_status_omits_are_counted_and_never_called_free() {
    let spec = json!({"addresses": ["10.96.0.0/22"], "nodePorts": [{"firstPort": 30100, "lastPort": 30499}], "coolDownSeconds": 3600});
    let pool = own_object("ServicePool", "busy", &spec);
    let lab = Lab::start(
        Allocation::Transaction,
        ["10.96.0.0/20", script::CIDRS[1]],
        "30000-30599",
        &[pool],
        Script::new(0).random(),
    )
    .await;
    let stranger = |name: &str| {
        service("default", name, &json!({}), &json!({"type": "NodePort", "ports": [{"port": 80}]}))
    };
    for number in 0..400 {
        create(&lab, stranger(&format!("s{number}"))).await;
    }
    for number in 0..300 {
        lab.delete(&stranger(&format!("s{number}"))).await;
    }

    let mut views = Views::of(&lab).await;
    assert_eq!(items(&views.object("ServicePool", "busy")["status"]["coolingDown"]).count(), 512);
    // The pool has no network address, and default/kubernetes has one of its addresses.
    for (kind, free) in [(Kind::Port, 0), (Kind::V4, 1024 - 2 - 400)] {
        views.expect_count("the pool", free, &views.counts_of_pool("busy", kind));
    }
    for (range, free) in [("nodePortRanges", 200), ("serviceCIDRs", 4094 - 1 - 400)] {
        views.expect_count(range, free, &[("ranges", Some(free_in(&views.report[range][0])))]);
    }
    for value in
        values_in("30100-30499").into_iter().chain(values_in("10.96.0.0/22")).step_by(quick_or_full(29, 7))
    {
        if !is_granted(&lab, value, &[stranger("new")]).await {
            views.expect_state(value, false);
        }
    }
    assert!(views.disagreements.is_empty(), "{}", views.disagreements.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn a_load_balancer_address_is_free_only_if_a_request_gets_it() {
    for seed in seeds_in("ADMISSION_SEEDS", quick_or_full(2, 6)) {
        let mut rng = StdRng::seed_from_u64(seed);
        let addresses: Vec<Value> =
            (10..rng.random_range(12..17)).map(|host| Value::Address([192, 0, 2, host].into())).collect();
        let labels = json!({"edge": "yes"});
        let reservation = json!({"address": addresses[rng.random_range(0..2)].to_string(), "namespace": "default", "name": "s0"});
        let spec = json!({"addresses": [format!("{}-{}", addresses[0], addresses[addresses.len() - 1])],
            "serviceSelector": {"matchLabels": labels}, "coolDownSeconds": if seed % 3 == 2 { 0 } else { 3600 },
            "reservations": Vec::from_iter(rng.random_bool(0.6).then_some(reservation))});
        let pool = own_object("LoadBalancerPool", "lan", &spec);
        let lab = Lab::start(
            Allocation::Transaction,
            script::CIDRS,
            script::PORTS,
            &[pool],
            Script::new(seed).random(),
        )
        .await;
        let spec =
            json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]});
        let mut services = Vec::new();
        for number in rng.random_range(0..2)..rng.random_range(2..=addresses.len()) {
            services.push(create(&lab, service("default", &format!("s{number}"), &labels, &spec)).await);
        }
        lab.objects().await;
        for service in services.iter().filter(|_| rng.random_bool(0.6)) {
            lab.delete(service).await;
        }

        let (mut views, mut free) = (Views::of(&lab).await, 0);
        for (number, address) in addresses.iter().enumerate() {
            let mut stranger = service("default", &format!("stranger-{number}"), &labels, &spec);
            stranger["spec"]["loadBalancerIP"] = json!(address.to_string());
            create(&lab, stranger.clone()).await;
            lab.objects().await;
            let is_granted =
                lab.get(&stranger).await["status"]["loadBalancer"]["ingress"][0]["ip"] == address.to_string();
            views.expect_state(*address, is_granted);
            free += usize::from(is_granted);
        }
        let counts = [
            ("ranges", views.report["loadBalancerPools"][0]["v4"]["free"].as_u64()),
            ("the web UI", views.count_on_card("lan", Kind::V4)),
            ("the status", views.object("LoadBalancerPool", "lan")["status"]["ipv4"]["free"].as_u64()),
        ];
        views.expect_count("the pool", free, &counts);
        assert!(views.disagreements.is_empty(), "seed {seed}: {}", views.disagreements.join("\n"));
    }
}
