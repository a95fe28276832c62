//! Checks that two servers apply the same allocation policy: the lab, and kube-apiserver with our webhook. `SCM_TEST_OPERATIONS` and
//! `SCM_TEST_SEED` vary the run.
//!
//! Each request is a dry run on the lab and a real request on kube-apiserver. Both servers must accept the request, or both must reject it
//! for the same cause. Each allocated value must come from the same pool and band. The lab then has to accept exactly the values that
//! kube-apiserver stored, so that both servers stay in the same state.
//!
//! A pool has two *bands*: it allocates from its upper band first, and from its lower band last.
//!
//! A *round* is a series of operations on one set of pools and ranges. It spends most of its time waiting for the webhook's *claims*
//! (short-lived reservations of the values that the webhook chose) to expire. So rounds run concurrently, each with its own names and
//! values. The first rounds run one at a time, to cover two cases that concurrent rounds cannot: a pool without a selector, and a Service
//! that gets a pool's value by chance although the pool does not select it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use service_allocators::pools::{self, Pools};
use service_api::crds::ServicePool;
use service_tests::servers::lab::{IP_ADDRESSES, Lab};

use super::*;

const TEAMS: [&str; 3] = ["red", "green", "blue"];
/// The number of operations on one set of pools and ranges.
const OPERATIONS_PER_ROUND: usize = 75;
/// The number of slots. A slot is a block of 32 values of each kind, which one round uses at a time. There are more slots than concurrent
/// rounds, so that the claims in a slot expire before another round reuses it.
const SLOTS: u16 = 49;
const CONCURRENT_ROUNDS: usize = 36;
/// These CIDRs are so large that a round practically never gets an address of another round by chance.
const WIDE_CIDRS: [&str; 2] = ["10.0.0.0/8", "fd00:96::/80"];
const FIRST_PORT: u16 = 30_096;
/// The pauses between dry runs while an operation waits for a claim to expire. They add up to more than the lifetime of a claim.
const PAUSES_MS: [u64; 5] = [1100, 4000, 1000, 2000, 4000];
/// If the webhook has not seen how a request ended, it avoids that request's values for this long, even if it then has to use the lower
/// band.
const UNKNOWN_OUTCOME_HOLD: Duration = Duration::from_secs(70);
/// At most one in this many operations may fail because kube-apiserver leaked a value. A default run tolerates one such failure.
const OPERATIONS_PER_LEAK: usize = 2000;
/// The phrases that identify the expected rejections. The test compares phrases, because some status codes differ between the two servers.
const CAUSES: [&str; 10] = [
    "already exists",
    "but is still allocated",
    "is reserved for ",
    "is cooling down",
    "is exclusive to other Services",
    "is outside of ServicePool",
    "the pool forbids fallback",
    "is excluded by NodePortRange",
    "is already allocated",
    "Unsupported value",
];

/// The origin of each value of an accepted Service, or the cause of a rejection.
type Outcome = Result<Vec<Origin>, Cause>;

#[derive(Debug, Clone, PartialEq)]
enum Cause {
    /// One of [`CAUSES`].
    Known(&'static str),
    /// Any other rejection, which always counts as a disagreement.
    Unexpected(String),
}

impl Cause {
    fn of(status: &Value) -> Self {
        let message = status["message"].as_str().unwrap_or_default();
        let known = CAUSES.into_iter().find(|phrase| message.contains(phrase));
        known.map_or_else(|| Self::Unexpected(status.to_string()), Self::Known)
    }
}

/// Two responses that differ.
struct Disagreement {
    report: String,
    /// The value that kube-apiserver rejected as already allocated, if any.
    already_allocated: Option<pools::Value>,
}

/// Where a value came from.
#[derive(Debug, PartialEq)]
enum Origin {
    Reservation,
    /// The same Service had the value before, in a pool with a cool-down.
    Previous,
    Pool {
        name: String,
        upper_band: bool,
    },
    Elsewhere,
}

/// One set of pools and ranges. Each pool has an aligned block of 8 values of a kind, and the first 3 values of the block are the pool's
/// lower band.
struct Round {
    /// A client of kube-apiserver.
    real: Client,
    lab: Client,
    rng: StdRng,
    number: usize,
    slot: u16,
    pools: Vec<ServicePool>,
    /// The paths of all stored objects.
    stored: BTreeSet<String>,
    /// The path of the last Service that had each value.
    owners: BTreeMap<pools::Value, String>,
    /// The last time that a request in this slot passed the webhook and was then rejected by kube-apiserver.
    last_late_rejection: Option<Instant>,
}

impl Round {
    fn address(&self, offset: u16) -> String {
        format!("10.96.{}.{offset}", self.slot)
    }

