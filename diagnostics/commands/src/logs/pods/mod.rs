//! Streams the logs of this project's pods from a cluster.
//!
//! The existing logs are separate inputs, which the caller merges by time. A merge would wait for ever for a quiet pod, so `--follow`
//! continues with one more input, which has the new lines of all pods in the order of their arrival.

mod containers;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use futures::{
    AsyncBufReadExt as _, AsyncReadExt as _, FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{join_all, ready},
    stream::{self, BoxStream, IntoAsyncRead},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, api::LogParams};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use service_client::error::{single_line, with_causes};
use service_client::objects::ObjectKind;
use service_client::objects::stored;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};

use self::containers::Container;
use super::{merge::Source, print_notes};
use crate::components::{CONTROLLERS, SHADOW};
use crate::input::{FetchError, Fetched, Item, Query, fetch};

/// How long a kubelet may take to respond, or to continue an existing log. The API server itself would wait 30 s for a connection.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(5);
/// How often `--follow` looks for new pods and reopens the streams that have ended.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// A longer line is passed on in pieces.
const MAX_LINE_BYTES: u64 = 1 << 20;
const MAX_QUEUED_LINES: usize = 64;
const PASS_THE_LOG: &str = "for a process outside the cluster, pass the log as a file or through a pipe";

/// Why no log can be read from the cluster.
#[derive(Debug, thiserror::Error)]
pub enum PodLogError {
    /// No cluster is configured.
    #[error(
        "no kubeconfig found; set KUBECONFIG or use --kubeconfig, or pass the log as a file or through a pipe"
    )]
    NoKubeconfig,
    /// None of the components has a container that has started.
    #[error(
        "found no pod of service-controller-manager that has started; check --context and, if you may not list ClusterRoleBindings, its namespace, or, {PASS_THE_LOG}"
    )]
    NoPods,
    /// The API server denies a request, with this message.
    #[error(
        "{0}; you need permission to list pods and to get pods/log in the namespace of service-controller-manager; if you have it only there, make that your context's namespace"
    )]
    Denied(String),
    /// Every log has failed. This describes the first failure.
    #[error("{0}; pass the files in /var/log/pods of the pod's Node, or, {PASS_THE_LOG}")]
    Unreadable(String),
    /// The lab's own log says nothing about endpoints.
    #[error(
        "the lab does not run the EndpointSlice controller; if a separate process runs it, pass the log of that process as a file or through a pipe"
    )]
    LabWithoutControllers,
    /// A list has failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

type Lines = BoxStream<'static, io::Result<Vec<u8>>>;

/// Opens all existing logs, and reports which of them are read. Read the sources on a thread that may block.
pub(super) async fn open(client: &Client, follows: bool) -> Result<Vec<Source>, PodLogError> {
    let found = containers::find(client).await?;
    let logs = Arc::new(PodLogs {
        client: client.clone(),
        follows,
        read_until: Mutex::default(),
        failing: Mutex::default(),
    });
    let (shadows, mut found): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|container| container.name == SHADOW.container);
    let mut results = logs.open_all(&found).await;
    // Shadow mode logs the same changes as the active controllers, so reading both would show each change twice.
    let reads_shadow = !found
        .iter()
        .zip(&results)
        .any(|(container, result)| container.name == CONTROLLERS.container && result.is_ok());
    if reads_shadow {
        results.extend(logs.open_all(&shadows).await);
        found.extend(shadows);
    }
    let (mut sources, mut opened, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (container, result) in found.iter().zip(results) {
        match result {
            Ok(lines) => {
                sources.push(Source {
                    is_running: container.is_running,
                    ..source(container.to_string(), lines)
                });
                opened.push(container.clone());
            }
            Err(error) => failures.push((container, error)),
        }
    }
    if opened.is_empty() {
        return Err(match failures.first() {
            None => PodLogError::NoPods,
            Some((_, error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                PodLogError::Denied(error.to_string())
            }
            Some((container, error)) => PodLogError::Unreadable(format!("cannot read {container}: {error}")),
        });
    }
    print_notes([containers::describe(&opened)]);
    for (container, error) in &failures {
        logs.warn_once(&container.to_string(), error);
    }
    if follows {
        // This block first runs when the source is read, which is after the existing logs have ended.
        let lines = async move {
            let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_LINES);
            tokio::spawn(logs.follow_all(found, reads_shadow, sender));
            stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok)
        };
        let followed = source("the followed logs".to_owned(), lines.flatten_stream().boxed());
        sources.push(Source { is_last: true, ..followed });
    }
    Ok(sources)
}

