//! Replays a recorded conformance case against a server: sends its requests in order and compares every response.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::BodyExt as _;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::{
    case::{Case, Expect, RequestStep, SettleStep, Step, StopOrStart, field},
    replay::{
        bindings::Bindings,
        diff,
        matcher::{Matcher, Mismatch, check_distinct},
        normalise,
        placeholder::PortRange,
        settle::settle,
    },
    servers::{
        http::{self as client, Client, HttpError, Target},
        launch::{Controllers, LaunchError, Launcher, Server},
        proxy::Proxy,
    },
};

const USER_AGENT: &str = "conformance";
/// A step with `retry` stops repeating its request after this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for the next event of a watch to arrive.
const EVENT_TIMEOUT: Duration = Duration::from_secs(15);

/// A step whose response is not as expected.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The step, counted from 0.
    pub step: usize,
    /// A description of the step, such as `GET /api/v1/services` or `settle`.
    pub what: String,
    /// A human-readable description of the differences.
    pub difference: String,
}

/// The result of a case.
#[derive(Debug, Clone)]
pub struct Report {
    /// The case.
    pub name: String,
    /// All steps that failed; empty for a case that passed.
    pub failures: Vec<Failure>,
    /// How long it took.
    pub elapsed: Duration,
}

impl Report {
    /// Whether every response matched.
    pub fn passed(&self) -> bool {
        self.failures.is_empty()
    }
}

/// How cases are run.
#[derive(Debug, Clone)]
pub struct Options {
    /// How a server is started for each case.
    pub servers: Servers,
    /// The binary that runs the controllers.
    pub controllers: PathBuf,
    /// Whether to continue after a failed step.
    pub keep_going: bool,
}

/// Where the server of a case comes from.
#[derive(Debug, Clone)]
pub enum Servers {
    /// A new server is started for each case.
    Fresh(Launcher),
    /// A server that is already running.
    Running(Target),
}

/// Runs a case, and also starts and stops its server if the options specify a fresh server.
pub async fn run(case: &Case, options: &Options) -> Report {
    let started = Instant::now();
    let failures = match &options.servers {
        Servers::Fresh(launcher) => match launcher.server(case).await {
            Ok(server) => run_on_fresh_server(case, server, options).await,
            Err(error) => vec![setup_failure("starting the server", &error)],
        },
        Servers::Running(target) => run_on_target(case, target.clone(), None, options).await,
    };
    Report { name: case.name.clone(), failures, elapsed: started.elapsed() }
}

async fn run_on_fresh_server(case: &Case, server: Server, options: &Options) -> Vec<Failure> {
    let mut failures = run_on_target(case, server.target.clone(), server.process.id(), options).await;
    if let Err(error) = server.stop().await {
        failures.push(setup_failure("stopping the server", &error));
    }
    failures
}

/// Builds a failure of the setup or the teardown, such as a server that does not start. It is reported as step 0.
fn setup_failure(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure { step: 0, what: what.to_owned(), difference: format!("    {error}\n") }
}

async fn run_on_target(
    case: &Case,
    target: Target,
    server_id: Option<u32>,
    options: &Options,
) -> Vec<Failure> {
    match Replay::prepare(case, target, server_id, options).await {
        Ok((mut replay, _dir)) => {
            let mut failures = replay.run_steps(case, options.keep_going).await;
            if let Some(controllers) = &mut replay.controllers
                && let Err(error) = controllers.stop().await
            {
                failures.push(setup_failure("stopping the controllers", &error));
            }
            failures
        }
        Err(error) => vec![setup_failure("starting the controllers", &error)],
    }
}

/// A case in progress.
struct Replay {
    client: Client,
    /// The process ID of the server, if it was started for this case.
    server_id: Option<u32>,
    bindings: Bindings,
    ports: PortRange,
    /// For how many seconds the controllers delay a change of a pod.
    batch_period: f64,
    proxy: Option<Proxy>,
    controllers: Option<Controllers>,
}

