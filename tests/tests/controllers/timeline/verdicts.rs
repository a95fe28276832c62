//! Compares the listed outages, the denial of an outage and `explain` with verdicts that this file derives from a watch of the slices.
//!
//! Each step makes one change, and ends when the slices and the log have caught up. The verdict at the end of a step must be in the
//! timeline. The verdicts in between may be, and no other.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rstest::rstest;
use serde_json::{Value, json};
use service_api::keys::{MANAGED_BY, MIRROR_MANAGER, SLICE_MANAGER};
use service_client::objects::ObjectKind;
use service_controller::report::format::SLICES_CHANGED;
use service_findings::explain::report::Severity;
use service_findings::explain::{self, Settings, Subject};
use service_history::timeline::{Millis, Outage, Timeline};
use service_tests::eventually::eventually;
use service_tests::faults::seeds::{quick_or_full, seeds_in};
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::external_controllers::{ENDPOINTS, PODS, SERVICES, SLICES};
use service_tests::servers::lab::service;

use super::rig::{Log, Rig, now, word};
use super::{SEEDS_PER_SERVER, Watched, items, value_at, watch_slices};

/// The states of a Service, from the worst to the best.
const STATES: [&str; 6] = ["deleted", "down", "none-serving", "port-mismatch", "kept", "up"];

/// A state, and the IP family if the other one is better off.
type Verdict = (String, Option<String>);

/// One Service with its pods and its Endpoints object, as the API server last returned them.
struct World {
    name: String,
    random: StdRng,
    keeps_endpoints: bool,
    writer_is_upstream: bool,
    service: Value,
    endpoints: Value,
    pods: BTreeMap<u8, Value>,
    steps: Vec<Step>,
    /// The number of the first snapshot of the slices that belongs to the next step.
    snapshot: usize,
    /// Whether the last event of the slices was a deletion. If the Service's own deletion followed within seconds, the two would count as one.
    has_lost_a_slice: bool,
}

#[derive(Debug)]
struct Step {
    change: String,
    end: Millis,
    /// The verdicts during the step, in order.
    verdicts: Vec<Verdict>,
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["conditions"][0]["status"] == "True"
}

/// Whether a pod is unready only because its kubelet has stopped reporting.
fn is_unconfirmed(pod: &Value) -> bool {
    !is_ready(pod) && pod["status"]["conditions"][1]["status"] == "True"
}

fn is_from(slice: &Value, manager: &str) -> bool {
    slice["metadata"]["labels"][MANAGED_BY] == manager
}

/// Whether a slice still has pods, although a mirror has a ready address for its IP family and its port.
fn is_replaced(slice: &Value, slices: &[Value]) -> bool {
    let port = &slice["ports"][0];
    let replaces = |mirror: &Value| {
        is_from(mirror, MIRROR_MANAGER)
            && mirror["addressType"] == slice["addressType"]
            && items(&mirror["endpoints"]).iter().any(|endpoint| endpoint["conditions"]["ready"] == true)
            && !port.is_null()
            && mirror["ports"][0]["name"] == port["name"]
    };
    is_from(slice, SLICE_MANAGER) && !items(&slice["endpoints"]).is_empty() && slices.iter().any(replaces)
}

impl World {
    fn new(seed: u64, keeps_endpoints: bool, writer_is_upstream: bool) -> Self {
        let (service, endpoints, pods, steps) = Default::default();
        let (name, random) = (format!("seed-{seed}"), StdRng::seed_from_u64(seed));
        Self {
            name,
            random,
            keeps_endpoints,
            writer_is_upstream,
            service,
            endpoints,
            pods,
            steps,
            snapshot: 0,
            has_lost_a_slice: false,
        }
    }

    fn pick<const N: usize>(&mut self, values: [Value; N]) -> Value {
        values.into_iter().nth(self.random.random_range(0..N)).unwrap()
    }

