//! Rows of StatefulSets, DaemonSets and Jobs.

use std::sync::LazyLock;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Column, Row, Table, age, list, name, number, text};

pub(super) static STATEFUL_SET: Table = Table { columns: || &STATEFUL_SET_COLUMNS, row: stateful_set };
pub(super) static DAEMON_SET: Table = Table { columns: || &DAEMON_SET_COLUMNS, row: daemon_set };
pub(super) static JOB: Table = Table { columns: || &JOB_COLUMNS, row: job };

static STATEFUL_SET_COLUMNS: LazyLock<Vec<Column>> =
    LazyLock::new(|| vec![Column::name(), Column::text("Ready", "Ready and desired pods."), Column::age()]);

fn stateful_set(set: &Value, now: Timestamp) -> Row {
    let ready = format!("{}/{}", number(set, "/status/readyReplicas"), number(set, "/spec/replicas"));
    Row::of(vec![name(set), json!(ready), age(set, now)])
}

const DAEMON_COUNTS: [(&str, &str); 5] = [
    ("Desired", "desiredNumberScheduled"),
    ("Current", "currentNumberScheduled"),
    ("Ready", "numberReady"),
    ("Up-to-date", "updatedNumberScheduled"),
    ("Available", "numberAvailable"),
];

static DAEMON_SET_COLUMNS: LazyLock<Vec<Column>> = LazyLock::new(|| {
    let counts = DAEMON_COUNTS.map(|(heading, field)| {
        Column::field::<k8s_openapi::api::apps::v1::DaemonSetStatus>(heading, field).integer()
    });
    [Column::name()].into_iter().chain(counts).chain([Column::age()]).collect()
});

fn daemon_set(set: &Value, now: Timestamp) -> Row {
    let counts = DAEMON_COUNTS.map(|(_, field)| json!(number(set, &format!("/status/{field}"))));
    Row::of([name(set)].into_iter().chain(counts).chain([age(set, now)]).collect())
}

static JOB_COLUMNS: LazyLock<Vec<Column>> = LazyLock::new(|| {
    let status = Column::text("Status", "Running, Suspended, Complete or Failed.");
    vec![Column::name(), status, Column::text("Completions", "Succeeded and required pods."), Column::age()]
});

fn job(job: &Value, now: Timestamp) -> Row {
    let unfinished = if job["spec"]["suspend"] == true { "Suspended" } else { "Running" };
    let status =
        list(job, "/status/conditions").last().map_or(unfinished, |condition| text(condition, "/type"));
    let completions =
        format!("{}/{}", number(job, "/status/succeeded"), job["spec"]["completions"].as_i64().unwrap_or(1));
    Row::of(vec![name(job), json!(status), json!(completions), age(job, now)])
}