impl Replay {
    async fn prepare(
        case: &Case,
        target: Target,
        server_id: Option<u32>,
        options: &Options,
    ) -> Result<(Self, Option<tempfile::TempDir>), LaunchError> {
        let ports = PortRange::parse(&case.server.node_port_range).unwrap_or(PortRange { first: 0, last: 0 });
        let client = Client::new(target.clone());
        let period = case.controller_args.get("endpointslice-updates-batch-period").and_then(Value::as_str);
        let batch_period = period.and_then(|text| text.strip_suffix('s')?.parse().ok()).unwrap_or_default();
        let mut replay = Self {
            client,
            server_id,
            bindings: Bindings::default(),
            ports,
            batch_period,
            proxy: None,
            controllers: None,
        };
        if !case.has_controllers() {
            return Ok((replay, None));
        }
        let dir = tempfile::tempdir()?;
        let proxy = Proxy::start(target).await?;
        let mut controllers = Controllers::new(options.controllers.clone(), case, &proxy.url(), dir.path())?;
        if case.controllers_start_first() {
            controllers.start().await?;
        }
        replay.proxy = Some(proxy);
        replay.controllers = Some(controllers);
        Ok((replay, Some(dir)))
    }

    async fn run_steps(&mut self, case: &Case, keep_going: bool) -> Vec<Failure> {
        let mut failures = Vec::new();
        for (index, step) in case.steps.iter().enumerate() {
            let (what, mismatches) = self.run_step(step).await;
            if !mismatches.is_empty() {
                failures.push(Failure { step: index, what, difference: diff::render(&mismatches) });
                if !keep_going {
                    break;
                }
            }
        }
        failures
    }

    async fn run_step(&mut self, step: &Step) -> (String, Vec<Mismatch>) {
        match step {
            Step::Controllers(step) => {
                ("controllers".to_owned(), self.stop_or_start_controllers(step.controllers).await)
            }
            Step::Settle(step) => (describe_settle(step), self.settle(step).await),
            Step::Request(step) => {
                (format!("{} {}", step.method, step.path), self.run_request_step(step).await)
            }
        }
    }

    async fn stop_or_start_controllers(&mut self, action: StopOrStart) -> Vec<Mismatch> {
        let Some(controllers) = &mut self.controllers else {
            return vec![mismatch_with_note("the case has no controllers")];
        };
        let done = match action {
            StopOrStart::Stop => controllers.stop().await,
            StopOrStart::Start => controllers.start().await,
        };
        done.err().iter().map(mismatch_with_note).collect()
    }

    async fn settle(&mut self, step: &SettleStep) -> Vec<Mismatch> {
        if let Some(Err(error)) = self.controllers.as_mut().map(Controllers::check) {
            return vec![mismatch_with_note(&error)];
        }
        let controllers_id = self.controllers.as_ref().and_then(Controllers::id);
        let mut processes: Vec<u32> = self.server_id.into_iter().chain(controllers_id).collect();
        // Such a step must end before the batch is written, so it cannot wait for the processes to be idle.
        if step.quiet < self.batch_period {
            processes.clear();
        }
        let settled =
            settle(step, &self.client, self.proxy.as_ref(), &processes, &mut self.bindings, self.ports);
        settled.await.err().unwrap_or_default()
    }

    /// Sends a step's request once, or once for each number of its `for` range.
    async fn run_request_step(&mut self, step: &RequestStep) -> Vec<Mismatch> {
        let Some((name, (from, to))) = step.repeat.iter().flatten().next() else {
            let mismatches = self.send_and_compare(step, self.bindings.clone()).await;
            if let Some(pause) = step.pause {
                sleep(Duration::from_secs_f64(pause)).await;
            }
            return mismatches;
        };
        for number in *from..=*to {
            let mut numbered = self.bindings.clone();
            numbered.set(name, number.into());
            // `hi` and `lo` can serve as the last two bytes of an IPv4 address that is unique to this number.
            numbered.set(&format!("{name}.hi"), (number / 250).into());
            numbered.set(&format!("{name}.lo"), (number % 250 + 1).into());
            let mut mismatches = self.send_and_compare(step, numbered).await;
            if !mismatches.is_empty() {
                for mismatch in &mut mismatches {
                    mismatch.note = format!("{} ({name} = {number})", mismatch.note);
                }
                return mismatches;
            }
        }
        Vec::new()
    }