    /// Makes one random change, and describes it.
    async fn change(&mut self, server: &ApiServer) -> String {
        let name = self.name.clone();
        let send = async |method, path: &str, body: &Value| server.send(method, path, body).await.unwrap();
        let group = self.pick(["a", "a", "a", "b"].map(|group| json!({"app": format!("{name}-{group}")})));
        let port_name = self.pick(["x", "x", "y"].map(Value::from));
        let target = self.pick([json!(80), json!("http"), json!("http"), json!("absent")]);
        let ports = json!([{"name": port_name, "port": 80, "targetPort": target}]);
        let (choice, often) = (self.random.random_range(0..20), self.random.random_bool(0.7));
        let [service_path, endpoints_path] = [SERVICES, ENDPOINTS].map(|path| format!("{path}/{name}"));
        if self.service.is_null() {
            let policy = self.pick(["SingleStack", "RequireDualStack"].map(Value::from));
            let spec = json!({"selector": group, "ports": ports, "ipFamilyPolicy": policy});
            self.service = send("POST", SERVICES, &service(&name, &spec)).await;
            return format!("create {spec}");
        }
        let has_selector = self.service["spec"]["selector"].is_object();
        let spec = match choice {
            0 if !self.has_lost_a_slice => {
                send("DELETE", &service_path, &Value::Null).await;
                // The API server deletes the Endpoints object too.
                self.service = Value::Null;
                self.endpoints = Value::Null;
                return "delete".to_owned();
            }
            1 | 2 => json!({"selector": group}),
            3 => json!({"selector": null}),
            4 | 5 => json!({"ports": ports}),
            6 | 7 => {
                json!({"publishNotReadyAddresses": self.service["spec"]["publishNotReadyAddresses"] != true})
            }
            _ if choice > 8 && has_selector => return self.change_pod(server, &group).await,
            8..12 if self.endpoints.is_object() => {
                send("DELETE", &endpoints_path, &Value::Null).await;
                self.endpoints = Value::Null;
                return "delete the Endpoints".to_owned();
            }
            _ => {
                let mut addresses = vec![json!({"ip": "192.0.2.1"})];
                addresses.extend(self.random.random_bool(0.7).then(|| json!({"ip": "2001:db8::1"})));
                let field = if often { "addresses" } else { "notReadyAddresses" };
                let subsets = json!([{field: addresses, "ports": [{"name": port_name, "port": 80}]}]);
                let (method, path) =
                    if self.endpoints.is_null() { ("POST", ENDPOINTS) } else { ("PATCH", &*endpoints_path) };
                self.endpoints =
                    send(method, path, &json!({"metadata": {"name": name}, "subsets": subsets})).await;
                return subsets.to_string();
            }
        };
        self.service = send("PATCH", &service_path, &json!({"spec": spec})).await;
        spec.to_string()
    }

    async fn change_pod(&mut self, server: &ApiServer, labels: &Value) -> String {
        let number = self.random.random_range(1..3);
        let name = format!("{}-{number}", self.name);
        let path = format!("{PODS}/{name}");
        let mut ips = vec![json!({"ip": format!("10.1.0.{number}")})];
        ips.extend(self.random.random_bool(0.8).then(|| json!({"ip": format!("fd00:1::{number}")})));
        let conditions = |ready, containers| json!([{"type": "Ready", "status": ready}, {"type": "ContainersReady", "status": containers}]);
        // The last pair is that of a pod whose kubelet has stopped reporting.
        let pairs = [("True", "True"), ("True", "True"), ("False", "False"), ("False", "True")];
        let mut status =
            json!({"conditions": self.pick(pairs.map(|(ready, containers)| conditions(ready, containers)))});
        if let Some(pod) = self.pods.get(&number) {
            if self.random.random_bool(0.2) {
                let is_terminating = pod["metadata"]["deletionTimestamp"].is_string();
                if is_terminating {
                    server.send("PATCH", &path, &json!({"metadata": {"finalizers": null}})).await.unwrap();
                    self.pods.remove(&number);
                } else {
                    server
                        .send("DELETE", &format!("{path}?gracePeriodSeconds=0"), &Value::Null)
                        .await
                        .unwrap();
                    self.pods.insert(number, server.send("GET", &path, &Value::Null).await.unwrap());
                }
                return format!("delete {name}");
            }
        } else {
            let port =
                self.pick(["http", "http", "other"].map(|name| json!({"name": name, "containerPort": 8080})));
            let metadata = json!({"name": name, "labels": labels, "finalizers": ["example.test/hold"]});
            let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i", "ports": [port]}]});
            server.send("POST", PODS, &json!({"metadata": metadata, "spec": spec})).await.unwrap();
            status["phase"] = "Running".into();
            status["podIP"] = ips[0]["ip"].clone();
            status["podIPs"] = ips.into();
        }
        self.pods.insert(
            number,
            server.send("PATCH", &format!("{path}/status"), &json!({"status": status})).await.unwrap(),
        );
        format!("{name} {status}")
    }

