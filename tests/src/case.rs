//! The file format of a recorded conformance test (a *case*). This module only defines and loads the data.
//!
//! Parsing is strict: an unknown field is an error, so that no expectation is skipped.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::Value;

/// One recorded case: a sequence of requests and the expected response to each.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Case {
    /// The file's name without `.json`.
    pub name: String,
    /// What a user does and what must happen.
    pub about: String,
    /// The topics that the case covers.
    pub tags: Vec<String>,
    /// Options of the server that the case needs.
    pub server: ServerOptions,
    /// The controllers that run against the server, by their kube-controller-manager names.
    pub controllers: Vec<String>,
    /// The flags of the controllers, as a map from each flag's name to its value.
    #[serde(default)]
    pub controller_args: BTreeMap<String, Value>,
    /// The steps, in the order in which they run.
    pub steps: Vec<Step>,
}

/// The server's Service CIDRs and node port range.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServerOptions {
    /// One or two CIDRs.
    pub service_cidrs: Vec<String>,
    /// The first and the last node port, such as `30000-32767`.
    pub node_port_range: String,
}

/// One step of a case.
#[derive(Debug, Clone)]
pub enum Step {
    /// Stops or starts the controllers.
    Controllers(ControllersStep),
    /// Waits until the controllers stop writing, then compares the server's objects with the expected objects.
    Settle(SettleStep),
    /// Sends a request.
    Request(Box<RequestStep>),
}

impl<'de> Deserialize<'de> for Step {
    /// Selects the variant by the keys of the JSON object. An error can then name the invalid field, whereas an untagged enum would only
    /// report that no variant matched.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let step = if value.get("settle").is_some() {
            SettleStep::deserialize(value).map(Self::Settle)
        } else if value.get("controllers").is_some() {
            ControllersStep::deserialize(value).map(Self::Controllers)
        } else {
            RequestStep::deserialize(value).map(|step| Self::Request(Box::new(step)))
        };
        step.map_err(D::Error::custom)
    }
}

/// `{"controllers": "stop"}` or `{"controllers": "start"}`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ControllersStep {
    /// What to do.
    pub controllers: StopOrStart,
}

/// What a [`ControllersStep`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopOrStart {
    /// Stop the controllers.
    Stop,
    /// Start the controllers.
    Start,
}

/// The number of successful writes, by resource and then by verb.
pub type Writes = BTreeMap<String, BTreeMap<String, u64>>;

/// A step that waits until the controllers stop writing, and then compares the listed objects with the expected objects.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SettleStep {
    /// Always true. The presence of this field identifies a settle step.
    pub settle: bool,
    /// The wait ends when the controllers have not written for this many seconds.
    #[serde(default = "default_quiet")]
    pub quiet: f64,
    /// How many seconds the objects may take to reach the expected state.
    pub within: Option<f64>,
    /// A remark for the reader.
    pub note: Option<String>,
    /// The objects that the server must list.
    #[serde(default)]
    pub expect_objects: Vec<ExpectObjects>,
    /// The maximum number of writes since the previous settle step.
    pub writes: Option<Writes>,
}

const fn default_quiet() -> f64 {
    2.5
}

/// The objects that a list request for one path must return.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub enum ExpectObjects {
    /// Whole objects.
    Items(ExpectItems),
    /// Groups of EndpointSlices. A case uses this form if the endpoints may be distributed over the slices in any way.
    Groups(ExpectGroups),
}

/// The expected result of a list request, given as whole objects.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpectItems {
    /// The path of the list request.
    pub path: String,
    /// The objects, in the form that the module `replay::normalise` produces.
    pub items: Vec<Value>,
}

/// The expected result of a list request, given as groups of slices.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpectGroups {
    /// The path of the list request.
    pub path: String,
    /// The groups.
    pub groups: Vec<Group>,
}

