//! Gives the same ranges, pools, namespaces and requests to everything that admits a Service, and compares the values, the rules behind the
//! rejections, and the kinds of warning. The *deciders* are the lab, the lab with the allocation controller, the webhook and `check`.
//!
//! `ADMISSION_SEEDS` selects the seeds, and `--nocapture` prints every response. A seed fixes the rules, the requests and the random numbers
//! of all deciders, so a second run prints the same, except for the seconds that remain of a cool-down.
//!
//! The lab with the controller is the only decider that stores a request. The other lab then has to accept the same values, so that both
//! keep the same objects, and the webhook and `check` read those. At the end of each seed, `views` compares what is called free with what
//! a request gets.
//!
//! All deciders call `admit`, so the comparison finds a mistake in a caller, but none inside `admit`. Our own planner plays kube-apiserver,
//! and every request gets a new replica of the webhook, so the test also says nothing about that server or about claims. The tests in
//! `admission` cover those.
//!
//! These differences are intended:
//!
//! | Difference | Reason |
//! | --- | --- |
//! | Only the webhook and `check` are asked about the webhook's own namespace | The lab has no webhook |
//! | With the controller, a full pool or a missing required pool leaves the Service pending | It acts after the Service is stored, and reports the rule in an Event |
//! | With the controller, the warnings of an update are not compared | An Event describes the Service, and is not repeated for each request |
//! | With the controller, ports that have one number share a node port after an update too | It sees only the stored Service, so it fills that in as for a create |
//! | With the controller, a create that requests one node port gets a warning if another port takes an untied reservation | It cannot tell a create from an update, which gets that warning too |
//! | With the controller, one update can move a node port to or from the health check, also to make a full pool suffice | It chooses after the update has released the port |
//! | With the controller, a fallback that violates no rule, such as a system Service's, gets no warning | The Events report only violations |
//! | With the controller, a port falls back before it takes the node port that the update has taken from another port | A firewall rule for that node port must not expose a different port, and no client sees a warning |
//! | With the controller, a mistake in a requested value comes before the lack of another value | The server checks the request before the controller chooses |
//! | If one value is taken and another cannot be chosen, the webhook rejects the second, and warns about the first | Only kube-apiserver knows for certain that a value is taken, and it runs later |
//! | If a Service is invalid, and a value cannot be chosen or a pool forbids it, the webhook rejects the second | kube-apiserver validates later |
//! | If a Service gets its previous value back from another, exclusive pool, only `check` and the controller warn | The cool-down permits the request, and they describe the stored Service |
//! | If an exempt Service requests a value that is cooling down and outside its pool, only `check` also warns about the pool | The webhook names one rule for each value, and `check` describes the stored Service too |
//! | For an update, `check` may give more warnings | It also describes the values that the Service keeps |
//! | `check` gives no warning about the holder of a value | Its rejection names the holder |

mod check;
mod lab;
mod outcome;
mod script;
mod views;
mod webhook;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use service_allocators::pools::Pools;
use service_lab_apiserver::registry::Allocation;
use service_tests::faults::seeds::{quick_or_full, seeds_in};
use service_tests::servers::account::path;

use self::lab::Lab;
use self::outcome::{Outcome, Response};
use self::script::{Request, Script, Step};

/// How many requests of each seed all four deciders get.
const REQUESTS: usize = 30;
const MAX_STEPS: usize = 100;
/// The namespace of the webhook, unless a step says otherwise.
const WEBHOOK_NAMESPACE: &str = "default";

#[tokio::test(start_paused = true)]
async fn every_decider_and_every_view_gives_the_same_answer() {
    let (mut requests, mut disagreements) = (0, Vec::new());
    for seed in seeds_in("ADMISSION_SEEDS", quick_or_full(3, 12)) {
        let mut trial = Trial::start(seed).await;
        trial.run().await;
        assert_eq!(trial.requests, REQUESTS, "seed {seed} compared too few requests");
        requests += trial.requests;
        disagreements.extend(trial.disagreements);
    }
    println!("{} disagreements in {requests} requests", disagreements.len());
    assert!(requests > 0, "ADMISSION_SEEDS selects no seed");
    assert!(disagreements.is_empty(), "{}", disagreements.join("\n\n"));
}

/// A change that both labs have stored.
enum Write {
    Send(Request),
    Delete(Value),
}

