//! Defines the URL path and the access control for the web UI, which the commands `lab` and `run` serve.
//!
//! The routes and the content of the web UI are in `service-web`.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, header};
use service_lab_apiserver::http::auth::Token;
use service_telemetry::admin::Access;
use service_web::{Authorizer, Rejection, SliceLimits};

use crate::args::SyncArgs;

/// How long the web UI's watches keep running after the last viewer has left.
pub(crate) const LINGER: Duration = Duration::from_mins(1);
/// The non-resource path that represents the whole web UI in authorization requests to the API server.
const PATH: &str = "/page/";
/// The sign-in message in the lab. The lab's API server also issues sign-in links, so kubectl can get a new link.
const SIGN_IN_TO_LAB: &str = "the web UI requires the lab's token or the link that the lab printed; \
    `kubectl get --raw /page/link` prints another link";
/// The sign-in message for `run`. It suggests a token instead of a link, because kubectl talks to the API server and not to `run`.
const SIGN_IN_TO_RUN: &str = "the web UI requires the token of a user who may get the path /page/; \
    `kubectl create token NAME` prints a token for a service account";

/// The maximum sizes of EndpointSlices, which the web UI uses to show how full a slice is.
pub(crate) fn slice_limits(sync: &SyncArgs) -> SliceLimits {
    SliceLimits::new(
        sync.max_endpoints_per_slice.get().into(),
        sync.mirroring_max_endpoints_per_subset.get().into(),
    )
}

/// Grants access to anyone who has the lab's token.
pub(crate) struct TokenAuthorizer(pub(crate) Token);

impl Authorizer for TokenAuthorizer {
    fn authorize<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Result<(), Rejection>> {
        let is_valid = token.is_some_and(|token| self.0.admits(token));
        let message = SIGN_IN_TO_LAB.to_owned();
        let result = if is_valid {
            Ok(())
        } else {
            Err(Rejection { status: http::StatusCode::UNAUTHORIZED, message })
        };
        Box::pin(std::future::ready(result))
    }
}

/// Grants access if the API server confirms that the user may `get` the path `/page/`.
pub(crate) struct ReviewAuthorizer(pub(crate) Arc<Access>);

impl Authorizer for ReviewAuthorizer {
    fn authorize<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Result<(), Rejection>> {
        Box::pin(async move {
            let mut headers = HeaderMap::new();
            if let Some(bearer) =
                token.and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok())
            {
                headers.insert(header::AUTHORIZATION, bearer);
            }
            let checked = self.0.check(&http::Method::GET, PATH, &headers).await;
            checked.map_err(|denied| match token {
                // A visitor without a token must sign in first, so the API server's response for anonymous users is not shown.
                None if denied.status().is_client_error() => {
                    Rejection { status: http::StatusCode::UNAUTHORIZED, message: SIGN_IN_TO_RUN.to_owned() }
                }
                _ => Rejection { status: denied.status(), message: denied.to_string() },
            })
        })
    }
}
