//! A user changes a Service while the controller allocates its address and node port. In every order of events, the controller must
//! immediately release each address or port that the Service does not end up with.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Frame;
use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::client::Body;
use kube::{Api, Client};
use rstest::rstest;
use serde_json::json;
use service_lab_apiserver::server::Portless;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tower::{BoxError, ServiceExt as _};

use crate::stored::{Stored, wait_until_consistent};
use crate::{lab, service, start_leader};

/// The point at which the leader (the running allocation controller) is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PausePoint {
    /// Before the NodePort object is created.
    BeforeCreate,
    /// After the NodePort object is created, but before the response arrives.
    AfterCreate,
    /// Before the patch that writes the address and the node port to the Service.
    BeforePatch,
    /// After that patch is stored, but before the response arrives.
    AfterPatch,
}

impl PausePoint {
    fn applies_to(self, request: &Request<Body>) -> bool {
        let (method, part) = match self {
            Self::BeforeCreate | Self::AfterCreate => (Method::POST, "/nodeports"),
            Self::BeforePatch | Self::AfterPatch => (Method::PATCH, "/services/web"),
        };
        *request.method() == method && request.uri().path().ends_with(part)
    }

    fn is_before_request(self) -> bool {
        matches!(self, Self::BeforeCreate | Self::BeforePatch)
    }
}

/// The change that the user makes while the leader is paused.
#[derive(Debug, Clone, Copy)]
enum Change {
    Type,
    Deletion,
    /// The Service is deleted, and another one with the same name is created.
    Replacement,
}

/// Intercepts the requests between the leader and the API server.
struct Gate {
    pause_point: PausePoint,
    has_paused: AtomicBool,
    /// Cancelled when the leader is paused.
    reached: CancellationToken,
    /// Cancelled to let the leader continue.
    open: CancellationToken,
    /// Cancelled to let the watches deliver the events that occurred since the leader was paused.
    resume_watches: CancellationToken,
}

impl Gate {
    fn client(self: &Arc<Self>, lab: &Portless) -> Client {
        let (gate, router) = (Arc::clone(self), crate::unauthenticated_router(lab));
        let service = tower::service_fn(move |request: Request<Body>| {
            let (gate, router) = (Arc::clone(&gate), router.clone());
            async move {
                let should_pause =
                    gate.pause_point.applies_to(&request) && !gate.has_paused.swap(true, Ordering::SeqCst);
                let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
                if should_pause && gate.pause_point.is_before_request() {
                    gate.hold().await;
                }
                let response = router.oneshot(request).await.map_err(BoxError::from)?;
                if should_pause && !gate.pause_point.is_before_request() {
                    gate.hold().await;
                }
                let response = response.map(|body| body.map_err(BoxError::from).boxed_unsync());
                let delay_body = |body| DelayedBody {
                    body,
                    reached: gate.reached.clone(),
                    resume_watches: Box::pin(gate.resume_watches.clone().cancelled_owned()),
                };
                Ok::<Response<UnsyncBoxBody<Bytes, BoxError>>, BoxError>(if is_watch {
                    response.map(|body| delay_body(body).boxed_unsync())
                } else {
                    response
                })
            }
        });
        Client::new(service, "default")
    }

    async fn hold(&self) {
        self.reached.cancel();
        self.open.cancelled().await;
    }
}

/// The body of a watch response. It delivers nothing from the moment that `reached` is cancelled until `resume_watches` is cancelled.
struct DelayedBody {
    body: UnsyncBoxBody<Bytes, BoxError>,
    reached: CancellationToken,
    resume_watches: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl hyper::body::Body for DelayedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.reached.is_cancelled() {
            ready!(self.resume_watches.as_mut().poll(context));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }
}

async fn change(services: &Api<Service>, change: Change) {
    match change {
        Change::Type => {
            let patch = Patch::Merge(json!({"spec": {"type": "ClusterIP"}}));
            services.patch("web", &PatchParams::default(), &patch).await.unwrap();
        }
        Change::Deletion => drop(services.delete("web", &DeleteParams::default()).await.unwrap()),
        Change::Replacement => {
            services.delete("web", &DeleteParams::default()).await.unwrap();
            let plain = service("web", &json!({"ports": [{"port": 80}]}));
            services.create(&PostParams::default(), &plain).await.unwrap();
        }
    }
}

/// Lets all pending work finish. The paused clock advances only while all tasks are idle.
async fn until_idle() {
    tokio::time::sleep(Duration::from_millis(100)).await;
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn an_unused_address_or_port_is_released_immediately(
    #[values(
        PausePoint::BeforeCreate,
        PausePoint::AfterCreate,
        PausePoint::BeforePatch,
        PausePoint::AfterPatch
    )]
    pause_point: PausePoint,
    #[values(Change::Type, Change::Deletion, Change::Replacement)] user_change: Change,
    #[values(false, true)] watches_resume_first: bool,
) {
    let lab = lab(&["10.96.0.0/28"], "30000-30009");
    let client = crate::client(&lab);
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let gate = Arc::new(Gate {
        pause_point,
        has_paused: AtomicBool::new(false),
        reached: CancellationToken::new(),
        open: CancellationToken::new(),
        resume_watches: CancellationToken::new(),
    });
    let leader = start_leader(gate.client(&lab));
    let web = service("web", &json!({"type": "NodePort", "ports": [{"port": 80}]}));
    services.create(&PostParams::default(), &web).await.unwrap();
    gate.reached.cancelled().await;
    change(&services, user_change).await;
    for resume in if watches_resume_first {
        [&gate.resume_watches, &gate.open]
    } else {
        [&gate.open, &gate.resume_watches]
    } {
        resume.cancel();
        until_idle().await;
    }
    let started = Instant::now();
    let stored: Stored = wait_until_consistent(&client).await;
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    assert_eq!(stored.ports.len(), 0);
    // The leader's cache matches the stored state, so it recreates none of the released objects later.
    tokio::time::sleep(Duration::from_mins(2)).await;
    assert_eq!(Stored::read(&client).await.violations(), [] as [&str; 0]);
    leader.abort();
}
