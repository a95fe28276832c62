//! Serves the pod subresource requests that the API server delegates to this network: `kubectl logs`, `exec`, `attach`, `port-forward` and
//! `kubectl get --raw .../proxy`.

use std::sync::Arc;

use axum::{
    body::{Body, Bytes},
    extract::Request,
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use futures::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use service_lab_apiserver::http::pods::{PodRequest, PodServer, PodVerb, ResponseFuture};

use crate::{
    container::{Container, Workload},
    exec::{self, ExecRequest, Job},
    follow::Pods,
    forward,
    log::Log,
    parameters::{Parameters, error_response},
    proxy,
};

const NO_TERMINAL: &str = "the lab has no terminals; omit -t and run one command at a time: \
    kubectl exec POD -- curl -s http://SERVICE/";
const CANNOT_ATTACH: &str = "the lab runs neither images nor interactive shells, so there is nothing to attach to; create a pod with \
    \"kubectl run POD --image=busybox\", then use: kubectl exec POD -- curl -s http://SERVICE/";
const UNKNOWN_CONTAINER: &str = "the pod has no such container, or the container is ephemeral; \
    the lab does not run ephemeral containers; use: kubectl exec POD -- curl -s http://SERVICE/";

impl Pods {
    /// If an attach request would leave the client waiting forever, returns the message with which to reject the request.
    fn attach_rejection(&self, pod: (&str, &str), container: &str, tty: bool) -> Option<&'static str> {
        let log = self.log(pod.0, pod.1)?;
        self.with_container(pod, container, |container| {
            let reason = match container.workload {
                Workload::Nothing => CANNOT_ATTACH,
                Workload::Servers if container.stdin_once => CANNOT_ATTACH,
                Workload::Command | Workload::Servers => tty.then_some(NO_TERMINAL)?,
            };
            // After a failed attach, `kubectl run -i` prints the log and waits for the container to terminate. The reason is therefore
            // written to the log, and the container is reported as terminated.
            if container.stdin_once {
                log.write(reason.to_owned());
                self.report_not_started(pod, &container.name);
            }
            Some(reason)
        })?
    }
}

impl PodServer for Pods {
    fn handle(&self, pod_request: PodRequest<'_>, request: Request) -> ResponseFuture {
        if pod_request.verb == PodVerb::Proxy {
            let to = proxy::target(self.local(), &pod_request, self.next_round_robin());
            let (rest, secure) = (pod_request.rest.to_owned(), pod_request.scheme == "https");
            return Box::pin(async move { proxy::forward_request(request, to, secure, &rest).await });
        }
        let query = Parameters::of(request.uri().query().unwrap_or_default());
        let (verb, name) = (pod_request.verb, pod_request.name.to_owned());
        let (pods, namespace) = (self.clone(), pod_request.namespace.to_owned());
        Box::pin(async move {
            pods.wait_for_network(&namespace, &name).await;
            let container = query.all("container").last().unwrap_or_default();
            let command_context = pods.command_context(&namespace, &name, container);
            let log = pods.log(&namespace, &name);
            let tty = query.flag("tty");
            let rejection = match verb {
                _ if pods.lacks_container(&namespace, &name, container) => Some(UNKNOWN_CONTAINER),
                PodVerb::Exec => tty.then_some(NO_TERMINAL),
                PodVerb::Attach => pods.attach_rejection((&namespace, &name), container, tty),
                PodVerb::PortForward | PodVerb::Proxy | PodVerb::Log => None,
            };
            if let Some(reason) = rejection {
                return error_response(StatusCode::BAD_REQUEST, reason);
            }
            if let (PodVerb::Log, Some(log)) = (verb, &log) {
                return match LogOptions::of(&query, Timestamp::now()) {
                    Ok(options) => log_response(log, options),
                    Err(reason) => error_response(StatusCode::BAD_REQUEST, &reason),
                };
            }
            let (Some(command_context), Some(log)) = (command_context, log) else {
                return error_response(StatusCode::BAD_REQUEST, &format!("pod {name:?} is not running"));
            };
            match verb {
                PodVerb::Exec => match ExecRequest::of(&query) {
                    Ok(mut exec_request) => {
                        let hint = |target_container: &Container| {
                            query.all("command").find_map(|word| target_container.volume_hint(word))
                        };
                        exec_request.hint =
                            pods.with_container((&namespace, &name), container, hint).flatten();
                        exec::upgrade(request, Job::Command(Box::new(command_context), exec_request)).await
                    }
                    Err(reason) => error_response(StatusCode::BAD_REQUEST, &reason),
                },
                PodVerb::Attach => exec::upgrade(request, Job::Follow(log)).await,
                PodVerb::PortForward | PodVerb::Proxy | PodVerb::Log => {
                    forward::upgrade(request, command_context.namespace, &query).await
                }
            }
        })
    }
}

