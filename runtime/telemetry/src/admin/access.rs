//! Delegates authentication (TokenReview) and authorization (SubjectAccessReview) to the API server, as kube-controller-manager does. A
//! request without a bearer token is from `system:anonymous`.
//!
//! This module caches the results for a few seconds. The only decision that it makes itself is which paths are open to everyone.

use std::{collections::HashMap, fmt, time::Duration};

use http::{HeaderMap, Method, StatusCode, header};
use k8s_openapi::api::{
    authentication::v1::{TokenReview, TokenReviewSpec, UserInfo},
    authorization::v1::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
};
use kube::{Api, Client, api::PostParams};
use parking_lot::Mutex;
use service_client::error::{single_line, with_causes};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::args::OpenPath;

/// How long a result is cached. kube-controller-manager's flags for its authentication and authorization caches have the same default.
const CACHE_TTL: Duration = Duration::from_secs(10);
/// The maximum number of cached results.
const MAX_CACHED: usize = 256;
/// The maximum number of concurrent reviews. Further requests wait.
const MAX_CONCURRENT_REVIEWS: usize = 4;
/// The timeout of a review.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
const ANONYMOUS: &str = "system:anonymous";
const UNAUTHENTICATED: &str = "system:unauthenticated";

/// Why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The token could not be authenticated.
    #[error("Unauthorized: {0}")]
    Unauthorized(String),
    /// The user lacks the permission.
    #[error("forbidden: User {user:?} cannot {verb} path {path:?}{reason}")]
    Forbidden {
        /// The name of the user.
        user: String,
        /// The requested verb.
        verb: String,
        /// The requested path.
        path: String,
        /// The API server's reason, prefixed with a colon, or empty if there is none.
        reason: String,
    },
    /// The review failed or timed out.
    #[error("failed to check permissions with the API server: {0}")]
    Unknown(String),
}

