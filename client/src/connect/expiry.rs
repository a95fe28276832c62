//! Finds the credentials of a client that expire, and notices when their files have been renewed.

use std::path::Path;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jiff::Timestamp;
use kube::{Config, config::AuthInfo};
use parking_lot::Mutex;
use secrecy::ExposeSecret as _;
use serde::Deserialize;
use service_tls::{
    Validity,
    expiry::{Credential, Monitor, Renewal, Usage},
    reload::FILE_PERIOD,
};

use super::{kubeconfig::Origins, tls, token_file};

/// The credentials of a client that expire.
#[derive(Debug, Default)]
pub(super) struct Expiring {
    /// Those that only a new session replaces.
    fixed: Vec<Credential>,
    /// Those in the CA file and the token file, which a session rereads by itself.
    reread: Vec<Credential>,
    /// The certificate from a credential plugin. A plugin's token is renewed before each request that needs it.
    pub(super) of_plugin: Option<Credential>,
}

impl Expiring {
    /// Reads the credentials that `config` names, without running its plugin. It skips unusable ones, which building a session reports.
    pub(super) fn of(config: &Config, origins: &Origins) -> Self {
        let mut found = Self::default();
        let user = &config.auth_info;
        if let Some(validity) = tls::client_chain(user).and_then(|chain| Validity::of_chain(&chain)) {
            found.fixed.push(match (&user.client_certificate_data, &user.client_certificate) {
                (None, Some(file)) => Credential::new(Usage::Client, file, validity, Renewal::Unknown),
                _ => Credential::new(Usage::Client, origins.user.display(), validity, Renewal::Manual),
            });
        }
        let bundle = config.root_cert.as_deref().filter(|_| !config.accept_invalid_certs);
        if let Some(validity) = bundle.and_then(Validity::of_bundle) {
            let ca = |file: &Path, renewal| Credential::new(Usage::Ca, file.display(), validity, renewal);
            match &config.root_cert_file {
                Some(file) => found.reread.push(ca(file, Renewal::Unknown)),
                None => found.fixed.push(ca(&origins.cluster, Renewal::Manual)),
            }
        }
        let token =
            |file: &Path, validity| Credential::new(Usage::Token, file.display(), validity, Renewal::Unknown);
        match user.token_file.as_deref().map(Path::new) {
            Some(file) => {
                found.reread.extend(token_file_validity(file).map(|validity| token(file, validity)))
            }
            None => found.fixed.extend(
                inline_token(user).and_then(token_validity).map(|validity| token(&origins.user, validity)),
            ),
        }
        found
    }

    fn iter(&self) -> impl Iterator<Item = &Credential> {
        self.fixed.iter().chain(&self.reread).chain(&self.of_plugin)
    }

    /// Whether a new session would have better credentials, given those that the files contain now. A replacement that is not valid
    /// at `now` is ignored, because the current session may still work.
    fn is_outdated(&self, in_files: &Self, now: Timestamp) -> bool {
        let is_renewal = |new: &Credential| !self.fixed.contains(new) && new.validity.contains(now);
        let next_check = now.saturating_add(FILE_PERIOD).unwrap_or(now);
        in_files.fixed.iter().any(is_renewal)
            || self.of_plugin.as_ref().is_some_and(|certificate| certificate.validity.not_after < next_check)
    }
}

fn inline_token(user: &AuthInfo) -> Option<&str> {
    match &user.auth_provider {
        Some(provider) => provider.config.get("id-token").map(String::as_str),
        None => Some(user.token.as_ref()?.expose_secret()),
    }
}

fn token_file_validity(file: &Path) -> Option<Validity> {
    token_validity(token_file::read(file).ok()?.to_str().ok()?)
}

/// The validity of a JSON Web Token, such as a service account's. Other tokens do not reveal their end.
fn token_validity(token: &str) -> Option<Validity> {
    #[derive(Deserialize)]
    struct Claims {
        #[serde(default, rename = "iat")]
        issued_at: i64,
        #[serde(rename = "exp")]
        expires_at: i64,
    }
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let Claims { issued_at, expires_at } = serde_json::from_slice(&claims).ok()?;
    Some(Validity::from_seconds(issued_at, expires_at))
}

/// The credentials that a client currently uses.
#[derive(Debug, Default)]
pub(super) struct InUse {
    credentials: Mutex<Expiring>,
    /// A one-off command has no monitor. It mentions credentials only if they are rejected.
    monitor: Option<Monitor>,
}

impl InUse {
    /// Creates the state of a long-running component, which warns and exports metrics.
    pub(super) fn monitored() -> Self {
        Self { monitor: Some(Monitor::default()), ..Self::default() }
    }

    pub(super) const fn is_monitored(&self) -> bool {
        self.monitor.is_some()
    }

    /// Records the credentials of a new session.
    pub(super) fn replace(&self, credentials: Expiring) {
        *self.credentials.lock() = credentials;
    }

    /// Records the current contents of the files, and returns whether the client needs a new session.
    pub(super) fn refresh(&self, in_files: Expiring, now: Timestamp) -> bool {
        let mut credentials = self.credentials.lock();
        let is_outdated = credentials.is_outdated(&in_files, now);
        credentials.reread = in_files.reread;
        is_outdated
    }

    /// Updates the metrics, and logs the credentials that have expired or expire soon.
    pub(super) fn report(&self, now: Timestamp) {
        if let Some(monitor) = &self.monitor {
            monitor.set(self.credentials.lock().iter().cloned());
            monitor.log(now);
        }
    }

    /// Describes each credential that is not valid at `now`.
    pub(super) fn faults(&self, now: Timestamp) -> Vec<String> {
        self.credentials.lock().iter().filter_map(|credential| credential.fault(now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_certificate(start: i64, end: i64) -> Credential {
        Credential::new(Usage::Client, "kubeconfig", Validity::from_seconds(start, end), Renewal::Manual)
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn is_outdated_only_if_the_files_have_another_valid_credential() {
        let with =
            |start, end| Expiring { fixed: vec![client_certificate(start, end)], ..Expiring::default() };
        let in_use = with(0, 1000);
        assert!(in_use.is_outdated(&with(400, 2000), at(500)));
        for in_files in [with(0, 1000), with(600, 2000), with(0, 400), Expiring::default()] {
            assert!(!in_use.is_outdated(&in_files, at(500)), "{in_files:?}");
        }
    }

    #[test]
    fn is_outdated_at_the_last_check_before_the_certificate_of_a_plugin_ends() {
        let in_use = Expiring { of_plugin: Some(client_certificate(0, 1000)), ..Expiring::default() };
        let outdated = [930, 950, 90_000].map(|now| in_use.is_outdated(&Expiring::default(), at(now)));
        assert_eq!(outdated, [false, true, true]);
    }

    #[test]
    fn token_validity_reads_only_a_json_web_token_with_an_expiry() {
        let token = |claims: &str| format!("header.{}.signature", URL_SAFE_NO_PAD.encode(claims));
        assert_eq!(token_validity(&token(r#"{"iat": 10, "exp": 20}"#)), Some(Validity::from_seconds(10, 20)));
        for other in [token(r#"{"iat": 10}"#).as_str(), "abcdef.0123456789abcdef", "static"] {
            assert_eq!(token_validity(other), None);
        }
    }
}