    /// Whether the slices show the last change. Once the selector is removed, upstream leaves the slices of pods as they are, and we
    /// delete those that a mirror replaces.
    fn is_published(&self, slices: &[Value]) -> bool {
        let spec = &self.service["spec"];
        let published = |manager| -> BTreeSet<String> {
            let entries = slices.iter().filter(|slice| is_from(slice, manager)).flat_map(|slice| {
                items(&slice["endpoints"]).iter().map(|endpoint| {
                    let [ready, serving, terminating] =
                        ["ready", "serving", "terminating"].map(|key| endpoint["conditions"][key] == true);
                    let port = &slice["ports"][0];
                    json!([
                        endpoint["addresses"][0],
                        port["name"],
                        port["port"],
                        ready,
                        serving && is_from(slice, SLICE_MANAGER),
                        terminating
                    ])
                    .to_string()
                })
            });
            entries.collect()
        };
        let mut expected = BTreeSet::new();
        if self.service.is_null() {
            return slices.is_empty();
        } else if spec["selector"].is_null() {
            let subset = &self.endpoints["subsets"][0];
            for (field, ready) in [("addresses", true), ("notReadyAddresses", false)] {
                let entry = |address: &Value| {
                    json!([address["ip"], subset["ports"][0]["name"], 80, ready, false, false]).to_string()
                };
                expected.extend(items(&subset[field]).iter().map(entry));
            }
            return published(MIRROR_MANAGER) == expected
                && (self.writer_is_upstream || !slices.iter().any(|slice| is_replaced(slice, slices)));
        }
        let (port, publishes) = (&spec["ports"][0], spec["publishNotReadyAddresses"] == true);
        let number = |pod: &Value| match &port["targetPort"] {
            name if *name == pod["spec"]["containers"][0]["ports"][0]["name"] => Some(8080),
            target => target.as_u64(),
        };
        let is_terminating = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
        for family in 0..items(&spec["ipFamilies"]).len() {
            let ip = |pod: &Value| pod["status"]["podIPs"][family]["ip"].clone();
            let pods = self
                .pods
                .values()
                .filter(|pod| pod["metadata"]["labels"] == spec["selector"] && ip(pod).is_string());
            let any_works = pods.clone().any(|pod| is_ready(pod) && number(pod).is_some());
            for pod in pods {
                let can_be_kept = is_unconfirmed(pod) && number(pod).is_some();
                let serving =
                    is_ready(pod) || (self.keeps_endpoints && !publishes && !any_works && can_be_kept);
                let ready = publishes || (serving && !is_terminating(pod));
                let name = number(pod).map(|_| &port["name"]);
                expected.insert(
                    json!([ip(pod), name, number(pod), ready, serving, is_terminating(pod)]).to_string(),
                );
            }
        }
        !slices.is_empty() && published(MIRROR_MANAGER).is_empty() && published(SLICE_MANAGER) == expected
    }