/// Keeps the speed of the machine from deciding which value a Service gets back. A pool returns the value that the Service released last,
/// by the system clock in whole seconds. So each release by a Service needs a second of its own, and must end within it.
struct Releases {
    /// The pools that have a cool-down.
    pools: Pools,
    /// The second of each Service's last release, by its path.
    last: BTreeMap<String, i64>,
}

impl Releases {
    fn new(rules: &[Value]) -> Self {
        let pools = rules.iter().filter(|rule| rule["spec"]["coolDownSeconds"].as_u64() > Some(0));
        let pools: Vec<_> = pools.map(|pool| serde_json::from_value(pool.clone()).unwrap()).collect();
        Self { pools: Pools::new(&pools), last: BTreeMap::new() }
    }

    /// Runs a write that may release the values of `old`, and that returns once the controllers are idle.
    async fn during<T>(&mut self, old: Option<&Value>, write: impl Future<Output = T>) -> T {
        let cools = |value: &_| self.pools.pool_of(*value).is_some();
        let count = old.into_iter().flat_map(outcome::values).filter(cools).count();
        let Some(service) = old.filter(|_| count > 0).map(path) else { return write.await };
        let now = Timestamp::now();
        let left = Duration::from_nanos((1_000_000_000 - now.subsec_nanosecond()).unsigned_abs().into());
        if self.last.get(&service) == Some(&now.as_second()) || (count > 1 && left.as_millis() < 500) {
            std::thread::sleep(left);
        }
        let result = write.await;
        self.last.insert(service, Timestamp::now().as_second());
        result
    }

    async fn apply(&mut self, write: &Write, lab: &Lab) -> Result<(), String> {
        match write {
            Write::Send(request) => {
                self.during(request.old.as_ref(), lab.send_and_await_controller(request)).await.0.result?;
            }
            Write::Delete(service) => self.during(Some(service), lab.delete(service)).await,
        }
        Ok(())
    }
}

struct Trial {
    seed: u64,
    step: usize,
    script: Script,
    rules: Vec<Value>,
    lab: Lab,
    with_controller: Lab,
    /// The releases in `lab` and in `with_controller`.
    releases: [Releases; 2],
    history: Vec<Write>,
    requests: usize,
    disagreements: Vec<String>,
}

async fn start_lab(allocation: Allocation, rules: &[Value], script: &Script) -> Lab {
    Lab::start(allocation, script::CIDRS, script::PORTS, rules, script.random()).await
}

impl Trial {
    async fn start(seed: u64) -> Self {
        let mut script = Script::new(seed);
        let rules = script.rules();
        println!("seed {seed}: {}", Value::from(rules.clone()));
        Self {
            seed,
            step: 0,
            lab: start_lab(Allocation::Transaction, &rules, &script).await,
            with_controller: start_lab(Allocation::Reconcile, &rules, &script).await,
            releases: [(); 2].map(|()| Releases::new(&rules)),
            script,
            rules,
            history: Vec::new(),
            requests: 0,
            disagreements: Vec::new(),
        }
    }

    async fn run(&mut self) {
        while self.requests < REQUESTS && self.step < MAX_STEPS {
            self.step += 1;
            match self.script.step(&self.lab.list("services").await) {
                Step::Delete(service) => {
                    self.print(&format!("delete {}", path(&service)));
                    let write = Write::Delete(service);
                    self.releases[0].apply(&write, &self.lab).await.unwrap();
                    self.releases[1].apply(&write, &self.with_controller).await.unwrap();
                    self.history.push(write);
                }
                Step::InWebhookNamespace(request) => self.compare_in_webhook_namespace(&request).await,
                Step::Request(request) => {
                    if !self.compare(&request).await {
                        self.undo_request().await;
                    }
                }
            }
        }
        self.lab.begin_to_delete_cidr(script::SECOND_CIDR).await;
        for text in views::of_cluster_ips_and_node_ports(&self.lab, &script::strangers()).await {
            self.report(&text);
        }
    }

    /// Replaces the lab with the controller by one that has stored only what the other lab has.
    async fn undo_request(&mut self) {
        self.print("undo");
        self.with_controller = start_lab(Allocation::Reconcile, &self.rules, &self.script).await;
        self.releases[1] = Releases::new(&self.rules);
        for write in &self.history {
            let result = self.releases[1].apply(write, &self.with_controller).await;
            assert_eq!(result, Ok(()), "seed {}, step {}", self.seed, self.step);
        }
    }