impl Denied {
    /// Returns the status code of the response.
    pub const fn status(&self) -> StatusCode {
        match self {
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Forbidden { .. } => StatusCode::FORBIDDEN,
            Self::Unknown(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The cache key: the token, the verb and the path.
type CacheKey = (String, String, String);
/// A cached result, with the time of its review.
type CachedResult = (Instant, Result<(), Denied>);

/// Checks requests with the API server.
pub struct Access {
    client: Client,
    open: Vec<OpenPath>,
    cache: Mutex<HashMap<CacheKey, CachedResult>>,
    reviews: Semaphore,
}

impl fmt::Debug for Access {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Access").field("open", &self.open).finish_non_exhaustive()
    }
}

impl Access {
    /// Creates a checker that sends its reviews with `client`. Requests for the `open` paths are allowed without a review.
    pub fn new(client: Client, open: Vec<OpenPath>) -> Self {
        Self { client, open, cache: Mutex::default(), reviews: Semaphore::new(MAX_CONCURRENT_REVIEWS) }
    }

    /// Checks whether a request is allowed.
    pub async fn check(&self, method: &Method, path: &str, headers: &HeaderMap) -> Result<(), Denied> {
        if self.open.iter().any(|open| open.includes(path)) {
            return Ok(());
        }
        let token = bearer(headers).unwrap_or_default();
        let verb = method.as_str().to_lowercase();
        let key = (token.to_owned(), verb, path.to_owned());
        let now = Instant::now();
        if let Some((_, outcome)) =
            self.cache.lock().get(&key).filter(|(at, _)| now.duration_since(*at) < CACHE_TTL)
        {
            return outcome.clone();
        }
        let reviewed = async {
            // This cannot fail, because the semaphore is never closed.
            let _permit = self.reviews.acquire().await;
            self.review(&key).await
        };
        let outcome = timeout(REVIEW_TIMEOUT, reviewed)
            .await
            .unwrap_or_else(|_| Err(Denied::Unknown(format!("no response within {REVIEW_TIMEOUT:?}"))));
        if !matches!(outcome, Err(Denied::Unknown(_))) {
            let mut cache = self.cache.lock();
            cache.retain(|_, (at, _)| now.duration_since(*at) < CACHE_TTL);
            if cache.len() < MAX_CACHED {
                cache.insert(key, (now, outcome.clone()));
            }
        }
        outcome
    }

    async fn review(&self, (token, verb, path): &CacheKey) -> Result<(), Denied> {
        let user = if token.is_empty() { anonymous() } else { self.authenticate(token).await? };
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: user.username.clone(),
                groups: user.groups,
                uid: user.uid,
                extra: user.extra,
                non_resource_attributes: Some(NonResourceAttributes {
                    path: Some(path.clone()),
                    verb: Some(verb.clone()),
                }),
                ..SubjectAccessReviewSpec::default()
            },
            ..SubjectAccessReview::default()
        };
        let reviews: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let reviewed = reviews.create(&PostParams::default(), &review).await;
        let forbidden = |reason: String| Denied::Forbidden {
            user: user.username.clone().unwrap_or_default(),
            verb: verb.clone(),
            path: path.clone(),
            reason,
        };
        let status = match reviewed {
            Ok(reviewed) => reviewed.status.unwrap_or_default(),
            Err(error) if is_api_missing(&error) => {
                return Err(forbidden(": the API server has no SubjectAccessReview API".to_owned()));
            }
            Err(error) => return Err(Denied::Unknown(single_line(&with_causes(&error)))),
        };
        if status.allowed && !status.denied.unwrap_or_default() {
            return Ok(());
        }
        let reason = status.reason.filter(|reason| !reason.is_empty());
        Err(forbidden(reason.map_or_else(String::new, |reason| format!(": {}", single_line(&reason)))))
    }

    async fn authenticate(&self, token: &str) -> Result<UserInfo, Denied> {
        let review = TokenReview {
            spec: TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() },
            ..TokenReview::default()
        };
        let reviews: Api<TokenReview> = Api::all(self.client.clone());
        let status = match reviews.create(&PostParams::default(), &review).await {
            Ok(reviewed) => reviewed.status.unwrap_or_default(),
            Err(error) if is_api_missing(&error) => {
                let reason = "the API server has no TokenReview API";
                return Err(Denied::Unauthorized(reason.to_owned()));
            }
            Err(error) => return Err(Denied::Unknown(single_line(&with_causes(&error)))),
        };
        if !status.authenticated.unwrap_or_default() {
            let reason = status.error.filter(|error| !error.is_empty());
            let reason = reason.unwrap_or_else(|| "the API server rejected the token".to_owned());
            return Err(Denied::Unauthorized(single_line(&reason)));
        }
        Ok(status.user.unwrap_or_default())
    }
}

fn anonymous() -> UserInfo {
    let groups = Some(vec![UNAUTHENTICATED.to_owned()]);
    UserInfo { username: Some(ANONYMOUS.to_owned()), groups, ..UserInfo::default() }
}

/// Returns the bearer token of a request, if it has one.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