/// Lists the objects that match a label selector.
pub(super) async fn list<T: DeserializeOwned>(
    client: &Client,
    kind: ObjectKind,
    namespace: Option<&str>,
    selector: &str,
) -> Result<Vec<T>, PodLogError> {
    read(client, &Query::list(kind.path_in(namespace)).selected("labelSelector", selector)).await
}

async fn read<T: DeserializeOwned>(client: &Client, query: &Query) -> Result<Vec<T>, PodLogError> {
    let mut found = Vec::new();
    let mut keep = |item: Item<'_>| stored::from_slice(item.json).map(|object| found.push(object));
    match fetch(client, query, &mut keep).await? {
        Fetched::Whole | Fetched::NotFound => Ok(found),
        Fetched::Refused(message) => Err(PodLogError::Denied(message)),
    }
}

struct PodLogs {
    client: Client,
    /// Whether `--follow` was given. Each line then starts with the container runtime's timestamp, at which a later stream can resume.
    follows: bool,
    /// The newest timestamp that was read from each pod.
    read_until: Mutex<BTreeMap<String, Timestamp>>,
    /// The subjects of the warnings that still apply.
    failing: Mutex<BTreeSet<String>>,
}

impl PodLogs {
    async fn open_all(self: &Arc<Self>, containers: &[Container]) -> Vec<io::Result<Lines>> {
        join_all(containers.iter().map(|container| self.open(container, false))).await
    }