    fn state(&self, family: &Value, slices: &[Value]) -> &'static str {
        let spec = &self.service["spec"];
        let of_family = slices.iter().filter(|slice| slice["addressType"] == *family);
        let endpoints = of_family
            .flat_map(|slice| items(&slice["endpoints"]).iter().map(move |endpoint| (slice, endpoint)));
        let ready: Vec<_> =
            endpoints.clone().filter(|(_, endpoint)| endpoint["conditions"]["ready"] == true).collect();
        let mut serving = endpoints
            .filter(|(slice, endpoint)| {
                endpoint["conditions"]["serving"] == true && slice["ports"][0].is_object()
            })
            .peekable();
        let is_kept = |endpoint: &Value| {
            let mut unready = self
                .pods
                .values()
                .filter(|pod| is_unconfirmed(pod) && pod["metadata"]["labels"] == spec["selector"]);
            unready.any(|pod| pod["metadata"]["name"] == endpoint["targetRef"]["name"])
        };
        // Slices that have not followed a change of the Service begin no mismatch, but they do not end one either.
        let was_mismatched = !self.steps.is_empty() && self.present().0 == "port-mismatch";
        if self.keeps_endpoints
            && spec["publishNotReadyAddresses"] != true
            && serving.peek().is_some()
            && serving.all(|(_, endpoint)| is_kept(endpoint))
        {
            "kept"
        } else if ready.is_empty() {
            "down"
        } else if ready.iter().all(|(_, endpoint)| endpoint["conditions"]["serving"] == false) {
            "none-serving"
        } else if ready.iter().all(|(slice, _)| slice["ports"][0]["name"] != spec["ports"][0]["name"])
            && (spec["selector"].is_null() || spec["ports"][0]["targetPort"].is_string() || was_mismatched)
        {
            "port-mismatch"
        } else {
            "up"
        }
    }

    fn verdict(&self, slices: &[Value]) -> Verdict {
        let families = items(&self.service["spec"]["ipFamilies"]);
        let having = |state| families.iter().filter(move |family| self.state(family, slices) == state);
        let worst = STATES.into_iter().find(|state| having(*state).count() > 0).unwrap_or("deleted");
        let family = having(worst).next().filter(|_| having(worst).count() < families.len());
        (worst.to_owned(), family.and_then(Value::as_str).map(str::to_owned))
    }

    /// Makes a change, and waits for its slices.
    async fn step(&mut self, server: &ApiServer, watched: &Watched) {
        let change = self.change(server).await;
        let snapshots = eventually(&format!("the slices of {} after {change}", self.name), async || {
            let snapshots = watched.lock().get(&self.name)?.get(self.snapshot..)?.to_vec();
            let snapshots: Vec<Vec<Value>> =
                snapshots.into_iter().map(|snapshot| snapshot.objects.into_values().collect()).collect();
            let slices = snapshots.last()?;
            // No garbage collector runs.
            for slice in slices.iter().filter(|_| self.service.is_null()) {
                let path = server.at(&format!("{SLICES}/{}", slice["metadata"]["name"].as_str()?));
                server.client.call("DELETE", &path, &Value::Null).await.unwrap();
            }
            self.is_published(slices).then_some(snapshots)
        })
        .await;
        self.snapshot += snapshots.len() - 1;
        if let [.., before, after] = &snapshots[..] {
            self.has_lost_a_slice = after.len() < before.len();
        }
        let verdicts: Vec<Verdict> = snapshots.iter().map(|slices| self.verdict(slices)).collect();
        self.steps.push(Step { change, end: 0, verdicts });
        self.check_explain(&server.namespace, snapshots.last().unwrap());
    }

    fn present(&self) -> &Verdict {
        self.steps.last().unwrap().verdicts.last().unwrap()
    }

    fn check_explain(&self, namespace: &str, slices: &[Value]) {
        let mut snapshot = explain::Snapshot::of_server(Subject::Service {
            namespace: namespace.into(),
            name: self.name.clone(),
        });
        snapshot.index.options.keep_during_node_disruption = self.keeps_endpoints;
        let objects = [
            (ObjectKind::Services, vec![&self.service]),
            (ObjectKind::Pods, self.pods.values().collect()),
            (ObjectKind::Slices, slices.iter().collect()),
            (ObjectKind::Endpoints, vec![&self.endpoints]),
        ];
        for (kind, objects) in objects {
            snapshot.mark_known(kind);
            for object in objects.into_iter().filter(|object| object.is_object()) {
                snapshot.add(kind, object.to_string().as_bytes()).unwrap();
            }
        }
        snapshot.settle();
        let findings = explain::service(&snapshot, namespace, &self.name, &Settings::default())
            .map(|found| found.findings);
        let problems = findings
            .iter()
            .flatten()
            .filter(|found| found.severity == Severity::Problem || found.reason == "NoEndpointsOfFamily");
        let codes: Vec<&str> = problems.map(|found| found.reason).collect();
        let has = |expected: &[&str]| expected.iter().any(|code| codes.contains(code));
        let agrees = match (self.present().0.as_str(), &self.present().1) {
            ("deleted", _) => findings.is_none(),
            ("up", _) => codes.is_empty(),
            ("kept", _) => has(&["EndpointsKept"]),
            ("port-mismatch", _) => has(&["NamedPortMissing", "EndpointPortMismatch"]),
            (_, Some(_)) => has(&["NoEndpointsOfFamily", "NoReadyEndpoint"]),
            _ => has(&["NoPods", "NoReadyEndpoint", "NoEndpoints"]),
        };
        assert!(agrees, "explain disagrees about {}: {findings:#?}\n{}", self.name, self.history());
    }

    fn history(&self) -> String {
        self.steps
            .iter()
            .map(|step| format!("{} {} => {:?}", step.end, step.change, step.verdicts))
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Checks that each outage begins with a change of the verdict, and that none is missing. An outage of one IP family may be listed as
    /// part of one of both, because upstream writes their slices one after the other.
    fn check_outages(&self, outages: &[Outage], context: &str) {
        let lists = |outage: &Outage, (state, family): &Verdict| {
            word(outage.state) == *state && (outage.family.is_none() || outage.family == *family)
        };
        let (mut start, mut before) = (0, None);
        for step in &self.steps {
            let present = step.verdicts.last().unwrap();
            let listed = outages.iter().filter(|outage| (outage.start..outage.end).contains(&step.end));
            let expected = Vec::from_iter((present.0 != "up").then_some(true));
            let found: Vec<bool> = listed.map(|outage| lists(outage, present)).collect();
            assert_eq!(found, expected, "at {} in {outages:#?}\n{context}", step.end);

            let mut changes: Vec<_> = before.into_iter().chain(&step.verdicts).collect();
            changes.dedup();
            let mut changes = changes.into_iter().skip(before.is_some().into());
            for outage in outages.iter().filter(|outage| (start..step.end).contains(&outage.start)) {
                assert!(changes.any(|verdict| lists(outage, verdict)), "invented: {outage:?}\n{context}");
                let during = self.steps.iter().filter(|later| later.end >= step.end);
                let count = during.clone().filter(|later| later.end < outage.end).count() + 1;
                let mut verdicts = during.take(count).flat_map(|later| &later.verdicts);
                assert!(
                    verdicts.any(|(_, family)| *family == outage.family),
                    "wrong family: {outage:?}\n{context}"
                );
            }
            start = step.end;
            before = Some(present);
        }
    }

    fn check_denials(&self, timeline: &Timeline, context: &str) {
        let is_up = |verdict: &Verdict| verdict.0 == "up";
        for pair in self.steps.windows(2) {
            let ends_are_up = pair.iter().all(|step| step.verdicts.last().is_some_and(is_up));
            let denies = timeline.clone().between(Some(pair[0].end), Some(pair[1].end)).is_always_up();
            assert!(
                denies == ends_are_up || (ends_are_up && !pair[1].verdicts.iter().all(is_up)),
                "denial at {pair:?}\n{context}"
            );
        }
    }
}

