//! Tests when a reconciler is called. The tests run kube's `Controller` with tokio's clock paused.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::api::{RequestError, Resource, Verb};
use service_client::leadership::Leadership;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::pacing::Urgency;
use super::{Attempt, Outcome, Reconciler, Reports, WorkItem, WorkQueue, WriteTarget, run};
use crate::client::KubeApi;
use crate::controller::{Controller, Key, ObjectName};
use crate::report::events::Reporter;
use crate::report::trigger::Event;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A scripted reconciler that sends one write for each reconcile.
#[derive(Default)]
struct Script {
    latency: Duration,
    /// Each of these keys fails once, with its error.
    failures: Mutex<Vec<(&'static str, RequestError)>>,
    /// While this holds an error, every write fails with that error.
    outage: Mutex<Option<RequestError>>,
    /// The name and the start of each reconcile.
    log: Mutex<Vec<(String, Instant)>>,
}

impl Reconciler for Script {
    fn enqueue_all(&self) {}

    async fn reconcile(&self, attempt: &Attempt) -> Outcome {
        let name = attempt.key().name.to_string();
        self.log.lock().push((name.clone(), Instant::now()));
        let request = async {
            sleep(self.latency).await;
            self.outage.lock().clone().map_or(Ok(()), Err)?;
            let mut failures = self.failures.lock();
            failures.iter().position(|(key, _)| *key == name).map_or(Ok(()), |at| Err(failures.remove(at).1))
        };
        attempt
            .write(WriteTarget::new(Verb::Update, Resource::Slices, &name, None), request, |(), _| {})
            .await?;
        Ok(None)
    }
}

struct Running {
    queue: Arc<WorkQueue>,
    script: Arc<Script>,
    start: Instant,
}

impl Running {
    async fn start(concurrency: usize, batch: Duration, script: Script) -> Self {
        let unused = tower::service_fn(|_| {
            std::future::pending::<Result<http::Response<kube::client::Body>, std::io::Error>>()
        });
        let api =
            Arc::new(KubeApi::new(kube::Client::new(unused, ""), 0.0, 0, Leadership::without_election()));
        let (events, _) = Reporter::new(api.clone(), Arc::default());
        let (metrics, listeners) = Default::default();
        let reports = Reports { api, metrics, listeners, failures: Arc::default(), events };
        let (queue, script) =
            (Arc::new(WorkQueue::new(Controller::Slices.into(), concurrency, batch)), Arc::new(script));
        let key_of = |object: &ObjectName| Key::new(Controller::Slices, &object.namespace, &object.name);
        tokio::spawn(run(Arc::clone(&queue), key_of, Arc::clone(&script), reports, CancellationToken::new()));
        sleep(ms(1)).await;
        Self { queue, script, start: Instant::now() }
    }

    fn enqueue(&self, name: &str, urgency: Urgency) {
        let key = Key::new(Controller::Slices, &"ns".into(), &name.into());
        self.queue.enqueue(WorkItem::new(key, urgency, Event::PodChanged));
    }