    /// Sends one request, repeats it if the step specifies `retry`, and compares the last response.
    async fn send_and_compare(&mut self, step: &RequestStep, request_bindings: Bindings) -> Vec<Mismatch> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let response = match self.exchange(step, &request_bindings).await {
                Ok(response) => response,
                Err(error) => return vec![mismatch_with_note(&error)],
            };
            let (bindings, mismatches) = self.compare(&step.expect, &response);
            let should_retry =
                step.retry && !can_stop_retrying(step, &response, &mismatches) && Instant::now() < deadline;
            if !should_retry {
                self.bindings = bindings;
                return [mismatches, self.bind(step, &response)].concat();
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn bind(&mut self, step: &RequestStep, response: &ActualResponse) -> Vec<Mismatch> {
        let mut missing = Vec::new();
        for (name, path) in &step.bind {
            match field(&response.body, path) {
                Some(value) => self.bindings.set(name, value.clone()),
                None => {
                    missing.push(mismatch_with_note(&format!(
                        "cannot bind {name}, because {path} is not in the response"
                    )));
                }
            }
        }
        missing
    }

    async fn exchange(
        &self,
        step: &RequestStep,
        bindings: &Bindings,
    ) -> Result<ActualResponse, ExchangeError> {
        let request = build_request(step, bindings)?;
        let Some(events) = step.watch else {
            let reply = self.client.send(request).await?;
            return Ok(ActualResponse {
                code: reply.code,
                warnings: reply.warnings(),
                body: normalised(reply.json()),
                events: None,
            });
        };
        let response = self.client.open(request).await?;
        if step.expect.events.is_none() || !response.status().is_success() {
            let reply = client::collect(response).await?;
            return Ok(ActualResponse {
                code: reply.code,
                warnings: reply.warnings(),
                body: normalised(reply.json()),
                events: None,
            });
        }
        let (code, warnings) = (response.status().as_u16(), client::warnings(response.headers()));
        let events = read_events(response.into_body(), events).await?;
        Ok(ActualResponse { code, warnings, body: Value::Null, events: Some(events) })
    }

    fn compare(&self, expect: &Expect, got: &ActualResponse) -> (Bindings, Vec<Mismatch>) {
        let mut matcher = Matcher::new(self.bindings.clone(), self.ports);
        if expect.code != got.code {
            let note = if got.body.is_null() { String::new() } else { got.body.to_string() };
            matcher.record_mismatch("code", Some(expect.code.into()), Some(got.code.into()), note);
        } else if let Some(events) = &expect.events {
            let events = Value::Array(events.clone());
            matcher.compare_value("events", &events, got.events.as_ref().unwrap_or(&Value::Null));
        } else if let Some(body) = &expect.body {
            matcher.compare_value("", body, &got.body);
        }
        // Warnings are ignored if a step specifies only the status code, which is usual in the cases that run controllers.
        if (expect.body.is_some() || expect.events.is_some()) && expect.code == got.code {
            let mut warnings = Matcher::new(Bindings::default(), self.ports);
            warnings.compare_value("warnings", &json!(expect.warnings), &json!(got.warnings));
            for Mismatch { path, expected, got, note } in warnings.finish().1 {
                matcher.record_mismatch(&path, expected, got, note);
            }
        }
        let (bindings, mut mismatches) = matcher.finish();
        if mismatches.is_empty()
            && let Err(duplicate) = check_distinct(&expect.distinct, &bindings)
        {
            mismatches.push(mismatch_with_note(&duplicate));
        }
        (bindings, mismatches)
    }
}

/// Whether retrying can stop. For a GET, the whole response must match. For other methods, a matching status code is enough.
fn can_stop_retrying(step: &RequestStep, got: &ActualResponse, mismatches: &[Mismatch]) -> bool {
    if step.method == "GET" { mismatches.is_empty() } else { step.expect.code == got.code }
}

/// A normalised response.
struct ActualResponse {
    code: u16,
    warnings: Vec<String>,
    body: Value,
    events: Option<Value>,
}

/// A request that could not be sent or got no complete response.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error(transparent)]
    Unbound(#[from] crate::replay::bindings::Unbound),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the watch delivered {got} of {wanted} events: {cause}")]
    Watch { got: usize, wanted: usize, cause: String },
}

fn build_request(step: &RequestStep, bindings: &Bindings) -> Result<Request<Bytes>, ExchangeError> {
    let body = match (&step.raw_body, &step.body) {
        (Some(raw), _) => Some(bindings.substitute_as_text(raw)?.into_bytes()),
        (None, Some(body)) => Some(bindings.substitute_in_json(body)?.to_string().into_bytes()),
        (None, None) => None,
    };
    let path = percent_encode(&bindings.substitute_as_text(&step.path)?);
    let mut request = client::request(&step.method, &path, body.clone().unwrap_or_default().into())?;
    let value = |text: &str| HeaderValue::from_str(text).map_err(|error| HttpError::Request(error.into()));
    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    headers.insert(header::ACCEPT, value(step.accept.as_deref().unwrap_or("application/json"))?);
    if body.is_some() {
        headers
            .insert(header::CONTENT_TYPE, value(step.content_type.as_deref().unwrap_or("application/json"))?);
    }
    Ok(request)
}

/// Percent-encodes the characters of a path and query that are invalid in a request line, such as a space in a selector.
fn percent_encode(path: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'<')
        .add(b'>')
        .add(b'\\')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}')
        .add(b'#');
    utf8_percent_encode(path, ESCAPED).to_string()
}