fn is_api_missing(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 405))
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use http::{Request, Response};
    use http_body_util::BodyExt as _;
    use kube::client::Body;
    use rstest::rstest;
    use serde_json::{Value, json};
    use tower::service_fn;

    use super::*;

    /// An API server that knows the token `good` of the user `prometheus`, who may get /metrics.
    fn server(review_count: Arc<AtomicUsize>) -> Client {
        let service = service_fn(move |request: Request<Body>| {
            review_count.fetch_add(1, Relaxed);
            async move {
                let path = request.uri().path().to_owned();
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let review: Value = serde_json::from_slice(&body).unwrap();
                let spec = &review["spec"];
                let status = if path == "/apis/authentication.k8s.io/v1/tokenreviews" {
                    match spec["token"].as_str() {
                        Some("good") => json!({"authenticated": true, "user": {"username": "prometheus"}}),
                        _ => json!({"error": "token is not known"}),
                    }
                } else {
                    assert_eq!(path, "/apis/authorization.k8s.io/v1/subjectaccessreviews");
                    let attributes = &spec["nonResourceAttributes"];
                    let allowed = spec["user"] == "prometheus"
                        && attributes["path"] == "/metrics"
                        && attributes["verb"] == "get";
                    json!({"allowed": allowed, "reason": if allowed { "by the role" } else { "" }})
                };
                let response = json!({"metadata": {}, "spec": spec, "status": status});
                Ok::<_, !>(Response::new(Body::from(response.to_string().into_bytes())))
            }
        });
        Client::new(service, "default")
    }

    async fn check(access: &Access, method: &Method, path: &str, token: Option<&str>) -> Result<(), String> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
        }
        access.check(method, path, &headers).await.map_err(|denied| format!("{} {denied}", denied.status()))
    }

    #[tokio::test(start_paused = true)]
    async fn authentication_and_authorization_are_delegated_to_the_api_server() {
        let review_count = Arc::new(AtomicUsize::new(0));
        let open = vec!["/healthz".parse().unwrap(), "/debug/o*".parse().unwrap()];
        let access = Access::new(server(Arc::clone(&review_count)), open);
        for path in ["/healthz", "/debug/open"] {
            assert_eq!(check(&access, &Method::GET, path, None).await, Ok(()));
        }
        assert_eq!(review_count.load(Relaxed), 0, "an open path needs no review");
        assert_eq!(check(&access, &Method::GET, "/metrics", Some("good")).await, Ok(()));
        assert_eq!(check(&access, &Method::GET, "/metrics", Some("good")).await, Ok(()));
        assert_eq!(review_count.load(Relaxed), 2, "the result is cached");
        for (method, path, token, message) in [
            (Method::GET, "/metrics", Some("bad"), "401 Unauthorized Unauthorized: token is not known"),
            (
                Method::GET,
                "/metrics",
                None,
                "403 Forbidden forbidden: User \"system:anonymous\" cannot get path \"/metrics\"",
            ),
            (
                Method::PUT,
                "/debug/flags/v",
                Some("good"),
                "403 Forbidden forbidden: User \"prometheus\" cannot put path \"/debug/flags/v\"",
            ),
        ] {
            assert_eq!(check(&access, &method, path, token).await, Err(message.to_owned()));
        }
        let before = review_count.load(Relaxed);
        tokio::time::advance(CACHE_TTL).await;
        assert_eq!(check(&access, &Method::GET, "/metrics", Some("good")).await, Ok(()));
        assert_eq!(review_count.load(Relaxed), before + 2, "an expired result is reviewed again");
    }

    #[tokio::test]
    async fn requests_are_denied_with_a_reason_if_the_review_apis_are_missing() {
        let service = service_fn(|_: Request<Body>| async {
            let body = r#"{"kind":"Status","status":"Failure","reason":"NotFound","code":404,"message":"the server could not find the requested resource"}"#;
            Ok::<_, !>(Response::builder().status(404).body(Body::from(body.as_bytes().to_vec())).unwrap())
        });
        let access = Access::new(Client::new(service, "default"), Vec::new());
        let message = check(&access, &Method::GET, "/metrics", Some("any")).await.unwrap_err();
        assert!(message.starts_with("401") && message.contains("has no TokenReview"), "{message}");
        let message = check(&access, &Method::GET, "/metrics", None).await.unwrap_err();
        assert!(message.starts_with("403") && message.contains("has no SubjectAccessReview"), "{message}");
    }

    #[rstest]
    #[case("metrics")]
    #[case("/a*b")]
    #[case("*")]
    #[case("")]
    fn invalid_open_paths_are_rejected(#[case] text: &str) {
        assert!(text.parse::<OpenPath>().is_err());
    }
}
