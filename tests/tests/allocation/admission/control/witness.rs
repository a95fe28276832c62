//! The *witness*: a test webhook that runs in addition to ours. It records the values of every *attempt* (one pass of a request through
//! admission). It can also delay the attempt, reject it or cause a conflict.
//!
//! It is a validating webhook, so it runs after kube-apiserver has allocated the values and before the Service is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use service_allocators::pools::Value;
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::{Client, Target};

use super::script::Variation;
use crate::admission::{services_path, test_webhook};

const DELAY: Duration = Duration::from_millis(600);
/// Validating webhooks run concurrently. After this time, ours has responded.
const LATE_CONFLICT_DELAY: Duration = Duration::from_secs(2);
/// The field manager of the conflicting patch.
const OTHER_MANAGER: &str = "rival";

pub(super) type Values = BTreeSet<Value>;

/// The cluster IPs and node ports of a Service.
pub(super) fn values_in(service: &Json) -> Values {
    let spec = &service["spec"];
    let array_items = |field: &str| spec[field].as_array().into_iter().flatten();
    let ports = array_items("ports").map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    let ports = ports.filter_map(Json::as_u64).map(|port| Value::Port(port.try_into().unwrap()));
    array_items("clusterIPs").filter_map(|address| Value::parse(address.as_str()?)).chain(ports).collect()
}

/// One pass of a request through admission.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) allocated: Values,
    pub(super) released: Values,
}

/// The record of what happened to a request inside the API server.
#[derive(Debug)]
pub(super) struct Observation {
    variation: Variation,
    pub(super) attempts: Vec<Attempt>,
    /// The revision at which the witness deleted the Service, for `Variation::ConcurrentDelete`.
    pub(super) deleted_at: Option<u64>,
}

pub(super) fn revision_of(object: &Json) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

#[derive(Clone)]
pub(super) struct Witness {
    pub(super) target: Target,
    /// The requests in flight, by the path of their Service.
    requests: Arc<Mutex<BTreeMap<String, Observation>>>,
}

impl Witness {
    pub(super) async fn install(server: &ApiServer) -> Self {
        let witness = Self { target: server.target.clone(), requests: Arc::default() };
        let reviewer = witness.clone();
        let review = move |request| reviewer.clone().review(request);
        test_webhook::install(&server.client, "Validating", "witness", review).await;
        witness
    }

    /// Starts to observe a request for the Service at `path`.
    pub(super) fn begin(&self, path: &str, variation: Variation) {
        let observation = Observation { variation, attempts: Vec::new(), deleted_at: None };
        self.requests.lock().insert(path.to_owned(), observation);
    }

    pub(super) fn end(&self, path: &str) -> Observation {
        self.requests.lock().remove(path).unwrap()
    }

    /// Records an attempt. Returns the variation of its request, and whether it is the first attempt.
    fn record(&self, path: &str, request: &Json) -> Option<(Variation, bool)> {
        if request["dryRun"] == true || request["options"]["fieldManager"] == OTHER_MANAGER {
            return None;
        }
        let mut requests = self.requests.lock();
        let observation = requests.get_mut(path)?;
        let (old, new) = (values_in(&request["oldObject"]), values_in(&request["object"]));
        observation.attempts.push(Attempt { allocated: &new - &old, released: &old - &new });
        Some((observation.variation, observation.attempts.len() == 1))
    }

    async fn review(self, request: Json) -> Json {
        let [namespace, name] = ["namespace", "name"].map(|field| request[field].as_str().unwrap());
        let path = format!("{}/{name}", services_path(namespace));
        let other_client = Client::new(self.target.clone());
        match self.record(&path, &request) {
            Some((Variation::Denied, _)) => return json!({"allowed": false}),
            Some((Variation::Slow, _)) => tokio::time::sleep(DELAY).await,
            Some((variation @ (Variation::ConcurrentPatch | Variation::LateConflict), true)) => {
                if variation == Variation::LateConflict {
                    tokio::time::sleep(LATE_CONFLICT_DELAY).await;
                }
                let patch = json!({"metadata": {"annotations": {OTHER_MANAGER: request["uid"]}}});
                other_client
                    .call("PATCH", &format!("{path}?fieldManager={OTHER_MANAGER}"), &patch)
                    .await
                    .unwrap();
            }
            Some((Variation::ConcurrentDelete, true)) => {
                let (_, deleted) = other_client.call("DELETE", &path, &Json::Null).await.unwrap();
                if let Some(observation) = self.requests.lock().get_mut(&path) {
                    observation.deleted_at = revision_of(&deleted);
                }
            }
            _ => {}
        }
        json!({"allowed": true})
    }
}