    fn port(&self, offset: u16) -> u16 {
        FIRST_PORT + 32 * self.slot + offset
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn service_name(&mut self) -> (&'static str, String) {
        (self.pick(&TEAMS), format!("s{}-{}", self.number, self.rng.random_range(0..6)))
    }

    async fn create_object(&mut self, kind: &str, name: &str, spec: Value) {
        create_object(&self.lab, kind, name, spec.clone()).await;
        self.stored.insert(create_object(&self.real, kind, name, spec).await);
    }

    /// Creates random pools and ranges. The three bits of `kinds` select whether a pool has IPv4 addresses, IPv6 addresses and node ports.
    async fn define_policy(&mut self, runs_alone: bool) {
        for index in 0..3 {
            let (first, kinds): (u16, u8) = (self.pick(&[0, 8, 16, 24]), self.rng.random_range(1..8));
            let mut spec = json!({
                "priority": self.pick(&[0, 1]), "exclusive": self.pick(&[false, true]), "coolDownSeconds": self.pick(&[0, 3600]),
                "fallback": self.pick(&["Allowed", "Forbidden"]), "lowerBand": {"addresses": 3, "nodePorts": 3},
            });
            let (mut addresses, mut reservations) = (Vec::new(), Vec::new());
            let ((team, name), reserved) = (self.service_name(), first + self.rng.random_range(0..8_u16));
            if kinds & 1 != 0 {
                addresses.push(format!("{}/29", self.address(first)));
                reservations
                    .push(json!({"namespace": team, "name": name, "address": self.address(reserved)}));
            }
            if kinds & 2 != 0 {
                addresses.push(format!("fd00:96::{:x}/125", self.port(first)));
            }
            if kinds & 4 != 0 {
                spec["nodePorts"] = json!([span(self.port(first), self.port(first + 7))]);
                reservations.push(json!({"namespace": team, "name": name, "nodePort": self.port(reserved)}));
            }
            reservations.retain(|_| self.rng.random());
            spec = with(spec, &json!({"addresses": addresses, "reservations": reservations}));
            match self.rng.random_range(0..4) {
                0 => {}
                1 => spec["serviceSelector"] = json!({"matchLabels": {"tier": "gold"}}),
                _ => spec["namespaceSelector"] = json!({"matchLabels": {"team": self.pick(&TEAMS)}}),
            }
            if !runs_alone {
                spec["serviceSelector"]["matchLabels"]["round"] = json!(self.number.to_string());
            }
            let name = format!("p{}-{index}", self.number);
            self.pools.push(ServicePool::new(&name, serde_json::from_value(spec.clone()).unwrap()));
            self.create_object("ServicePool", &name, spec).await;
            if self.rng.random_bool(0.4) {
                let (first, role) =
                    (self.rng.random_range(0..28_u16), self.pick(&["Excluded", "StaticOnly", "Dynamic"]));
                self.create_object(
                    "NodePortRange",
                    &name,
                    with(span(self.port(first), self.port(first + 3)), &json!({"role": role})),
                )
                .await;
            }
        }
    }

    fn outcome(&self, path: &str, service: &Value) -> Outcome {
        let team = service["metadata"]["namespace"].as_str().ok_or_else(|| Cause::of(service))?;
        let pools = Pools::new(&self.pools);
        let labels: BTreeMap<String, String> =
            serde_json::from_value(service["metadata"]["labels"].clone()).unwrap();
        let membership = pools.membership(&labels, &[("team".to_owned(), team.to_owned())].into());
        let origin = |value: pools::Value| {
            let member_pool = pools.names().find(|(id, name)| {
                membership.pool(value.kind()) == Some(*id) && pools.pool_of(value) == Some(*name)
            });
            let has_cool_down = |name: &str| {
                self.pools.iter().any(|pool| {
                    pool.metadata.name.as_deref() == Some(name) && pool.spec.cool_down_seconds > 0
                })
            };
            let number = match value {
                pools::Value::Port(port) => port,
                pools::Value::Address(IpAddr::V4(address)) => address.octets()[3].into(),
                pools::Value::Address(IpAddr::V6(address)) => address.segments()[7],
            };
            match member_pool {
                _ if pools.reserved_for(value).is_some() => Origin::Reservation,
                Some((_, name))
                    if has_cool_down(name) && self.owners.get(&value).is_some_and(|owner| owner == path) =>
                {
                    Origin::Previous
                }
                Some((_, name)) => Origin::Pool { name: name.to_owned(), upper_band: number % 8 >= 3 },
                None => Origin::Elsewhere,
            }
        };
        Ok(values(service).into_iter().map(origin).collect())
    }

    /// Whether the outcomes on both servers agree. After kube-apiserver has rejected a request that the webhook had admitted, the webhook
    /// may use the lower band while the lab still uses the upper band.
    fn agree(&self, real: &Outcome, lab: &Outcome) -> bool {
        let (Ok(real), Ok(lab)) = (real, lab) else {
            return real == lab && matches!(real, Err(Cause::Known(_)));
        };
        let may_avoid_values = self.last_late_rejection.is_some_and(|at| at.elapsed() < UNKNOWN_OUTCOME_HOLD);
        real.len() == lab.len()
            && real.iter().zip(lab).all(|pair| match pair {
                (Origin::Pool { name, upper_band: false }, Origin::Pool { name: expected, .. })
                    if may_avoid_values =>
                {
                    name == expected
                }
                (real, lab) => real == lab,
            })
    }

    /// Whether a create really has the fault that kube-apiserver's response names. If a request has several faults, the two servers may
    /// each report a different fault.
    async fn has_fault(&self, path: &str, body: &Value, on_real: &Value) -> bool {
        let Err(Cause::Known(cause)) = self.outcome(path, on_real) else { return false };
        let requested = pools::values_of(&serde_json::from_value(body.clone()).unwrap()).pop();
        let mut is_in_use = false;
        if let Some(value) = requested
            && let Some(owner) = self.owners.get(&value).filter(|owner| self.stored.contains(*owner))
        {
            is_in_use = values(&call_ok(&self.lab, "GET", owner, &Value::Null).await).contains(&value);
        }
        match cause {
            "already exists" => return self.stored.contains(path),
            "Unsupported value" => return body["spec"]["sessionAffinity"] == "Invalid",
            "is already allocated" => return is_in_use && rejected_as_allocated(on_real) == requested,
            _ => {}
        }
        // Send the request to the lab without its optional fields. A rejection then means that a pool or reservation has no value left.
        let mut plain = body.clone();
        for (parent, field) in
            [("/spec", "sessionAffinity"), ("/spec", "clusterIP"), ("/spec/ports/0", "nodePort")]
        {
            plain.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(field);
        }
        let dry_run = format!("{}?dryRun=All", path.rsplit_once('/').unwrap().0);
        let shortage = self.outcome(path, &self.lab.call("POST", &dry_run, &plain).await.unwrap().1).err();
        // The lab applies the rules to a requested value only if that value is free and the lab has found addresses for the Service.
        let names_requested_value =
            requested.is_some_and(|value| on_real["message"].to_string().contains(&format!(" {value} ")));
        shortage == Some(Cause::Known(cause)) || (names_requested_value && (is_in_use || shortage.is_some()))
    }

    fn random_spec(&mut self, is_create: bool) -> Value {
        let kind = self.pick(&["ClusterIP", "NodePort", "NodePort", "LoadBalancer"]);
        let mut spec =
            json!({"type": kind, "ipFamilyPolicy": self.pick(&["SingleStack", "PreferDualStack"])});
        if kind == "LoadBalancer" {
            spec["externalTrafficPolicy"] = json!(self.pick(&["Cluster", "Local"]));
        }
        if is_create {
            spec["ports"] = (0..self.pick(&[1, 1, 2]))
                .map(|index| json!({"name": format!("p{index}"), "port": 80 + index}))
                .collect();
            let offset = self.rng.random_range(0..32);
            match self.rng.random_range(0..10) {
                0 | 1 => spec["clusterIP"] = json!(self.address(offset)),
                2 | 3 if kind != "ClusterIP" => spec["ports"][0]["nodePort"] = json!(self.port(offset)),
                4 => spec["sessionAffinity"] = json!("Invalid"),
                _ => {}
            }
        }
        spec
    }

    async fn delete(&mut self, path: &str) {
        self.stored.remove(path);
        // Once kube-apiserver has freed a value, another round may get that value and copy it to the lab. So the lab has to free the value
        // first.
        remove(&self.lab, path).await;
        remove(&self.real, path).await;
    }

    /// Runs one random operation. Returns whether it was accepted, or the disagreement.
    async fn step(&mut self) -> Result<bool, Disagreement> {
        let (team, name) = self.service_name();
        let path = format!("{}/{name}", services_path(team));
        if self.stored.contains(&path) && self.rng.random() {
            self.delete(&path).await;
            return Ok(true);
        }
        let is_create = !self.stored.contains(&path) || self.rng.random_bool(0.2);
        let (method, target) =
            if is_create { ("POST", services_path(team)) } else { ("PATCH", path.clone()) };
        let mut body = service(&name, &self.random_spec(is_create));
        body["metadata"]["labels"] =
            json!({"tier": self.pick(&["gold", "plain"]), "round": self.number.to_string()});

        let dry_run = format!("{target}?dryRun=All");
        let (_, on_lab) = self.lab.call(method, &dry_run, &body).await.unwrap();
        let expected = self.outcome(&path, &on_lab);
        // If an earlier request still has a claim on the expected value, the webhook uses the lower band instead. So repeat a dry run until
        // the claim has expired.
        let may_be_claimed =
            |origin: &Origin| matches!(origin, Origin::Pool { upper_band: true, .. } | Origin::Previous);
        if expected.iter().flatten().any(may_be_claimed) {
            for pause in PAUSES_MS {
                let (_, dry_run_response) = self.real.call(method, &dry_run, &body).await.unwrap();
                if self.agree(&self.outcome(&path, &dry_run_response), &expected) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
        }
        let (_, on_real) = self.real.call(method, &target, &body).await.unwrap();
        let actual = self.outcome(&path, &on_real);
        let report = |on_lab: &Value| Disagreement {
            report: format!(
                "{method} {path} {body}\nkube-apiserver: {actual:?} {}\nlab: {expected:?} {}",
                spec_or_message(&on_real),
                spec_or_message(on_lab)
            ),
            already_allocated: rejected_as_allocated(&on_real),
        };
        self.stored.extend(actual.is_ok().then(|| path.clone()));
        let reports_another_real_fault =
            is_create && expected.is_err() && self.has_fault(&path, &body, &on_real).await;
        if !self.agree(&actual, &expected) && !reports_another_real_fault {
            return Err(report(&on_lab));
        }
        if actual.is_ok() {
            let copy = with(body.clone(), &json!({"spec": on_real["spec"]}));
            let (code, on_lab) = self.lab.call(method, &target, &copy).await.unwrap();
            if code >= 300 {
                return Err(report(&on_lab));
            }
            self.owners.extend(values(&on_real).into_iter().map(|value| (value, path.clone())));
        } else if on_real["code"] == 422 {
            self.last_late_rejection = Some(Instant::now());
        }
        Ok(actual.is_ok())
    }

    /// Whether kube-apiserver keeps a value allocated although no Service has it. Until its repair loop frees the value, the two
    /// servers are not in the same state.
    async fn is_leaked(&self, value: pools::Value) -> bool {
        // Wait first, so that the values of requests that are still being rolled back do not count as leaked.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let all = call_ok(&self.real, "GET", "/api/v1/services", &Value::Null).await;
        let allocated = all["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|service| service["spec"]["clusterIPs"].is_array());
        if allocated.flat_map(values).any(|used| used == value) {
            return false;
        }
        match value {
            pools::Value::Address(address) => {
                self.real.get(&format!("{IP_ADDRESSES}/{address}")).await.unwrap().0 == 200
            }
            pools::Value::Port(port) => {
                let dry_run = format!("{}?dryRun=All", services_path("kube-system"));
                let (_, status) =
                    self.real.call("POST", &dry_run, &service("probe", &node_port(port))).await.unwrap();
                rejected_as_allocated(&status) == Some(value)
            }
        }
    }

    /// Runs to the end or to the first disagreement, then deletes the round's objects.
    async fn run(&mut self, tally: &RefCell<Tally>) {
        for _ in 0..OPERATIONS_PER_ROUND {
            match self.step().await {
                Ok(true) => tally.borrow_mut().accepted += 1,
                Ok(false) => tally.borrow_mut().rejected += 1,
                Err(Disagreement { report, already_allocated }) => {
                    if let Some(value) = already_allocated
                        && self.is_leaked(value).await
                    {
                        println!(
                            "a request failed because kube-apiserver leaked {value}, which ends the round: {report}"
                        );
                        tally.borrow_mut().failed_on_leaks += 1;
                        break;
                    }
                    println!(
                        "disagreement: {report}\npools: {}\nlast owners: {:?}",
                        json!(self.pools),
                        self.owners
                    );
                    tally.borrow_mut().disagreements += 1;
                    break;
                }
            }
        }
        for path in &self.stored {
            // After a disagreement the lab may lack a Service.
            self.lab.call("DELETE", path, &Value::Null).await.unwrap();
            remove(&self.real, path).await;
        }
        println!("round {}: {:?}", self.number, tally.borrow());
    }
}

#[derive(Debug, Default)]
struct Tally {
    accepted: usize,
    rejected: usize,
    disagreements: usize,
    /// Requests that the lab accepted but kube-apiserver rejected, because kube-apiserver had leaked the value.
    failed_on_leaks: usize,
}

/// The value that kube-apiserver's allocators rejected as already allocated.
fn rejected_as_allocated(status: &Value) -> Option<pools::Value> {
    let (rest, _) = status["message"].as_str()?.split_once(" is already allocated")?;
    let rest = rest.strip_suffix(": provided port").or_else(|| rest.strip_suffix(": provided IP"))?;
    pools::Value::parse(rest.rsplit(' ').next()?)
}

#[test]
fn rejected_as_allocated_parses_only_already_allocated_errors() {
    let value =
        |message: &str| rejected_as_allocated(&json!({"message": message})).map(|value| value.to_string());
    let port = "spec.ports[0].nodePort: Invalid value: 30100: provided port is already allocated";
    let address = r#"Invalid value: ["10.96.0.1","fd00::5"]: failed to allocate IP fd00::5: provided IP is already allocated"#;
    assert_eq!([value(port), value(address)], [Some("30100".to_owned()), Some("fd00::5".to_owned())]);
    assert_eq!(value("30100 is reserved for Service red/a by ServicePool p"), None);
}

/// The spec of a Service, or the message of a rejection.
fn spec_or_message(response: &Value) -> &Value {
    response.get("spec").unwrap_or(&response["message"])
}

/// The values of a Service, in the order of its fields.
fn values(service: &Value) -> Vec<pools::Value> {
    let spec = &service["spec"];
    let ports = spec["ports"].as_array().unwrap().iter().map(|port| &port["nodePort"]);
    let fields =
        spec["clusterIPs"].as_array().unwrap().iter().chain(ports).chain([&spec["healthCheckNodePort"]]);
    fields.filter_map(|field| pools::Value::parse(field.to_string().trim_matches('"'))).collect()
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn the_lab_and_kube_apiserver_agree() {
    let cluster = Cluster::with_cidrs("KUBEBUILDER_ASSETS", 1, WIDE_CIDRS).await;
    let lab = Lab::start(&binary(), &WIDE_CIDRS, PORTS).await.unwrap();
    let (real, lab) = (&cluster.server.client, &lab.client);
    for team in TEAMS {
        tokio::join!(create_namespace(real, team, team), create_namespace(lab, team, team));
    }
    let (seed, rounds) = (
        size_from_env("SCM_TEST_SEED", 1) as u64,
        size_from_env("SCM_TEST_OPERATIONS", 375).div_ceil(OPERATIONS_PER_ROUND),
    );
    let sequential_rounds = rounds.div_ceil(200);
    let (tally, slots) = (
        RefCell::new(Tally::default()),
        RefCell::new((0..SLOTS).map(|slot| (slot, None)).collect::<VecDeque<_>>()),
    );
    let sync_lock = tokio::sync::Mutex::new(());
    let run_round = async |number: usize| {
        let (slot, last_late_rejection) = slots.borrow_mut().pop_front().unwrap();
        let mut round = Round {
            real: cluster.client(),
            lab: Client::new(lab.target().clone()),
            rng: StdRng::seed_from_u64((seed << 32) + number as u64),
            number,
            slot,
            pools: Vec::new(),
            stored: BTreeSet::new(),
            owners: BTreeMap::new(),
            last_late_rejection,
        };
        round.define_policy(number < sequential_rounds).await;
        let guard = sync_lock.lock().await;
        cluster.wait_until_synced().await;
        drop(guard);
        round.run(&tally).await;
        slots.borrow_mut().push_back((slot, round.last_late_rejection));
    };
    for number in 0..sequential_rounds {
        run_round(number).await;
    }
    // Put the ports of all slots in a lower band, which is used last. Then no round gets the ports of another round by chance.
    let blocks = with(span(FIRST_PORT, FIRST_PORT + 32 * SLOTS - 1), &json!({"lowerBand": 32 * SLOTS}));
    for client in [real, lab] {
        create_object(client, "NodePortRange", "blocks", blocks.clone()).await;
    }
    futures::stream::iter(sequential_rounds..rounds)
        .map(&run_round)
        .buffer_unordered(CONCURRENT_ROUNDS)
        .count()
        .await;
    let tally = tally.borrow();
    assert!(tally.accepted > 0 && tally.rejected > 0 && tally.disagreements == 0, "{tally:?}");
    assert!(
        tally.failed_on_leaks <= (rounds * OPERATIONS_PER_ROUND).div_ceil(OPERATIONS_PER_LEAK),
        "{tally:?}"
    );
}
