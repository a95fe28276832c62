//! Sends the requests that a random seed generates, and records what each request did.
//!
//! The requests run twice: on a kube-apiserver with our webhook and ledger, and then on a *bare* server without them. An *attempt* is one
//! pass of a request through admission. The *witness* is a test webhook that records the attempts. The *ledger* is our set of controllers
//! that audit allocations.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::join_all;
use serde_json::{Value as Json, json};
use service_allocators::pools::Value;
use service_tests::servers::http::{Client, HttpResponse};
use service_tests::servers::lab::service;

use super::script::{Script, Sequence, Step, Variation, Verb};
use super::witness::{Attempt, Observation, Values, Witness, revision_of, values_in};
use crate::admission::{send, services_path};

/// One request and its outcome.
pub(super) struct Record<'a> {
    pub(super) script: &'a Script,
    pub(super) sequence: &'a Sequence,
    /// The index of the request in `sequence`.
    pub(super) number: usize,
    pub(super) step: Step,
    /// The start and the end of the request, measured from the start of the run.
    pub(super) time: Range<Duration>,
    pub(super) code: u16,
    /// Whether a webhook added a warning. kube-apiserver's own warnings, which start with a field path, do not count.
    pub(super) has_warning: bool,
    /// The message of the rejection, if any, followed by the warnings.
    message: String,
    /// The resource version of the request's write, if it wrote anything.
    pub(super) revision: Option<u64>,
    /// The Service's values before the request.
    pub(super) before: Values,
    /// The Service's values after the request.
    pub(super) after: Values,
    pub(super) observation: Observation,
}

impl Record<'_> {
    pub(super) fn succeeded(&self) -> bool {
        self.code < 300
    }

    pub(super) fn is_for(&self, sequence: &Sequence) -> bool {
        std::ptr::eq(self.sequence, sequence)
    }

    /// Whether kube-apiserver rejected the request because this value was allocated. For a health check port, the code is 500.
    pub(super) fn was_rejected_as_allocated(&self, value: Value) -> bool {
        matches!(self.code, 422 | 500) && self.message.contains(&format!(" {value}: provided "))
    }

    /// Whether the request failed unexpectedly. A failure is expected if the request's `Variation` causes it, if the Service is missing,
    /// or if the Service already exists.
    fn failed_unexpectedly(&self) -> bool {
        let is_meant_to_fail = matches!(self.step.variation, Variation::Invalid | Variation::Denied);
        !self.succeeded() && !is_meant_to_fail && !matches!(self.code, 404 | 409)
    }

    /// Returns the *lost attempts*: attempts whose allocations kube-apiserver committed, but whose Service it then failed to store.
    ///
    /// kube-apiserver does not undo those allocations. An attempt is lost because of the request's `Variation`, or because an update
    /// starts from an outdated Service in kube-apiserver's cache.
    pub(super) fn lost_attempts(&self) -> &[Attempt] {
        let attempts = &self.observation.attempts;
        match self.step.variation {
            _ if self.step.verb == Verb::Create => &[],
            Variation::Denied => &[],
            _ if self.succeeded() => &attempts[..attempts.len().saturating_sub(1)],
            _ => attempts,
        }
    }
}

impl fmt::Display for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |values: &Values| values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let Step { verb, variation, service_type, ports, dual_stack, .. } = self.step;
        write!(f, "{:.2?} {}/{} {verb:?}", self.time, self.script.namespace, self.sequence.name)?;
        if verb != Verb::Delete {
            write!(f, " {service_type:?} ports={ports} dual={dual_stack} {variation:?}")?;
        }
        for attempt in &self.observation.attempts {
            write!(f, " (+[{}] -[{}])", list(&attempt.allocated), list(&attempt.released))?;
        }
        write!(f, " => {} [{}] {}", self.code, list(&self.after), self.message)
    }
}

/// The clients of one server.
pub(super) struct Clients<'a, 'b> {
    pub(super) witness: Witness,
    pub(super) started: Instant,
    /// The records of the first run, which has our components. Empty during that run.
    ///
    /// A request that was rejected with our components is sent to the bare server as a dry run. The dry run shows whether the bare server
    /// accepts the request, and it keeps the Services of both runs alike.
    pub(super) earlier_records: &'b [Record<'a>],
}