    async fn ask_webhook(&self, request: &Request, own_namespace: &str) -> Response {
        webhook::admit(&self.lab, request, own_namespace, &format!("webhook-{}", self.step)).await
    }

    async fn compare_in_webhook_namespace(&mut self, request: &Request) {
        self.print(&format!("in the webhook's namespace: {request}"));
        let objects = self.lab.objects().await;
        let of_webhook = self.ask_webhook(request, request.namespace()).await;
        let of_check = check::admit(&objects, request, request.namespace(), &self.lab.random);
        let [by_webhook, by_check] = [("the webhook", &of_webhook), ("check", &of_check)]
            .map(|(decider, response)| self.outcome(decider, response, request, &objects));
        if !by_check.agrees_as_check(&by_webhook, request) {
            self.report_difference(request, "check, in the webhook's namespace", &by_check, &by_webhook);
        }
    }

    /// Returns whether both labs still have the same Services and cool-downs.
    async fn compare(&mut self, request: &Request) -> bool {
        self.print(&request.to_string());
        let objects = self.lab.objects().await;
        let of_webhook = self.ask_webhook(request, WEBHOOK_NAMESPACE).await;
        let of_lab = self.lab.dry_run(request).await;
        let of_check = check::admit(&objects, request, WEBHOOK_NAMESPACE, &self.lab.random);
        let send = self.with_controller.send_and_await_controller(request);
        let (response, is_pending) = self.releases[1].during(request.old.as_ref(), send).await;
        let [by_webhook, by_lab, by_check, by_controller] = [
            ("the webhook", &of_webhook),
            ("the lab", &of_lab),
            ("check", &of_check),
            ("the controller", &response),
        ]
        .map(|(decider, response)| self.outcome(decider, response, request, &objects));
        let has_moved_port = response.result.as_ref().is_ok_and(|stored| {
            request.moves_health_check_port(stored)
                || (by_webhook.cannot_choose() && request.reuses_released_port(stored))
        });
        let reuses =
            |response: &Response| response.result.as_ref().map(|new| request.reuses_released_port(new)).ok();
        let falls_back_first = (reuses(&of_webhook), reuses(&response)) == (Some(true), Some(false))
            && by_controller.has_shared_port();
        for (decider, seen, agrees) in [
            ("the lab", &by_lab, by_lab.agrees(&by_webhook, request)),
            ("check", &by_check, by_check.agrees_as_check(&by_webhook, request)),
            (
                "the controller",
                &by_controller,
                by_controller.agrees_as_controller(&by_webhook, request)
                    || ((has_moved_port || falls_back_first)
                        && by_controller.differs_only_in_ports(&by_webhook)),
            ),
        ] {
            if !agrees {
                self.report_difference(request, decider, seen, &by_webhook);
            }
        }
        self.requests += 1;
        match &response.result {
            Ok(_) if has_moved_port => false,
            Ok(stored) => {
                let copy = Write::Send(request.with_values_of(stored));
                let result = self.releases[0].apply(&copy, &self.lab).await;
                match &result {
                    Ok(()) => self.history.push(copy),
                    Err(error) => self.report(&format!("the lab rejects {}: {error}", stored["spec"])),
                }
                result.is_ok()
            }
            // Deleting a pending Service is quicker than a new lab, but a requested value would start a cool-down.
            Err(_) if is_pending && request.old.is_none() && outcome::values(&request.new).is_empty() => {
                self.with_controller.delete(&request.new).await;
                true
            }
            Err(_) => !is_pending,
        }
    }

    fn outcome(
        &mut self,
        decider: &str,
        response: &Response,
        request: &Request,
        objects: &[Value],
    ) -> Outcome {
        let outcome = Outcome::of(response, request, objects);
        self.print(&format!("{decider}: {outcome:?}"));
        for message in &outcome.unknown {
            self.report(&format!("{decider} gives an unknown message: {message}"));
        }
        outcome
    }

    fn print(&self, text: &str) {
        println!("seed {}, step {}: {text}", self.seed, self.step);
    }

    fn report(&mut self, text: &str) {
        self.disagreements.push(format!("seed {}, step {}: {text}", self.seed, self.step));
    }

    fn report_difference(&mut self, request: &Request, decider: &str, seen: &Outcome, by_webhook: &Outcome) {
        self.report(&format!("{request}\n  the webhook: {by_webhook:?}\n  {decider}: {seen:?}"));
    }
}
