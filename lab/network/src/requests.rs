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
use service_lab_apiserver::http::pods::{Answering, PodRequest, PodServer, PodVerb};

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
const UNKNOWN_CONTAINER: &str = "the pod has no such container, or it is an ephemeral one, which the lab does not run; \
    use: kubectl exec POD -- curl -s http://SERVICE/";

impl Pods {
    /// Rejects an attach request that would leave the client waiting forever, and returns the reason.
    fn reject_attach(&self, pod: (&str, &str), container: &str, tty: bool) -> Option<&'static str> {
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
    fn answer(&self, pod_request: PodRequest<'_>, request: Request) -> Answering {
        if pod_request.verb == PodVerb::Proxy {
            let to = proxy::target(self.local(), &pod_request, self.choice());
            let (rest, secure) = (pod_request.rest.to_owned(), pod_request.scheme == "https");
            return Box::pin(async move { proxy::forward_request(request, to, secure, &rest).await });
        }
        let query = Parameters::of(request.uri().query().unwrap_or_default());
        let (verb, name) = (pod_request.verb, pod_request.name.to_owned());
        let (pods, namespace) = (self.clone(), pod_request.namespace.to_owned());
        Box::pin(async move {
            pods.catch_up(&namespace, &name).await;
            let container = query.all("container").last().unwrap_or_default();
            let place = pods.place(&namespace, &name, container);
            let log = pods.log(&namespace, &name);
            let tty = query.flag("tty");
            let rejection = match verb {
                _ if pods.lacks_container(&namespace, &name, container) => Some(UNKNOWN_CONTAINER),
                PodVerb::Exec => tty.then_some(NO_TERMINAL),
                PodVerb::Attach => pods.reject_attach((&namespace, &name), container, tty),
                PodVerb::PortForward | PodVerb::Proxy | PodVerb::Log => None,
            };
            if let Some(reason) = rejection {
                return error_response(StatusCode::BAD_REQUEST, reason);
            }
            if let (PodVerb::Log, Some(log)) = (verb, &log) {
                return match LogOptions::of(&query, Timestamp::now()) {
                    Ok(options) => lines(log, options),
                    Err(why) => error_response(StatusCode::BAD_REQUEST, &why),
                };
            }
            let (Some(place), Some(log)) = (place, log) else {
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
                        exec::upgrade(request, Job::Command(Box::new(place), exec_request)).await
                    }
                    Err(why) => error_response(StatusCode::BAD_REQUEST, &why),
                },
                PodVerb::Attach => exec::upgrade(request, Job::Follow(log)).await,
                PodVerb::PortForward | PodVerb::Proxy | PodVerb::Log => {
                    forward::upgrade(request, place.namespace, &query).await
                }
            }
        })
    }
}

/// The options of a log request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogOptions {
    since: Option<Timestamp>,
    last: Option<usize>,
    timestamps: bool,
    follow: bool,
    bytes: Option<usize>,
}

impl LogOptions {
    fn of(query: &Parameters, now: Timestamp) -> Result<Self, String> {
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let ago = query.number("sinceSeconds")?.and_then(|seconds| {
            now.checked_sub(SignedDuration::from_secs(i64::try_from(seconds).ok()?)).ok()
        });
        let at = query.all("sinceTime").last();
        let at = at
            .map(|text| text.parse().map_err(|_| format!("sinceTime: {text:?} is not a valid timestamp")))
            .transpose()?;
        Ok(Self {
            since: ago.or(at),
            last: query.number("tailLines")?.map(size),
            timestamps: query.flag("timestamps"),
            follow: query.flag("follow"),
            bytes: query.number("limitBytes")?.map(size),
        })
    }

    /// Selects and formats the existing lines.
    fn text(&self, lines: &[(Timestamp, String)]) -> String {
        let chosen: Vec<_> =
            lines.iter().filter(|(time, _)| self.since.is_none_or(|since| *time >= since)).collect();
        let skipped = self.last.map_or(0, |last| chosen.len().saturating_sub(last));
        let mut text: String = chosen.into_iter().skip(skipped).map(|line| self.line(line)).collect();
        if let Some(bytes) = self.bytes {
            let end = (0..=bytes.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
            text.truncate(end.unwrap_or(0));
        }
        text
    }

    fn line(&self, (time, line): &(Timestamp, String)) -> String {
        if self.timestamps { format!("{time} {line}\n") } else { format!("{line}\n") }
    }
}

fn lines(log: &Arc<Log>, options: LogOptions) -> Response {
    // Subscribe before reading the lines, so that no line is missed.
    let watched = log.watch();
    let (existing, written) = log.after(0);
    let first = options.text(&existing);
    let body = if options.follow {
        let begin = (Arc::clone(log), watched, written.last);
        let later = stream::unfold(begin, move |(log, mut watched, last)| async move {
            loop {
                let (new, written) = log.after(last);
                if !new.is_empty() {
                    let text: String = new.iter().map(|line| options.line(line)).collect();
                    return Some((text, (log, watched, written.last)));
                }
                if written.closed {
                    return None;
                }
                watched.changed().await.ok()?;
            }
        });
        let all = stream::iter([first]).chain(later);
        Body::from_stream(all.map(|text| Ok::<_, std::io::Error>(Bytes::from(text))))
    } else {
        Body::from(first)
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