#[rstest]
#[case::own_controllers(false)]
#[case::shadow_mode(true)]
#[tokio::test]
async fn the_listed_outages_and_explain_agree_with_a_watch(#[case] is_shadow: bool) {
    let mut seen = BTreeSet::new();
    let all_seeds: Vec<u64> = seeds_in("TIMELINE_SEEDS", quick_or_full(10, 20)).collect();
    for seeds in all_seeds.chunks(SEEDS_PER_SERVER) {
        Rig::run(is_shadow, 0, async |rig| {
            let server = &rig.controllers.server;
            let watched = watch_slices(server).await;
            let mut worlds: Vec<World> =
                seeds.iter().map(|seed| World::new(*seed, !is_shadow, rig.upstream.is_some())).collect();
            for _ in 0..25 {
                join_all(worlds.iter_mut().map(|world| world.step(server, &watched))).await;
                let services: Vec<&Value> = worlds.iter().map(|world| &world.service).collect();
                rig.until_seen("services", services).await;
                rig.until_seen("pods", worlds.iter().flat_map(|world| world.pods.values())).await;
                let is_logged = |log: &Log, world: &World| {
                    let timeline = log.timeline(&world.name);
                    let mut outages = timeline.outages.iter().chain(&timeline.kept);
                    let family = outages
                        .find(|outage| outage.end == timeline.end)
                        .and_then(|outage| outage.family.clone());
                    value_at(&timeline.states, timeline.end - 1)
                        .is_some_and(|state| (word(state), family) == *world.present())
                };
                let lagging = |log: &Log| {
                    worlds
                        .iter()
                        .find(|world| !is_logged(log, world))
                        .map(|world| format!("{}\n{}", world.history(), log.about(&world.name)))
                };
                rig.until(lagging).await;
                let end = now().await;
                for world in &mut worlds {
                    world.steps.last_mut().unwrap().end = end;
                }
            }
            let log = rig.log().await;
            let mut listed = log.outages();
            for world in &worlds {
                let context = format!("{}\n{}", world.history(), log.about(&world.name));
                let timeline = log.timeline(&world.name);
                let mut drawn = [timeline.outages.clone(), timeline.kept.clone()].concat();
                drawn.sort_by_key(|outage| (outage.start, outage.end));
                world.check_outages(&drawn, &context);
                world.check_outages(&listed.remove(&world.name).unwrap_or_default(), &context);
                world.check_denials(&timeline, &context);
                let events = watched.lock()[&world.name].len() - 1;
                assert!(log.about(&world.name).matches(SLICES_CHANGED).count() <= events, "{context}");
                assert!(!is_shadow || !format!("{timeline:?}").contains("another client"), "{context}");
                seen.extend(world.steps.iter().filter_map(|step| step.verdicts.last().cloned()));
            }
        })
        .await;
    }
    let reached: BTreeSet<&str> = seen.iter().map(|(state, _)| state.as_str()).collect();
    // Upstream keeps no endpoints.
    let expected = STATES.into_iter().filter(|state| !is_shadow || *state != "kept").collect();
    assert_eq!(reached, expected, "these seeds are too few to reach every state");
    assert!(seen.iter().any(|(_, family)| family.is_some()), "no outage affected only one IP family");
}