impl<'a> Clients<'a, '_> {
    /// Runs the sequences concurrently, and then deletes their Services.
    pub(super) async fn run_script(&self, script: &'a Script) -> Vec<Record<'a>> {
        let finished = tokio::sync::Barrier::new(script.sequences.len());
        let run_sequence = async |sequence: &'a Sequence| {
            let client = Client::new(self.witness.target.clone());
            let mut stored = Json::Null;
            let mut records = Vec::new();
            for number in 0..=sequence.steps.len() {
                if number == sequence.steps.len() {
                    finished.wait().await;
                }
                records.push(self.request(&client, script, sequence, number, &mut stored).await);
            }
            records
        };
        join_all(script.sequences.iter().map(run_sequence)).await.into_iter().flatten().collect()
    }

    /// Runs the first sequence, then `restart`, and then the other sequences one after another. Finally it deletes their Services.
    pub(super) async fn run_around(
        &self,
        script: &'a Script,
        restart: impl Future<Output = ()>,
    ) -> Vec<Record<'a>> {
        let client = Client::new(self.witness.target.clone());
        let mut services: Vec<_> = script.sequences.iter().map(|sequence| (sequence, Json::Null)).collect();
        let (mut records, mut restart) = (Vec::new(), Some(restart));
        for (sequence, stored) in &mut services {
            for number in 0..sequence.steps.len() {
                records.push(self.request(&client, script, sequence, number, stored).await);
            }
            if let Some(restart) = restart.take() {
                restart.await;
            }
        }
        for (sequence, stored) in &mut services {
            records.push(self.request(&client, script, sequence, sequence.steps.len(), stored).await);
        }
        records
    }

    /// Sends one request, and updates `stored` to the resulting Service.
    async fn request(
        &self,
        client: &Client,
        script: &'a Script,
        sequence: &'a Sequence,
        number: usize,
        stored: &mut Json,
    ) -> Record<'a> {
        let mut step = sequence.steps.get(number).copied().unwrap_or(Step::DELETE);
        let counterpart =
            self.earlier_records.iter().find(|other| other.is_for(sequence) && other.number == number);
        let earlier_rejection = counterpart.filter(|other| other.failed_unexpectedly());
        if earlier_rejection.is_some() {
            step.variation = Variation::DryRun;
        }
        if step.verb == Verb::Apply {
            // An apply cannot remove the ports of another field manager.
            step.ports = step.ports.max(stored["spec"]["ports"].as_array().map_or(0, Vec::len));
        }
        let mut body = service(&sequence.name, &step.spec());
        if sequence.is_member {
            body["metadata"]["labels"] = json!({"pool": script.namespace});
        }
        if step.variation == Variation::ConcurrentDelete {
            // Make sure that the request changes the Service. Otherwise kube-apiserver skips the write, and whether it notices the
            // deletion depends on the state of its cache.
            body["metadata"]["annotations"] = json!({"request": number.to_string()});
        }
        if step.variation == Variation::LateConflict {
            body["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"].clone();
        }
        let path = format!("{}/{}", services_path(&script.namespace), sequence.name);

        tokio::time::sleep(step.pause).await;
        self.witness.begin(&path, step.variation);
        let start = self.started.elapsed();
        let reply = send_step(client, &step, &path, &body).await;
        let time = start..self.started.elapsed();
        let mut observation = self.witness.end(&path);
        if earlier_rejection.is_some_and(|other| other.observation.deleted_at.is_some()) {
            // In the earlier run, the witness deleted the Service during this request. The witness ignores dry runs, so delete it here.
            observation.deleted_at = revision_of(&send(client, "DELETE", &path, &json!({})).await.json());
        }

        let response = reply.json();
        let message =
            response["message"].as_str().unwrap_or_default().to_owned() + " " + &reply.warnings().join("; ");
        let revision = revision_of(&response).filter(|_| step.variation != Variation::DryRun);
        let before = values_in(stored);
        if revision.is_some() && step.verb != Verb::Delete {
            *stored = response;
        } else if revision.or(observation.deleted_at).is_some() {
            *stored = Json::Null;
        }
        let after = values_in(stored);
        Record {
            script,
            sequence,
            number,
            step,
            time,
            code: reply.code,
            has_warning: reply.warnings().iter().any(|warning| !warning.starts_with("spec.")),
            message,
            revision,
            before,
            after,
            observation,
        }
    }
}

async fn send_step(client: &Client, step: &Step, path: &str, body: &Json) -> HttpResponse {
    let query = if step.variation == Variation::DryRun { "dryRun=All" } else { "" };
    let (collection, _) = path.rsplit_once('/').unwrap();
    let (method, url) = match step.verb {
        Verb::Create => ("POST", format!("{collection}?{query}")),
        Verb::Apply => ("PATCH", format!("{path}?fieldManager=owner&force=true&{query}")),
        Verb::Patch => ("PATCH", format!("{path}?{query}")),
        Verb::Replace => ("PUT", format!("{path}?{query}")),
        Verb::Delete => return send(client, "DELETE", path, &json!({})).await,
    };
    send(client, method, &url, body).await
}
