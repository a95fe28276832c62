//! The conformance cases record the responses of kube-apiserver. In some steps, our server intentionally responds differently. This
//! module adjusts the expectations of those steps.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// The intended differences that `differing-steps.yaml` lists. The changes are keyed by the case's name, and then by the step's index.
#[derive(Debug, Deserialize)]
pub struct Intended(pub BTreeMap<String, BTreeMap<usize, Vec<Change>>>);

/// A change to the expectation of one step.
#[derive(Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Change {
    /// Our server's text starts with the recorded text, and has more text after it.
    Extend {
        /// A JSON pointer to the text.
        extend: String,
    },
    /// An operation of JSON Patch.
    Patch(json_patch::PatchOperation),
}

impl Intended {
    /// Looks up the changes for `case` and applies them. Fails if a change cannot be applied or is outside a step's expectations, or if
    /// the changes leave a step as it was.
    pub fn apply(&self, case: &mut Value) -> Result<(), String> {
        let name = case["name"].as_str().unwrap_or_default().to_owned();
        for (index, changes) in self.0.get(&name).into_iter().flatten() {
            let step_error = |reason: &str| format!("{name}, step {index}: {reason}");
            let step = case["steps"].get_mut(index).ok_or_else(|| step_error("no such step"))?;
            let recorded = step.clone();
            changes.iter().try_for_each(|change| change.apply(step)).map_err(|reason| step_error(&reason))?;
            if *step == recorded {
                return Err(step_error("after the changes, nothing differs from the recording"));
            }
        }
        Ok(())
    }
}

impl Change {
    fn apply(&self, step: &mut Value) -> Result<(), String> {
        let path = match self {
            Self::Extend { extend } => extend,
            Self::Patch(operation) => operation.path().as_str(),
        };
        if !path.starts_with("/expect") && !path.starts_with("/writes") {
            return Err(format!("{path} is not an expectation"));
        }
        match (self, step.pointer_mut(path)) {
            (Self::Extend { .. }, Some(Value::String(text))) => text.insert_str(0, "$prefix:"),
            (Self::Extend { .. }, _) => return Err(format!("{path} is not a string")),
            (Self::Patch(operation), _) => {
                json_patch::patch(step, std::slice::from_ref(operation))
                    .map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }
}
