//! A short outage of the Service `hello`, whose pods all run out of memory.

use std::time::Duration;

use serde_json::json;
use service_api::keys;
use service_lab_apiserver::pod_annotations::PREFIX;

use super::{Demo, NAMESPACE, PODS, SLICES, meta, ready_endpoints};

/// Long enough to fill a few columns of the timeline.
const OUTAGE: Duration = Duration::from_millis(500);

impl Demo {
    pub(super) async fn cause_outage(&self) {
        self.set_out_of_memory(true);
        self.wait(SLICES, Some(NAMESPACE), |slices| ready_endpoints(slices) == 0).await;
        tokio::time::sleep(OUTAGE).await;
        self.set_out_of_memory(false);
        self.wait(SLICES, Some(NAMESPACE), |slices| ready_endpoints(slices) >= 3).await;
    }

    pub(super) fn set_out_of_memory(&self, is_out_of_memory: bool) {
        let key = format!("{PREFIX}out-of-memory");
        let pods = self.local.list(PODS, Some(NAMESPACE));
        for pod in pods.iter().filter(|pod| pod["metadata"]["labels"][keys::APP_NAME] == "hello") {
            // The pod may already be gone.
            let _ = self.local.update(PODS, (NAMESPACE, meta(pod, "name")), |pod| {
                let annotations = &mut pod["metadata"]["annotations"];
                if is_out_of_memory {
                    annotations[&key] = json!("0s");
                } else if let Some(annotations) = annotations.as_object_mut() {
                    annotations.remove(&key);
                }
            });
        }
    }
}
