//! Simulates third-party admission webhooks: a mutating webhook that runs before ours, a mutating webhook that runs after ours, and a
//! validating webhook.
//!
//! Each webhook follows the instructions in the Service annotation whose key is the webhook's name: `{"patch": [...]}`, `{"hold": true}` or
//! `{"deny": true}`. To *hold* a request is to delay the response until the test releases it. `hold` applies only to creates.
//! `{"holdUpdate": 2}` holds the first two attempts to update the Service.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

/// Webhook configurations run in the order of their names, and our configuration is named `service-control-plane`.
pub(super) const EARLIER: &str = "a-policy";
pub(super) const LATER: &str = "team-policy";
pub(super) const VALIDATING: &str = "check-policy";

#[derive(Clone, Default)]
pub(super) struct OtherWebhooks {
    /// The admission requests that are being held, by the name of their Service.
    held: Arc<Mutex<BTreeMap<String, Value>>>,
    /// The number of attempts to update each Service. Only attempts with the instruction `holdUpdate` count.
    attempts: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl OtherWebhooks {
    pub(super) async fn install(cluster: &Cluster) -> Self {
        let webhooks = Self::default();
        for (kind, name) in [("Mutating", EARLIER), ("Mutating", LATER), ("Validating", VALIDATING)] {
            let reviewer = webhooks.clone();
            let review = move |request| reviewer.clone().review(name, request);
            test_webhook::install(&cluster.server.client, kind, name, review).await;
        }
        webhooks
    }

    /// Runs `meanwhile` while a webhook holds `request`, which writes the Service `name`.
    pub(super) fn run_while_holding<T>(
        &self,
        name: &str,
        request: impl Future<Output = HttpResponse>,
        meanwhile: impl Future<Output = T>,
    ) -> impl Future<Output = (HttpResponse, T)> {
        Box::pin(futures::future::join(request, self.while_held(name, meanwhile)))
    }

    /// Waits until a request for the Service `name` is held, runs `meanwhile`, and releases the request.
    pub(super) async fn while_held<T>(&self, name: &str, meanwhile: impl Future<Output = T>) -> T {
        eventually("the held request", async || self.held.lock().contains_key(name).then_some(())).await;
        let outcome = meanwhile.await;
        self.release(name);
        outcome
    }

    /// Starts `request`, and one second later releases the earlier request that is held for the Service `name`. Our webhook waits less than
    /// a second for its watches to catch up, so the delay outlasts that wait.
    pub(super) async fn release_during<T>(&self, name: &str, request: impl Future<Output = T>) -> T {
        let release = async {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            self.release(name);
        };
        tokio::join!(request, release).0
    }

    /// The AdmissionReview of the held request for the Service `name`.
    pub(super) fn held_review(&self, name: &str) -> Value {
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": self.held.lock()[name]})
    }

    fn release(&self, name: &str) {
        self.held.lock().remove(name);
    }

    fn count_attempt(&self, name: &str) -> u64 {
        *self.attempts.lock().entry(name.to_owned()).and_modify(|count| *count += 1).or_insert(1)
    }

    async fn review(self, webhook: &'static str, request: Value) -> Value {
        let metadata = &request["object"]["metadata"];
        let instructions: Value =
            serde_json::from_str(metadata["annotations"][webhook].as_str().unwrap_or("{}")).unwrap();
        let name = metadata["name"].as_str().unwrap_or_default();
        let holds_update =
            instructions["holdUpdate"].as_u64().is_some_and(|limit| self.count_attempt(name) <= limit);
        if holds_update || (instructions["hold"] == true && request["operation"] == "CREATE") {
            self.held.lock().insert(name.to_owned(), request.clone());
            while self.held.lock().contains_key(name) {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        }
        let mut response = json!({"allowed": instructions["deny"] != true});
        if instructions["patch"].is_array() {
            let patch = json!({"patchType": "JSONPatch", "patch": STANDARD.encode(instructions["patch"].to_string())});
            response = with(response, &patch);
        }
        response
    }
}

/// Adds the instructions for one webhook to a Service.
pub(super) fn with_instructions(mut service: Value, webhook: &str, instructions: &Value) -> Value {
    service["metadata"]["annotations"][webhook] = instructions.to_string().into();
    service
}
