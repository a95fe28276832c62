//! Switches a long-running client to renewed credentials before its old credentials expire. Warnings about the expiry are logged until
//! the kubeconfig, or a file that it names, contains renewed credentials.

use http::{HeaderValue, Request, StatusCode, Uri, header};
use jiff::Timestamp;
use kube::{Client, Config, client::Body};
use service_tls::reload::FILE_PERIOD;
use tokio::{sync::watch, time::sleep};

use super::{
    ClusterError, Source,
    connection::{Reloader, Session, USER_AGENT},
    expiry::ExpiringCredentials,
    session,
};

/// Checks the files of `source` every minute. Returns once the client has been dropped.
pub(super) async fn reload_when_files_change(mut source: Source, reloader: Reloader) {
    let mut logged_failure = None;
    loop {
        sleep(FILE_PERIOD).await;
        if !reloader.is_connected() {
            return;
        }
        source.in_use.reread_files();
        let needed = needs_new_session(&mut source, Timestamp::now()).await;
        let failure = needed.as_ref().err().map(ToString::to_string);
        if failure != logged_failure
            && let Some(error) = &failure
        {
            tracing::warn!(
                error,
                "the new credentials or CA certificates do not work; keeping the current ones"
            );
        }
        logged_failure = failure;
        if matches!(needed, Ok(true)) {
            reloader.reload();
        } else {
            source.in_use.report(Timestamp::now());
        }
    }
}

/// Whether the client's session (its transport and credentials) must be rebuilt, because the files contain new credentials or because the
/// certificate from a credential plugin expires soon. Fails if the files contain new credentials that do not work.
///
/// While a cluster's CA is being replaced, the files can contain new certificates that do not work with the server yet. So valid
/// credentials are replaced only after the server has accepted the new credentials.
pub(super) async fn needs_new_session(source: &mut Source, now: Timestamp) -> Result<bool, ClusterError> {
    if source.in_use.plugin_certificate_expires_soon(now) {
        return Ok(true);
    }
    let Some(config) = source.reread() else { return Ok(false) };
    if !source.in_use.is_replaced_by(&ExpiringCredentials::of(&config, &source.origins), now) {
        return Ok(false);
    }
    let are_current_credentials_valid = source.in_use.problems(now).is_empty();
    if are_current_credentials_valid {
        authenticate(config).await?;
    }
    Ok(true)
}

/// Tests the credentials of `config` with one request on a separate connection. Any response other than 401 shows that the client trusts
/// the server's certificate and that the server accepts the credentials.
async fn authenticate(config: Config) -> Result<(), ClusterError> {
    let url = config.cluster_url.to_string();
    let unmonitored = Source::default();
    let Session { transport, token } = session(config, &unmonitored, watch::Sender::new(0)).await?;
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/version");
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    if let Some(token) = token {
        request.headers_mut().insert(header::AUTHORIZATION, token.authorization(std::time::Instant::now()));
    }
    let client = Client::new(transport, "default");
    match client.send(request).await.map(|response| response.status()) {
        Ok(StatusCode::UNAUTHORIZED) => {
            Err(ClusterError::Refused { url, message: "Unauthorized".to_owned() })
        }
        Ok(_) => Ok(()),
        Err(error) => Err(ClusterError::Unreachable { url, source: Box::new(error) }),
    }
}