    /// Streams the lines of a container that have not been read yet.
    async fn open(self: &Arc<Self>, container: &Container, follow: bool) -> io::Result<Lines> {
        let (logs, key) = (Arc::clone(self), container.pod_key());
        let resume_after = self.read_until.lock().get(&key).copied();
        let parameters = LogParams {
            container: Some(container.name.to_owned()),
            previous: !container.is_current,
            follow,
            timestamps: self.follows,
            // The parameter is rounded to whole seconds.
            since_time: resume_after.and_then(|time| time.checked_sub(SignedDuration::from_secs(1)).ok()),
            ..LogParams::default()
        };
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &container.namespace);
        let response = within(KUBELET_TIMEOUT, pods.log_stream(&container.pod, &parameters)).await?;
        let body = Box::pin(response.map_err(|error| request_error(&error))?);
        let max_silence = if follow { Duration::MAX } else { KUBELET_TIMEOUT };
        let lines = stream::try_unfold(body, move |mut body| async move {
            let mut line = Vec::new();
            let length =
                within(max_silence, (&mut body).take(MAX_LINE_BYTES).read_until(b'\n', &mut line)).await??;
            io::Result::Ok((length > 0).then_some((line, body)))
        });
        let subject = format!("all of {container}");
        let lines = lines.try_filter(move |line| {
            let error = kubelet_error(line).inspect(|error| logs.warn_once(&subject, error));
            ready(error.is_none() && logs.record_line(&key, line, resume_after))
        });
        Ok(lines.boxed())
    }

    /// Records how far a pod's log has been read, and returns whether the line is new.
    fn record_line(&self, key: &str, line: &[u8], resume_after: Option<Timestamp>) -> bool {
        let first_word = line.split(|byte| *byte == b' ').next().filter(|_| self.follows);
        let Some(time) = first_word.and_then(|word| str::from_utf8(word).ok()?.parse::<Timestamp>().ok())
        else {
            return resume_after.is_none();
        };
        self.read_until
            .lock()
            .entry(key.to_owned())
            .and_modify(|newest| *newest = time.max(*newest))
            .or_insert(time);
        Some(time) > resume_after
    }

    /// Keeps one stream open for each of our pods in the namespaces of `known`, until the receiver is dropped.
    async fn follow_all(
        self: Arc<Self>,
        known: Vec<Container>,
        reads_shadow: bool,
        sender: mpsc::Sender<Vec<u8>>,
    ) {
        let namespaces: BTreeSet<&str> = known.iter().map(|container| container.namespace.as_str()).collect();
        let mut restarts: BTreeMap<_, _> = known.iter().map(|run| (run.pod_key(), run.restarts)).collect();
        let mut tasks: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
        while !sender.is_closed() {
            tasks.retain(|_, task| !task.is_finished());
            for namespace in &namespaces {
                let found = containers::find_in(&self.client, namespace).await;
                let found = self.report(&format!("the pods in {namespace}"), found).into_iter().flatten();
                let found: Vec<_> =
                    found.filter(|run| reads_shadow || run.name != SHADOW.container).collect();
                for runs in found.chunk_by(|earlier, later| earlier.pod == later.pod) {
                    let (pod, count) = (runs[0].pod_key(), runs[0].restarts);
                    if restarts.insert(pod.clone(), count).is_some_and(|earlier| earlier < count) {
                        print_notes([format!("note: the container of pod {pod} has restarted")]);
                    }
                    tasks.entry(pod).or_insert_with(|| {
                        tokio::spawn(Arc::clone(&self).follow_pod(runs.to_vec(), sender.clone()))
                    });
                }
            }
            sleep(REOPEN_INTERVAL).await;
        }
    }

    /// Reads the rest of the previous container, which may have exited while no stream was open, and then follows the current one.
    async fn follow_pod(self: Arc<Self>, runs: Vec<Container>, sender: mpsc::Sender<Vec<u8>>) {
        for container in runs {
            let opened = self.open(&container, container.is_current).await;
            let Some(mut lines) = self.report(&container.to_string(), opened) else { continue };
            while let Some(line) = lines.next().await {
                // A broken stream is not reported, because the next one resumes at the same line.
                let Ok(mut line) = line else { return };
                if !line.ends_with(b"\n") {
                    line.push(b'\n');
                }
                if sender.send(line).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Warns of an error, unless the last attempt to read `subject` failed too.
    fn report<T>(&self, subject: &str, result: Result<T, impl std::error::Error>) -> Option<T> {
        if result.is_ok() {
            self.failing.lock().remove(subject);
        }
        result.inspect_err(|error| self.warn_once(subject, error)).ok()
    }

    fn warn_once(&self, subject: &str, error: &dyn std::error::Error) {
        if self.failing.lock().insert(subject.to_owned()) {
            print_notes([format!("warning: cannot read {subject}: {error}")]);
        }
    }
}

async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> io::Result<T> {
    timeout(limit, future).await.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("its kubelet did not respond within {} s", limit.as_secs()),
        )
    })
}

/// A kubelet sends the status 200 before it reads a log. If it then fails, it ends the response with its error, without a newline.
fn kubelet_error(line: &[u8]) -> Option<io::Error> {
    let is_error =
        !line.ends_with(b"\n") && (line.starts_with(b"unable to ") || line.starts_with(b"failed to "));
    is_error.then(|| io::Error::other(String::from_utf8_lossy(line).into_owned()))
}

fn request_error(error: &kube::Error) -> io::Error {
    match error {
        kube::Error::Api(status) if status.code == 403 => {
            io::Error::new(io::ErrorKind::PermissionDenied, single_line(&status.message))
        }
        kube::Error::Api(status) => io::Error::other(single_line(&status.message)),
        error => io::Error::other(with_causes(error)),
    }
}

pub(super) fn source(name: String, lines: Lines) -> Source {
    let text = BlockingReader { lines: lines.into_async_read(), runtime: Handle::current() };
    Source {
        name: name.into(),
        text: Box::new(text),
        is_last: false,
        is_running: false,
        dropped_before: None,
    }
}

/// Lets a thread outside the runtime read a stream.
struct BlockingReader {
    lines: IntoAsyncRead<Lines>,
    runtime: Handle,
}

impl Read for BlockingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.runtime.block_on(self.lines.read(buffer))
    }
}