    /// The virtual times of a key's reconciles, rounded down to 10 ms: kube's timer adds a millisecond to each wake-up.
    fn reconcile_times(&self, name: &str) -> Vec<u128> {
        let log = self.script.log.lock();
        log.iter()
            .filter(|(key, _)| key == name)
            .map(|(_, at)| (*at - self.start).as_millis() / 10 * 10)
            .collect()
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.script.log.lock().iter().rposition(|(key, _)| key == name)
    }
}

fn with_latency(latency: u64) -> Script {
    Script { latency: ms(latency), ..Script::default() }
}

#[tokio::test(start_paused = true)]
async fn events_during_a_reconcile_cause_one_more_reconcile() {
    let running = Running::start(4, Duration::ZERO, with_latency(100)).await;
    for _ in 0..3 {
        running.enqueue("a", Urgency::Now);
        sleep(ms(10)).await;
    }
    sleep(ms(1000)).await;
    assert_eq!(running.reconcile_times("a"), [0, 100]);
    assert_eq!(running.queue.depth(), (0, 3));
}

#[tokio::test(start_paused = true)]
async fn a_removal_overtakes_a_backlog_even_if_its_key_already_waits() {
    let running = Running::start(2, Duration::ZERO, with_latency(100)).await;
    (0..600).for_each(|number| running.enqueue(&number.to_string(), Urgency::In));
    sleep(ms(10)).await;
    running.enqueue("waiting", Urgency::In);
    sleep(ms(10)).await;
    assert_eq!(running.queue.depth().0, 600);
    running.enqueue("waiting", Urgency::Out);
    running.enqueue("new", Urgency::Out);
    sleep(ms(70_000)).await;
    assert_eq!([running.position("waiting"), running.position("new")], [Some(1), Some(2)]);
    assert_eq!(running.script.log.lock().len(), 602);
}

#[tokio::test(start_paused = true)]
async fn a_retry_joins_the_backlog_instead_of_waiting_for_its_end() {
    let failures = vec![("retried", RequestError::Unknown(String::new()))].into();
    let running = Running::start(1, Duration::ZERO, Script { failures, ..with_latency(100) }).await;
    running.enqueue("retried", Urgency::In);
    for _ in 0..100 {
        sleep(ms(50)).await;
        (0..4).for_each(|number| running.enqueue(&number.to_string(), Urgency::Now));
    }
    assert_eq!(running.reconcile_times("retried").len(), 2);
    assert!(running.position("retried") <= Some(6), "{:?}", running.script.log.lock());
}

#[tokio::test(start_paused = true)]
async fn the_end_of_an_outage_ends_only_the_backoffs_that_it_caused() {
    let busy = RequestError::Busy { message: String::new(), after: Some(ms(60_000)) };
    let mut failures = vec![("unreachable", RequestError::Unreachable(String::new())); 8];
    failures.push(("busy", busy));
    let running =
        Running::start(4, Duration::ZERO, Script { failures: failures.into(), ..with_latency(0) }).await;
    running.enqueue("unreachable", Urgency::Now);
    running.enqueue("busy", Urgency::Now);
    while running.reconcile_times("unreachable").len() < 8 {
        sleep(ms(10)).await;
    }
    // The failed retry keeps its permit for a moment. Its backoff is about six seconds.
    sleep(ms(500)).await;
    running.queue.server_returned();
    sleep(ms(10)).await;
    assert_eq!([running.reconcile_times("unreachable").len(), running.reconcile_times("busy").len()], [9, 1]);
}

#[rstest::rstest]
#[case::retry_after(RequestError::Busy { message: String::new(), after: Some(ms(1000)) }, 0)]
#[case::server_errors(RequestError::Unknown(String::new()), 300)]
#[tokio::test(start_paused = true)]
async fn retries_are_rate_limited_during_an_outage_but_not_after_it(
    #[case] error: RequestError,
    #[case] first_attempts: usize,
) {
    let running =
        Running::start(8, Duration::ZERO, Script { outage: Some(error).into(), ..with_latency(1) }).await;
    (0..300).for_each(|number| running.enqueue(&number.to_string(), Urgency::Out));
    sleep(ms(20_000)).await;
    let failed = running.script.log.lock().len();
    assert!((100..=200).contains(&(failed - first_attempts)), "{failed} attempts in 20 s");
    *running.script.outage.lock() = None;
    sleep(ms(2000)).await;
    assert_eq!(running.script.log.lock().len() - failed, 300);
}

#[rstest::rstest]
#[case::its_retry_waits_for_a_permit(false)]
#[case::its_retry_has_just_failed(true)]
#[tokio::test(start_paused = true)]
async fn an_event_does_not_wait_behind_retries(#[case] is_latest: bool) {
    let outage = Some(RequestError::Unknown(String::new())).into();
    let running = Running::start(8, Duration::ZERO, Script { outage, ..with_latency(1) }).await;
    (0..300).for_each(|number| running.enqueue(&number.to_string(), Urgency::Now));
    sleep(ms(1000)).await;
    // Backoffs have jitter, so only the log can tell which keys were retried.
    let mut names: Vec<_> = (0..300).map(|number| number.to_string()).collect();
    names.sort_by_cached_key(|name| running.position(name));
    let name = &names[if is_latest { 299 } else { 0 }];
    running.enqueue(name, Urgency::Out);
    sleep(ms(5)).await;
    assert_eq!(running.reconcile_times(name).last(), Some(&1000), "{name}");
}

#[rstest::rstest]
#[case::a_rollout(Urgency::In, 10, 800, 32..=40)]
#[case::removals(Urgency::Out, 3, 150, 20..=24)]
#[case::edits_by_hand(Urgency::Settle, 40, 60, 3..=3)]
#[tokio::test(start_paused = true)]
async fn a_stream_of_events_is_batched(
    #[case] urgency: Urgency,
    #[case] period: u64,
    #[case] events: usize,
    #[case] expected: std::ops::RangeInclusive<usize>,
) {
    let running = Running::start(4, Duration::ZERO, with_latency(0)).await;
    for _ in 0..events {
        running.enqueue("a", urgency);
        sleep(ms(period)).await;
    }
    sleep(ms(2000)).await;
    assert!(expected.contains(&running.reconcile_times("a").len()), "{:?}", running.reconcile_times("a"));
}

#[tokio::test(start_paused = true)]
async fn a_batch_period_delays_only_changes_of_pods() {
    let running = Running::start(4, ms(500), with_latency(0)).await;
    let urgencies = [Urgency::Now, Urgency::Out, Urgency::In, Urgency::Settle];
    for urgency in urgencies {
        running.enqueue(&format!("{urgency:?}"), urgency);
    }
    sleep(ms(1000)).await;
    assert_eq!(
        urgencies.map(|urgency| running.reconcile_times(&format!("{urgency:?}"))),
        [[0], [500], [500], [500]]
    );
}