/// The options of a log request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogOptions {
    since: Option<Timestamp>,
    tail_lines: Option<usize>,
    timestamps: bool,
    follow: bool,
    limit_bytes: Option<usize>,
}

impl LogOptions {
    fn of(query: &Parameters, now: Timestamp) -> Result<Self, String> {
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let since_relative = query.number("sinceSeconds")?.and_then(|seconds| {
            now.checked_sub(SignedDuration::from_secs(i64::try_from(seconds).ok()?)).ok()
        });
        let since_absolute = query.all("sinceTime").last();
        let since_absolute = since_absolute
            .map(|text| text.parse().map_err(|_| format!("sinceTime: {text:?} is not a valid timestamp")))
            .transpose()?;
        Ok(Self {
            since: since_relative.or(since_absolute),
            tail_lines: query.number("tailLines")?.map(size),
            timestamps: query.flag("timestamps"),
            follow: query.flag("follow"),
            limit_bytes: query.number("limitBytes")?.map(size),
        })
    }

    /// Selects and formats the existing lines.
    fn text(&self, lines: &[(Timestamp, String)]) -> String {
        let chosen: Vec<_> =
            lines.iter().filter(|(time, _)| self.since.is_none_or(|since| *time >= since)).collect();
        let skipped = self.tail_lines.map_or(0, |count| chosen.len().saturating_sub(count));
        let mut text: String = chosen.into_iter().skip(skipped).map(|line| self.line(line)).collect();
        if let Some(bytes) = self.limit_bytes {
            text.truncate(text.floor_char_boundary(bytes));
        }
        text
    }

    fn line(&self, (time, line): &(Timestamp, String)) -> String {
        if self.timestamps { format!("{time} {line}\n") } else { format!("{line}\n") }
    }
}

fn log_response(log: &Arc<Log>, options: LogOptions) -> Response {
    // Subscribe before reading the lines, so that no line is missed.
    let log_changes = log.watch();
    let (existing, written) = log.after(0);
    let existing_text = options.text(&existing);
    let body = if options.follow {
        let initial_state = (Arc::clone(log), log_changes, written.last);
        let later_text = stream::unfold(initial_state, move |(log, mut log_changes, last)| async move {
            loop {
                let (new, written) = log.after(last);
                if !new.is_empty() {
                    let text: String = new.iter().map(|line| options.line(line)).collect();
                    return Some((text, (log, log_changes, written.last)));
                }
                if written.closed {
                    return None;
                }
                log_changes.changed().await.ok()?;
            }
        });
        let all = stream::iter([existing_text]).chain(later_text);
        Body::from_stream(all.map(|text| Ok::<_, std::io::Error>(Bytes::from(text))))
    } else {
        Body::from(existing_text)
    };
    ([(CONTENT_TYPE, "text/plain")], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_options(query: &str) -> LogOptions {
        let now = Timestamp::from_second(100).unwrap();
        LogOptions::of(&Parameters::of(query), now).unwrap()
    }

    #[test]
    fn log_options_select_and_format_the_lines() {
        let lines: Vec<_> = [70, 85, 99]
            .map(|second| (Timestamp::from_second(second).unwrap(), format!("at {second}")))
            .into();
        assert_eq!(log_options("").text(&lines), "at 70\nat 85\nat 99\n");
        assert_eq!(log_options("sinceSeconds=20").text(&lines), "at 85\nat 99\n");
        assert_eq!(log_options("tailLines=1").text(&lines), "at 99\n");
        assert_eq!(log_options("tailLines=1&timestamps=true").text(&lines), "1970-01-01T00:01:39Z at 99\n");
        assert_eq!(log_options("limitBytes=4").text(&lines), "at 7");
        assert_eq!(log_options("sinceTime=1970-01-01T00:01:20Z&tailLines=9").text(&lines), "at 85\nat 99\n");
        assert!(LogOptions::of(&Parameters::of("tailLines=x"), Timestamp::UNIX_EPOCH).is_err());
    }
}