async fn read_events(mut body: hyper::body::Incoming, wanted: usize) -> Result<Value, ExchangeError> {
    let mut events: Vec<Value> = Vec::new();
    let mut unparsed: Vec<u8> = Vec::new();
    while events.len() < wanted {
        let stopped = |cause: String| ExchangeError::Watch { got: events.len(), wanted, cause };
        let frame = match timeout(EVENT_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(error))) => return Err(stopped(error.to_string())),
            Ok(None) => return Err(stopped("the server closed the watch".to_owned())),
            Err(_) => return Err(stopped("timed out waiting for the next event".to_owned())),
        };
        unparsed.extend_from_slice(frame.data_ref().map_or(&[][..], Bytes::as_ref));
        while let Some(end) = unparsed.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = unparsed.drain(..=end).collect();
            let event = serde_json::from_slice(&line);
            let event = event.map_err(|error| ExchangeError::Watch {
                got: events.len(),
                wanted,
                cause: error.to_string(),
            })?;
            events.push(normalised(event));
        }
    }
    events.truncate(wanted);
    Ok(Value::Array(events))
}

fn normalised(mut value: Value) -> Value {
    normalise::remove_managed_fields(&mut value);
    value
}

fn mismatch_with_note(text: &(impl ToString + ?Sized)) -> Mismatch {
    Mismatch { path: String::new(), expected: None, got: None, note: text.to_string() }
}

fn describe_settle(step: &SettleStep) -> String {
    step.note.as_ref().map_or_else(|| "settle".to_owned(), |note| format!("settle ({note})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_are_invalid_in_a_request_line_are_encoded() {
        assert_eq!(percent_encode("/a?l=tier in (web,db)&x=%2F+ü"), "/a?l=tier%20in%20(web,db)&x=%2F+%C3%BC");
    }
}