/// EndpointSlices that differ only in their names, UIDs, timestamps and endpoints.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Group {
    /// The fields that the slices have in common.
    pub object: Value,
    /// The number of endpoints in each slice, largest first.
    pub counts: Option<Vec<usize>>,
    /// The minimum and maximum number of slices, for cases that do not specify `counts`.
    pub slices: Option<(usize, usize)>,
    /// The maximum number of endpoints in a slice.
    pub max_per_slice: Option<usize>,
    /// All endpoints of the group.
    pub endpoints: Vec<Value>,
    /// The number of endpoints, keyed by the endpoint's zone and then by its hinted zone. If this is set, `endpoints` omits the hints.
    pub hints: Option<BTreeMap<String, BTreeMap<String, u64>>>,
}

/// A request and its expected response.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RequestStep {
    /// HTTP method.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// The Content-Type header, `application/json` if missing.
    pub content_type: Option<String>,
    /// The Accept header, `application/json` if missing.
    pub accept: Option<String>,
    /// The body as JSON.
    pub body: Option<Value>,
    /// The body as text.
    pub raw_body: Option<String>,
    /// How many events to read from a watch.
    pub watch: Option<usize>,
    /// Whether to repeat the request, for up to ten seconds, until it gets the expected response.
    #[serde(default)]
    pub retry: bool,
    /// Seconds to wait after the response.
    pub pause: Option<f64>,
    /// A variable and its inclusive range. The request is sent once for each number in the range.
    #[serde(rename = "for")]
    pub repeat: Option<BTreeMap<String, (u64, u64)>>,
    /// Maps a variable name to the path of a response field. Later steps can refer to the field's value by that name.
    #[serde(default)]
    pub bind: BTreeMap<String, String>,
    /// A remark for the reader.
    pub note: Option<String>,
    /// The expected response.
    pub expect: Expect,
}

/// An expected response.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expect {
    /// Status code.
    pub code: u16,
    /// The body, in the form that the module `replay::normalise` produces. Placeholders stand for the values that differ between runs.
    pub body: Option<Value>,
    /// Events of a watch.
    pub events: Option<Vec<Value>>,
    /// The texts of the `Warning` headers, in order. If this field is missing, no warning is expected.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// References to the variables that `bind` defines. The values of these variables must all differ.
    #[serde(default)]
    pub distinct: Vec<String>,
}

/// A case file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CaseError {
    /// Reading failed.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not a valid case.
    #[error("{path} is not a valid case: {source}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: serde_json::Error,
    },
}

impl Case {
    /// Reads the case in a file.
    pub fn load(path: &Path) -> Result<Self, CaseError> {
        let text = std::fs::read(path).map_err(|source| CaseError::Read { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|source| CaseError::Parse { path: path.to_owned(), source })
    }

    /// Reads a case from its text.
    pub fn parse(text: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(text)
    }

    /// Whether controllers run against the server.
    pub fn has_controllers(&self) -> bool {
        !self.controllers.is_empty()
    }

    /// Whether the controllers start before the first step. They do, unless the case's first [`ControllersStep`] starts them explicitly.
    pub fn controllers_start_first(&self) -> bool {
        let first = self.steps.iter().find_map(|step| match step {
            Step::Controllers(step) => Some(step.controllers),
            Step::Settle(_) | Step::Request(_) => None,
        });
        self.has_controllers() && first != Some(StopOrStart::Start)
    }
}

/// Loads all cases of a folder, sorted by name.
pub fn load_folder(folder: &Path) -> Result<Vec<Case>, CaseError> {
    let read = |source| CaseError::Read { path: folder.to_owned(), source };
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(read)? {
        let path = entry.map_err(read)?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            paths.push(path);
        }
    }
    paths.sort();
    paths.iter().map(|path| Case::load(path)).collect()
}

/// Returns the field of an object at a dotted path, such as `spec.clusterIP`.
pub fn field<'v>(value: &'v Value, dotted: &str) -> Option<&'v Value> {
    dotted.split('.').try_fold(value, |value, key| match value {
        Value::Object(map) => map.get(key),
        Value::Array(list) => key.parse::<usize>().ok().and_then(|index| list.get(index)),
        _ => None,
    })
}
