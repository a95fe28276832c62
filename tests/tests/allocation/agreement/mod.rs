//! Gives the same ranges, pools, namespaces and requests to everything that admits a Service, and compares the outcomes. The *deciders* are
//! the lab, the lab with the allocation controller, the webhook and `check`. `ADMISSION_SEEDS` selects the seeds.
//!
//! The lab with the controller is the only decider that stores a request. The other lab then has to accept the same values, so that both
//! keep the same objects, and the webhook and `check` read those. At the end of each seed, `views` compares what is called free with what
//! a request gets.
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
//! | With the controller, a system Service gets no warning when it falls back | The Events report violations, and this is none |
//! | With the controller, a new port falls back before it takes the node port of a port that the update has removed | A firewall rule for that node port must not expose the new port, and no client sees a warning |
//! | With the controller, a mistake in a requested value comes before the lack of another value | The server checks the request before the controller chooses |
//! | If one value is taken and another cannot be chosen, the webhook rejects the second, and warns about the first | Only kube-apiserver knows for certain that a value is taken, and it runs later |
//! | If a Service is invalid, and a value cannot be chosen or a pool forbids it, the webhook rejects the second | kube-apiserver validates later |
//! | If a system Service requests a port that is both excluded and taken, only kube-apiserver says that it is taken | It knows no NodePortRanges |
//! | If a Service gets its previous value back from another, exclusive pool, only `check` and the controller warn | The cool-down permits the request, and they describe the stored Service |
//! | If a system Service requests a value that is cooling down and outside its pool, only `check` also warns about the pool | The webhook names one rule for each value, and `check` describes the stored Service too |
//! | For an update, `check` may give more warnings | It also describes the values that the Service keeps |
//! | `check` gives no warning about the holder of a value | Its rejection names the holder |

mod check;
mod lab;
mod outcome;
mod script;
mod views;
mod webhook;

use service_lab_apiserver::registry::Allocation;
use service_tests::faults::seeds::{quick_or_full, seeds_in};

use self::lab::Lab;
use self::outcome::{Outcome, Response};
use self::script::{Request, Script, Step};

const STEPS: usize = 40;
/// The namespace of the webhook, unless a step says otherwise.
const WEBHOOK_NAMESPACE: &str = "default";

#[tokio::test(start_paused = true)]
async fn every_decider_and_every_view_gives_the_same_answer() {
    let (mut requests, mut disagreements) = (0, Vec::new());
    for seed in seeds_in("ADMISSION_SEEDS", quick_or_full(3, 12)) {
        let mut trial = Trial::start(seed).await;
        trial.run().await;
        requests += trial.requests;
        disagreements.extend(trial.disagreements.iter().map(|text| format!("seed {seed}: {text}")));
    }
    println!("{} disagreements in {requests} requests", disagreements.len());
    assert!(disagreements.is_empty(), "{}", disagreements.join("\n\n"));
}

struct Trial {
    script: Script,
    lab: Lab,
    with_controller: Lab,
    requests: usize,
    disagreements: Vec<String>,
}

impl Trial {
    async fn start(seed: u64) -> Self {
        let mut script = Script::new(seed);
        let rules = script.rules();
        let lab = Lab::start(Allocation::Transaction, script::CIDRS, script::PORTS, &rules).await;
        let with_controller = Lab::start(Allocation::Reconcile, script::CIDRS, script::PORTS, &rules).await;
        Self { script, lab, with_controller, requests: 0, disagreements: Vec::new() }
    }

    async fn run(&mut self) {
        for _ in 0..STEPS {
            let are_labs_equal = match self.script.step(&self.lab.list("services").await) {
                Step::Delete(service) => {
                    self.lab.delete(&service).await;
                    self.with_controller.delete(&service).await;
                    true
                }
                Step::InWebhookNamespace(request) => {
                    self.compare_in_webhook_namespace(&request).await;
                    true
                }
                Step::Request(request) => self.compare(&request).await,
            };
            if !are_labs_equal {
                break;
            }
        }
        self.lab.begin_to_delete_cidr(script::SECOND_CIDR).await;
        self.disagreements
            .extend(views::of_cluster_ips_and_node_ports(&self.lab, &script::strangers()).await);
    }

    async fn compare_in_webhook_namespace(&mut self, request: &Request) {
        let objects = self.lab.objects().await;
        let by_webhook = webhook::admit(&self.lab, request, request.namespace()).await;
        let by_check = check::admit(&objects, request, request.namespace());
        let [by_webhook, by_check] = [by_webhook, by_check].map(|one| Outcome::of(&one, request, &objects));
        self.requests += 1;
        if !by_check.agrees_as_check(&by_webhook, request) {
            self.report(request, "check, in the webhook's namespace", &by_check, &by_webhook);
        }
    }

    /// Returns whether both labs still have the same Services and cool-downs.
    async fn compare(&mut self, request: &Request) -> bool {
        let objects = self.lab.objects().await;
        let outcome = |response: &Response| Outcome::of(response, request, &objects);
        let of_webhook = webhook::admit(&self.lab, request, WEBHOOK_NAMESPACE).await;
        let by_webhook = outcome(&of_webhook);
        let by_lab = outcome(&self.lab.dry_run(request).await);
        let by_check = outcome(&check::admit(&objects, request, WEBHOOK_NAMESPACE));
        let (response, is_pending) = self.with_controller.send_and_await_controller(request).await;
        let by_controller = outcome(&response);
        self.requests += 1;
        let has_moved_port = response.result.as_ref().is_ok_and(|stored| {
            request.moves_health_check_port(stored)
                || (by_webhook.cannot_choose() && request.reuses_released_port(stored))
        });
        let reuses =
            |response: &Response| response.result.as_ref().map(|new| request.reuses_released_port(new)).ok();
        let falls_back_first = (reuses(&of_webhook), reuses(&response)) == (Some(true), Some(false))
            && by_controller.has_shared_port();
        for (decider, seen, agrees) in [
            ("the lab", &by_lab, by_lab.agrees(&by_webhook)),
            ("check", &by_check, by_check.agrees_as_check(&by_webhook, request)),
            (
                "the controller",
                &by_controller,
                has_moved_port
                    || falls_back_first
                    || by_controller.agrees_as_controller(&by_webhook, request),
            ),
        ] {
            if !agrees {
                self.report(request, decider, seen, &by_webhook);
            }
        }
        if has_moved_port {
            return false;
        }
        if let Ok(stored) = &response.result {
            let copy = self.lab.send(&request.with_values_of(stored)).await.result;
            self.disagreements
                .extend(copy.as_ref().err().map(|error| format!("the lab rejects {stored}: {error}")));
            return copy.is_ok();
        }
        // A pending Service is removed again, unless that would start a cool-down.
        let can_be_undone = request.old.is_none() && outcome::values(&request.new).is_empty();
        if is_pending && can_be_undone {
            self.with_controller.delete(&request.new).await;
        }
        !is_pending || can_be_undone
    }

    fn report(&mut self, request: &Request, decider: &str, seen: &Outcome, by_webhook: &Outcome) {
        let Request { new, old } = request;
        let old = old.as_ref().map_or_default(|old| {
            format!("\n  which replaces {} {}", old["metadata"]["labels"], old["spec"])
        });
        self.disagreements.push(format!("{new}{old}\n  the webhook: {by_webhook:?}\n  {decider}: {seen:?}"));
    }
}
